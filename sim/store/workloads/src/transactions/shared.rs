//! Transactions on the keys of the ordinary and the gateway clients. They are in those clients' history, so that kv.linearizable
//! and the watches of gateways see the writes and the locks of transactions.

use bytes::Bytes;
use eraft_client::Error;
use eraft_client::history::{Operation, OperationResult, Outcome};
use eraft_client::store::{Op, Transaction};
use eraft_env::random::Draw;
use eraft_env::timers::Clock;
use eraft_sim_oracles::observer::transactions::SHARED;

use super::{Caller, inputs};

impl Caller {
    pub(super) async fn use_shared_key(&self, draw: &mut Draw) {
        // A script may expect certain values.
        if !self.world.plan.steps.is_empty() {
            return;
        }
        let key = Bytes::from(format!("{SHARED}{}", draw.below(self.world.plan.configuration.workload.keys)));
        let value = self.record(|record| {
            record.shared_writes += 1;
            Bytes::from(format!("t{},", record.shared_writes))
        });
        let name = key.escape_ascii().to_string();
        let (verb, op, operation) = match draw.below(3) {
            0 => ("get", Op::get(key.clone()), Operation::Get { key }),
            1 => ("put", Op::put(key.clone(), value.clone()), Operation::Put { key, value }),
            _ => ("append", Op::append(key.clone(), value.clone()), Operation::Append { key, value }),
        };
        self.note("client.call", &format!("transaction with {verb} {name}"));
        let now_ns = Clock::default().wall_ns();
        let handle = self.world.history.invoke(self.number, &operation, now_ns);
        self.world.watcher.stands_for(self.number, operation.key(), now_ns, "transaction with");
        // The other key is often in another shard.
        let transaction = Transaction::new().then(Op::get(inputs::key(draw, 0.5))).then(op);
        let outcome = match (self.store.transact(transaction).await, operation) {
            (Ok(mut committed), Operation::Get { .. }) => {
                let value = committed.results.pop().flatten().map(|item| item.value);
                Outcome::Ok { result: OperationResult::Value(value), index: None }
            }
            (Ok(_), _) => Outcome::Ok { result: OperationResult::Done, index: None },
            (Err(error @ Error::NotExecuted { .. }), _) => Outcome::Fail { error: error.to_string() },
            (Err(error), _) => Outcome::Info { error: error.to_string() },
        };
        self.world.history.complete(handle, &outcome, Clock::default().wall_ns());
    }
}
