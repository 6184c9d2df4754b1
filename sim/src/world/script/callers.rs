//! Script clients: ordinary clients, each on its own machine, that may be partitioned from some nodes. Their operations
//! are part of the history that is checked at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use eraft::client::{Client, Outcome};
use eraft::env::link::Party;
use eraft::history::{Operation, OperationResult};
use eraft::types::NodeId;
use madsim::runtime::NodeHandle;
use madsim::task::JoinHandle;
use madsim::time::{sleep, timeout};

use super::{Held, Script, until};
use crate::net::Partition;
use crate::scenario::{Call, Step};

/// Numbers of a script's clients begin after this; those of the workload stay below.
const NUMBER_BASE: u64 = 200;
/// The deadline of a script's clients is long, because the script has its own time limits.
const DEADLINE_MS: u64 = 60_000;

/// A client.
struct Caller {
    number: u64,
    node: NodeHandle,
    client: Arc<Client>,
}

/// Where the outcome of an operation will be.
type Slot = Arc<Mutex<Option<Outcome<OperationResult>>>>;

/// An operation in the background, and its outcome.
struct Background {
    call: Call,
    outcome: Slot,
}

impl Background {
    fn outcome(&self) -> Option<Outcome<OperationResult>> {
        self.outcome.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The script's clients by name.
#[derive(Default)]
pub(super) struct Callers {
    callers: BTreeMap<String, Caller>,
    background: Vec<Background>,
}

impl Script {
    pub(super) async fn caller_step(&mut self, step: &Step) -> Held {
        match step {
            Step::Client { name, via } => {
                let via = self.names.resolve(via)?;
                self.reach(name, &via).await;
                Ok(())
            }
            Step::Put { .. } | Step::Append { .. } | Step::Get { .. } => {
                let shards = self.world.plan.configuration.cluster.shards;
                let calls = step.calls(shards, |shard, group| self.was_at(shard, group))?;
                for call in calls {
                    self.call(call).await?;
                }
                Ok(())
            }
            Step::Ended { exactly, for_ms } => {
                sleep(Duration::from_millis(*for_ms)).await;
                let ended = self.callers.background.iter().filter(|begun| begun.outcome().is_some());
                let (ended, all) = (ended.count() as u64, self.callers.background.len());
                match ended == *exactly {
                    true => Ok(()),
                    false => Err(format!("{ended} of {all} ended in {for_ms} ms, {exactly} have to")),
                }
            }
            Step::Pending { for_ms } => {
                sleep(Duration::from_millis(*for_ms)).await;
                match self.callers.background.iter().find(|begun| begun.outcome().is_some()) {
                    Some(begun) => Err(format!("`{}` ended: {:?}", begun.call, begun.outcome())),
                    None if self.callers.background.is_empty() => Err("nothing was begun".to_owned()),
                    None => Ok(()),
                }
            }
            Step::Finished { within_ms } => {
                let begun = std::mem::take(&mut self.callers.background);
                let all_ended = || begun.iter().all(|begun| begun.outcome().is_some());
                until(Duration::from_millis(*within_ms), all_ended).await;
                for Background { call, outcome } in begun {
                    let outcome = outcome.lock().unwrap_or_else(PoisonError::into_inner).take();
                    let outcome =
                        outcome.ok_or_else(|| format!("`{call}` did not end within {within_ms} ms"))?;
                    call.holds(outcome)?;
                }
                Ok(())
            }
            _ => Err("is about no client".to_owned()),
        }
    }

    /// Lets the client `name` reach only these nodes.
    async fn reach(&mut self, name: &str, via: &[NodeId]) {
        let number = self.caller(name).await.number;
        let far = self.world.node_ids().into_iter().filter(|node| !via.contains(node));
        let right: BTreeSet<Party> = far.map(Party::Node).collect();
        let cut = format!("script client {name}");
        self.world.net.heal(&cut);
        if !right.is_empty() {
            let left = BTreeSet::from([Party::Client(number)]);
            self.world.net.partition(&cut, Partition::Symmetric { left, right });
        }
    }

    async fn caller(&mut self, name: &str) -> &Caller {
        if !self.callers.callers.contains_key(name) {
            let number = NUMBER_BASE + self.callers.callers.len() as u64;
            let (node, client) = self.world.script_client(number, DEADLINE_MS).await;
            self.callers.callers.insert(name.to_owned(), Caller { number, node, client });
        }
        &self.callers.callers[name]
    }

    async fn call(&mut self, call: Call) -> Held {
        let (what, operation) = (call.to_string(), call.operation.clone());
        if call.in_background {
            let outcome = Slot::default();
            self.begin(&call.client, &what, operation, outcome.clone()).await;
            self.callers.background.push(Background { call, outcome });
            return Ok(());
        }
        let outcome = self.outcome(&call.client, &what, operation, call.within_ms).await?;
        call.holds(outcome)
    }

    /// Has the client `name` execute an operation, and waits for its outcome. `what` is the operation in words.
    pub(super) async fn outcome(
        &mut self,
        name: &str,
        what: &str,
        operation: Operation,
        within_ms: u64,
    ) -> Result<Outcome<OperationResult>, String> {
        let call = self.begin(name, what, operation, Arc::default()).await;
        match timeout(Duration::from_millis(within_ms), call).await {
            Ok(outcome) => outcome.map_err(|error| format!("`{what}`: {error}")),
            Err(_) => Err(format!("`{what}` did not end within {within_ms} ms")),
        }
    }

    /// Begins an operation, whose outcome will also be in `slot`.
    async fn begin(
        &mut self,
        name: &str,
        what: &str,
        operation: Operation,
        slot: Slot,
    ) -> JoinHandle<Outcome<OperationResult>> {
        self.world.begun.fetch_add(1, Ordering::Relaxed);
        self.world.watcher.note("script", "client.invoke", what);
        let caller = self.caller(name).await;
        let client = caller.client.clone();
        caller.node.spawn(async move {
            let outcome = client.execute(operation).await;
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(outcome.clone());
            outcome
        })
    }

    pub(super) async fn clients_done(&self, within_ms: u64) -> Held {
        let all: usize = self.world.plan.operations.iter().map(Vec::len).sum();
        let done = || self.world.acknowledged.load(Ordering::Relaxed);
        match until(Duration::from_millis(within_ms), || done() >= all as u64).await {
            true => Ok(()),
            false => Err(format!("{} of {all} operations were acknowledged within {within_ms} ms", done())),
        }
    }
}
