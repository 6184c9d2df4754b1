//! FIFO queues with enqueue and dequeue.
//!
//! A long queue has many possible orders, which only dequeues can distinguish. [`Queue::focus`] reduces them: an
//! element that is never dequeued blocks everything behind it, so the order after the first such element is irrelevant.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::model::{Class, Model, Passage};
use crate::value::{Value, shown_list};

/// A request to a queue. The key is optional if the history has only one queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QueueOp {
    /// Adds an element at the back.
    Enqueue {
        /// The name of the queue.
        key: Option<Value>,
        /// The element.
        element: Value,
    },
    /// Removes the element at the front.
    Dequeue {
        /// The name of the queue.
        key: Option<Value>,
    },
}

/// The result of a queue operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QueueRet {
    /// The result of an enqueue.
    Done,
    /// The result of a dequeue: the element, or `None` if the queue was empty.
    Element(Option<Value>),
}

impl QueueOp {
    /// The name of the queue.
    pub fn key(&self) -> Option<&Value> {
        let (QueueOp::Enqueue { key, .. } | QueueOp::Dequeue { key }) = self;
        key.as_ref()
    }
}

/// The model of queues that start empty. The state lists one queue's elements from front to back.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    /// All elements that are ever dequeued. `None` before [`Model::focus`], or if a dequeue has an unknown outcome.
    dequeued: Option<Arc<BTreeSet<Value>>>,
}

impl Queue {
    /// Creates a model in which every queue starts empty.
    pub fn new() -> Queue {
        Queue::default()
    }

    /// Whether nothing behind this element is ever dequeued.
    fn stays(&self, element: &Value) -> bool {
        self.dequeued.as_ref().is_some_and(|dequeued| !dequeued.contains(element))
    }
}

impl Model for Queue {
    type State = VecDeque<Value>;
    type Op = QueueOp;
    type Ret = QueueRet;
    type Key = Option<Value>;

    fn init(&self) -> VecDeque<Value> {
        VecDeque::new()
    }

    fn step(&self, state: &VecDeque<Value>, op: &QueueOp, ret: Option<&QueueRet>) -> Option<VecDeque<Value>> {
        let mut next = state.clone();
        self.apply(&mut next, op, ret).then_some(next)
    }

    fn apply(&self, state: &mut VecDeque<Value>, op: &QueueOp, ret: Option<&QueueRet>) -> bool {
        match (op, ret) {
            (QueueOp::Enqueue { element, .. }, None | Some(QueueRet::Done)) => {
                if !state.back().is_some_and(|last| self.stays(last)) {
                    state.push_back(element.clone());
                }
                true
            }
            (QueueOp::Dequeue { .. }, None) => {
                state.pop_front();
                true
            }
            (QueueOp::Dequeue { .. }, Some(QueueRet::Element(taken))) => {
                let is_first = state.front() == taken.as_ref();
                if is_first {
                    state.pop_front();
                }
                is_first
            }
            // A result of the wrong type is impossible in every state.
            _ => false,
        }
    }

    fn key(&self, op: &QueueOp) -> Option<Option<Value>> {
        Some(op.key().cloned())
    }

    fn class(&self, op: &QueueOp, ret: Option<&QueueRet>) -> Class {
        match (op, ret) {
            (QueueOp::Dequeue { .. }, Some(QueueRet::Element(None))) => Class::ReadOnly,
            _ => Class::General,
        }
    }

    fn passage<'a>(&self, op: &'a QueueOp, ret: Option<&'a QueueRet>) -> Option<Passage<'a>> {
        Some(match (op, ret) {
            (QueueOp::Enqueue { element, .. }, None | Some(QueueRet::Done)) => {
                Passage::Comes(element.as_bytes())
            }
            (QueueOp::Dequeue { .. }, None) => Passage::MayLeave,
            (QueueOp::Dequeue { .. }, Some(QueueRet::Element(Some(taken)))) => {
                Passage::Leaves(taken.as_bytes())
            }
            (QueueOp::Dequeue { .. }, Some(QueueRet::Element(None))) => Passage::Idle,
            _ => return None,
        })
    }

    fn focus<'a>(&self, operations: impl Iterator<Item = (&'a QueueOp, Option<&'a QueueRet>)>) -> Queue {
        let mut dequeued = BTreeSet::new();
        for (op, ret) in operations {
            match (op, ret) {
                // This dequeue could have removed any element.
                (QueueOp::Dequeue { .. }, None) => return Queue::new(),
                (QueueOp::Dequeue { .. }, Some(QueueRet::Element(Some(taken)))) => {
                    dequeued.insert(taken.clone());
                }
                _ => {}
            }
        }
        Queue { dequeued: Some(Arc::new(dequeued)) }
    }

    fn describe(&self, op: &QueueOp, ret: Option<&QueueRet>) -> String {
        let named = |request: &str| match op.key() {
            Some(key) => format!("{request} {key}"),
            None => request.to_owned(),
        };
        let request = match op {
            QueueOp::Enqueue { element, .. } => format!("{} {element}", named("enqueue")),
            QueueOp::Dequeue { .. } => named("dequeue"),
        };
        match ret {
            None => format!("{request} -> unknown"),
            Some(QueueRet::Done) => format!("{request} -> ok"),
            Some(QueueRet::Element(Some(taken))) => format!("{request} -> {taken}"),
            Some(QueueRet::Element(None)) => format!("{request} -> nothing"),
        }
    }

    fn describe_state(&self, state: &VecDeque<Value>) -> String {
        shown_list(state.iter())
    }

    fn describe_key(&self, key: &Option<Value>) -> String {
        key.as_ref().map_or_else(|| "the queue".to_owned(), Value::to_string)
    }

    fn state_bytes(&self, state: &VecDeque<Value>) -> usize {
        size_of::<VecDeque<Value>>() + state.len() * size_of::<Value>()
    }
}
