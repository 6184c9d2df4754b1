//! Registers with read and write, plus compare-and-set for `cas-register`. A register starts as `nil` unless the model
//! has an initial value.
//!
//! One type implements both models. The format readers reject compare-and-set in the history of a plain register.

use crate::model::{Class, Content, Model, Reveal};
use crate::value::Value;

/// A request to a register. The key is optional if the history has only one register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RegisterOp {
    /// Reads the register.
    Read {
        /// The register's key.
        key: Option<Value>,
    },
    /// Writes the register.
    Write {
        /// The register's key.
        key: Option<Value>,
        /// The new value.
        value: Value,
    },
    /// Writes the register if it has the expected value.
    Cas {
        /// The register's key.
        key: Option<Value>,
        /// The expected value. `None` is `nil`.
        expected: Option<Value>,
        /// The new value.
        new: Value,
    },
}

/// The result of a register operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RegisterRet {
    /// The result of a read. `None` is `nil`.
    Value(Option<Value>),
    /// The result of a write.
    Done,
    /// The result of a compare-and-set: whether it succeeded.
    Swapped(bool),
}

impl RegisterOp {
    /// The name of the register.
    pub fn key(&self) -> Option<&Value> {
        match self {
            RegisterOp::Read { key } | RegisterOp::Write { key, .. } | RegisterOp::Cas { key, .. } => {
                key.as_ref()
            }
        }
    }
}

#[inline(always)]
fn content(value: Option<&Value>) -> Content<'_> {
    value.map_or(Content::Absent, |value| Content::Bytes(value.as_bytes()))
}

/// The model of a register; its state is the value, `None` for `nil`.
#[derive(Clone, Debug)]
pub struct Register {
    cas: bool,
    initial: Option<Value>,
}

impl Register {
    /// A register with read and write.
    pub fn plain() -> Register {
        Register { cas: false, initial: None }
    }

    /// A register that also has compare-and-set.
    pub fn with_cas() -> Register {
        Register { cas: true, initial: None }
    }

    /// Sets the initial value of every register. `None` is `nil`.
    pub fn starting_with(self, initial: Option<Value>) -> Register {
        Register { initial, ..self }
    }

    /// Returns the initial value of every register.
    pub fn initial_value(&self) -> Option<&Value> {
        self.initial.as_ref()
    }

    /// Whether the model allows compare-and-set.
    pub fn has_cas(&self) -> bool {
        self.cas
    }
}

impl Model for Register {
    type State = Option<Value>;
    type Op = RegisterOp;
    type Ret = RegisterRet;
    type Key = Option<Value>;

    fn init(&self) -> Option<Value> {
        self.initial.clone()
    }

    fn step(
        &self,
        state: &Option<Value>,
        op: &RegisterOp,
        ret: Option<&RegisterRet>,
    ) -> Option<Option<Value>> {
        match (op, ret) {
            (RegisterOp::Read { .. }, None) => Some(state.clone()),
            (RegisterOp::Read { .. }, Some(RegisterRet::Value(value))) => {
                (state == value).then(|| state.clone())
            }
            (RegisterOp::Write { value, .. }, None | Some(RegisterRet::Done)) => Some(Some(value.clone())),
            (RegisterOp::Cas { expected, new, .. }, None | Some(RegisterRet::Swapped(_))) => {
                let matches = state == expected;
                if matches!(ret, Some(RegisterRet::Swapped(swapped)) if *swapped != matches) {
                    return None;
                }
                Some(if matches { Some(new.clone()) } else { state.clone() })
            }
            // A result of the wrong type is impossible in every state.
            _ => None,
        }
    }

    fn apply(&self, state: &mut Option<Value>, op: &RegisterOp, ret: Option<&RegisterRet>) -> bool {
        match (op, ret) {
            (RegisterOp::Read { .. }, None) => true,
            (RegisterOp::Read { .. }, Some(RegisterRet::Value(value))) => state == value,
            (RegisterOp::Write { value, .. }, None | Some(RegisterRet::Done)) => {
                match state {
                    Some(state) => state.clone_from(value),
                    None => *state = Some(value.clone()),
                }
                true
            }
            _ => self.step(state, op, ret).map(|next| *state = next).is_some(),
        }
    }

    fn key(&self, op: &RegisterOp) -> Option<Option<Value>> {
        Some(op.key().cloned())
    }

    fn with_key<L>(&self, op: &RegisterOp, look: impl FnOnce(Option<&Option<Value>>) -> L) -> L {
        let (RegisterOp::Read { key } | RegisterOp::Write { key, .. } | RegisterOp::Cas { key, .. }) = op;
        look(Some(key))
    }

    fn class(&self, op: &RegisterOp, ret: Option<&RegisterRet>) -> Class {
        match (op, ret) {
            (RegisterOp::Read { .. }, _) | (_, Some(RegisterRet::Swapped(false))) => Class::ReadOnly,
            (RegisterOp::Write { .. }, None | Some(RegisterRet::Done)) => Class::BlindWrite,
            _ => Class::General,
        }
    }

    #[inline(always)]
    fn reveal<'a>(&self, op: &'a RegisterOp, ret: Option<&'a RegisterRet>) -> Reveal<'a> {
        match (op, ret) {
            (RegisterOp::Read { .. }, Some(RegisterRet::Value(value))) => {
                Reveal::Reads(content(value.as_ref()))
            }
            (RegisterOp::Write { value, .. }, None | Some(RegisterRet::Done)) => {
                Reveal::Writes(content(Some(value)))
            }
            (RegisterOp::Cas { expected, new, .. }, None | Some(RegisterRet::Swapped(_))) => {
                Reveal::Swaps { expected: content(expected.as_ref()), new: content(Some(new)) }
            }
            _ => Reveal::Nothing,
        }
    }

    fn initial(&self) -> Option<Content<'_>> {
        Some(content(self.initial.as_ref()))
    }

    fn describe(&self, op: &RegisterOp, ret: Option<&RegisterRet>) -> String {
        let name = op.key().map(|key| format!(" {key}")).unwrap_or_default();
        let request = match op {
            RegisterOp::Read { .. } => format!("read{name}"),
            RegisterOp::Write { value, .. } => format!("write{name} {value}"),
            RegisterOp::Cas { expected, new, .. } => {
                format!("cas{name} {} {new}", self.describe_state(expected))
            }
        };
        let answer = match ret {
            None => "unknown".to_owned(),
            Some(RegisterRet::Done) => "ok".to_owned(),
            Some(RegisterRet::Value(value)) => self.describe_state(value),
            Some(RegisterRet::Swapped(swapped)) => format!("swapped: {swapped}"),
        };
        format!("{request} -> {answer}")
    }

    fn describe_state(&self, state: &Option<Value>) -> String {
        state.as_ref().map_or_else(|| "nil".to_owned(), Value::to_string)
    }

    fn describe_key(&self, key: &Option<Value>) -> String {
        key.as_ref().map_or_else(|| "the register".to_owned(), Value::to_string)
    }

    fn state_bytes(&self, state: &Option<Value>) -> usize {
        size_of::<Option<Value>>() + state.as_ref().map_or(0, |value| value.as_bytes().len())
    }
}
