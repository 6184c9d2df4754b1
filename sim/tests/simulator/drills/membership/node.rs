//! A real node in a drill. Its ID is always 1.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::timers::Clock;
use eraft_machine::ctrler::CtrlerLimits;
use eraft_machine::kv::{KvLimits, KvMachine};
use eraft_node::replica::members::{Change, ChangeError};
use eraft_node::replica::{Handle, Identity, Options, Service, Tuning};
use eraft_node::service::node::NodeOptions;
use eraft_proto::admin::Status;
use madsim::time::timeout;
use parking_lot::MutexGuard;

use crate::drills::rig::{Disk, Events, Launch, Machine, Polling, Process, Program, Rig, rpc, until};
use crate::drills::{Checked, ensure, mentions, ms, sleep_ms};

pub(super) const ID: NodeId = NodeId(1);
pub(super) const CLUSTER: &str = "drill";
/// A timeout that never expires in a drill.
pub(super) const NEVER_MS: u64 = 3_600_000;
/// The time in which a node starts or stops, or replicates an entry.
pub(super) const PROMPTLY_MS: u64 = 500;

/// Returns `disk` with a latency, so that a kill can interrupt the node between a change and its write.
fn with_latency(rig: &Rig, disk: Disk) -> Disk {
    disk.faults().latency = ms(rig.between(1, 5));
    disk.faults().file_latency = ms(rig.between(1, 5));
    disk
}

pub(super) struct Node {
    rig: Rig,
    pub address: SocketAddr,
    pub disk: Disk,
    /// The options of the next start. By default the node never starts an election or reopens a stream.
    pub options: NodeOptions,
    /// Whether the node is started with `--join`.
    pub joins: bool,
    clock: Clock,
    machine: Machine,
    process: Option<Process>,
}

impl Node {
    /// Creates a stopped node with an empty disk, whose node list holds only itself.
    pub fn new(rig: &Rig, service: Service) -> Self {
        let machine = rig.machine();
        let nodes = BTreeMap::from([(ID, machine.address)]);
        let mut options = rig.options(Identity { cluster_id: CLUSTER.to_owned(), service, id: ID, nodes });
        options.replica = Options {
            heartbeat_ms: 100,
            election_timeout_ms: (NEVER_MS, NEVER_MS),
            peer_silence_ms: NEVER_MS,
            snapshot_silence_ms: NEVER_MS,
            reconnect_backoff_ms: (50, 200),
            ..Options::default()
        };
        Self {
            rig: rig.clone(),
            address: machine.address,
            disk: with_latency(rig, Disk::default()),
            options,
            joins: false,
            clock: Clock::default(),
            machine,
            process: None,
        }
    }

    /// Creates a stopped node on another machine, with a copy of this node's disk and options.
    pub fn copy(&self) -> Self {
        let mut copy = Self::new(&self.rig, self.options.identity.service);
        (copy.options, copy.joins) = (self.options.clone(), self.joins);
        copy.options.identity.nodes.insert(ID, copy.address);
        copy.disk = with_latency(&self.rig, self.disk.copy());
        copy
    }

    /// Gives the stopped node an empty disk.
    pub fn replace_disk(&mut self) {
        self.disk = with_latency(&self.rig, Disk::default());
    }

    /// Makes the node start elections, from its next start on.
    pub fn enable_elections(&mut self) {
        self.options.replica.election_timeout_ms = (200, 200);
    }

    /// Makes the node delete each entry soon after it was applied, from its next start on.
    pub fn enable_compaction(&mut self) {
        (self.options.replica.log_bytes_max, self.options.replica.apply_flush_ms) = (1, 50);
    }

    /// Starts or restarts a key-value node or a controller.
    pub async fn start(&mut self) -> Checked {
        let program = match self.options.identity.service {
            Service::Ctrler => {
                Program::Ctrler(CtrlerLimits { history_configs: 1, ..CtrlerLimits::default() })
            }
            _ => Program::Kv(KvLimits::default()),
        };
        self.start_with(program).await
    }

    /// Starts or restarts the node with `program`, and waits until it serves. Fails if it exits first.
    pub async fn start_with(&mut self, program: Program) -> Checked {
        self.process = None;
        let env = Env { clock: self.clock.clone(), ..self.rig.env() };
        let mut launch = Launch::new(program, self.options.clone(), &self.disk, env);
        launch.asked.joins = self.joins;
        let started = timeout(ms(PROMPTLY_MS), launch.start(self.machine)).await;
        self.process = Some(started.map_err(|_| "the node did not start in time")??);
        // The server binds its port in a task of its own.
        sleep_ms(5).await;
        self.exit().map_or(Ok(()), |exit| Err(format!("the node exited at its start: {exit:?}")))
    }

    pub async fn kill(&mut self) {
        self.process = None;
        self.machine.kill().await;
    }

    /// Shuts the node down gracefully, and checks that it exits without an error.
    pub async fn shut_down(&mut self) -> Checked {
        self.process.iter().for_each(Process::stop);
        until("a graceful shutdown", ms(PROMPTLY_MS), || self.exit() == Some(Ok(()))).await?;
        self.kill().await;
        Ok(())
    }

    /// The result of the process, if it has exited.
    pub fn exit(&self) -> Option<Checked> {
        self.process.as_ref()?.exit()
    }

    pub fn replica(&self) -> Checked<&Handle<KvMachine>> {
        self.process.as_ref().and_then(Process::replica).ok_or_else(|| "the node is not running".to_owned())
    }

    /// The events of the current process.
    pub fn events(&self) -> MutexGuard<'_, Events> {
        self.process.as_ref().expect("the node was started").recorder.events()
    }

    /// Advances the node's clock, which is cheaper than waiting.
    pub fn skip_ms(&self, milliseconds: u64) {
        self.clock.jump(ms(milliseconds));
    }

    /// Returns the number of Raft messages that have reached the core since the last call.
    pub fn take_messages(&self) -> u64 {
        std::mem::take(&mut self.events().messages)
    }

    /// Returns the status after the node has handled all earlier requests.
    pub async fn status(&self) -> Checked<Status> {
        match self.replica().ok() {
            Some(replica) => {
                replica.status().await.ok_or_else(|| format!("the node exited: {:?}", self.exit()))
            }
            None => rpc::status(self.address).await,
        }
    }

    /// Polls the status until it satisfies `holds`. `what` describes the condition.
    pub async fn until(
        &self,
        what: &str,
        within_ms: u64,
        holds: impl Fn(&Status) -> bool,
    ) -> Checked<Status> {
        let polling = Polling::every(ms(10), ms(within_ms));
        let mut status = self.status().await?;
        while !holds(&status) && polling.next().await {
            status = self.status().await?;
        }
        ensure(holds(&status), || {
            let Status { role, commit, log_last, members, identities, notice, .. } = &status;
            format!(
                "expected {what} within {within_ms} ms, found a {role} with {commit} of {log_last} entries \
                 committed, the members {members:?}, {identities:?} and the notice {notice:?}"
            )
        })?;
        Ok(status)
    }

    /// Checks that the node's notice contains `fragment` if and only if it `is_due`.
    pub async fn expect_notice(&self, fragment: &str, is_due: bool) -> Checked {
        let notice = self.status().await?.notice;
        mentions("the text", &notice, fragment, is_due)
    }

    /// Waits until the node's notice contains `fragment`.
    pub async fn await_notice(&self, fragment: &str, within_ms: u64) -> Checked {
        let what = format!("a notice with {fragment:?}");
        self.until(&what, within_ms, |status| status.notice.contains(fragment)).await.map(drop)
    }

    /// Changes the heartbeat interval and the election timeout of the running node.
    pub async fn tune(&self, heartbeat_ms: u64, election_ms: u64) -> Checked {
        let election_timeout_ms = (election_ms, election_ms);
        self.replica()?
            .tune(Tuning { heartbeat_ms, election_timeout_ms, ..self.options.replica.tuning() })
            .await
    }

    /// Waits until the node leads and has committed its whole log.
    pub async fn settle(&self) -> Checked<Status> {
        self.until("a leader with a committed log", 2 * PROMPTLY_MS, |status| {
            status.role == "leader" && status.applied == status.log_last
        })
        .await
    }

    /// Lets the node win an election, and then sets its timeouts.
    pub async fn lead(&self, heartbeat_ms: u64, election_ms: u64) -> Checked<Status> {
        self.tune(75, 150).await?;
        self.settle().await?;
        self.tune(heartbeat_ms, election_ms).await?;
        self.settle().await
    }

    pub async fn change(&self, change: Change) -> Checked<Result<Option<NodeId>, ChangeError>> {
        Ok(self.replica()?.change_members(change).await)
    }
}
