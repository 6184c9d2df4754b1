//! Translates between the account names of a bank's JSON Lines events and the numbers in an [`Event`].

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::models::bank::Bank;
use crate::models::event::{Event, FieldError, balances};

/// An event whose accounts may have names.
#[derive(Deserialize)]
pub(super) struct NamedEvent {
    from: Option<Value>,
    to: Option<Value>,
    #[serde(default, deserialize_with = "balances")]
    balances: Option<BTreeMap<String, i64>>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl NamedEvent {
    pub(super) fn numbered(self, bank: &Bank) -> Result<Event, FieldError> {
        let number = |field, name: &str| {
            bank.number(name)
                .ok_or_else(|| FieldError::new(field, format!("the bank has no account {name:?}")))
        };
        let account = |field, account: Option<Value>| match account {
            None => Ok(None),
            Some(Value::String(name)) => number(field, &name).map(Some),
            Some(Value::Number(name)) => number(field, &name.to_string()).map(Some),
            Some(_) => Err(FieldError::new(field, "expected the name or the number of an account")),
        };
        let balance = |(name, balance): (String, i64)| Ok((number("balances", &name)?, balance));
        let balances =
            self.balances.map(|all| all.into_iter().map(balance).collect::<Result<_, FieldError>>());
        let rest = Event::deserialize(Value::Object(self.rest))
            .map_err(|error| FieldError::new("", error.to_string()))?;
        let (from, to) = (account("from", self.from)?, account("to", self.to)?);
        Ok(Event { from, to, balances: balances.transpose()?, ..rest })
    }
}

/// Serializes `event` with the names of its accounts.
pub(super) fn named(bank: &Bank, event: &Event) -> serde_json::Result<String> {
    let mut object = serde_json::to_value(event)?;
    for (field, account) in [("from", event.from), ("to", event.to)] {
        if let Some(account) = account {
            object[field] = bank.name(account).into();
        }
    }
    if let Some(balances) = &event.balances {
        object["balances"] = serde_json::to_value(bank.by_name(balances))?;
    }
    Ok(object.to_string())
}
