//! Administrative operations, run with the product's own library (`eraft-ops`) and admin API.
//!
//! Each operation is a fault, so it races with the workload and with other faults. An operation may fail at that time, but
//! its result must never be wrong. After the faults have ended, `drill.rs` repeats each kind of operation that the plan
//! contains, and then it must succeed.
//!
//! The operator's admin and backup calls bypass the simulated links. They are affected by `net.calls`, crashes, pauses and disk
//! faults, and by the network faults between the nodes.

mod autoscale;
mod backup;
mod bad_start;
mod compare;
mod copies;
mod data_lost;
mod directories;
mod disks;
mod drain;
mod drill;
mod isolated;
mod journal;
mod leaders;
mod load;
mod member_command;
mod partial_restore;
mod process;
mod restore;
mod settings;
mod shutdown;
mod stall;
mod status;
mod upgrade;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use backup::directory as backup_directory;
use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_ops::ConnectionExt as _;
use eraft_ops::{Cluster, Connection};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_sim_cluster::world::{Phase, World};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use journal::Journal;
use madsim::runtime::NodeHandle;
use madsim::task::JoinHandle;
use madsim::time::{TimeHandle, sleep, timeout};
use parking_lot::Mutex;
use process::Process;
use tonic::transport::Channel;

/// The operator's number as a client.
const OPERATOR: u64 = places::OPERATORS + 98;
/// The name of the simulated cluster.
const CLUSTER_NAME: &str = "simulated";
/// The disks of nodes outside the run's cluster are numbered from here, above the IDs of all nodes.
const FIRST_SEPARATE_DISK: u64 = 1_000_000;
/// The timeout of the operator's requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which conditions are polled.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The state of a run's administrative operations.
pub struct Admin {
    world: Arc<World>,
    /// Whether the plan has any. If not, nodes run without the journal and without a [`Process`].
    is_used: bool,
    journal: Arc<Journal>,
    autoscaling: Mutex<autoscale::State>,
    backups: backup::Backups,
    processes: Mutex<BTreeMap<NodeId, Arc<Process>>>,
    loss: Mutex<Option<data_lost::Loss>>,
    /// The operator's machine, once it is needed.
    machine: Mutex<Option<NodeHandle>>,
    /// The operations that faults have started.
    tasks: Mutex<Vec<JoinHandle<()>>>,
    serial: AtomicU64,
    stalls: stall::Stalls,
    upgrade: upgrade::State,
    /// Locked while `eraft member remove` runs.
    removal: tokio::sync::Mutex<()>,
}

impl Admin {
    /// `backups` is the real directory for the run's backup files, if the plan has backups.
    pub fn new(world: &Arc<World>, backups: Option<PathBuf>) -> Arc<Self> {
        let admin = Arc::new(Self {
            world: world.clone(),
            is_used: world.plan.faults.iter().any(|fault| fault.kind().is_administrative()),
            journal: Arc::new(Journal::new(TimeHandle::current())),
            autoscaling: Mutex::default(),
            backups: backup::Backups::new(backups.unwrap_or_default()),
            processes: Mutex::default(),
            loss: Mutex::default(),
            machine: Mutex::default(),
            tasks: Mutex::default(),
            serial: AtomicU64::default(),
            stalls: stall::Stalls::default(),
            upgrade: upgrade::State::default(),
            removal: tokio::sync::Mutex::default(),
        });
        if admin.is_used {
            world.set_supervisor(Arc::<Self>::downgrade(&admin));
        }
        admin
    }

    /// Returns a number that is unique within the run.
    fn serial(&self) -> u64 {
        self.serial.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// A fault's operation on one node.
struct Order {
    node: NodeId,
    draw: Draw,
    duration: Duration,
}

impl Admin {
    /// Starts the operation of `fault` on each node of `hit`. The operations continue after the fault phase has ended.
    pub fn administer(self: &Arc<Self>, fault: &FaultEvent, hit: &[Party]) {
        for node in places::nodes(hit) {
            let duration = Duration::from_millis(fault.duration_ms.unwrap_or_default());
            let order = Order { node, draw: self.world.draws.draw(&fault.id, 1, node.0), duration };
            let (world, kind) = (self.world.clone(), fault.kind());
            let operation: BoxFuture<bool> = match kind {
                ActionKind::OpsAutoscale => Box::pin(self.clone().restart_a_scaler(order)),
                ActionKind::OpsBackup => Box::pin(self.clone().back_up(order)),
                ActionKind::OpsBadStart => Box::pin(self.clone().start_on_bad_copy(order)),
                ActionKind::OpsCompare => Box::pin(self.clone().compare_replicas(order)),
                ActionKind::OpsDirectories => Box::pin(self.clone().handle_directories(order)),
                ActionKind::OpsDrain => Box::pin(self.clone().drain_for_a_while(order)),
                ActionKind::OpsInspect => Box::pin(self.clone().inspect_cluster(order)),
                ActionKind::OpsOldDisk => Box::pin(self.clone().restore_old_disk(order)),
                ActionKind::OpsReplace => Box::pin(self.clone().replace_member_disk(order)),
                ActionKind::OpsRestoreGroup => Box::pin(self.clone().restore_groups(order)),
                ActionKind::OpsSettings => Box::pin(self.clone().change_settings(order)),
                ActionKind::OpsShutdown => Box::pin(self.clone().shut_down_for_a_while(order)),
                ActionKind::OpsStall => Box::pin(self.clone().stall_for_a_while(order)),
                ActionKind::OpsUpgrade => Box::pin(self.clone().take_upgrade_step(order)),
                ActionKind::OpsLeaders => Box::pin(self.clone().rebalance_leaders(order)),
                other => unreachable!("{other} is not run by the operator"),
            };
            let task = self.as_operator(Box::pin(async move {
                let is_delivered = world.phases.now() == Phase::Safety && operation.await;
                world.count(kind, is_delivered);
            }));
            self.tasks.lock().push(task);
        }
    }

    /// Runs `task` on the operator's machine.
    fn as_operator(&self, task: BoxFuture<()>) -> JoinHandle<()> {
        self.machine.lock().get_or_insert_with(|| self.world.client_machine(OPERATOR)).spawn(task)
    }

    /// Whether `id` runs outside the cluster's history, where the journal does not see it.
    fn is_outside(&self, id: NodeId) -> bool {
        self.world.is_astray(id) || self.world.outsider(id).is_some()
    }

    fn has_recovered_a_group(&self) -> bool {
        self.world.places().into_iter().any(|(place, _)| self.world.is_recovered(place))
    }

    /// Whether a node at `place` may have answered from a foreign or a lost history since `begun`.
    fn had_other_history_at(&self, place: Place, begun: Duration) -> bool {
        self.world.nodes_of(place).into_iter().any(|id| self.world.ran_other_history(id, begun))
    }

    /// The group from which a command learns the ID of the cluster.
    fn first_contact(&self) -> Place {
        if self.world.plan.configuration.cluster.ctrlers == 0 { Place::Alone } else { Place::Ctrlers }
    }

    /// Returns a connection to the group at `place`.
    fn connect_to(&self, place: Place) -> Connection {
        self.connect(place, Connection::group)
    }

    /// Returns a connection to the whole cluster.
    fn connect_to_cluster(&self) -> Connection {
        match self.world.plan.configuration.cluster.ctrlers {
            0 => self.connect_to(Place::Alone),
            _ => self.connect(Place::Ctrlers, Connection::sharded),
        }
    }

    fn connect(&self, place: Place, new: fn(Cluster, eraft_env::Env) -> Connection) -> Connection {
        let members = self.world.voters(place);
        let nodes = members.into_iter().map(|id| (id, places::address(id).to_string())).collect();
        let nodes = Cluster::numbered(nodes).expect("the nodes have different addresses");
        let mut connection =
            new(nodes, self.world.client_surroundings(&format!("admin {}", self.serial()), OPERATOR));
        (connection.cluster_id, connection.timeout) = (Some(CLUSTER_NAME.to_owned()), REQUEST_TIMEOUT);
        connection.set_mutants(self.world.mutants);
        let (stalls, world) = (self.stalls.clone(), self.world.clone());
        connection.before_action(move || stalls.pass(&world))
    }

    /// Makes one call to the admin API of node `id`.
    async fn call<T, F>(
        &self,
        id: NodeId,
        call: impl FnOnce(AdminClient<Channel>) -> F,
    ) -> Result<T, tonic::Status>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let dialing =
            eraft_ops::rpc::dial(places::address(id), &self.world.client_surroundings("admin", OPERATOR));
        let calling = async move { Ok(call(AdminClient::new(dialing.await?)).await?.into_inner()) };
        let late = |_| Err(tonic::Status::deadline_exceeded("no response"));
        timeout(REQUEST_TIMEOUT, calling).await.unwrap_or_else(late)
    }

    /// Waits for `duration`, or until the fault phase ends. Returns whether faults are still allowed.
    async fn sleep_during_faults(&self, duration: Duration) -> bool {
        let _ = timeout(duration, self.world.phases.reached(Phase::Liveness)).await;
        self.world.phases.now() == Phase::Safety
    }

    /// Polls `condition` for up to `within`. Returns whether it became true.
    async fn eventually(&self, within: Duration, condition: impl Fn() -> bool) -> bool {
        let deadline = self.world.time.elapsed() + within;
        while !condition() {
            if self.world.time.elapsed() >= deadline {
                return false;
            }
            sleep(POLL_EVERY).await;
        }
        true
    }

    /// The longest election timeout of the scenario.
    fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.world.election_timeout_ms().1)
    }
}

/// Says that the operator has found `what` during an `activity`, such as `runs the autoscaler`.
fn while_operator(activity: &str, what: Statement) -> Statement {
    statement!("while {operator} {activity}, {what}", operator = wording::client(OPERATOR), what)
}

/// Returns an error with the given message unless `holds`.
fn ensure<S: Into<Statement>>(holds: bool, message: impl FnOnce() -> S) -> Result<(), Statement> {
    if holds { Ok(()) } else { Err(message().into()) }
}
