//! The clients of a script. Their operations are part of the history that is checked at the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use eraft::client::{Client, Outcome};
use eraft::env::link::Party;
use eraft::history::{Operation, OperationResult};
use eraft_sim::partition::Partition;
use eraft_sim::scenario::{Call, Step};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{Held, LOOK_EVERY, Script, patience};
use crate::net::Effect;

/// Numbers of a script's clients begin after this; those of the workload stay below.
const NUMBER_BASE: u64 = 200;
/// The deadline of a script's clients is long, because the script has its own time limits.
const DEADLINE_MS: u64 = 60_000;

/// An operation in the background.
struct Background {
    call: Call,
    task: JoinHandle<Outcome<OperationResult>>,
}

/// The script's clients by name.
#[derive(Default)]
pub(super) struct Callers {
    callers: BTreeMap<String, (u64, Arc<Client>)>,
    background: Vec<Background>,
}

impl Drop for Callers {
    fn drop(&mut self) {
        self.background.iter().for_each(|begun| begun.task.abort());
    }
}

impl Script {
    pub(super) async fn caller_step(&mut self, step: &Step) -> Held {
        let ended =
            |script: &Self| script.callers.background.iter().filter(|begun| begun.task.is_finished()).count();
        match step {
            Step::Client { name, via } => {
                let via = self.names.resolve(via)?;
                let number = self.caller(name)?.0;
                let far = self.world.cluster.layout().nodes().keys().filter(|node| !via.contains(node));
                let (left, right) = ([Party::Client(number)].into(), far.copied().map(Party::Node).collect());
                let cut = format!("script client {name}");
                self.world.net.links.end(&cut);
                self.world.net.links.begin(&cut, Effect::Cut(Partition::Symmetric { left, right }));
                Ok(())
            }
            Step::Put { .. } | Step::Append { .. } | Step::Get { .. } => {
                // Steps about the keys of a group are left out.
                for call in step.calls(self.world.plan.configuration.cluster.shards, |_, _| true)? {
                    self.call(call).await?;
                }
                Ok(())
            }
            Step::Ended { exactly, for_ms } => {
                sleep(Duration::from_millis(*for_ms)).await;
                match ended(self) as u64 {
                    ended if ended == *exactly => Ok(()),
                    ended => Err(format!("{ended} ended in {for_ms} ms, {exactly} have to")),
                }
            }
            Step::Pending { for_ms } => {
                sleep(Duration::from_millis(*for_ms)).await;
                match ended(self) {
                    0 => Ok(()),
                    ended => Err(format!("{ended} ended although none can")),
                }
            }
            Step::Finished { within_ms } => {
                for Background { call, task } in std::mem::take(&mut self.callers.background) {
                    finish(&call, task, patience(*within_ms)).await?;
                }
                Ok(())
            }
            Step::ClientsDone { within_ms } => {
                let all = self.world.plan.operations.iter().map(Vec::len).sum::<usize>() as u64;
                let begun = Instant::now();
                while self.world.acknowledged.load(Ordering::Relaxed) < all {
                    if begun.elapsed() > patience(*within_ms) {
                        return Err(format!(
                            "not all {all} operations were acknowledged within {within_ms} ms"
                        ));
                    }
                    sleep(LOOK_EVERY).await;
                }
                Ok(())
            }
            _ => Err("is no step for real processes".to_owned()),
        }
    }

    fn caller(&mut self, name: &str) -> Result<(u64, Arc<Client>), String> {
        if let Some(caller) = self.callers.callers.get(name) {
            return Ok(caller.clone());
        }
        let number = NUMBER_BASE + self.callers.callers.len() as u64;
        let client = self.world.client(self.world.client_options(number, DEADLINE_MS))?;
        let caller = (number, Arc::new(client));
        self.callers.callers.insert(name.to_owned(), caller.clone());
        Ok(caller)
    }

    /// Has the client `name` carry out an operation to its end.
    pub(super) async fn outcome(
        &mut self,
        name: &str,
        operation: Operation,
    ) -> Result<Outcome<OperationResult>, String> {
        self.world.begun.fetch_add(1, Ordering::Relaxed);
        let outcome = self.caller(name)?.1.execute(operation).await;
        self.world.answered.fetch_add(u64::from(matches!(outcome, Outcome::Ok(_))), Ordering::Relaxed);
        Ok(outcome)
    }

    async fn call(&mut self, call: Call) -> Held {
        self.world.begun.fetch_add(1, Ordering::Relaxed);
        let (client, operation) = (self.caller(&call.client)?.1, call.operation.clone());
        let world = self.world.clone();
        let task = tokio::spawn(async move {
            let outcome = client.execute(operation).await;
            world.answered.fetch_add(u64::from(matches!(outcome, Outcome::Ok(_))), Ordering::Relaxed);
            outcome
        });
        if call.in_background {
            self.callers.background.push(Background { call, task });
            return Ok(());
        }
        finish(&call, task, patience(call.within_ms)).await
    }
}

/// Waits for the end of an operation, and compares its outcome with what the step says.
async fn finish(call: &Call, task: JoinHandle<Outcome<OperationResult>>, within: Duration) -> Held {
    let Ok(ended) = timeout(within, task).await else {
        return Err(format!("`{call}` did not end within {} ms", within.as_millis()));
    };
    call.holds(ended.map_err(|error| error.to_string())?)
}
