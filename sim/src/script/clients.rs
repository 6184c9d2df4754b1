//! Steps that use the script's clients. Their operations are part of the history that is checked after the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft::client::Outcome;
use eraft::env::link::Party;
use eraft::history::{Operation, OperationResult};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{Backend, Deadline, Interpreter, OutcomeSlot, StepResult, time_limit};
use crate::partition::Partition;
use crate::scenario::{Call, Step, Who};

/// The number of the script's first client. The workload's clients have lower numbers.
const NUMBER_BASE: u64 = 200;
/// The clients' own deadline, which is long because each step has a time limit.
const DEADLINE_MS: u64 = 60_000;

/// The script's clients and their background operations.
pub(super) struct Clients<C> {
    /// Each client and its number, by name.
    named: BTreeMap<String, (u64, C)>,
    /// The operations that were started in the background since the last `finished` step.
    background: Vec<(Call, OutcomeSlot)>,
}

impl<C> Default for Clients<C> {
    fn default() -> Self {
        Self { named: BTreeMap::new(), background: Vec::new() }
    }
}

impl<B: Backend> Interpreter<B> {
    /// Returns the number of the client `name`, which is created on first use.
    async fn client_number(&mut self, name: &str) -> StepResult<u64> {
        if let Some((number, _)) = self.clients.named.get(name) {
            return Ok(*number);
        }
        let number = NUMBER_BASE + self.clients.named.len() as u64;
        let client = self.backend.new_client(number, DEADLINE_MS).await?;
        self.clients.named.insert(name.to_owned(), (number, client));
        Ok(number)
    }

    /// Partitions the client `name` from all nodes that are not in `via`.
    pub(super) async fn restrict_client(&mut self, name: &str, via: &[Who]) -> StepResult {
        let via = self.names.resolve(via)?;
        let left = BTreeSet::from([Party::Client(self.client_number(name).await?)]);
        let unreachable = self.backend.nodes().into_iter().filter(|node| !via.contains(node));
        let right: BTreeSet<Party> = unreachable.map(Party::Node).collect();
        let partition = (!right.is_empty()).then_some(Partition::Symmetric { left, right });
        self.backend.partition_client(&format!("script client {name}"), partition);
        Ok(())
    }

    /// Runs the operations of a `put`, `append` or `get` step.
    pub(super) async fn calls(&mut self, step: &Step) -> StepResult {
        let shards = self.backend.plan().configuration.cluster.shards;
        let calls = step.calls(shards, |shard, group| self.backend.owned(shard, group))?;
        for call in calls {
            let (description, operation) = (call.to_string(), call.operation.clone());
            if call.in_background {
                let slot = OutcomeSlot::default();
                self.invoke(&call.client, &description, operation, slot.clone()).await?;
                self.clients.background.push((call, slot));
            } else {
                call.holds(self.execute(&call.client, &description, operation, call.within_ms).await?)?;
            }
        }
        Ok(())
    }

    /// Executes an operation on the client `name` and waits for its outcome.
    pub(crate) async fn execute(
        &mut self,
        name: &str,
        description: &str,
        operation: Operation,
        within_ms: u64,
    ) -> StepResult<Outcome<OperationResult>> {
        let task = self.invoke(name, description, operation, OutcomeSlot::default()).await?;
        let limit = time_limit::<B>(within_ms);
        match timeout(limit, task).await {
            Ok(outcome) => outcome.map_err(|error| format!("`{description}`: {error}")),
            Err(_) => Err(format!("`{description}` did not end within {} ms", limit.as_millis())),
        }
    }

    /// Starts an operation on the client `name`.
    async fn invoke(
        &mut self,
        name: &str,
        description: &str,
        operation: Operation,
        slot: OutcomeSlot,
    ) -> StepResult<JoinHandle<Outcome<OperationResult>>> {
        self.backend.operation_started(description);
        self.client_number(name).await?;
        Ok(self.backend.execute(&self.clients.named[name].1, operation, slot))
    }

    pub(super) async fn ended(&self, exactly: u64, for_ms: u64) -> StepResult {
        sleep(Duration::from_millis(for_ms)).await;
        let background = &self.clients.background;
        let ended = background.iter().filter(|(_, slot)| slot.get().is_some()).count() as u64;
        match ended == exactly {
            true => Ok(()),
            false => Err(format!("{ended} of {} ended in {for_ms} ms, {exactly} have to", background.len())),
        }
    }

    pub(super) async fn pending(&self, for_ms: u64) -> StepResult {
        sleep(Duration::from_millis(for_ms)).await;
        let background = &self.clients.background;
        match background.iter().find(|(_, slot)| slot.get().is_some()) {
            Some((call, slot)) => Err(format!("`{call}` ended: {:?}", slot.get())),
            // A skipped step may be the one that would have started the operations.
            None if background.is_empty() && !self.has_skipped => Err("nothing was begun".to_owned()),
            None => Ok(()),
        }
    }

    pub(super) async fn finished(&mut self, within_ms: u64) -> StepResult {
        let background = std::mem::take(&mut self.clients.background);
        let deadline = Deadline::new::<B>(within_ms);
        while background.iter().any(|(_, slot)| slot.get().is_none()) && deadline.wait().await {}
        for (call, slot) in background {
            call.holds(
                slot.get().ok_or_else(|| format!("`{call}` did not end within {} ms", deadline.ms()))?,
            )?;
        }
        Ok(())
    }

    pub(super) async fn clients_done(&self, within_ms: u64) -> StepResult {
        let all = self.backend.plan().operations.iter().map(Vec::len).sum::<usize>() as u64;
        let deadline = Deadline::new::<B>(within_ms);
        while self.backend.acknowledged() < all {
            if !deadline.wait().await {
                let done = self.backend.acknowledged();
                return Err(format!(
                    "{done} of {all} operations were acknowledged within {} ms",
                    deadline.ms()
                ));
            }
        }
        Ok(())
    }
}
