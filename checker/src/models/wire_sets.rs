//! Maps the requests and results of sets, queues and banks to and from JSON Lines events.

use std::collections::BTreeSet;

use crate::models::bank::{Bank, BankOp, BankRet};
use crate::models::event::{Event, FieldError, Wire};
use crate::models::queue::{Queue, QueueOp, QueueRet};
use crate::models::set::{Set, SetOp, WholeSet, WholeSetOp, WholeSetRet};
use crate::models::wire::without_key;
use crate::value::Value;

const SET_REQUESTS: &str = "add, remove, contains";
const WHOLE_SET_REQUESTS: &str = "add, read";
const QUEUE_REQUESTS: &str = "enqueue, dequeue";
const BANK_REQUESTS: &str = "transfer, read";

impl Wire for Set {
    fn decode_op(&self, event: &Event) -> Result<SetOp, FieldError> {
        without_key(event)?;
        let of: fn(Value) -> SetOp = match event.request()? {
            "add" => SetOp::Add,
            "remove" => SetOp::Remove,
            "contains" => SetOp::Contains,
            _ => return Err(event.unknown_request(SET_REQUESTS)),
        };
        event.allow(&["value"])?;
        event.value().map(of)
    }

    fn decode_ret(&self, op: &SetOp, event: &Event) -> Result<Option<bool>, FieldError> {
        let (SetOp::Add(element) | SetOp::Remove(element) | SetOp::Contains(element)) = op;
        event.echoes("value", &event.value, Some(element))?;
        if let SetOp::Contains(_) = op {
            event.allow(&["value", "found"])?;
            event.given("found", &event.found).map(Some)
        } else {
            event.allow(&["value", "changed"])?;
            Ok(event.changed)
        }
    }

    fn encode_op(&self, op: &SetOp, event: &mut Event) {
        let (request, element) = match op {
            SetOp::Add(element) => ("add", element),
            SetOp::Remove(element) => ("remove", element),
            SetOp::Contains(element) => ("contains", element),
        };
        (event.f, event.value) = (Some(request.into()), Some(Some(element.clone())));
    }

    fn encode_ret(&self, ret: &Option<bool>, event: &mut Event) {
        if event.f.as_deref() == Some("contains") {
            event.found = *ret;
        } else {
            event.changed = *ret;
        }
    }
}

impl Wire for WholeSet {
    fn decode_op(&self, event: &Event) -> Result<WholeSetOp, FieldError> {
        without_key(event)?;
        match event.request()? {
            "add" => {
                event.allow(&["value"])?;
                event.value().map(WholeSetOp::Add)
            }
            "read" => event.allow(&[]).map(|()| WholeSetOp::Read),
            _ => Err(event.unknown_request(WHOLE_SET_REQUESTS)),
        }
    }

    fn decode_ret(&self, op: &WholeSetOp, event: &Event) -> Result<WholeSetRet, FieldError> {
        match op {
            WholeSetOp::Add(element) => {
                event.allow(&["value"])?;
                event.echoes("value", &event.value, Some(element)).map(|()| WholeSetRet::Done)
            }
            WholeSetOp::Read => {
                event.allow(&["elements"])?;
                let elements = event.given("elements", &event.elements)?;
                let set: BTreeSet<Value> = elements.iter().cloned().collect();
                let is_set = set.len() == elements.len();
                Ok(if is_set { WholeSetRet::Elements(set) } else { WholeSetRet::Repeated(elements) })
            }
        }
    }

    fn encode_op(&self, op: &WholeSetOp, event: &mut Event) {
        let request = match op {
            WholeSetOp::Add(element) => {
                event.value = Some(Some(element.clone()));
                "add"
            }
            WholeSetOp::Read => "read",
        };
        event.f = Some(request.into());
    }

    fn encode_ret(&self, ret: &WholeSetRet, event: &mut Event) {
        event.elements = match ret {
            WholeSetRet::Done => None,
            WholeSetRet::Elements(elements) => Some(elements.iter().cloned().collect()),
            WholeSetRet::Repeated(elements) => Some(elements.clone()),
        };
    }
}

impl Wire for Queue {
    fn decode_op(&self, event: &Event) -> Result<QueueOp, FieldError> {
        let key = event.key.clone();
        match event.request()? {
            "enqueue" => {
                event.allow(&["value"])?;
                Ok(QueueOp::Enqueue { key, element: event.value()? })
            }
            "dequeue" => {
                event.allow(&["value"])?;
                event.echoes("value", &event.value, None)?;
                Ok(QueueOp::Dequeue { key })
            }
            _ => Err(event.unknown_request(QUEUE_REQUESTS)),
        }
    }

    fn decode_ret(&self, op: &QueueOp, event: &Event) -> Result<QueueRet, FieldError> {
        event.allow(&["value"])?;
        match op {
            QueueOp::Enqueue { element, .. } => {
                event.echoes("value", &event.value, Some(element)).map(|()| QueueRet::Done)
            }
            QueueOp::Dequeue { .. } => event.value_read().map(QueueRet::Element),
        }
    }

    fn encode_op(&self, op: &QueueOp, event: &mut Event) {
        event.key = op.key().cloned();
        let request = match op {
            QueueOp::Enqueue { element, .. } => {
                event.value = Some(Some(element.clone()));
                "enqueue"
            }
            QueueOp::Dequeue { .. } => "dequeue",
        };
        event.f = Some(request.into());
    }

    fn encode_ret(&self, ret: &QueueRet, event: &mut Event) {
        if let QueueRet::Element(taken) = ret {
            event.value = Some(taken.clone());
        }
    }
}

impl Wire for Bank {
    fn decode_op(&self, event: &Event) -> Result<BankOp, FieldError> {
        without_key(event)?;
        match event.request()? {
            "transfer" => {
                event.allow(&["from", "to", "amount"])?;
                let account = |field, account: &Option<u32>| {
                    let account = event.given(field, account)?;
                    let known = self.accounts().contains_key(&account);
                    known
                        .then_some(account)
                        .ok_or_else(|| FieldError::new(field, format!("the bank has no account {account}")))
                };
                let amount = event.given("amount", &event.amount)?;
                let amount = u64::try_from(amount)
                    .map_err(|_| FieldError::new("amount", "the amount must not be negative"))?;
                Ok(BankOp::Transfer {
                    from: account("from", &event.from)?,
                    to: account("to", &event.to)?,
                    amount,
                })
            }
            "read" => event.allow(&[]).map(|()| BankOp::Read),
            _ => Err(event.unknown_request(BANK_REQUESTS)),
        }
    }

    fn decode_ret(&self, op: &BankOp, event: &Event) -> Result<BankRet, FieldError> {
        match op {
            BankOp::Transfer { .. } => {
                event.allow(&["moved"])?;
                event.given("moved", &event.moved).map(BankRet::Moved)
            }
            BankOp::Read => {
                event.allow(&["balances"])?;
                event.given("balances", &event.balances).map(BankRet::Balances)
            }
        }
    }

    fn encode_op(&self, op: &BankOp, event: &mut Event) {
        let request = match op {
            BankOp::Transfer { from, to, amount } => {
                (event.from, event.to) = (Some(*from), Some(*to));
                event.amount = i64::try_from(*amount).ok();
                "transfer"
            }
            BankOp::Read => "read",
        };
        event.f = Some(request.into());
    }

    fn encode_ret(&self, ret: &BankRet, event: &mut Event) {
        match ret {
            BankRet::Moved(moved) => event.moved = Some(*moved),
            BankRet::Balances(balances) => event.balances = Some(balances.clone()),
        }
    }
}
