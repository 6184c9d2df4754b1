//! The state that the driver shares with all hosts, and the kernel's events that it passes to the observer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use eraft_testbed_os::kernel::{self, Event, Host, LastCall};

use super::lines::Lines;
use super::pcap::Capture;
use super::runner::{FIRST_LABEL, Inbox};
use super::{External, inspection, processes, statements, wire};
use crate::events::Class;
use crate::observer::{Observer, WORLD};
use crate::outcome::{Remark, Taken};
use crate::plan::{Plan, Switch};
use crate::system::lock;
use crate::{NodeId, output};

pub(super) const STATICS_HINT: &str = "; if something is already initialized or locked, or hangs, the cause may be that statics \
    survive a restart and are shared by all nodes: add `Sim::process_per_node`, or start loggers, metrics and thread \
    pools once in `Sim::setup`, and open files below `Node::data_dir`";

/// The stream of output for system calls, whose lines must not join an incomplete one of the program.
const CALLS: i32 = 3;

/// The run of this process.
pub(super) static RUN: OnceLock<Arc<Shared>> = OnceLock::new();

/// Names the host that is running, for a run that is stuck. If the nodes run in this process, also returns a hint or an empty
/// string.
pub(crate) fn running() -> Option<(String, Option<&'static str>)> {
    let shared = RUN.get()?;
    let hint = if shared.has_restarted.load(Ordering::Relaxed) { STATICS_HINT } else { "" };
    Some((shared.lane(kernel::running_host()?), shared.shares_statics.then_some(hint)))
}

/// Reports an assertion that has held. Returns false if the run is not one of a service.
pub(crate) fn assertion_held(name: &str) -> bool {
    let Some(shared) = RUN.get() else { return false };
    // The assertion may be in a `Debug` implementation that the observer is calling.
    if let Some(host) = kernel::current_host().filter(|_| shared.observer.try_lock().is_ok()) {
        shared.observe(|observer| observer.notice(shared.node(host), Class::Assertion, name));
    }
    true
}

/// The hosts of the nodes come first, and then those of the clients.
pub(super) struct Shared {
    pub observer: Mutex<Option<Observer>>,
    /// The plan of the start-up, which may lack the faults, operations and invocations of the run.
    pub plan: Plan,
    /// The node of each host.
    pub nodes: Vec<NodeId>,
    pub clients: usize,
    pub wants_fields: bool,
    pub kinds: Mutex<wire::Kinds>,
    /// One bit for each node whose process has seen an injected disk error.
    pub has_disk_error: AtomicU64,
    /// One bit for each node whose process has received `SIGTERM` and is still running.
    pub is_terminating: AtomicU64,
    pub has_restarted: AtomicBool,
    /// Whether the nodes run in this process.
    pub shares_statics: bool,
    pub external: Option<External>,
    /// In a test of external programs, the output of each host.
    pub lines: Mutex<BTreeMap<Host, Lines>>,
    /// For each host whose program is restarted, the times of its last consecutive failures, and the last one's description.
    pub failed_starts: Mutex<BTreeMap<Host, (Vec<u64>, String)>>,
    /// Whether a host has sent data to another one.
    pub has_traffic: AtomicBool,
    /// The file of packets, if one is written, and its first error.
    pub capture: Option<Mutex<io::Result<Capture<File>>>>,
    pub inbox: Mutex<Inbox>,
    /// Whether the tracer has put something into the inbox.
    pub has_news: AtomicBool,
    pub statements: Mutex<statements::Reader>,
}

impl Shared {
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

    pub fn trace(&self, event: Event<'_>, observer: &mut Observer) {
        let (now, hosts) = (observer.now, self.nodes.len() + self.clients);
        match event {
            Event::Output(_, stream, bytes) if stream == inspection::LABEL as i32 => {
                let output = &mut observer.outcome.attachment;
                output.extend(bytes.iter().take(inspection::OUTPUT_BYTES_MAX - output.len()));
            }
            Event::Captured(frame) => {
                if let Some(mut capture) = self.capture.as_ref().map(lock)
                    && let Ok(Err(error)) = capture.as_mut().map(|capture| capture.add(now, &frame))
                {
                    *capture = Err(error);
                }
            }
            Event::Output(host, stream, bytes) => {
                if self.plan.digests_effects {
                    observer.record(self.node(host), "output", bytes);
                }
                let label = u32::try_from(stream).ok().filter(|label| *label >= FIRST_LABEL);
                if observer.wants_output {
                    let command =
                        label.and_then(|label| Some(format!("/{}", lock(&self.inbox).names.get(&label)?)));
                    output::write(&(self.lane(host) + &command.unwrap_or_default()), now, stream, bytes);
                }
                if let Some(label) = label {
                    lock(&self.inbox).add_output(label, bytes);
                } else if let Some(external) = &self.external {
                    self.read_output(external, host, stream, bytes, observer);
                }
            }
            Event::Reported(host, description, bytes) => {
                self.read_statements(observer, host, description, bytes)
            }
            Event::Switched { host, point, hold, call } => {
                self.note_switch(observer, host, point, hold, &call)
            }
            Event::Stopped(host, call) if observer.triggers.has_fired() => observer.note(
                self.node(host),
                "call",
                &format!("is interrupted after {} has called {}", self.thread(&call), call.text),
            ),
            Event::FileUsed(host, call) if observer.is_in_fault_phase() && host < self.nodes.len() => {
                let text = format!("{}: {}", self.thread(&call), call.text);
                observer
                    .drawing
                    .iter_mut()
                    .for_each(|drawing| drawing.file_used(now, self.node(host), &text));
            }
            Event::Stopped(..) | Event::FileUsed(..) => {}
            Event::Call(host, line) => output::write(&self.lane(host), now, CALLS, (line + "\n").as_bytes()),
            Event::Absent(call) => observer.remark(Remark::Absent, call),
            Event::Unknown(call) => observer.remark(Remark::Unknown, call),
            Event::DiskFull(host) => self.warn(observer, host, "disk", "the disk is full; raise `disk_size`"),
            Event::Written(host, bytes) => {
                self.record_data(observer, host, "write", || xxhash_rust::xxh3::xxh3_64(bytes))
            }
            Event::Ended(host, exit) => {
                if self.plan.digests_effects {
                    observer.record(self.node(host), "exit", processes::describe(exit.status).as_bytes());
                }
                self.check_exit(observer, host, &exit);
            }
            Event::Changed(host, operation) => self.note_disk_operation(observer, host, operation),
            // The setup host is not part of the run.
            Event::Sent(host, _) | Event::Packet { from: host, .. } | Event::Synced(host, _)
                if host >= hosts => {}
            Event::Sent(host, data) => {
                observer.record_as(self.node(host), "send", data, || wire::describe(data));
                if observer.wants_events || observer.drawing.is_some() {
                    observer.notice(self.node(host), Class::Send, lock(&self.kinds).note_sent(data));
                }
                observer.count_message(self.node(host), || wire::describe(data));
            }
            Event::Packet { from, to, age, is_delivered, data } => {
                if from != to && data.is_some() {
                    self.has_traffic.store(true, Ordering::Relaxed);
                }
                if let Some(data) = data.filter(|_| is_delivered && observer.wants_events)
                    && let Some(kind) = lock(&self.kinds).of_segment(data)
                {
                    observer.notice(self.node(to), Class::Receive, kind);
                }
                if let Some(drawing) = observer.drawing.as_mut().filter(|_| from != to) {
                    let text = data.map_or_else(|| "RST".to_owned(), |data| lock(&self.kinds).describe(data));
                    let fate = if is_delivered { "delivered" } else { "lost" };
                    drawing.message(
                        (now.saturating_sub(age), now),
                        &self.lane(from),
                        &self.lane(to),
                        fate,
                        &text,
                    );
                }
            }
            Event::Synced(host, duration) => {
                observer.record(self.node(host), "sync", &[]);
                self.note_disk_operation(observer, host, "sync");
                if let Some(drawing) = &mut observer.drawing {
                    drawing.scene.begin(
                        now.saturating_sub(duration) / 1_000,
                        &[&self.lane(host)],
                        "write",
                        "sync",
                        "fsync",
                    );
                    drawing.scene.finish(now / 1_000, "sync", "");
                }
            }
            Event::DiskError(host, kind) => {
                self.has_disk_error.fetch_or(1 << host, Ordering::Relaxed);
                // The fault explains the next exit, so that one does not continue a restart loop.
                lock(&self.failed_starts).remove(&host);
                observer.event(self.node(host), "disk", format_args!("disk error: {kind}"));
            }
        }
    }

    fn note_disk_operation(&self, observer: &mut Observer, host: Host, operation: &str) {
        observer.outcome.disk_operations = (observer.outcome.disk_operations.0 + 1, observer.now / 1_000);
        observer.notice(self.node(host), Class::Disk, operation);
    }

    /// Names a thread, and the command to which it belongs.
    fn thread(&self, LastCall { label, thread, .. }: &LastCall) -> String {
        lock(&self.inbox)
            .names
            .get(label)
            .map_or_else(|| thread.clone(), |command| format!("{thread} of {command}"))
    }

    fn note_switch(&self, observer: &mut Observer, host: Host, point: u64, hold: u64, call: &LastCall) {
        let (node, faults_end) = (self.node(host), observer.fault_phase.end);
        let (began, ended) = (observer.now / 1_000, faults_end.min(observer.now + hold) / 1_000);
        let text = format!(
            "{} is held back for {} ms after {}",
            self.thread(call),
            (ended - began) as f64 / 1e3,
            call.text
        );
        observer.record_as(node, "switch", &point.to_le_bytes(), || text.clone());
        observer.outcome.switches.push(Taken {
            switch: Switch { point, hold_us: hold / 1_000 },
            node,
            began,
            ended,
            text,
        });
        observer.notice(node, Class::Switch, "");
    }

    /// Finds labels in the output of a program, and keeps its last line.
    fn read_output(
        &self,
        external: &External,
        host: Host,
        stream: i32,
        bytes: &[u8],
        observer: &mut Observer,
    ) {
        let node = self.node(host);
        lock(&self.lines).entry(host).or_default().add(stream, bytes, |line, before| {
            let mut labels =
                external.labels.iter().filter(|[role, ..]| self.plan.roles.get(&node) == Some(role));
            if let Some([_, label, _]) =
                labels.find(|[.., text]| line.contains(text) && !before.contains(text))
            {
                observer.label(node, label);
            }
        });
    }

    /// Adds the hash of some data to the digest.
    pub fn record_data(&self, observer: &mut Observer, host: Host, kind: &str, hash: impl FnOnce() -> u64) {
        if self.plan.digests_effects {
            let hash = hash();
            observer.record_as(self.node(host), kind, &hash.to_le_bytes(), || {
                format!("data with the hash {hash:016x}")
            });
        }
    }

    fn has_bit(&self, nodes: &AtomicU64, host: Host) -> bool {
        host < self.nodes.len() && nodes.load(Ordering::Relaxed) & (1 << host) != 0
    }

    pub fn is_terminating(&self, host: Host) -> bool {
        self.has_bit(&self.is_terminating, host)
    }

    pub fn may_exit(&self, host: Host) -> bool {
        self.has_bit(&self.has_disk_error, host) || self.is_terminating(host)
    }
}
