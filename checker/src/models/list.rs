//! One list per key, with append and a read of the whole list. A read reveals the order of all earlier appends, so a
//! history with unique elements is decided without a search.
//!
//! If elements repeat, [`ListAppend::focus`] merges all lists that are not a prefix of an observed list, as in
//! [`kv`](crate::models::kv).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::model::{Class, Content, Model, Reveal};
use crate::value::{Value, shown_list};

/// A request to a list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ListOp {
    /// Appends an element.
    Append {
        /// The list's key.
        key: Value,
        /// The element.
        element: Value,
    },
    /// Reads the list.
    Read {
        /// The list's key.
        key: Value,
    },
}

/// The state of one list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ListState {
    /// The list has these elements.
    Elements(Vec<Value>),
    /// The list has contents that no operation in the partition observes.
    Unobserved,
}

/// The lists that the operations of a partition read.
#[derive(Debug)]
struct Observed {
    /// Sorted, so that the lists with a given prefix come immediately after it.
    lists: Vec<Vec<Value>>,
    elements: BTreeSet<Value>,
}

/// The model of lists that start empty. A read returns the elements, and an append returns `None`.
#[derive(Clone, Debug, Default)]
pub struct ListAppend {
    /// The initial elements, for a check that starts in the middle of a history.
    initial: Arc<[Value]>,
    /// `None` before [`Model::focus`].
    observed: Option<Arc<Observed>>,
}

impl ListAppend {
    /// Creates a model in which every list starts empty.
    pub fn new() -> ListAppend {
        ListAppend::default()
    }

    /// Returns the canonical state for a list with these elements.
    fn folded(&self, elements: Vec<Value>) -> ListState {
        let seen = self.observed.as_ref().is_none_or(|observed| {
            let next = observed.lists.partition_point(|other| *other < elements);
            observed.lists.get(next).is_some_and(|other| other.starts_with(&elements))
        });
        if seen { ListState::Elements(elements) } else { ListState::Unobserved }
    }
}

impl Model for ListAppend {
    type State = ListState;
    type Op = ListOp;
    type Ret = Option<Vec<Value>>;
    type Key = Value;

    fn init(&self) -> ListState {
        self.folded(self.initial.to_vec())
    }

    fn step(&self, state: &ListState, op: &ListOp, ret: Option<&Option<Vec<Value>>>) -> Option<ListState> {
        match (op, ret) {
            (ListOp::Append { element, .. }, None | Some(None)) => match state {
                ListState::Elements(elements) => {
                    let mut next = Vec::with_capacity(elements.len() + 1);
                    next.extend_from_slice(elements);
                    next.push(element.clone());
                    Some(self.folded(next))
                }
                ListState::Unobserved => Some(ListState::Unobserved),
            },
            (ListOp::Read { .. }, None) => Some(state.clone()),
            (ListOp::Read { .. }, Some(Some(read))) => holds(state, read).then(|| state.clone()),
            _ => None,
        }
    }

    fn apply(&self, state: &mut ListState, op: &ListOp, ret: Option<&Option<Vec<Value>>>) -> bool {
        match (op, ret, &mut *state) {
            (ListOp::Append { element, .. }, None | Some(None), ListState::Elements(elements))
                if self.observed.is_none() =>
            {
                elements.push(element.clone());
                true
            }
            (ListOp::Read { .. }, None, _) => true,
            (ListOp::Read { .. }, Some(Some(read)), _) => holds(state, read),
            _ => self.step(state, op, ret).map(|next| *state = next).is_some(),
        }
    }

    fn key(&self, op: &ListOp) -> Option<Value> {
        let (ListOp::Append { key, .. } | ListOp::Read { key }) = op;
        Some(key.clone())
    }

    fn class(&self, op: &ListOp, ret: Option<&Option<Vec<Value>>>) -> Class {
        match (op, ret) {
            (ListOp::Read { .. }, _) => Class::ReadOnly,
            // After this append the list is unobserved, regardless of its previous contents.
            (ListOp::Append { element, .. }, None)
                if self.observed.as_ref().is_some_and(|observed| !observed.elements.contains(element)) =>
            {
                Class::BlindWrite
            }
            (ListOp::Append { .. }, _) => Class::General,
        }
    }

    fn reveal<'a>(&self, op: &'a ListOp, ret: Option<&'a Option<Vec<Value>>>) -> Reveal<'a> {
        match (op, ret) {
            (ListOp::Append { element, .. }, None | Some(None)) => Reveal::Appends(element.as_bytes()),
            (ListOp::Read { .. }, Some(Some(read))) => Reveal::Reads(Content::List(read)),
            _ => Reveal::Nothing,
        }
    }

    fn initial(&self) -> Option<Content<'_>> {
        Some(Content::List(&self.initial))
    }

    fn starting_at(&self, state: &ListState) -> Option<ListAppend> {
        match state {
            ListState::Elements(elements) => {
                Some(ListAppend { initial: elements[..].into(), observed: self.observed.clone() })
            }
            ListState::Unobserved => None,
        }
    }

    fn focus<'a>(
        &self,
        operations: impl Iterator<Item = (&'a ListOp, Option<&'a Option<Vec<Value>>>)>,
    ) -> ListAppend {
        let mut lists: Vec<&Vec<Value>> = operations.filter_map(|(_, ret)| ret?.as_ref()).collect();
        lists.sort_unstable();
        // A prefix of another observed list does not need its own entry.
        lists.dedup_by(|next: &mut &Vec<Value>, list| {
            next.starts_with(list) && {
                std::mem::swap(next, list);
                true
            }
        });
        let elements = lists.iter().copied().flatten().cloned().collect();
        let lists = lists.into_iter().cloned().collect();
        ListAppend { initial: self.initial.clone(), observed: Some(Arc::new(Observed { lists, elements })) }
    }

    fn describe(&self, op: &ListOp, ret: Option<&Option<Vec<Value>>>) -> String {
        let request = match op {
            ListOp::Append { key, element } => format!("append {key} {element}"),
            ListOp::Read { key } => format!("read {key}"),
        };
        match ret {
            None => format!("{request} -> unknown"),
            Some(None) => format!("{request} -> ok"),
            Some(Some(list)) => format!("{request} -> {}", shown_list(list.iter())),
        }
    }

    fn describe_state(&self, state: &ListState) -> String {
        match state {
            ListState::Elements(elements) => shown_list(elements.iter()),
            ListState::Unobserved => "a list that is never read".to_owned(),
        }
    }

    fn describe_key(&self, key: &Value) -> String {
        key.to_string()
    }

    fn state_bytes(&self, state: &ListState) -> usize {
        let ListState::Elements(elements) = state else { return size_of::<ListState>() };
        size_of::<ListState>() + elements.len() * size_of::<Value>()
    }
}

fn holds(state: &ListState, read: &[Value]) -> bool {
    matches!(state, ListState::Elements(elements) if elements == read)
}
