//! The event type of the JSON Lines format, and the trait that maps it to a model's requests and results.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::model::Model;
use crate::models::controller::{Configuration, GroupId};
use crate::value::Value;

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventType {
    /// The operation was invoked.
    Invoke,
    /// The operation completed with a result.
    Ok,
    /// The operation definitely was not executed.
    Fail,
    /// The operation's outcome is unknown.
    Info,
}

/// One line of a history. For `value` and `expected`, an explicit `null` differs from an absent field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Event {
    /// The process.
    pub process: u64,
    /// The event type.
    #[serde(rename = "type")]
    pub kind: EventType,
    /// The operation name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub f: Option<Cow<'static, str>>,
    /// The key that the operation accesses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Value>,
    /// The value that is written or was read.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    pub value: Option<Option<Value>>,
    /// The value that a compare-and-set expects.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    pub expected: Option<Option<Value>>,
    /// Whether a compare-and-set succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swapped: Option<bool>,
    /// Whether a deleted key existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<bool>,
    /// Whether a set was changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// Whether an element is in a set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub found: Option<bool>,
    /// The elements of a set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elements: Option<Vec<Value>>,
    /// The source account of a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// The destination account of a transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
    /// Whether the source account had sufficient funds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<bool>,
    /// The balance of every account.
    #[serde(default, deserialize_with = "balances", skip_serializing_if = "Option::is_none")]
    pub balances: Option<BTreeMap<u32, i64>>,
    /// The amount that is added to a counter or transferred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amount: Option<i64>,
    /// The value of a counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sum: Option<i64>,
    /// The contents of a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub list: Option<Vec<Value>>,
    /// The groups that join or leave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<BTreeSet<GroupId>>,
    /// The shard that is moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<usize>,
    /// The destination group of the shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupId>,
    /// The requested configuration number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The returned configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Configuration>,
    /// Whether a change was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<bool>,
    /// The log index at which the operation took effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The timestamp in nanoseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<u64>,
    /// Why the operation failed, or why its outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<Value>>, D::Error> {
    Option::<Value>::deserialize(deserializer).map(Some)
}

/// Deserializes balances by account. A duplicate account is an error.
pub(crate) fn balances<'de, D: Deserializer<'de>, A: Deserialize<'de> + Ord + fmt::Display>(
    deserializer: D,
) -> Result<Option<BTreeMap<A, i64>>, D::Error> {
    struct Balances<A>(PhantomData<A>);

    impl<'de, Account: Deserialize<'de> + Ord + fmt::Display> Visitor<'de> for Balances<Account> {
        type Value = BTreeMap<Account, i64>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("balances by account, such as {\"1\":10}")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut balances = BTreeMap::new();
            while let Some((account, balance)) = map.next_entry::<Account, i64>()? {
                if balances.contains_key(&account) {
                    let account = account.to_string();
                    return Err(de::Error::custom(format!("duplicate account {}", account.escape_debug())));
                }
                balances.insert(account, balance);
            }
            Ok(balances)
        }
    }

    deserializer.deserialize_map(Balances(PhantomData)).map(Some)
}

/// Whether `accounts` are valid initial balances. A negative balance in a later read is a violation, not a parse error.
pub(crate) fn is_solvent<A>(accounts: &BTreeMap<A, i64>) -> bool {
    accounts.values().all(|balance| *balance >= 0)
}

/// An invalid or missing field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The field's name in the file.
    pub field: &'static str,
    /// A description of the problem.
    pub message: String,
}

impl FieldError {
    /// Creates an error about `field`.
    pub fn new(field: &'static str, message: impl Into<String>) -> FieldError {
        FieldError { field, message: message.into() }
    }
}

/// A model whose histories can be read and written as JSON Lines.
pub trait Wire: Model {
    /// Decodes the request from an `invoke` event.
    fn decode_op(&self, event: &Event) -> Result<Self::Op, FieldError>;

    /// Decodes the result from an `ok` event. The caller has already checked `f` and `key` against the request.
    fn decode_ret(&self, op: &Self::Op, event: &Event) -> Result<Self::Ret, FieldError>;

    /// Encodes a request into an `invoke` event.
    fn encode_op(&self, op: &Self::Op, event: &mut Event);

    /// Encodes a result into an `ok` event whose `f` is already set.
    fn encode_ret(&self, ret: &Self::Ret, event: &mut Event);
}

impl Event {
    /// Creates an event with no optional fields.
    pub fn new(process: u64, kind: EventType) -> Event {
        Event {
            process,
            kind,
            f: None,
            key: None,
            value: None,
            expected: None,
            swapped: None,
            deleted: None,
            changed: None,
            found: None,
            elements: None,
            from: None,
            to: None,
            moved: None,
            balances: None,
            amount: None,
            sum: None,
            list: None,
            groups: None,
            shard: None,
            group: None,
            number: None,
            config: None,
            refused: None,
            index: None,
            time: None,
            error: None,
        }
    }

    /// Returns the operation name, which an `invoke` requires.
    pub fn request(&self) -> Result<&str, FieldError> {
        self.f
            .as_deref()
            .ok_or_else(|| FieldError::new("f", "an invoke event requires the operation name in \"f\""))
    }

    /// Creates the error for an operation that the model does not support.
    pub fn unknown_request(&self, known: &str) -> FieldError {
        FieldError::new("f", format!("unknown operation {:?}, expected one of {known}", self.name()))
    }

    /// Returns the required key.
    pub fn key(&self) -> Result<Value, FieldError> {
        self.key.clone().ok_or_else(|| FieldError::new("key", format!("{} requires a \"key\"", self.name())))
    }

    /// Returns the required, non-null value.
    pub fn value(&self) -> Result<Value, FieldError> {
        let message = || format!("{} requires a non-null \"value\"", self.name());
        self.value.clone().flatten().ok_or_else(|| FieldError::new("value", message()))
    }

    /// Returns the result of a read. The field is required but may be `null`.
    pub fn value_read(&self) -> Result<Option<Value>, FieldError> {
        let message = || "the result of a read requires a \"value\"; use null for a missing value";
        self.value.clone().ok_or_else(|| FieldError::new("value", message()))
    }

    /// Returns the expected value. The field is required but may be `null`.
    pub fn expected(&self) -> Result<Option<Value>, FieldError> {
        let message = || format!("{} requires \"expected\"; use null to expect a missing value", self.name());
        self.expected.clone().ok_or_else(|| FieldError::new("expected", message()))
    }

    /// Returns the required result of a compare-and-set.
    pub fn swapped(&self) -> Result<bool, FieldError> {
        let message = "the result of a cas requires \"swapped\": true or false";
        self.swapped.ok_or_else(|| FieldError::new("swapped", message))
    }

    /// Returns a required field.
    pub fn given<T: Clone>(&self, field: &'static str, value: &Option<T>) -> Result<T, FieldError> {
        value
            .clone()
            .ok_or_else(|| FieldError::new(field, format!("{} requires {field:?} here", self.name())))
    }

    /// Rejects any data field that is not in `allowed`.
    pub fn allow(&self, allowed: &[&str]) -> Result<(), FieldError> {
        let fields = [
            ("value", self.value.is_some()),
            ("expected", self.expected.is_some()),
            ("swapped", self.swapped.is_some()),
            ("deleted", self.deleted.is_some()),
            ("changed", self.changed.is_some()),
            ("found", self.found.is_some()),
            ("elements", self.elements.is_some()),
            ("from", self.from.is_some()),
            ("to", self.to.is_some()),
            ("moved", self.moved.is_some()),
            ("balances", self.balances.is_some()),
            ("amount", self.amount.is_some()),
            ("sum", self.sum.is_some()),
            ("list", self.list.is_some()),
            ("groups", self.groups.is_some()),
            ("shard", self.shard.is_some()),
            ("group", self.group.is_some()),
            ("number", self.number.is_some()),
            ("config", self.config.is_some()),
            ("refused", self.refused.is_some()),
        ];
        match fields.iter().find(|(field, given)| *given && !allowed.contains(field)) {
            Some((field, _)) => {
                Err(FieldError::new(field, format!("{} does not accept {field:?} here", self.name())))
            }
            None => Ok(()),
        }
    }

    /// Checks that a field that a completion repeats matches the invocation.
    pub fn echoes(
        &self,
        field: &'static str,
        given: &Option<Option<Value>>,
        asked: Option<&Value>,
    ) -> Result<(), FieldError> {
        match given {
            Some(given) if given.as_ref() != asked => {
                let asked = asked.map_or_else(|| "null".to_owned(), Value::to_string);
                Err(FieldError::new(
                    field,
                    format!("the completion does not match its invocation, whose {field} is {asked}"),
                ))
            }
            _ => Ok(()),
        }
    }

    fn name(&self) -> &str {
        self.f.as_deref().unwrap_or("this event")
    }
}
