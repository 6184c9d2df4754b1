//! Steps that use the script's clients. Their operations are part of the history that is checked after the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_client::Outcome;
use eraft_client::history::{Operation, OperationResult};
use eraft_env::link::Party;
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::{Call, Step, Who, places};
use eraft_sim_pure::diagnosis::{Client, Key, Statement, Value};
use eraft_sim_pure::statement;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{Backend, Checked, Deadline, Interpreter, OutcomeSlot, time_limit};

/// The number of the script's first client. The workload's clients have lower numbers.
const NUMBER_BASE: u64 = 200;
/// The clients' own deadline, which is long because each step has a time limit.
const DEADLINE_MS: u64 = 60_000;

/// How an operation has ended, as the predicate of a sentence.
pub(super) fn ending(outcome: &Outcome<OperationResult>) -> String {
    match outcome {
        Outcome::Ok(_) => "succeeded".to_owned(),
        Outcome::Refused(refused) => format!("was rejected: {}", refused.detail),
        Outcome::Unknown(detail) => format!("has an unknown outcome: {detail}"),
    }
}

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
    async fn client_number(&mut self, name: &str) -> Checked<u64> {
        if let Some((number, _)) = self.clients.named.get(name) {
            return Ok(*number);
        }
        let number = NUMBER_BASE + self.clients.named.len() as u64;
        let client = self.backend.new_client(number, DEADLINE_MS).await?;
        self.clients.named.insert(name.to_owned(), (number, client));
        Ok(number)
    }

    /// Partitions the client `name` from all nodes that are not in `via`.
    pub(super) async fn restrict_client(&mut self, name: &str, via: &[Who]) -> Checked {
        let via = self.names.resolve(via)?;
        let left = BTreeSet::from([Party::Client(self.client_number(name).await?)]);
        let unreachable = self.backend.nodes().into_iter().filter(|node| !via.contains(node));
        let right: BTreeSet<Party> = unreachable.map(Party::Node).collect();
        let partition = (!right.is_empty()).then_some(Partition::Symmetric { left, right });
        self.backend.partition_client(&format!("script client {name}"), partition);
        Ok(())
    }

    /// Runs the operations of a `put`, `append` or `get` step.
    pub(super) async fn calls(&mut self, step: &Step) -> Checked {
        let shards = self.backend.plan().configuration.cluster.shards;
        let calls = step.calls(shards, |shard, group| self.backend.owned(shard, group))?;
        for call in calls {
            let (description, operation) = (call.to_string(), call.operation.clone());
            if call.in_background {
                let slot = OutcomeSlot::default();
                self.invoke(&call.client, &description, operation, slot.clone()).await?;
                self.clients.background.push((call, slot));
            } else {
                let outcome = self.execute(&call.client, &description, operation, call.within_ms).await?;
                self.check_outcome(&call, outcome)?;
            }
        }
        Ok(())
    }

    /// `the get of "k" by c200`, for an `operation` of the client `name`.
    pub(super) fn call_name(&self, name: &str, operation: &Operation) -> Statement {
        let client = self.clients.named.get(name).map(|(number, _)| Client(places::client_name(*number)));
        statement!(
            "the {verb} of {key} by {client}",
            verb = operation.name(),
            key = Key(operation.key()),
            client
        )
    }

    fn check_outcome(&self, call: &Call, outcome: Outcome<OperationResult>) -> Checked {
        if call.holds(outcome.clone()).is_ok() {
            return Ok(());
        }
        let name = self.call_name(&call.client, &call.operation);
        Err(match &outcome {
            Outcome::Ok(OperationResult::Value(value)) => statement!(
                "{name} returned {actual} instead of {expected}",
                name,
                actual = Value(value.as_ref()),
                expected = Value(call.expected.as_ref())
            ),
            _ => statement!("{name} {ending}", name, ending = ending(&outcome)),
        })
    }

    /// Executes an operation on the client `name` and waits for its outcome.
    pub(crate) async fn execute(
        &mut self,
        name: &str,
        description: &str,
        operation: Operation,
        within_ms: u64,
    ) -> Checked<Outcome<OperationResult>> {
        let task = self.invoke(name, description, operation.clone(), OutcomeSlot::default()).await?;
        let limit = time_limit::<B>(within_ms);
        match timeout(limit, task).await {
            Ok(outcome) => outcome.map_err(|error| {
                statement!("{call} failed: {error}", call = self.call_name(name, &operation))
            }),
            Err(_) => Err(statement!(
                "{call} did not end within {ms} ms",
                call = self.call_name(name, &operation),
                ms = limit.as_millis().to_string()
            )),
        }
    }

    /// Starts an operation on the client `name`.
    async fn invoke(
        &mut self,
        name: &str,
        description: &str,
        operation: Operation,
        slot: OutcomeSlot,
    ) -> Checked<JoinHandle<Outcome<OperationResult>>> {
        self.backend.operation_started(description);
        self.client_number(name).await?;
        Ok(self.backend.execute(&self.clients.named[name].1, operation, slot))
    }

    pub(super) async fn ended(&self, exactly: u64, for_ms: u64) -> Checked {
        sleep(Duration::from_millis(for_ms)).await;
        let background = &self.clients.background;
        let ended = background.iter().filter(|(_, slot)| slot.get().is_some()).count() as u64;
        match ended == exactly {
            true => Ok(()),
            false => Err(statement!(
                "{actual} of {all} background operations ended in {for_ms} ms, instead of {expected}",
                actual = ended,
                all = background.len(),
                expected = exactly
            )),
        }
    }

    pub(super) async fn pending(&self, for_ms: u64) -> Checked {
        sleep(Duration::from_millis(for_ms)).await;
        let background = &self.clients.background;
        match background.iter().find_map(|(call, slot)| Some((call, slot.get()?))) {
            Some((call, outcome)) => Err(statement!(
                "{call} must still be pending, but it {ending}",
                call = self.call_name(&call.client, &call.operation),
                ending = ending(&outcome)
            )),
            // A skipped step may be the one that would have started the operations.
            None if background.is_empty() && !self.has_skipped => {
                Err("no background operation was started".into())
            }
            None => Ok(()),
        }
    }

    pub(super) async fn finished(&mut self, within_ms: u64) -> Checked {
        let background = std::mem::take(&mut self.clients.background);
        let deadline = Deadline::new::<B>(within_ms);
        while background.iter().any(|(_, slot)| slot.get().is_none()) && deadline.wait().await {}
        for (call, slot) in background {
            let outcome = slot.get().ok_or_else(|| {
                statement!(
                    "{call} did not end within {ms} ms",
                    call = self.call_name(&call.client, &call.operation),
                    ms = deadline.ms().to_string()
                )
            })?;
            self.check_outcome(&call, outcome)?;
        }
        Ok(())
    }

    pub(super) async fn clients_done(&self, within_ms: u64) -> Checked {
        let all = self.backend.plan().operations.iter().map(Vec::len).sum::<usize>() as u64;
        let deadline = Deadline::new::<B>(within_ms);
        while self.backend.acknowledged() < all {
            if !deadline.wait().await {
                let done = self.backend.acknowledged();
                return Err(statement!(
                    "only {actual} of {expected} operations were acknowledged within {ms} ms",
                    actual = done,
                    expected = all,
                    ms = deadline.ms().to_string()
                ));
            }
        }
        Ok(())
    }
}
