//! The interface between the interpreter and a simulated or real cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId, ShardId, Term};
use eraft_client::Outcome;
use eraft_client::history::{Operation, OperationResult};
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::Step;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::diagnosis::Statement;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{Interpreter, StepResult};

/// A node's own view of its Raft role.
#[derive(Clone, Copy, Debug)]
pub struct Role {
    /// The node's current term.
    pub term: Term,
    /// Whether the node considers itself the leader of that term.
    pub is_leader: bool,
}

/// Receives the outcome of a client operation, so that steps can inspect it without waiting for the task.
#[derive(Clone, Debug, Default)]
pub struct OutcomeSlot(Arc<Mutex<Option<Outcome<OperationResult>>>>);

impl OutcomeSlot {
    /// Stores the outcome.
    pub fn set(&self, outcome: &Outcome<OperationResult>) {
        *self.0.lock() = Some(outcome.clone());
    }

    pub(super) fn get(&self) -> Option<Outcome<OperationResult>> {
        self.0.lock().clone()
    }
}

/// A cluster that a script can run on.
#[expect(
    async_fn_in_trait,
    reason = "callers know the backend's type, and thus whether its futures are `Send`"
)]
pub trait Backend: Sized {
    /// The interval at which a step polls for its condition.
    const POLL_INTERVAL: Duration;
    /// The lower bound for the time limits of steps.
    const TIMEOUT_MIN: Duration;

    /// A key-value client whose operations are recorded in the history.
    type Client;

    /// Returns the plan of the run.
    fn plan(&self) -> &Plan;

    /// Whether this backend can run `step`. Other steps are skipped.
    fn supports(step: &Step) -> bool;
    /// Logs the start of the step at position `path`.
    fn step_started(&self, path: &str, step: &Step);
    /// Called after each step that succeeds.
    fn step_passed(&self) {}
    /// Runs a step that the interpreter does not implement.
    async fn step(script: &mut Interpreter<Self>, step: &Step) -> StepResult;

    /// [`Self::step`], with the data of the failure.
    async fn check_step(script: &mut Interpreter<Self>, step: &Step) -> Result<(), Statement> {
        Ok(Self::step(script, step).await?)
    }

    /// Returns all nodes, including those that are down.
    fn nodes(&self) -> Vec<NodeId>;
    /// Returns the roles of the running nodes that are not in `except`, omitting nodes that do not respond.
    async fn roles(&self, except: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Role>;
    /// Like [`Self::roles`], but fails if a node does not respond.
    async fn all_roles(&self, except: &BTreeSet<NodeId>) -> StepResult<BTreeMap<NodeId, Role>>;
    /// Whether the running nodes that are not in `except` all follow the same leader in its term.
    async fn follow_one_leader(&self, except: &BTreeSet<NodeId>) -> bool;
    /// Whether `group` owned `shard` at the last `placement` step.
    fn owned(&self, shard: ShardId, group: GroupId) -> bool;

    /// Stops a node by cutting its power, which loses unsynced data, or else by killing its process.
    fn crash(&self, node: NodeId, loses_power: bool) -> StepResult;
    /// Starts a node if it is down.
    fn start(&self, node: NodeId) -> StepResult;
    /// Begins the fault `name`, which partitions `side` from the other nodes but not from clients.
    fn partition(&self, name: &str, side: &[NodeId]);
    /// Ends the partition `name`, if it exists.
    fn heal(&self, name: &str);
    /// Makes all links lose and delay messages.
    fn degrade_network(&self, loss_rate: f64, delay_ms: u64);
    /// Ends the message loss, delay and reordering that steps have caused.
    fn restore_network(&self);

    /// Creates the client with this number, which gives up on an operation after `deadline_ms`.
    async fn new_client(&self, number: u64, deadline_ms: u64) -> StepResult<Self::Client>;
    /// Replaces or removes the partition `name` between a client and some nodes.
    fn partition_client(&self, name: &str, partition: Option<Partition>);
    /// Counts an operation that is about to be invoked.
    fn operation_started(&self, description: &str);
    /// Spawns a task that executes `operation`, stores the outcome in `slot` and returns it.
    fn execute(
        &mut self,
        client: &Self::Client,
        operation: Operation,
        slot: OutcomeSlot,
    ) -> JoinHandle<Outcome<OperationResult>>;
    /// Returns the number of acknowledged operations of the workload, excluding those of the script.
    fn acknowledged(&self) -> u64;
}
