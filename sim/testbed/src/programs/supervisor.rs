//! Connects the driver of the hosts with the programs and commands of a test.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use eraft_testbed_os::kernel::{self, Conditions, Host, Kernel, Options, Switches};
use eraft_testbed_os::process::renew_time_limit;

use super::crash_watch::Watch;
use super::giving_up::Declarations;
use super::inbox::FIRST_LABEL;
use super::launch::Launch;
use super::maelstrom;
use super::periods::{Periods, START_TIME};
use super::run::Run;
use super::runner::Runner;
use crate::description::config::Config;
use crate::description::programs::Protocol;
use crate::execution::request::{Attachment, Job};
use crate::execution::test::seconds_max;
use crate::hosts::{Driver, Error, Main, Node, Start, Supervisor, erased, inspection, processes};
use crate::lock::lock;
use crate::plan::{Action, Fault, INVOCATIONS_MAX, MS, NodeId, Plan};

/// The simulated time that the command may take, in nanoseconds.
const COMMAND_MAX: u64 = 600_000_000_000;
/// An outage has this many parts, each of which gets the whole time limit of a run.
const OUTAGE_PARTS: u64 = 3;

pub(super) struct Programs<'a> {
    pub run: Arc<Run>,
    /// In a test with commands, what runs them.
    pub runner: Option<Runner<'a>>,
    /// Whether the driver returns as soon as no command is running or due.
    pub awaits_commands: bool,
    /// The times at which the run gets its time limit again, the next one last.
    renewals: Vec<u64>,
    /// The hosts that a fault has stopped.
    stopped: BTreeSet<Host>,
    /// The containers without a health check that were stopped before they had ever failed or listened on a port.
    pub first_starts_hit: BTreeSet<Host>,
    /// The host whose restart loop has failed the run.
    pub reported_loop: Option<Host>,
}

impl<'a> Programs<'a> {
    pub fn new(job: Job<'a>, run: Arc<Run>) -> Self {
        let is_preparation = matches!(job.request.attachment, Attachment::Preparation { .. });
        let settings = job.config.kind.programs();
        let settings = settings.filter(|it| !it.commands.is_empty() || run.installation.test.has_waits());
        let runner = settings.map(|settings| {
            Runner::new(
                settings,
                Declarations::new(&job.config.name, &run.installation.test),
                run.clone(),
                is_preparation,
            )
        });
        Self {
            run,
            runner,
            awaits_commands: false,
            renewals: Vec::new(),
            stopped: BTreeSet::new(),
            first_starts_hit: BTreeSet::new(),
            reported_loop: None,
        }
    }

    pub fn begin_plan(&mut self, config: &Config, plan: &Plan) {
        let origin = kernel::now();
        self.runner.iter_mut().for_each(|runner| runner.begin_plan(plan, origin));
        self.set_origin(config, plan, origin);
    }

    /// Lets the periods of the plan count from `origin`.
    pub fn set_origin(&mut self, config: &Config, plan: &Plan, origin: u64) {
        lock(&self.run.inbox).periods = Periods::new(config, plan, origin);
        self.renewals.clear();
        // The limit is meant for the fault phase that the test has chosen, so an outage must not use it up.
        let is_long = |fault: &&Fault| {
            fault.is_outage
                || (!config.kind.is_crash_test() && !fault.is_lasting && fault.duration_ms * MS > START_TIME)
        };
        for fault in plan.faults.iter().filter(is_long) {
            // The wait for the programs' retries is as long again.
            let at = |part| origin + (fault.at_ms + fault.duration_ms * part / OUTAGE_PARTS) * MS;
            self.renewals.extend((0..=2 * OUTAGE_PARTS).map(at));
        }
        self.renewals.sort_unstable_by(|one, other| other.cmp(one));
    }
}

impl Supervisor for Programs<'_> {
    const HAS_IO: bool = false;

    fn main_of(&mut self, host: Host) -> Main<Node> {
        // A large server needs much of the limit for each start, and the plan bounds the number of starts.
        renew_time_limit(seconds_max());
        let run = self.run.clone();
        lock(&run.lines).remove(&host);
        lock(&run.failed_starts).remove(&host);
        lock(&run.killed_children).remove(&host);
        let main = run.table(host).and_then(|table| table.main.clone()).filter(|_| !run.has_completed(host));
        match (main, run.installation.test.protocol) {
            (Some(launch), Protocol::Maelstrom) => erased(move |node| {
                run.note_start(host);
                maelstrom::node(node, launch.clone(), run.clone())
            }),
            (Some(launch), Protocol::Native) => {
                erased(move |node| launch.clone().run_node(node, run.clone()))
            }
            (None, _) => erased(move |_| {
                if !run.has_completed(host) {
                    run.note_start(host);
                }
                async { Ok(()) }
            }),
        }
    }

    fn boot(&mut self, host: Host, is_first: bool, start: Start) -> Option<Start> {
        let Some(runner) = &mut self.runner else { return Some(start) };
        runner.boot(host, is_first, start);
        None
    }

    fn stop(&mut self, host: Host) {
        if !self.run.is_crash_test() && !self.run.has_completed(host) {
            lock(&self.run.inbox).registered.remove(&host);
        }
        let is_first_start = self.stopped.insert(host) && !lock(&self.run.failed_starts).contains_key(&host);
        if is_first_start
            && self.run.lacks_health_check(host)
            && !self.run.has_completed(host)
            && kernel::listen_count(host) == 0
        {
            self.first_starts_hit.insert(host);
        }
        self.runner.iter_mut().for_each(|runner| runner.stop(host));
    }

    /// Only main programs and workloads are meant to run under faults.
    fn kill_child(&mut self, kernel: &mut Kernel, host: Host) -> Option<String> {
        kernel
            .kill_child(host, FIRST_LABEL + INVOCATIONS_MAX as u32)
            .inspect(|_| _ = lock(&self.run.killed_children).insert(host, kernel::now()))
    }

    fn postpone(&mut self, delay: u64) {
        lock(&self.run.inbox).periods.postpone(delay);
        self.runner.iter_mut().for_each(|runner| runner.postpone(delay));
    }

    /// An action is a signal to the program of its subject.
    fn performer(&self, action: &Action, _: Option<NodeId>) -> NodeId {
        action.subject
    }

    fn take_quiet_time(&mut self) -> Option<u64> {
        lock(&self.run.inbox).quiet_until.take()
    }

    fn advance(&mut self, kernel: &mut Kernel) -> Result<Option<u64>, String> {
        while self.renewals.pop_if(|at| *at <= kernel::now()).is_some() {
            renew_time_limit(seconds_max());
        }
        let next_renewal = self.renewals.last().copied().unwrap_or(u64::MAX);
        let Some(runner) = &mut self.runner else { return Ok(Some(next_renewal)) };
        runner.advance(kernel).map_err(|error| format!("cannot start a command: {error}"))?;
        let is_at_crash_point = lock(&self.run.watch).as_ref().is_some_and(Watch::is_at_point);
        Ok((!(is_at_crash_point || (self.awaits_commands && runner.is_idle())))
            .then(|| runner.next_at().min(next_renewal)))
    }
}

impl Driver<'_, Programs<'_>> {
    /// Runs the command of an inspection. The other hosts keep running, under the faults that are active. A host that is down
    /// starts without its programs.
    pub(super) fn run_inspection(&mut self, host: Host, line: &str) -> Result<(), Error> {
        let (run, is_up) = (self.supervisor.run.clone(), self.is_up(host));
        let table = run.table(host).ok_or("the test file no longer has this host")?;
        let launch = Launch::of_line(line, table.contents.clone(), &run.installation.directory)?;
        let kernel = &mut self.kernel;
        // The command's programs are mounted only now, so that they do not change the run.
        kernel.mount(host, &launch.needs.mounts);
        kernel.mount(host, &launch.script_needs.mounts);
        kernel.set_options(Options { continues_at_unknown: true, ..Options::default() });
        kernel.set_switches(Switches::default());
        kernel.set_conditions(host, Conditions::default());
        kernel.end_disk_faults(host);
        let ended = Arc::new(Mutex::new(None));
        let result = ended.clone();
        let main = move || {
            let status = launch.run_command(&run, inspection::LABEL);
            *lock(&result) = Some(status);
            kernel::interrupt();
        };
        if is_up { kernel.spawn(host, main) } else { kernel.start(host, main) }?;
        let limit = kernel::now() + COMMAND_MAX;
        while lock(&ended).is_none() && kernel::now() < limit {
            kernel.run_until(limit);
        }
        let status =
            lock(&ended).take().ok_or("the command has not finished within ten simulated minutes")??;
        if status.success() {
            Ok(())
        } else {
            Err(format!("the command {}", processes::describe(status)).into())
        }
    }
}
