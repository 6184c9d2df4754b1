//! The state that the programs of one run share with the driver, and the kernel's events that change it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use eraft_testbed_os::kernel::{self, Event, Host};

use super::container::Container;
use super::crash_watch::Watch;
use super::inbox::{FIRST_LABEL, Inbox};
use super::installation::{Installation, Table};
use super::lines::{Lines, Tail};
use super::maelstrom_services::Services;
use super::statements;
use crate::description::programs::Hosts;
use crate::description::programs::containers::{Condition, Restart};
use crate::hosts::Shared;
use crate::lock::lock;
use crate::recording::observer::Observer;
use crate::recording::outcome::MEMORY;

/// The type and the major version of a TLS handshake record.
const TLS_HANDSHAKE: [u8; 2] = [22, 3];

/// The last consecutive failures of a main program that is restarted. Times are in nanoseconds.
#[derive(Clone, Default)]
pub(super) struct FailedStarts {
    pub times: Vec<u64>,
    pub last_start: u64,
    pub longest_lifetime: u64,
    /// How many of the last attempts have each run for longer than a start takes.
    pub long_runs: usize,
    /// Whether `timeout` or `SIGTERM` has ended the last one, which is how workers are recycled.
    pub was_terminated: bool,
    pub restart_at: u64,
    /// How the last attempt has ended, and its last output.
    pub exit: String,
    pub quote: String,
}

pub(super) struct Run {
    pub shared: Arc<Shared>,
    pub installation: Arc<Installation>,
    /// The hosts that have their files.
    pub installed: Mutex<BTreeSet<Host>>,
    /// The output of each host's main program.
    pub lines: Mutex<BTreeMap<Host, Lines>>,
    /// The end of all that the programs and commands of each host have printed.
    pub outputs: Mutex<BTreeMap<Host, Tail>>,
    pub failed_starts: Mutex<BTreeMap<Host, FailedStarts>>,
    /// The last time at which `process.kill` has struck on each host since its start.
    pub killed_children: Mutex<BTreeMap<Host, u64>>,
    /// Whether a host has sent data to another one.
    pub has_traffic: AtomicBool,
    /// The hosts whose main program has failed right after a restart by a fault.
    pub broken_starts: Mutex<BTreeSet<Host>>,
    /// Whether a service without `restart` has failed after it had looked up a stopped one.
    pub has_died_after_lookup: AtomicBool,
    /// Whether a program has begun a TLS handshake.
    pub has_tls: AtomicBool,
    pub inbox: Mutex<Inbox>,
    /// It exists while the command of a crash test runs.
    pub watch: Mutex<Option<Watch>>,
    pub statements: Mutex<statements::Reader>,
    pub maelstrom_services: Mutex<Services>,
}

impl Run {
    pub fn new(shared: Arc<Shared>, installation: Arc<Installation>) -> Self {
        let (installed, lines, failed_starts, has_traffic, inbox, statements, maelstrom_services) =
            Default::default();
        Self {
            shared,
            installation,
            installed,
            lines,
            outputs: Mutex::default(),
            broken_starts: Mutex::default(),
            has_died_after_lookup: AtomicBool::new(false),
            has_tls: AtomicBool::new(false),
            failed_starts,
            killed_children: Mutex::default(),
            has_traffic,
            inbox,
            watch: Mutex::default(),
            statements,
            maelstrom_services,
        }
    }

    /// The table of a node or a client. Maelstrom's clients have none.
    pub fn table(&self, host: Host) -> Option<&Table> {
        let role = self.shared.nodes.get(host).and_then(|node| self.shared.plan.roles.get(node));
        self.installation.tables.iter().find(|table| table.role.as_ref() == role)
    }

    /// The description of that table.
    pub fn hosts(&self, host: Host) -> Option<&Hosts> {
        let role = &self.table(host)?.role;
        self.installation.test.tables().map(|(_, hosts)| hosts).find(|it| it.name == *role)
    }

    pub fn container(&self, host: Host) -> Option<&Container> {
        self.table(host)?.contents.container.as_ref()
    }

    pub fn is_one_shot(&self, host: Host) -> bool {
        self.hosts(host).is_some_and(|it| self.installation.test.is_one_shot(it))
    }

    pub fn is_crash_test(&self) -> bool {
        self.installation.test.crash_points.is_some()
    }

    /// Whether a host finds the others, and is found by them, as in Docker Compose.
    pub fn is_service(&self, host: Host) -> bool {
        self.hosts(host).is_some_and(|it| it.service.is_some())
    }

    /// Whether `host` awaits `condition` of the table `role` after a fault too. Without a restart policy, only `docker compose up`
    /// brings a service back. That follows `depends_on`, but counts a container as started while the engine is restarting it.
    pub fn awaits_again(&self, host: Host, role: &str, condition: Condition) -> bool {
        let lacks_policy = |it: &Hosts| it.restart == Restart::Never;
        let is_started_by_compose =
            self.installation.test.hosts.iter().any(|it| it.name() == role && lacks_policy(it));
        !self.is_crash_test()
            && self.is_service(host)
            && self.hosts(host).is_some_and(lacks_policy)
            && (condition != Condition::Started || is_started_by_compose)
    }

    /// Whether `host` has dependencies, and awaits all of them at each start.
    pub fn awaits_all_again(&self, host: Host) -> bool {
        let Some(Hosts { depends_on, .. }) = self.hosts(host) else { return false };
        !depends_on.is_empty()
            && depends_on.iter().all(|(role, condition)| self.awaits_again(host, role, *condition))
    }

    /// The last lines that the programs and commands of all hosts have printed.
    pub fn printed(&self) -> Vec<String> {
        lock(&self.outputs).values().flat_map(|tail| tail.lines(false)).collect()
    }

    /// Whether a container counts as ready as soon as its main program has started.
    pub fn lacks_health_check(&self, host: Host) -> bool {
        let has_commands = self.hosts(host).is_some_and(|it| it.ready.is_some() || !it.post_start.is_empty());
        !has_commands
            && self.container(host).is_some_and(|it| !it.main.is_empty() && it.healthcheck.is_empty())
    }

    /// Notes that a main program is running, or a host that has none.
    pub fn note_start(&self, host: Host) {
        if self.is_service(host) {
            kernel::set_registered(host, true);
            lock(&self.inbox).registered.insert(host);
            kernel::interrupt();
        }
    }

    /// Notes that a main program has ended successfully. A container is then not started again.
    pub fn note_completion(&self, host: Host) {
        if self.container(host).is_some() || self.is_one_shot(host) {
            lock(&self.inbox).completed.insert(host);
            kernel::interrupt();
        }
    }

    pub fn has_completed(&self, host: Host) -> bool {
        lock(&self.inbox).completed.contains(&host)
    }

    /// Returns whether a program has asked for something that the driver must do.
    pub fn trace(&self, event: &Event<'_>, observer: &mut Observer) -> bool {
        if let Event::Output(host, _, bytes) = *event {
            lock(&self.outputs).entry(host).or_default().add(bytes);
        }
        match *event {
            Event::Output(_, stream, bytes) if stream >= FIRST_LABEL as i32 => {
                lock(&self.inbox).tails.get_mut(&(stream as u32)).into_iter().for_each(|tail| tail.add(bytes))
            }
            Event::Received(label) => {
                lock(&self.inbox).tails.entry(label).and_modify(Tail::note_receipt);
            }
            Event::Output(host, stream, bytes) => self.read_output(observer, host, stream, bytes),
            Event::Reported(host, description, bytes) => {
                self.read_statements(observer, host, description, bytes);
                return std::mem::take(&mut lock(&self.inbox).has_news);
            }
            Event::SdkLoaded => observer.outcome.uses_sdk = true,
            Event::Packet { from, to, data: Some(data), .. } => {
                self.has_traffic.fetch_or(from != to, Ordering::Relaxed);
                self.has_tls.fetch_or(data.starts_with(&TLS_HANDSHAKE), Ordering::Relaxed);
            }
            // The fault explains the next exit, so that one does not continue a restart loop.
            Event::DiskError(host, _) => {
                lock(&self.failed_starts).remove(&host);
                lock(&self.inbox).disk_errors.insert(host, observer.now);
            }
            Event::Exhausted(host, ref name) => {
                let (lane, limit) = (self.shared.lane(host), self.installation.test.memory_limit() >> 20);
                let text = format!(
                    "{name} on {lane} has used more than {limit} MiB of memory; look for a leak, or raise `memory_limit`"
                );
                observer.violate(self.shared.node(host), MEMORY, name, text);
            }
            _ => {}
        }
        lock(&self.watch).as_mut().is_some_and(|watch| watch.trace(event))
    }

    /// Whether a program that `began` at some time only passes on that `process.kill` has ended its child, as a shell does.
    pub fn passes_on_kill(&self, host: Host, began: u64, status: ExitStatus) -> bool {
        const SIGKILL: i32 = 9;
        (status.signal() == Some(SIGKILL) || status.code() == Some(128 + SIGKILL))
            && self.has_struck_since(lock(&self.killed_children).get(&host), began)
    }

    /// Whether an injected disk error can have reached a command that `began` at some time, itself or through its host's server.
    pub fn has_met_disk_error(&self, host: Host, began: u64) -> bool {
        let has_server =
            self.table(host).is_some_and(|it| it.main.is_some()) || kernel::listen_count(host) > 0;
        has_server || self.has_struck_since(lock(&self.inbox).disk_errors.get(&host), began)
    }

    fn has_struck_since(&self, last_strike: Option<&u64>, began: u64) -> bool {
        last_strike.is_some_and(|at| *at >= began)
    }

    /// Finds labels in the output of a program, and keeps its last line.
    fn read_output(&self, observer: &mut Observer, host: Host, stream: i32, bytes: &[u8]) {
        let labels = || self.table(host).into_iter().flat_map(|table| &table.labels);
        let overlap = labels().map(|(_, text)| 2 * text.len()).max().unwrap_or(0);
        lock(&self.lines).entry(host).or_default().add(stream, bytes, overlap, |line, before| {
            if let Some((label, _)) =
                labels().find(|(_, text)| line.contains(*text) && !before.contains(*text))
            {
                observer.label(self.shared.node(host), label);
            }
        });
    }
}
