//! Translates between the account names of a bank's JSON Lines events and the numbers in an [`Event`].

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::models::bank::Bank;
use crate::models::event::{Event, FieldError, balances};
use crate::read::jsonl::{column_of, parse, parse_event};
use crate::read::lines::{Line, Malformed};

/// An event whose accounts may have names.
struct NamedEvent {
    balances: Option<BTreeMap<String, i64>>,
    rest: Map<String, Value>,
}

#[derive(Deserialize)]
struct Balances(#[serde(deserialize_with = "balances")] Option<BTreeMap<String, i64>>);

/// Written by hand, because a flattened map would accept a duplicate field and keep its last value.
impl<'de> Deserialize<'de> for NamedEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<NamedEvent, D::Error> {
        deserializer.deserialize_map(NamedEvent { balances: None, rest: Map::new() })
    }
}

impl<'de> Visitor<'de> for NamedEvent {
    type Value = NamedEvent;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an event")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<NamedEvent, A::Error> {
        while let Some(field) = map.next_key::<String>()? {
            let is_balances = field == "balances";
            if self.rest.contains_key(&field) || is_balances && self.balances.is_some() {
                return Err(de::Error::custom(format!("duplicate field `{}`", field.escape_debug())));
            }
            if is_balances {
                self.balances = map.next_value::<Balances>()?.0;
            } else {
                self.rest.insert(field, map.next_value()?);
            }
        }
        Ok(self)
    }
}

impl NamedEvent {
    fn numbered(mut self, bank: &Bank) -> Result<Event, FieldError> {
        let unknown = |field, name: &str| FieldError::new(field, format!("the bank has no account {name:?}"));
        let number = |field, name: &str| bank.number(name).ok_or_else(|| unknown(field, name));
        let account = |field, account: Option<Value>| match account {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(name)) => number(field, &name).map(Some),
            Some(Value::Number(name)) => number(field, &name.to_string()).map(Some),
            Some(_) => Err(FieldError::new(field, "expected the name or the number of an account")),
        };
        let balance = |(name, balance): (String, i64)| {
            Ok((bank.number_in_read(&name).ok_or_else(|| unknown("balances", &name))?, balance))
        };
        let balances =
            self.balances.map(|all| all.into_iter().map(balance).collect::<Result<_, FieldError>>());
        let from = self.rest.remove("from");
        let to = self.rest.remove("to");
        let rest = Event::deserialize(Value::Object(self.rest))
            .map_err(|error| FieldError::new("", error.to_string()))?;
        let from = account("from", from)?;
        let to = account("to", to)?;
        Ok(Event { from, to, balances: balances.transpose()?, ..rest })
    }
}

/// Parses an event that may name the accounts of `bank`.
pub(super) fn parse_named(bank: &Bank, line: &Line) -> Result<Event, Malformed> {
    // Account numbers may be in quotes, which only the slower parser accepts.
    if !bank.has_names()
        && let Ok(event) = parse_event(line)
    {
        return Ok(event);
    }
    let event = parse::<NamedEvent>(line)?.numbered(bank);
    event.map_err(|error| line.malformed(column_of(&line.text, error.field), error.message))
}

/// Serializes `event` with the names of its accounts.
pub(super) fn named(bank: &Bank, event: &Event) -> serde_json::Result<String> {
    if !bank.has_names() {
        return serde_json::to_string(event);
    }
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
