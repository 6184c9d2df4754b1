//! The part of a node's process that `eraft serve` provides in production: live settings, draining and the stop signal.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::timers::Clock;
use eraft_machine::StateMachine;
use eraft_node::observe::Observer;
use eraft_node::process::admin::Watch;
use eraft_node::process::{Drain, drain_of, lead_while_open, take_leave};
use eraft_node::replica::{Handle, Options, Tuning};
use eraft_node::service::Controls;
use eraft_node::service::node::Asked;
use eraft_proto::admin::{ProfileReply, Setting};
use eraft_sim_cluster::world::{Reached, Supervisor};
use eraft_sim_plan::scenario::ActionKind;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Admin;
use super::settings;

/// The intervals of periodic consistency checks in runs with `ops.compare`. 0 turns them off.
const COMPARE_EVERY_MS: [u64; 3] = [0, 700, 2_500];

/// One process of a node.
pub(super) struct Process {
    pub id: NodeId,
    admin: Weak<Admin>,
    pub watch: Arc<Watch>,
    drain: OnceLock<Drain>,
    /// The settings that the process started with.
    pub initial: Tuning,
    /// The settings that the replica has accepted last.
    pub tuning: Mutex<Tuning>,
    /// Held while a setting is changed.
    pub changing: tokio::sync::Mutex<()>,
    /// The temporary log filter and its duration. Simulated nodes have no log, so it has no effect.
    log_filter: Mutex<Option<(String, Duration)>>,
    /// How often the node's replica had been opened before this process started.
    pub opened_before: u64,
    /// Whether a graceful shutdown has begun.
    pub is_stopping: AtomicBool,
    /// Stops the replica.
    pub stop: Notify,
    /// Whether the node has returned from a graceful shutdown.
    pub has_exited: AtomicBool,
}

/// The operations on a replica that do not depend on its state machine.
pub(super) trait AnyReplica: Send + Sync {
    fn set_tuning(&self, tuning: Tuning) -> BoxFuture<Result<(), String>>;
    fn prepare_to_stop(&self, within: Duration) -> BoxFuture<()>;
    fn drain_callback(&self, watch: Arc<Watch>) -> Drain;
    fn mark_closed(&self, is_closed: bool);
    /// Behaves as if the node's certificate had expired, until the future is dropped.
    fn run_with_expired_certificate(&self) -> BoxFuture<()>;
}

impl<M: StateMachine> AnyReplica for Handle<M> {
    fn set_tuning(&self, tuning: Tuning) -> BoxFuture<Result<(), String>> {
        let handle = self.clone();
        Box::pin(async move { handle.tune(tuning).await })
    }

    fn prepare_to_stop(&self, within: Duration) -> BoxFuture<()> {
        let handle = self.clone();
        Box::pin(async move { take_leave(&handle, &Clock::default(), within).await })
    }

    fn drain_callback(&self, watch: Arc<Watch>) -> Drain {
        drain_of(self.clone(), watch)
    }

    fn mark_closed(&self, is_closed: bool) {
        self.set_closed(is_closed);
    }

    fn run_with_expired_certificate(&self) -> BoxFuture<()> {
        Box::pin(lead_while_open(self.clone(), || false))
    }
}

impl Supervisor for Admin {
    fn start_process(self: Arc<Self>, id: NodeId, options: &mut Options) -> (Asked, BoxFuture<()>) {
        if self.world.plans(ActionKind::OpsCompare) {
            let interval = self.world.draws.draw("compare every", 0, 0).pick(&COMPARE_EVERY_MS).copied();
            options.compare_every_ms = interval.unwrap_or_default();
        }
        let process = Arc::new(Process {
            id,
            admin: Arc::downgrade(&self),
            watch: Arc::default(),
            drain: OnceLock::new(),
            initial: options.tuning(),
            tuning: Mutex::new(options.tuning()),
            changing: tokio::sync::Mutex::default(),
            log_filter: Mutex::default(),
            opened_before: self.journal.counts(id).opened,
            is_stopping: AtomicBool::default(),
            stop: Notify::new(),
            has_exited: AtomicBool::default(),
        });
        self.processes.lock().insert(id, process.clone());
        let controls: Option<Arc<dyn Controls>> = Some(Arc::new(Live(process.clone())));
        let asked = Asked { controls, data_lost: self.has_data_lost_flag(id), ..Asked::default() };
        (asked, Box::pin(async move { process.stop.notified().await }))
    }

    fn process_returned(&self, id: NodeId) -> bool {
        let stopping = self.process(id).filter(|process| process.is_stopping.load(Ordering::Relaxed));
        stopping.inspect(|process| process.has_exited.store(true, Ordering::Relaxed)).is_some()
    }

    fn process_ended(&self, id: NodeId) {
        self.processes.lock().remove(&id);
    }

    fn entries_are_lost(&self, loss: &eraft_sim_oracles::observer::Loss) {
        self.journal.rewind(loss);
    }

    fn observer(&self) -> Arc<dyn Observer> {
        self.journal.clone()
    }
}

impl Admin {
    pub(super) fn process(&self, id: NodeId) -> Option<Arc<Process>> {
        self.processes.lock().get(&id).cloned()
    }

    /// Whether `process` is still the process of its node.
    pub(super) fn is_running(&self, process: &Arc<Process>) -> bool {
        self.process(process.id).is_some_and(|current| Arc::ptr_eq(&current, process))
    }

    /// Returns the replica of a node that runs and has opened its disk.
    pub(super) fn any_replica(&self, id: NodeId) -> Option<Box<dyn AnyReplica>> {
        Some(match self.world.reached(id)? {
            Reached::Kv(handle) => Box::new(handle),
            Reached::Ctrler(handle) => Box::new(handle),
            Reached::Shard(handle) => Box::new(handle),
        })
    }
}

/// Answers the admin API for a process.
struct Live(Arc<Process>);

impl Controls for Live {
    fn settings(&self) -> Vec<Setting> {
        settings::list(&self.0.tuning.lock())
    }

    fn set(&self, name: &str, value: &str) -> BoxFuture<Result<(), String>> {
        let (process, name, value) = (self.0.clone(), name.to_owned(), value.to_owned());
        Box::pin(async move {
            let admin = process.admin.upgrade().ok_or("the run is over")?;
            admin.tune(&process, |tuning| settings::changed(tuning, &name, &value)).await
        })
    }

    fn log_for(&self, filter: &str, time: Duration) -> Result<(), String> {
        *self.0.log_filter.lock() = Some((filter.to_owned(), time));
        Ok(())
    }

    fn revert_log(&self) {
        *self.0.log_filter.lock() = None;
    }

    fn log_level(&self) -> (String, Option<Duration>) {
        self.0.log_filter.lock().clone().map(|(filter, time)| (filter, Some(time))).unwrap_or_default()
    }

    fn drain(&self, is_drained: bool) -> BoxFuture<Result<bool, String>> {
        let Process { id, admin, watch, drain, .. } = &*self.0;
        match admin.upgrade().and_then(|admin| admin.any_replica(*id)) {
            Some(replica) => drain.get_or_init(|| replica.drain_callback(watch.clone()))(is_drained),
            None => Box::pin(std::future::ready(Err("the node is starting".to_owned()))),
        }
    }

    fn profile(&self, _: u64) -> BoxFuture<ProfileReply> {
        let refused = "a simulated node has no profiler".to_owned();
        Box::pin(std::future::ready(ProfileReply { refused, ..ProfileReply::default() }))
    }
}
