//! Connects the script interpreter to a cluster of real processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId, ShardId, Term};
use eraft_client::history::{Operation, OperationResult};
use eraft_client::{Client, Outcome};
use eraft_env::link::Party;
use eraft_proto::admin::Status;
use eraft_sim::script::{Backend, Interpreter, OutcomeSlot, Role, StepResult};
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::{Direction, Step};
use eraft_sim_plan::schedule::Plan;
use tokio::task::{AbortHandle, JoinHandle};

use crate::cluster::status;
use crate::delivery::is_possible;
use crate::net::{Effect, How};
use crate::world::World;

/// The name of the faults that degrade the network.
const UNRELIABLE: &str = "script unreliable";

/// The cluster of real processes that a script runs on.
pub(super) struct Processes {
    pub(super) world: Arc<World>,
    /// The client operations that may be in flight. They are aborted when the script ends.
    operations: Vec<AbortHandle>,
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.operations.iter().for_each(AbortHandle::abort);
    }
}

impl Processes {
    pub(super) fn new(world: Arc<World>) -> Self {
        Self { world, operations: Vec::new() }
    }

    /// Returns the nodes that are running, not paused and not in `except`.
    fn running(&self, except: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let cluster = &self.world.cluster;
        let runs = |id: &NodeId| cluster.is_up(*id) && !cluster.is_paused(*id) && !except.contains(id);
        self.nodes().into_iter().filter(runs).collect()
    }

    /// Returns the status of each running node that is not in `except`. Fails if a node does not respond.
    pub(super) async fn all_statuses(
        &self,
        except: &BTreeSet<NodeId>,
    ) -> StepResult<BTreeMap<NodeId, Status>> {
        status::of_each(self.world.cluster.layout(), || self.running(except), Self::TIMEOUT_MIN).await
    }
}

fn roles(statuses: BTreeMap<NodeId, Status>) -> BTreeMap<NodeId, Role> {
    let role = |status: Status| Role { term: Term(status.term), is_leader: status.role == "leader" };
    statuses.into_iter().map(|(node, status)| (node, role(status))).collect()
}

impl Backend for Processes {
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    /// Time limits are more generous than in the simulator, because other programs may keep the machine busy.
    const TIMEOUT_MIN: Duration = Duration::from_secs(15);

    type Client = Arc<Client>;

    fn plan(&self) -> &Plan {
        &self.world.plan
    }

    fn supports(step: &Step) -> bool {
        is_possible(step)
    }

    fn step_started(&self, path: &str, step: &Step) {
        self.world.note(&format!("step {path}: {step}"));
    }

    async fn step(script: &mut Interpreter<Self>, step: &Step) -> StepResult {
        script.backend.cluster_step(step, &script.isolated).await
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.world.cluster.layout().nodes().keys().copied().collect()
    }

    async fn roles(&self, except: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Role> {
        roles(status::of_all(self.world.cluster.layout(), &self.running(except)).await)
    }

    async fn all_roles(&self, except: &BTreeSet<NodeId>) -> StepResult<BTreeMap<NodeId, Role>> {
        self.all_statuses(except).await.map(roles)
    }

    async fn follow_one_leader(&self, except: &BTreeSet<NodeId>) -> bool {
        let nodes = self.running(except);
        status::is_led(&status::of_all(self.world.cluster.layout(), &nodes).await, &nodes)
    }

    /// `placement` steps are skipped, and so are the steps that select keys by their owner.
    fn owned(&self, _: ShardId, _: GroupId) -> bool {
        true
    }

    fn crash(&self, node: NodeId, loses_power: bool) -> StepResult {
        if loses_power {
            self.world.lose_power(&[Party::Node(node)], "script", None)?;
        } else {
            self.world.cluster.kill(node, Some("script"));
        }
        Ok(())
    }

    fn start(&self, node: NodeId) -> StepResult {
        self.world.cluster.start(node).map(drop).map_err(|error| error.to_string())
    }

    fn partition(&self, name: &str, side: &[NodeId]) {
        let left = side.iter().copied().map(Party::Node).collect();
        let right = self.nodes().into_iter().filter(|node| !side.contains(node)).map(Party::Node).collect();
        self.world.net.links.begin(name, Effect::Cut(Partition::Symmetric { left, right }));
    }

    fn heal(&self, name: &str) {
        self.world.net.links.end(name);
    }

    fn degrade_network(&self, loss_rate: f64, delay_ms: u64) {
        for how in [How::Lossy(loss_rate), How::Late(delay_ms)] {
            let parties = self.nodes().into_iter().map(Party::Node).collect();
            self.world.net.links.begin(UNRELIABLE, Effect::Bad { parties, direction: Direction::Both, how });
        }
    }

    fn restore_network(&self) {
        self.heal(UNRELIABLE);
    }

    async fn new_client(&self, number: u64, deadline_ms: u64) -> StepResult<Self::Client> {
        self.world.client(self.world.client_options(number, deadline_ms)).map(Arc::new)
    }

    fn partition_client(&self, name: &str, partition: Option<Partition>) {
        self.heal(name);
        if let Some(partition) = partition {
            self.world.net.links.begin(name, Effect::Cut(partition));
        }
    }

    fn operation_started(&self, _: &str) {
        self.world.begun.fetch_add(1, Ordering::Relaxed);
    }

    fn execute(
        &mut self,
        client: &Self::Client,
        operation: Operation,
        slot: OutcomeSlot,
    ) -> JoinHandle<Outcome<OperationResult>> {
        let (world, client) = (self.world.clone(), client.clone());
        let task = tokio::spawn(async move {
            let outcome = client.execute(operation).await;
            world.answered.fetch_add(u64::from(matches!(outcome, Outcome::Ok(_))), Ordering::Relaxed);
            slot.set(&outcome);
            outcome
        });
        self.operations.retain(|operation| !operation.is_finished());
        self.operations.push(task.abort_handle());
        task
    }

    fn acknowledged(&self) -> u64 {
        self.world.acknowledged.load(Ordering::Relaxed)
    }
}
