//! Connects the script interpreter to the simulated cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_client::history::{Operation, OperationResult};
use eraft_client::{Client, Outcome};
use eraft_sim_cluster::world::{World, is_led};
use eraft_sim_oracles::observer::NodeView;
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::{Action, Direction, Shape, Step, Target};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use madsim::runtime::NodeHandle;
use madsim::task::JoinHandle;

use super::counts::Counts;
use super::placement::Placements;
use super::probe::{Probe, Proposed};
use super::{POLL_INTERVAL, Script};
use crate::script::{Backend, Checked, OutcomeSlot, Role, StepResult};
use crate::world::Simulation;

/// The names of the faults that degrade the network.
const LOSS: &str = "script loss";
const DELAY: &str = "script delay";
const REORDER: &str = "script reorder";

/// The fraction of messages that `long_reordering` delays. The original lab tests delay two thirds of all replies, but
/// an election there takes one round trip, and here it takes two because of pre-vote. Delaying a fifth of all messages
/// gives an election the same chance: (0.9 * 0.8)^4 = 0.27 = 0.9 * 0.9 / 3.
const REORDER_RATE: f64 = 0.2;
/// A reordered message is delayed by between half and three times this value.
const REORDER_MS: u64 = 700;

/// The simulated cluster, and the state of the steps that only the simulator runs.
pub(super) struct Simulated {
    pub(super) run: Arc<Simulation>,
    pub(super) world: Arc<World>,
    pub(super) probe: Arc<Probe>,
    pub(super) proposed: Proposed,
    /// The counters at the last `mark` step.
    mark: Counts,
    pub(super) placements: Placements,
}

impl Simulated {
    pub(super) fn new(run: &Arc<Simulation>) -> Self {
        let world = &run.world;
        Self {
            run: run.clone(),
            world: world.clone(),
            probe: Probe::new(world.clone()),
            proposed: Proposed::default(),
            mark: Counts::default(),
            placements: Placements::default(),
        }
    }

    /// Returns the running nodes.
    pub(super) fn running(&self) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|node| self.world.is_up(*node)).collect()
    }

    /// Returns the state of the running nodes that are not in `except`.
    fn views(&self, except: &BTreeSet<NodeId>) -> BTreeMap<NodeId, NodeView> {
        let mut views = self.world.watcher.views();
        views.retain(|node, view| view.is_up && !except.contains(node));
        views
    }

    /// Begins a fault that lasts until a step ends it.
    fn fault(&self, id: &str, action: Action, target: Target) {
        let at_ms = u64::try_from(self.world.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        let fault = FaultEvent {
            id: id.to_owned(),
            at_ms,
            after: None,
            delay_after_ms: 0,
            action,
            target,
            direction: Direction::Both,
            duration_ms: None,
        };
        self.run.begin(&fault, None);
    }

    fn long_reordering(&self) {
        // Delay and reordering use the same link setting, so the delay has to end first.
        self.run.end(DELAY);
        self.fault(REORDER, Action::NetReorder { rate: REORDER_RATE, delay_ms: REORDER_MS }, Target::All);
    }
}

impl Script {
    /// Returns the state of the nodes that are running and not isolated.
    pub(super) fn connected(&self) -> BTreeMap<NodeId, NodeView> {
        self.backend.views(&self.isolated)
    }

    /// Returns the connected leader with the highest term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let connected = self.connected();
        let leaders = connected.iter().filter(|(_, view)| view.is_leader);
        leaders.max_by_key(|(_, view)| view.term).map(|(node, _)| *node)
    }
}

impl Backend for Simulated {
    const POLL_INTERVAL: Duration = POLL_INTERVAL;
    const TIMEOUT_MIN: Duration = Duration::ZERO;

    /// Each client runs on its own simulated machine.
    type Client = (NodeHandle, Arc<Client>);

    fn plan(&self) -> &Plan {
        &self.world.plan
    }

    fn supports(_: &Step) -> bool {
        true
    }

    fn step_started(&self, _: &str, step: &Step) {
        self.world.watcher.note("script", "script.step", &step.to_string());
    }

    fn step_passed(&self) {
        self.world.watcher.claim();
    }

    async fn step(script: &mut Script, step: &Step) -> StepResult {
        Self::check_step(script, step).await.map_err(|why| why.to_string())
    }

    async fn check_step(script: &mut Script, step: &Step) -> Checked {
        let this = &mut script.backend;
        match step {
            Step::Agree { .. }
            | Step::Propose { .. }
            | Step::Committed { .. }
            | Step::NotCommitted { .. } => script.log_step(step).await,
            Step::Mark => {
                this.mark = Counts::now(&this.world);
                Ok(())
            }
            Step::Calls { .. }
            | Step::BytesAtMost { .. }
            | Step::LogAtMost { .. }
            | Step::StateAtMost { .. }
            | Step::StoresAtMost { .. }
            | Step::Uncompacted
            | Step::Installed { .. } => this.mark.holds(&this.world, step).await,
            Step::LongReordering => {
                this.long_reordering();
                Ok(())
            }
            Step::FigureEight { iterations, by, chance } => {
                script.figure_eight(*iterations, *by, *chance).await
            }
            Step::Churn { proposers, iterations } => script.churn(*proposers, *iterations).await,
            Step::Settled { within_ms } => {
                this.run.checks().settled(Duration::from_millis(*within_ms)).await?;
                this.run.checks().clean(&this.running()).await
            }
            Step::Operate { .. } | Step::Placement { .. } | Step::Placed { .. } | Step::History => {
                this.placement_step(step).await
            }
            Step::NoRoom { .. } | Step::Room { .. } | Step::TurnBit { .. } | Step::Compare { .. } => {
                script.upkeep_step(step).await
            }
            _ => Err("the simulator does not implement this step".into()),
        }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.world.node_ids()
    }

    async fn roles(&self, except: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Role> {
        let views = self.views(except).into_iter();
        views.map(|(node, view)| (node, Role { term: view.term, is_leader: view.is_leader })).collect()
    }

    async fn all_roles(&self, except: &BTreeSet<NodeId>) -> StepResult<BTreeMap<NodeId, Role>> {
        Ok(self.roles(except).await)
    }

    async fn follow_one_leader(&self, except: &BTreeSet<NodeId>) -> bool {
        let nodes: Vec<NodeId> = self.views(except).into_keys().collect();
        is_led(&self.world.watcher, &nodes)
    }

    fn owned(&self, shard: ShardId, group: GroupId) -> bool {
        self.was_at(shard, group)
    }

    fn crash(&self, node: NodeId, loses_power: bool) -> StepResult {
        if self.world.is_up(node) {
            let action = if loses_power { Action::NodeCrash } else { Action::NodeKill };
            self.fault(&format!("script crash {node}"), action, Target::Nodes(vec![node.0]));
        }
        Ok(())
    }

    fn start(&self, node: NodeId) -> StepResult {
        self.world.start(node);
        Ok(())
    }

    fn partition(&self, name: &str, side: &[NodeId]) {
        let action = Action::NetPartition { shape: Shape::Symmetric, clients: false, backlog_ms: 0 };
        self.fault(name, action, Target::Nodes(side.iter().map(|node| node.0).collect()));
    }

    fn heal(&self, name: &str) {
        self.run.end(name);
    }

    fn degrade_network(&self, loss_rate: f64, delay_ms: u64) {
        self.fault(LOSS, Action::NetLoss { rate: loss_rate }, Target::All);
        self.fault(DELAY, Action::NetDelay { delay_ms }, Target::All);
    }

    fn restore_network(&self) {
        [LOSS, DELAY, REORDER].iter().for_each(|fault| self.run.end(fault));
    }

    async fn new_client(&self, number: u64, deadline_ms: u64) -> StepResult<Self::Client> {
        Ok(self.run.clients.script_client(number, deadline_ms).await)
    }

    fn partition_client(&self, name: &str, partition: Option<Partition>) {
        self.world.net.heal(name);
        if let Some(partition) = partition {
            self.world.net.partition(name, partition);
        }
    }

    fn operation_started(&self, description: &str) {
        self.world.begun.fetch_add(1, Ordering::Relaxed);
        self.world.watcher.note("script", "client.invoke", description);
    }

    fn execute(
        &mut self,
        (machine, client): &Self::Client,
        operation: Operation,
        slot: OutcomeSlot,
    ) -> JoinHandle<Outcome<OperationResult>> {
        let client = client.clone();
        machine.spawn(async move {
            let outcome = client.execute(operation).await;
            slot.set(&outcome);
            outcome
        })
    }

    fn acknowledged(&self) -> u64 {
        self.world.acknowledged.load(Ordering::Relaxed)
    }
}
