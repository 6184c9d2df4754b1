//! Boots the simulated kernel, starts its hosts, and runs them between the steps of the plan.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use eraft_testbed_core::panics::Panic;
use eraft_testbed_os::kernel::{self, Event, Halt, Host, HostSetup, Kernel, Options};
use tokio::sync::mpsc;

use super::node::Action;
use super::shared::Shared;
use super::{Excuse, Main, Node, runtime};
use crate::description::config::Config;
use crate::execution::faults::Faults;
use crate::execution::request::{Attachment, Job};
use crate::plan::{self, MS, NodeId, Plan};
use crate::recording::backtrace::callers;
use crate::recording::observer::Observer;
use crate::recording::outcome::STUCK;
use crate::rng::Rng;

/// The time after which a node that has exited because of a disk error is restarted.
const RESTART_DELAY: u64 = 200 * MS;
/// The interval at which a `process.kill` looks for a process.
const CHILD_POLL: u64 = 5 * MS;

/// Runs the main function of a host on the calling thread.
pub(crate) type Start = Box<dyn FnOnce() + Send>;

/// What an engine does when its nodes start, run and stop.
pub(crate) trait Supervisor {
    /// Whether the hosts' runtimes get the drivers for I/O that the build has. Those make system calls, so the digest then depends
    /// on the features that other crates enable in tokio.
    const HAS_IO: bool;

    /// Returns the main function of a node that is about to start.
    fn main_of(&mut self, host: Host) -> Main<Node>;

    /// Returns `start` if it is due immediately. Otherwise the host is powered on without a thread.
    fn boot(&mut self, _: Host, _is_first: bool, start: Start) -> Option<Start> {
        Some(start)
    }

    fn stop(&mut self, _: Host) {}

    /// Kills one process of a host under its living parent, and describes it.
    fn kill_child(&mut self, _: &mut Kernel, _: Host) -> Option<String> {
        None
    }

    /// Extends the deadlines that count from the end of the faults.
    fn postpone(&mut self, _delay: u64) {}

    /// Learns that a host has exited with a status, or has aborted, and that this does not fail the run.
    fn excuse(&mut self, _: &Shared, _: Host, _status: Option<i32>, _: Excuse) {}

    /// The node that performs an action, given the one with the action's label.
    fn performer(&self, action: &plan::Action, labelled: Option<NodeId>) -> NodeId {
        labelled.unwrap_or(action.node)
    }

    /// Takes the time until which a host has asked for no faults.
    fn take_quiet_time(&mut self) -> Option<u64> {
        None
    }

    /// Does what is due. Returns the time at which it must be called again, or `None` to end [`Driver::run_until`].
    fn advance(&mut self, _: &mut Kernel) -> Result<Option<u64>, String> {
        Ok(Some(u64::MAX))
    }
}

#[derive(Default)]
pub(super) struct Process {
    pub starts: u64,
    /// The sender of its actions, while it runs.
    pub actions: Option<mpsc::UnboundedSender<Action>>,
    pub has_lost_power: bool,
    /// After an exit, the time of the restart.
    pub restart_at: u64,
}

pub(crate) struct Driver<'a, S> {
    pub kernel: Kernel,
    pub shared: Arc<Shared>,
    pub config: &'a Config,
    pub attachment: &'a Attachment,
    pub plan: &'a Plan,
    pub faults: Faults<'a>,
    pub supervisor: S,
    pub(super) processes: Vec<Process>,
}

pub(crate) fn describe_exit(status: Option<i32>) -> String {
    status.map_or_else(|| "aborts".to_owned(), |status| format!("exits with status {status}"))
}

/// Makes a panic on any host fail the run, also one that tokio would catch.
fn report_panics(shared: Arc<Shared>) {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let Some(host) = kernel::current_host() else { return before(info) };
        let panic = kernel::unsimulated(|| {
            before(info);
            Panic::of(info)
        });
        shared.observe(|observer| observer.panicked(shared.node(host), &shared.lane(host), &panic));
        kernel::exit(101)
    }));
}

impl<'a, S: Supervisor> Driver<'a, S> {
    /// Boots the kernel. `trace` gets each event after the observer, and returns true if the supervisor has work.
    /// `child_main` is the main function of the processes that hosts start, if they can.
    pub fn boot(
        Job { config, request, first }: Job<'a>,
        shared: Arc<Shared>,
        supervisor: S,
        trace: impl Fn(&Event<'_>, &mut Observer) -> bool + 'static,
        child_main: Option<&dyn Fn()>,
    ) -> Result<Self, String> {
        report_panics(shared.clone());
        let traced = shared.clone();
        let tracer = Box::new(move |now, event: Event<'_>| {
            let (has_work, interrupts) = traced.observe_at(now, |observer| {
                traced.trace(&event, observer);
                trace(&event, observer)
            });
            has_work || interrupts
        });
        let kernel = Kernel::boot(Rng::new(first.seed, "kernel").bits(), tracer, child_main)
            .map_err(|error| format!("cannot start the simulated kernel: {error}"))?;
        let (attachment, plan) = (&request.attachment, &first.plan);
        let processes = shared.nodes.iter().map(|_| Process::default()).collect();
        let faults = Faults::new(config, plan, first.seed);
        let mut driver = Self { kernel, shared, config, attachment, plan, faults, supervisor, processes };
        driver.apply_options();
        Ok(driver)
    }

    /// Tells the kernel what the plan and the request need of it.
    pub fn apply_options(&mut self) {
        self.shared.workers.store(self.plan.workers, Ordering::Relaxed);
        let has_programs = self.config.kind.programs().is_some();
        self.kernel.set_options(Options {
            continues_at_unknown: self.plan.continues_on_unknown,
            traces_calls: matches!(self.attachment, Attachment::Replay { strace: true, .. }),
            halts_immediately: has_programs,
            traces_files: matches!(self.attachment, Attachment::Timeline { .. }),
            captures: self.shared.capture.is_some(),
            timer_tick: self.plan.timer_tick_us * 1_000,
            times_threads: has_programs,
            denies_jvm_counters: self.config.kind.is_crash_test(),
            date: self.plan.date,
        });
    }

    /// The usual setup of a node or client, whose programs see the real `mounts`.
    pub fn setup(&self, host: Host, mounts: Vec<std::path::PathBuf>) -> HostSetup {
        let node = self.shared.nodes.get(host);
        let names = node.map_or_else(|| vec![self.shared.lane(host)], |node| self.plan.host_names(*node));
        HostSetup {
            names,
            mounts,
            has_own_root: self.config.kind.programs().is_some(),
            ..HostSetup::default()
        }
    }

    /// Adds the next node or client.
    pub fn add_host(&mut self, setup: HostSetup) {
        let (host, disks) = (self.kernel.add_host(setup), self.config.kind.disks().unwrap_or_default());
        let sector_bytes = disks.sector_bytes.unwrap_or(kernel::SECTOR_BYTES);
        self.kernel.set_disk(host, disks.model, sector_bytes, disks.bytes.unwrap_or(kernel::DISK_BYTES));
        if self.config.kind.programs().is_some() {
            self.kernel.refine_disk(host);
        }
        // A crash test enumerates the extreme states itself.
        if !self.config.kind.is_crash_test() {
            self.kernel.choose_extreme_losses(host);
        }
    }

    #[cfg(feature = "programs")]
    pub fn is_up(&self, host: Host) -> bool {
        self.processes[host].actions.is_some()
    }

    pub fn start<Argument: Send + 'static>(
        &mut self,
        host: Host,
        main: Main<Argument>,
        argument: Argument,
    ) -> Result<(), String> {
        let shared = self.shared.clone();
        let run = move || {
            runtime::run(S::HAS_IO, async move {
                let error = match main(argument).await {
                    Ok(()) if shared.is_terminating(host) => kernel::exit(0),
                    Ok(()) => return,
                    Err(error) => error,
                };
                let text = format!("{} exits with an error: {error}", shared.lane(host));
                shared.observe(|observer| match shared.excuse_of(host).is_some() {
                    true => observer.event(shared.node(host), "note", format_args!("{text}")),
                    false => observer.violate(shared.node(host), "exit", "", text),
                });
                kernel::exit(1)
            })
        };
        let start = match self.processes.get(host) {
            Some(process) => self.supervisor.boot(host, process.starts == 1, Box::new(run)),
            None => Some(Box::new(run) as Start),
        };
        self.kernel
            .start(host, move || start.into_iter().for_each(|start| start()))
            .map_err(|error| format!("cannot start a host: {error}"))
    }

    /// Runs the hosts and the steps until the time `limit`, or until the event that a script awaits. Returns false if the run
    /// has failed.
    pub fn run_until(&mut self, limit: u64) -> Result<bool, String> {
        let stops_at = match self.attachment {
            Attachment::Inspection(inspection) => inspection.at.unwrap_or(u64::MAX),
            _ => u64::MAX,
        };
        loop {
            let (has_failed, has_fired) =
                self.shared.observe(|it| (it.has_failed(), it.triggers.has_fired()));
            if has_failed {
                return Ok(false);
            } else if has_fired {
                match self.shared.observe(|observer| self.faults.due(observer)) {
                    Some(step) => self.step(step)?,
                    None => return Ok(true),
                }
                continue;
            }
            if let Some(until) = self.supervisor.take_quiet_time() {
                self.faults.suspend(kernel::now(), until);
                self.switch_from(until);
            }
            let (due, has_failed) = (self.supervisor.advance(&mut self.kernel)?, self.shared.has_failed());
            let Some(due) = due.filter(|_| !has_failed) else { return Ok(!has_failed) };
            let restarts =
                self.processes.iter().map(|process| process.restart_at).filter(|at| *at > kernel::now());
            let awaits_child = self.shared.nodes.iter().any(|node| self.faults.awaits_child(*node).is_some());
            let poll = awaits_child.then(|| (kernel::now() + 1).next_multiple_of(CHILD_POLL));
            let next =
                restarts.chain(poll).chain([due, stops_at, self.faults.next_at()]).fold(limit, u64::min);
            match self.kernel.run_until(next) {
                None => match self.shared.observe(|observer| self.faults.due(observer)) {
                    Some(step) => self.step(step)?,
                    None if kernel::now() >= stops_at => self.violate(0, "inspection", "", "is inspected"),
                    None if kernel::now() >= limit => {
                        // The next call waits only for later restarts.
                        if self.processes.iter().any(|process| process.restart_at == kernel::now()) {
                            self.apply_faults()?;
                        }
                        return Ok(true);
                    }
                    None => {}
                },
                Some(Halt::Interrupted) => match self.kernel.take_torn_write() {
                    Some(write) => self.kill_in_write(write),
                    None => continue,
                },
                Some(halt) => self.handle(halt),
            }
            self.apply_faults()?;
        }
    }

    fn handle(&mut self, halt: Halt) {
        if let Halt::Exited(host, status) = halt {
            self.shared
                .observe(|it| it.record(self.shared.node(host), "exit", format!("{status:?}").as_bytes()));
        }
        match halt {
            Halt::Interrupted => {}
            Halt::AtSync(host) => {
                self.shared.observe(|observer| self.faults.crash_at_sync(self.shared.node(host), observer))
            }
            Halt::Exited(host, status) => match self.shared.excuse_of(host) {
                Some(excuse) => {
                    self.supervisor.excuse(&self.shared, host, status, excuse);
                    if excuse == Excuse::Shutdown {
                        self.shared.is_terminating.fetch_and(!(1 << host), Ordering::Relaxed);
                    } else {
                        self.processes[host].restart_at = kernel::now() + RESTART_DELAY;
                    }
                }
                None => self.violate(host, "exit", "", &describe_exit(status)),
            },
            Halt::Unsupported { host, call, backtrace } => {
                eprintln!("{backtrace}");
                let text = format!(
                    "makes the system call {call}, which is not simulated; from {}; \
                         with --continue-on-unknown, such calls return an error",
                    callers(&backtrace)
                );
                self.violate(host, "unsupported", &call, &text);
            }
            Halt::Spinning(host, backtrace) => {
                eprintln!("{backtrace}");
                self.violate(host, STUCK, "spinning", "has a thread that spins without making a system call");
                // The thread is stopped at a different place in each run, so the digest must not include it.
                let place = format!("; it was in {}", callers(&backtrace));
                self.shared.observe(|it| it.outcome.violation.iter_mut().for_each(|it| it.message += &place));
            }
        }
    }

    pub fn violate(&self, host: Host, oracle: &str, class: &str, text: &str) {
        let message = format!("{} {text}", self.shared.lane(host));
        self.shared.observe(|observer| observer.violate(self.shared.node(host), oracle, class, message));
    }
}
