//! Writes a history of transactions as JSON Lines.

use std::io::{self, Write};

use serde_json::{Value as Json, json};

use super::history::{History, NIL, Outcome, Transaction, Workload};
use crate::sorted;

impl History {
    /// Writes the history as JSON Lines, without its notes. An EDN keyword becomes a string with a leading colon.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        write!(out, r#"{{"format":"eraft-history","version":1,"model":"{}""#, self.workload.name())?;
        if let Some((initial, _)) = &self.initial {
            write!(out, r#","initial":{}"#, json!(initial))?;
        }
        writeln!(out, "}}")?;
        let mut events = Vec::new();
        for transaction in &self.transactions {
            events.extend(self.has_invocations.then_some((transaction.invoked, transaction, None)));
            events.extend(transaction.completed.map(|at| (at, transaction, Some(transaction.outcome))));
        }
        sorted::by_rank(&mut events, |(at, ..)| [at.event, 0]);
        for (at, transaction, outcome) in events {
            let process = if self.has_processes {
                format!(r#""process":{},"#, transaction.process)
            } else {
                String::new()
            };
            let kind = outcome.map_or(json!("invoke"), |outcome| json!(outcome));
            let value = self.ops_as_json(transaction, outcome == Some(Outcome::Ok));
            let time = at.time_ns.get().map(|time| format!(r#","time":{time}"#)).unwrap_or_default();
            writeln!(out, r#"{{{process}"type":{kind},"f":"txn","value":{value}{time}}}"#)?;
        }
        Ok(())
    }

    fn ops_as_json(&self, transaction: &Transaction, has_results: bool) -> Json {
        let token = |token: u32| {
            let spelling = self.names.spelling(token);
            let is_exact = |json: &Json| !json.is_null() && !json.is_f64();
            serde_json::from_str(&spelling).ok().filter(is_exact).unwrap_or_else(|| json!(spelling))
        };
        let op = |number: u32| {
            let op = self.op(number);
            let (name, value) = match self.workload {
                workload if op.is_write => (workload.write_name(), token(op.value)),
                _ if !has_results || op.value == NIL => ("r", Json::Null),
                Workload::ListAppend => ("r", self.list(number).iter().copied().map(token).collect()),
                Workload::RwRegister => ("r", token(op.value)),
            };
            json!([name, token(self.keys[op.key as usize]), value])
        };
        transaction.ops.clone().map(op).collect()
    }
}
