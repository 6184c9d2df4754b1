//! A key-value store with get, put, append, delete and compare-and-set on arbitrary bytes. A missing key differs from
//! an empty value.
//!
//! A get returns the whole value, and an append only extends it. If a value is not a prefix of any value that the
//! partition reads or compares with, no get or comparison can ever match it, even after further appends. [`Kv::focus`]
//! merges all such values into [`KvState::Unobserved`]. Without this, `n` appends with unknown outcome would produce
//! about `n!` states. An append whose bytes occur in no observed value always leads to that merged state, so the search
//! treats it as a blind write.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use memchr::memmem;

use crate::model::{Class, Content, Model, Reveal};
use crate::value::Value;

/// The maximum number of observed bytes to search for the token of each append with unknown outcome.
const SEARCHED_BYTES_MAX: usize = 1 << 20;

/// Spare capacity for further appends to a growing value.
const GROWN_ROOM_BYTES: usize = 256;

/// A request to the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KvOp {
    /// Reads a key.
    Get {
        /// The key.
        key: Value,
    },
    /// Sets a key.
    Put {
        /// The key.
        key: Value,
        /// The new value.
        value: Value,
    },
    /// Appends to a key, creating it if it is missing.
    Append {
        /// The key.
        key: Value,
        /// The bytes to append.
        value: Value,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Value,
    },
    /// Sets a key if it has the expected value.
    Cas {
        /// The key.
        key: Value,
        /// The expected value, or `None` if the key must be missing.
        expected: Option<Value>,
        /// The new value.
        new: Value,
    },
}

/// The result of a store operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KvRet {
    /// The result of a get: the value, or `None` if the key is missing.
    Value(Option<Value>),
    /// The result of a put, an append, or a delete that does not report whether the key existed.
    Done,
    /// The result of a delete: whether the key existed.
    Deleted(bool),
    /// The result of a compare-and-set: whether it succeeded.
    Swapped(bool),
}

/// The state of one key.
#[derive(Clone, Debug)]
pub enum KvState {
    /// The key is missing.
    Missing,
    /// The key has this value.
    Value(Value),
    /// The key has this value, held in a buffer that supports appending in place.
    Grown(Vec<u8>),
    /// The key has a value that no operation in the partition observes.
    Unobserved,
}

impl KvState {
    /// The value, if it is known.
    #[inline]
    fn bytes(&self) -> Option<&[u8]> {
        match self {
            KvState::Value(value) => Some(value.as_bytes()),
            KvState::Grown(bytes) => Some(bytes),
            KvState::Missing | KvState::Unobserved => None,
        }
    }

    /// Appends in place.
    fn grow(&mut self, tail: &Value) {
        match self {
            KvState::Missing => *self = KvState::Value(tail.clone()),
            KvState::Value(value) => {
                let length = value.as_bytes().len() + tail.as_bytes().len();
                let mut bytes = Vec::with_capacity(length.max(GROWN_ROOM_BYTES));
                bytes.extend_from_slice(value.as_bytes());
                bytes.extend_from_slice(tail.as_bytes());
                *self = KvState::Grown(bytes);
            }
            KvState::Grown(bytes) => bytes.extend_from_slice(tail.as_bytes()),
            KvState::Unobserved => {}
        }
    }
}

/// States with the same bytes are equal, whether these were put or appended.
impl PartialEq for KvState {
    #[inline]
    fn eq(&self, other: &KvState) -> bool {
        match (self.bytes(), other.bytes()) {
            (None, None) => matches!(self, KvState::Missing) == matches!(other, KvState::Missing),
            (held, other) => held == other,
        }
    }
}

impl Eq for KvState {}

impl Hash for KvState {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self.bytes() {
            Some(bytes) => bytes.hash(state),
            None => matches!(self, KvState::Missing).hash(state),
        }
    }
}

impl KvOp {
    /// The key that the operation accesses.
    pub fn key(&self) -> &Value {
        match self {
            KvOp::Get { key } | KvOp::Put { key, .. } | KvOp::Append { key, .. } => key,
            KvOp::Delete { key } | KvOp::Cas { key, .. } => key,
        }
    }
}

/// The model of the store.
#[derive(Clone, Debug, Default)]
pub struct Kv {
    /// The initial value of every key, or `None` if keys start out missing.
    initial: Option<Value>,
    /// The sorted values that the partition's operations read or compare with. `None` before [`Model::focus`].
    observed: Option<Arc<[Value]>>,
}

impl Kv {
    /// Creates a store in which every key is initially missing.
    pub fn new() -> Kv {
        Kv::default()
    }

    /// Creates a store in which every key has this initial value. `None` means missing.
    pub fn starting_with(initial: Option<Value>) -> Kv {
        Kv { initial, ..Kv::default() }
    }

    /// Returns the initial value of every key.
    pub fn initial_value(&self) -> Option<&Value> {
        self.initial.as_ref()
    }

    /// Returns the model for a partition whose operations read or compare with only these values.
    pub(super) fn observing(&self, mut observed: Vec<Value>) -> Kv {
        observed.sort_unstable();
        observed.dedup();
        Kv { initial: self.initial.clone(), observed: Some(observed.into()) }
    }

    pub(super) fn state_of(&self, value: &Value) -> KvState {
        self.folded(KvState::Value(value.clone()))
    }

    /// Returns the canonical representative of `state`.
    fn folded(&self, state: KvState) -> KvState {
        let (Some(observed), Some(bytes)) = (&self.observed, state.bytes()) else { return state };
        // In sorted order, the values with this prefix come immediately after it.
        let next = observed.partition_point(|other| other.as_bytes() < bytes);
        let seen = observed.get(next).is_some_and(|other| other.as_bytes().starts_with(bytes));
        if seen { state } else { KvState::Unobserved }
    }

    /// Whether `token` occurs in no observed value, so that appending it always leads to [`KvState::Unobserved`].
    fn is_unseen(&self, token: &Value) -> bool {
        let Some(observed) = &self.observed else { return false };
        let finder = memmem::Finder::new(token.as_bytes());
        // A prefix of another observed value does not need to be searched separately.
        let longest = observed.iter().enumerate().filter(|(at, value)| {
            observed.get(at + 1).is_none_or(|next| !next.as_bytes().starts_with(value.as_bytes()))
        });
        let mut searched = 0;
        !token.as_bytes().is_empty()
            && longest.map(|(_, value)| value.as_bytes()).all(|value| {
                searched += value.len();
                searched <= SEARCHED_BYTES_MAX && finder.find(value).is_none()
            })
    }

    pub(super) fn append(&self, state: &KvState, tail: &Value) -> KvState {
        match state.bytes() {
            Some(held) => self.folded(KvState::Value(Value::new(&[held, tail.as_bytes()].concat()))),
            None if matches!(state, KvState::Missing) => self.state_of(tail),
            None => KvState::Unobserved,
        }
    }
}

#[inline(always)]
fn content(value: Option<&Value>) -> Content<'_> {
    value.map_or(Content::Absent, |value| Content::Bytes(value.as_bytes()))
}

pub(super) fn holds(state: &KvState, value: Option<&Value>) -> bool {
    match value {
        Some(value) => state.bytes() == Some(value.as_bytes()),
        None => matches!(state, KvState::Missing),
    }
}

impl Model for Kv {
    type State = KvState;
    type Op = KvOp;
    type Ret = KvRet;
    type Key = Value;

    fn init(&self) -> KvState {
        match &self.initial {
            Some(value) => self.state_of(value),
            None => KvState::Missing,
        }
    }

    fn step(&self, state: &KvState, op: &KvOp, ret: Option<&KvRet>) -> Option<KvState> {
        match (op, ret) {
            (KvOp::Get { .. }, None) => Some(state.clone()),
            (KvOp::Get { .. }, Some(KvRet::Value(value))) => {
                holds(state, value.as_ref()).then(|| state.clone())
            }
            (KvOp::Put { value, .. }, None | Some(KvRet::Done)) => Some(self.state_of(value)),
            (KvOp::Append { value, .. }, None | Some(KvRet::Done)) => Some(self.append(state, value)),
            (KvOp::Delete { .. }, None | Some(KvRet::Done)) => Some(KvState::Missing),
            (KvOp::Delete { .. }, Some(KvRet::Deleted(deleted))) => {
                (*deleted != (*state == KvState::Missing)).then_some(KvState::Missing)
            }
            (KvOp::Cas { expected, new, .. }, None | Some(KvRet::Swapped(_))) => {
                let matches = holds(state, expected.as_ref());
                if matches!(ret, Some(KvRet::Swapped(swapped)) if *swapped != matches) {
                    return None;
                }
                Some(if matches { self.state_of(new) } else { state.clone() })
            }
            // A result of the wrong type is impossible in every state.
            _ => None,
        }
    }

    fn apply(&self, state: &mut KvState, op: &KvOp, ret: Option<&KvRet>) -> bool {
        match (op, ret) {
            (KvOp::Get { .. }, None) => true,
            (KvOp::Get { .. }, Some(KvRet::Value(value))) => holds(state, value.as_ref()),
            (KvOp::Put { value, .. }, None | Some(KvRet::Done)) => {
                *state = self.state_of(value);
                true
            }
            (KvOp::Append { value, .. }, None | Some(KvRet::Done)) if self.observed.is_none() => {
                state.grow(value);
                true
            }
            _ => self.step(state, op, ret).map(|next| *state = next).is_some(),
        }
    }

    fn key(&self, op: &KvOp) -> Option<Value> {
        Some(op.key().clone())
    }

    #[inline(always)]
    fn with_key<L>(&self, op: &KvOp, look: impl FnOnce(Option<&Value>) -> L) -> L {
        look(Some(op.key()))
    }

    #[inline]
    fn class(&self, op: &KvOp, ret: Option<&KvRet>) -> Class {
        match (op, ret) {
            (KvOp::Get { .. }, _) => Class::ReadOnly,
            (_, Some(KvRet::Deleted(false) | KvRet::Swapped(false))) => Class::ReadOnly,
            (KvOp::Put { .. } | KvOp::Delete { .. }, None | Some(KvRet::Done)) => Class::BlindWrite,
            (KvOp::Append { value, .. }, None) if self.is_unseen(value) => Class::BlindWrite,
            _ => Class::General,
        }
    }

    #[inline(always)]
    fn reveal<'a>(&self, op: &'a KvOp, ret: Option<&'a KvRet>) -> Reveal<'a> {
        match (op, ret) {
            (KvOp::Get { .. }, Some(KvRet::Value(value))) => Reveal::Reads(content(value.as_ref())),
            (KvOp::Put { value, .. }, None | Some(KvRet::Done)) => {
                Reveal::Writes(Content::Bytes(value.as_bytes()))
            }
            (KvOp::Delete { .. }, None | Some(KvRet::Done)) => Reveal::Writes(Content::Absent),
            (KvOp::Append { value, .. }, None | Some(KvRet::Done)) => Reveal::Appends(value.as_bytes()),
            (KvOp::Delete { .. }, Some(KvRet::Deleted(false))) => Reveal::Reads(Content::Absent),
            (KvOp::Cas { expected, new, .. }, None | Some(KvRet::Swapped(_))) => {
                Reveal::Swaps { expected: content(expected.as_ref()), new: Content::Bytes(new.as_bytes()) }
            }
            _ => Reveal::Nothing,
        }
    }

    fn initial(&self) -> Option<Content<'_>> {
        Some(content(self.initial.as_ref()))
    }

    fn starting_at(&self, state: &KvState) -> Option<Kv> {
        Some(Kv { initial: Some(Value::new(state.bytes()?)), observed: self.observed.clone() })
    }

    fn focus<'a>(&self, operations: impl Iterator<Item = (&'a KvOp, Option<&'a KvRet>)>) -> Kv {
        let observed_by = |(op, ret): (&KvOp, Option<&KvRet>)| match (op, ret) {
            (KvOp::Get { .. }, Some(KvRet::Value(value))) => value.clone(),
            (KvOp::Cas { expected, .. }, _) => expected.clone(),
            _ => None,
        };
        self.observing(operations.filter_map(observed_by).collect())
    }

    fn describe(&self, op: &KvOp, ret: Option<&KvRet>) -> String {
        let request = match op {
            KvOp::Get { key } => format!("get {key}"),
            KvOp::Put { key, value } => format!("put {key} {value}"),
            KvOp::Append { key, value } => format!("append {key} {value}"),
            KvOp::Delete { key } => format!("delete {key}"),
            KvOp::Cas { key, expected: Some(expected), new } => format!("cas {key} {expected} {new}"),
            KvOp::Cas { key, expected: None, new } => format!("cas {key} missing {new}"),
        };
        let answer = match ret {
            None => "unknown".to_owned(),
            Some(KvRet::Done) => "ok".to_owned(),
            Some(KvRet::Value(Some(value))) => value.to_string(),
            Some(KvRet::Value(None)) => "missing".to_owned(),
            Some(KvRet::Deleted(deleted)) => format!("deleted: {deleted}"),
            Some(KvRet::Swapped(swapped)) => format!("swapped: {swapped}"),
        };
        format!("{request} -> {answer}")
    }

    fn describe_state(&self, state: &KvState) -> String {
        match state {
            KvState::Missing => "missing".to_owned(),
            KvState::Value(value) => value.to_string(),
            KvState::Grown(bytes) => Value::new(bytes).to_string(),
            KvState::Unobserved => "a value that is never read".to_owned(),
        }
    }

    fn describe_key(&self, key: &Value) -> String {
        key.to_string()
    }

    fn state_bytes(&self, state: &KvState) -> usize {
        size_of::<KvState>() + state.bytes().map_or(0, <[u8]>::len)
    }
}
