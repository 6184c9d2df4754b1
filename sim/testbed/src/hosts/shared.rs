//! The state that the driver shares with all hosts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use eraft_assert::registry::{self, Listener};
use eraft_testbed_os::kernel::{self, Host};

use super::pcap::Capture;
use super::wire;
use crate::execution::request::{Attachment, Job};
use crate::execution::test::RUNNING;
use crate::lock::lock;
use crate::plan::events::Class;
use crate::plan::{NodeId, Plan};
use crate::recording::backtrace::callers;
use crate::recording::observer::{Observer, WORLD};

pub(crate) const STATICS_HINT: &str = "; if something is already initialized or locked, or hangs, the cause may be that statics \
    survive a restart and are shared by all nodes: add `Sim::process_per_node`, or start loggers, metrics and thread \
    pools once in `Sim::setup`, and open files below `Node::data_dir`";

/// The run of this process.
static RUN: OnceLock<Arc<Shared>> = OnceLock::new();

/// The message about a stuck run names this many kinds of system call.
const CALLS_LISTED_MAX: usize = 5;

fn running(backtrace: &str) -> Option<String> {
    let shared = RUN.get()?;
    if let Some(kernel::Activity { host, program, mut calls }) = kernel::last_activity() {
        calls.truncate(CALLS_LISTED_MAX);
        return Some(format!(
            "{program} on {} was running, and mostly calling {}",
            shared.lane(host),
            calls.join(", ")
        ));
    }
    let hint =
        if shared.shares_statics && shared.has_restarted.load(Ordering::Relaxed) { STATICS_HINT } else { "" };
    Some(format!("{} was in {}{hint}", shared.lane(kernel::running_host()?), callers(backtrace)))
}

registry::submit!(Listener::new(assertion_held));

fn assertion_held(name: &'static str) {
    let Some(shared) = RUN.get().filter(|shared| shared.wants_events) else { return };
    // The assertion may be in a `Debug` implementation that the observer is calling.
    if let Some(host) = kernel::current_host().filter(|_| shared.observer.try_lock().is_ok()) {
        shared.observe(|observer| observer.notice(shared.node(host), Class::Assertion, name));
    }
}

/// The hosts of the nodes come first, and then those of the clients.
pub(crate) struct Shared {
    pub observer: Mutex<Option<Observer>>,
    /// The plan of the start-up, which may lack the faults, operations and invocations of the run.
    pub plan: Plan,
    /// The node of each host.
    pub nodes: Vec<NodeId>,
    pub clients: usize,
    pub wants_fields: bool,
    pub wants_events: bool,
    pub kinds: Mutex<wire::Kinds>,
    /// One bit for each node whose process has seen an injected disk error.
    pub has_disk_error: AtomicU64,
    /// One bit for each node whose process has received `SIGTERM` and is still running.
    pub is_terminating: AtomicU64,
    pub has_restarted: AtomicBool,
    /// The `workers` of the plan that applies now.
    pub workers: AtomicU64,
    /// Whether the nodes run in this process.
    pub shares_statics: bool,
    /// A short name for the label of each command, such as `workload #3`.
    pub command_names: Mutex<BTreeMap<u32, String>>,
    /// The file of packets, if one is written, and its first error.
    pub(super) capture: Option<Mutex<io::Result<Capture<File>>>>,
}

impl Shared {
    /// The state of a run whose nodes have processes of their own.
    pub fn new(Job { config, request, first }: Job<'_>, observer: Observer) -> Self {
        let pcap =
            if let Attachment::Replay { pcap, .. } = &request.attachment { pcap.as_ref() } else { None };
        // The first client sends the operations of a script.
        let fewest_clients = if config.has_script { config.clients.min(1) } else { 0 };
        Self {
            plan: first.plan.clone(),
            workers: AtomicU64::new(0),
            nodes: first.plan.nodes(),
            clients: request.case.plan.clients().max(fewest_clients) as usize,
            wants_fields: observer.wants_fields(),
            wants_events: observer.wants_events,
            observer: Mutex::new(Some(observer)),
            kinds: Mutex::default(),
            has_disk_error: AtomicU64::new(0),
            is_terminating: AtomicU64::new(0),
            has_restarted: AtomicBool::new(false),
            shares_statics: false,
            command_names: Mutex::default(),
            capture: pcap.map(|path| File::create(path).and_then(Capture::new).into()),
        }
    }

    /// Makes this the run of the process, which gets its assertions and is named if it is stuck.
    pub fn register(self) -> Arc<Self> {
        let _ = RUNNING.set(running);
        RUN.get_or_init(|| Arc::new(self)).clone()
    }

    /// The number of nodes and clients.
    pub fn hosts(&self) -> usize {
        self.nodes.len() + self.clients
    }

    pub fn has_failed(&self) -> bool {
        self.observe(|observer| observer.has_failed())
    }

    /// Also returns whether the driver must react.
    pub fn observe_at<T>(&self, now: u64, body: impl FnOnce(&mut Observer) -> T) -> (T, bool) {
        let mut observer = lock(&self.observer);
        let observer = observer.as_mut().expect("no host runs after the end of the run");
        observer.now = now;
        (body(observer), observer.has_failed() || observer.triggers.has_fired())
    }

    /// `body` must not block, because the driver needs the observer too.
    #[track_caller]
    pub fn observe<T>(&self, body: impl FnOnce(&mut Observer) -> T) -> T {
        let (result, interrupts) = self.observe_at(kernel::now(), body);
        if interrupts && kernel::current_host().is_some() {
            kernel::interrupt();
        }
        result
    }

    /// Checks the values first, because the panic hook needs the observer.
    #[track_caller]
    pub fn setting<T: std::fmt::Debug>(&self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        let values: Vec<T> = values.into_iter().collect();
        assert!(!values.is_empty(), "the setting `{name}` has no values; list at least one");
        self.observe(|observer| observer.setting(name, values))
    }

    /// The node of a host, or [`WORLD`] for a client.
    pub fn node(&self, host: Host) -> NodeId {
        self.nodes.get(host).copied().unwrap_or(WORLD)
    }

    pub fn lane(&self, host: Host) -> String {
        match host.checked_sub(self.nodes.len()) {
            None => self.plan.name(self.nodes[host]),
            Some(client) if client < self.clients => format!("c{}", client + 1),
            Some(_) => "the setup host".to_owned(),
        }
    }

    /// Adds the hash of some data to the digest.
    pub fn record_data(&self, observer: &mut Observer, host: Host, kind: &str, hash: impl FnOnce() -> u64) {
        let hash = hash();
        observer.record_as(self.node(host), kind, &hash.to_le_bytes(), || {
            format!("data with the hash {hash:016x}")
        });
    }

    fn has_bit(&self, nodes: &AtomicU64, host: Host) -> bool {
        host < self.nodes.len() && nodes.load(Ordering::Relaxed) & (1 << host) != 0
    }

    pub fn is_terminating(&self, host: Host) -> bool {
        self.has_bit(&self.is_terminating, host)
    }

    pub fn has_disk_error(&self, host: Host) -> bool {
        self.has_bit(&self.has_disk_error, host)
    }
}
