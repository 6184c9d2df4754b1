//! Drives the simulated kernel: starts the hosts, applies the plan's faults, and passes events to the observer.

mod injection;
mod phases;

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use eraft_testbed_core::Case;
use eraft_testbed_core::panics::Panic;
use eraft_testbed_os::kernel::{self, Event, Halt, Host, Kernel, Options, ProgramSetup};
use tokio::sync::mpsc;

use super::node::Action;
use super::pcap::Capture;
use super::runner::Runner;
use super::shared::{RUN, STATICS_HINT, Shared};
use super::{Client, Program, Programs, inspection, processes, runtime, statements};
use crate::backtrace::callers;
use crate::clients::{self, Clients};
use crate::config::Config;
use crate::faults::{Faults, Step};
use crate::observer::{Observer, WORLD};
use crate::outcome::{Remark, STUCK};
use crate::plan::{MS, Plan};
use crate::script::{self, Body, World};
use crate::system::lock;
use crate::{NodeId, RequestId, Rng, Workload, start_up};

/// The interval at which the driver checks whether the final operations are over.
const SLICE: u64 = 20 * MS;
/// The time after which a node that has exited because of a disk error is restarted.
const RESTART_DELAY: u64 = 200 * MS;
/// The oracles that a static can trigger when it outlives its process.
const STATIC_SYMPTOMS: [&str; 4] = ["panic", "exit", "recovery", "convergence"];

#[derive(Default)]
struct Process {
    starts: u64,
    /// The sender of its actions, while it runs.
    actions: Option<mpsc::UnboundedSender<Action>>,
    has_lost_power: bool,
    /// After an exit, the time of the restart.
    restart_at: u64,
}

struct Driver<'a> {
    kernel: Kernel,
    shared: Arc<Shared>,
    config: &'a Config,
    plan: &'a Plan,
    faults: Faults<'a>,
    programs: &'a Programs,
    processes: Vec<Process>,
    /// In a test with commands, what runs them.
    runner: Option<Runner<'a>>,
    /// Whether [`Self::run_until`] returns as soon as no command is running or due.
    awaits_commands: bool,
    /// The time at which the run ends for an inspection.
    stops_at: u64,
}

/// The driver under the control of a script.
struct Scripted<'a, 'b, W: Workload> {
    driver: &'a mut Driver<'b>,
    clients: &'a Mutex<Clients<W>>,
    /// The channels to the clients.
    requests: Vec<mpsc::UnboundedSender<RequestId>>,
    result: Result<(), String>,
}

impl<W: Workload> Scripted<'_, '_, W> {
    /// Ends the script after a failure of the testbed.
    fn check(&mut self, result: Result<(), String>) {
        if let Err(error) = &result {
            self.driver.shared.observe(|observer| observer.violate(WORLD, "script", "", error.clone()));
            self.result = result;
        }
    }
}

impl<W: Workload> World<W> for Scripted<'_, '_, W> {
    fn advance(&mut self, limit: u64) {
        let result = self.driver.run_until(limit.min(kernel::now() + MS));
        self.check(result.map(drop));
    }

    fn step(&mut self, step: Step) {
        let result = self.driver.step(step);
        self.check(result);
    }

    fn request(&mut self, id: RequestId) {
        let is_sent = self.requests.first().is_some_and(|client| client.send(id).is_ok());
        assert!(is_sent, "no client can send the request; call `clients`, and await `Client::run` in it");
    }

    fn action(&mut self, node: NodeId, name: &str, subject: NodeId) {
        self.driver.perform(node, name, subject);
    }

    fn with(&mut self, body: &mut dyn FnMut(&mut Observer, &mut Faults<'_>, &mut Clients<W>)) {
        let Driver { shared, faults, .. } = &mut *self.driver;
        shared.observe(|observer| body(observer, faults, &mut lock(self.clients)));
    }

    fn process(&self, _: NodeId) -> Option<&dyn Any> {
        None
    }
}

/// Runs a case, and returns the observer with its results.
pub(super) fn run<W: Workload>(
    config: &Config,
    case: &Case<Plan>,
    programs: &Programs,
    client: &Program<Client<W>>,
    observer: Observer,
) -> Result<Observer, String> {
    let (start_up, mut resumed) = (start_up::case(case), None);
    let Case { seed, plan } = start_up.as_ref().unwrap_or(case);
    let script = programs.script.as_ref().map(|script| script.downcast_ref::<Body<W>>());
    let script = script
        .map(|script| script.ok_or("the script's workload differs from that of `clients`"))
        .transpose()?;
    let count = case.plan.clients().max(script.map_or(0, |_| config.clients.min(1))) as usize;
    let options = Options {
        continues_at_unknown: plan.continues_on_unknown,
        traces_calls: observer.wants_calls,
        halts_immediately: plan.tests_applications,
        traces_files: observer.drawing.is_some(),
        captures: observer.pcap.is_some(),
        timer_tick: plan.timer_tick_us * 1_000,
    };
    let capture =
        observer.pcap.as_ref().map(|path| std::fs::File::create(path).and_then(Capture::new).into());
    let inspection = observer.inspection.clone();
    let shared = Arc::new(Shared {
        clients: count,
        wants_fields: observer.wants_fields(),
        kinds: Mutex::default(),
        observer: Mutex::new(Some(observer)),
        nodes: plan.nodes(),
        plan: plan.clone(),
        has_disk_error: AtomicU64::new(0),
        is_terminating: AtomicU64::new(0),
        has_restarted: AtomicBool::new(false),
        shares_statics: !programs.is_isolated && programs.external.is_none(),
        external: programs.external.clone(),
        lines: Mutex::default(),
        failed_starts: Mutex::default(),
        has_traffic: AtomicBool::new(false),
        capture,
        inbox: Mutex::default(),
        has_news: AtomicBool::new(false),
        statements: Mutex::default(),
    });
    let _ = RUN.set(shared.clone());
    report_panics(shared.clone());
    let traced = shared.clone();
    let tracer = Box::new(move |now, event: Event<'_>| {
        traced.observe_at(now, |observer| traced.trace(event, observer)).1
            || (traced.has_news.load(Ordering::Relaxed) && traced.has_news.swap(false, Ordering::Relaxed))
    });
    let main = || processes::main(&shared, |node| programs.main_of(config, plan, node));
    let setup = (!shared.shares_statics).then(|| {
        // A node reads its executable for backtraces.
        let own = || std::env::current_exe().into_iter().collect();
        ProgramSetup {
            mounts: programs.external.as_ref().map_or_else(own, |it| it.mounts.clone()),
            main: &main,
        }
    });
    let kernel = Kernel::boot(Rng::new(*seed, "kernel").bits(), tracer, setup);
    let mut kernel = kernel.map_err(|error| format!("cannot start the simulated kernel: {error}"))?;
    kernel.set_options(options);
    let processes = shared.nodes.iter().map(|_| Process::default()).collect();
    let faults = Faults::new(config, plan, *seed);
    let has_commands =
        !config.commands.is_empty() || programs.external.as_ref().is_some_and(|it| it.awaits_setup_complete);
    let (runner, awaits_commands) = (has_commands.then(|| Runner::new(config, shared.clone())), false);
    let mut driver = Driver {
        kernel,
        shared: shared.clone(),
        config,
        plan,
        faults,
        programs,
        processes,
        runner,
        awaits_commands,
        stops_at: inspection.as_ref().and_then(|it| it.at).unwrap_or(u64::MAX),
    };
    let clients = Arc::new(Mutex::new(Clients::<W>::new(config, plan)));
    for host in 0..shared.nodes.len() + count {
        let names =
            shared.nodes.get(host).map_or_else(|| vec![shared.lane(host)], |node| plan.host_names(*node));
        driver.kernel.add_host(names);
        driver.kernel.set_disk(
            host,
            programs.disk_model,
            config.sector_bytes.unwrap_or(kernel::SECTOR_BYTES),
            config.disk_bytes.unwrap_or(kernel::DISK_BYTES),
        );
        if plan.tests_applications {
            driver.kernel.add_report_file(host, statements::FILE.as_ref());
        }
    }
    if let Some(setup) = &programs.setup {
        driver.set_up(setup)?;
    }
    driver.apply_faults()?;
    if shared.observe(|observer| observer.is_preparation) {
        return driver.prepare();
    }
    let mut requests = Vec::new();
    for (number, host) in (1..).zip(shared.nodes.len()..).take(count) {
        let (sender, scripted) = script.map(|_| mpsc::unbounded_channel()).unzip();
        requests.extend(sender);
        let (shared, clients, timeout) = (shared.clone(), clients.clone(), config.timeout);
        driver.start(host, client.clone(), Client { shared, clients, scripted, number, timeout })?;
    }
    if let Some(script) = script {
        driver.run_commands(|_, _| {})?;
        let mut world = Scripted { driver: &mut driver, clients: &clients, requests, result: Ok(()) };
        script::run(script, &mut world, plan, &config.supported().collect::<Vec<_>>());
        world.result?;
        world.driver.run_commands(|runner, _| runner.await_setup_complete())?;
        if start_up.is_some() {
            let case = world.driver.take_snapshot()?.map_or(case, |other| resumed.insert(other));
            *lock(&clients) = Clients::new(config, &case.plan);
            world.driver.end_start_up(case, options)?;
        }
        world.driver.run_first_commands()?;
    }
    let (plan, origin) = (driver.plan, kernel::now());
    shared.observe(|observer| observer.begin_plan(plan));
    lock(&clients).begin_plan(plan, origin);
    driver.faults.schedule(origin);
    driver.runner.iter_mut().for_each(|runner| runner.begin_plan(plan, origin));
    driver.switch_from(origin);
    let mut end = origin + clients::calm_end(config, plan);
    let limit = end
        + (2 * shared.nodes.len() as u64 + 10) * (config.timeout.as_nanos() as u64 + SLICE)
        + config.recovery.map_or(0, |period| period.as_nanos() as u64);
    while driver.run_until(end)? && !lock(&clients).are_done() {
        end += SLICE;
        if end > limit {
            let message =
                "the clients have not finished; a client's main function must await `Client::run`".to_owned();
            shared.observe(|observer| observer.violate(WORLD, "clients", "", message));
        }
    }
    driver.run_checks()?;
    if let Some(request) = &inspection {
        let (ended, is_up) = (kernel::now(), driver.processes[request.host].actions.is_some());
        inspection::inspect(&mut driver.kernel, &shared, request, is_up);
        return driver.into_observer(ended);
    } else if let Some(Err(error)) = shared.capture.as_ref().map(lock).as_deref() {
        return Err(format!("cannot write the packets: {error}"));
    }
    driver.kernel.discard_programs();
    shared.read_last_statements();
    let mut observer = lock(&shared.observer).take().ok_or("the observer is missing")?;
    observer.now = kernel::now();
    lock(&clients).finish(&mut observer);
    if let Some(external) = &programs.external {
        require_an_answer(&mut observer);
        if !plan.invocations.is_empty()
            && shared.nodes.len() > 1
            && !shared.has_traffic.load(Ordering::Relaxed)
        {
            let text =
                "no host has sent anything to another one; check the host names and ports in the commands";
            observer.remark(Remark::Persistent, text.to_owned());
        }
        shared.check_restart_loops(&mut observer, origin + plan.fault_phase_ms * MS);
        for host in 0..shared.nodes.len() {
            shared.record_data(&mut observer, host, "mapped", || driver.kernel.hash_stores(host));
        }
        let files = external
            .inputs
            .iter()
            .cloned()
            .chain(driver.kernel.real_files())
            .filter(|_| observer.has_failed() || observer.wants_output);
        observer.outcome.files = files.map(|path| path.to_string_lossy().into_owned()).collect();
    }
    let has_second_process =
        shared.has_restarted.load(Ordering::Relaxed) || (observer.now == 0 && shared.nodes.len() > 1);
    if let Some(violation) = &mut observer.outcome.violation
        && shared.shares_statics
        && has_second_process
        && STATIC_SYMPTOMS.contains(&violation.oracle.as_str())
    {
        violation.message.push_str(STATICS_HINT);
    }
    Ok(observer)
}

/// A history without results is trivially correct, so a wrong port or a broken client would otherwise pass.
fn require_an_answer(observer: &mut Observer) {
    if matches!(observer.outcome.operations, (1.., 0)) {
        let message = "no operation has succeeded, not even after the faults; `replay` shows the errors, \
                       and a slow cluster needs a longer `warm_up` or `calm_phase`";
        observer.violate(WORLD, "clients", "no answer", message.to_owned());
    }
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

impl<'a> Driver<'a> {
    fn start<Argument: Send + 'static>(
        &mut self,
        host: Host,
        main: Program<Argument>,
        argument: Argument,
    ) -> Result<(), String> {
        let shared = self.shared.clone();
        let run = move || {
            runtime::run(async move {
                let error = match main(argument).await {
                    Ok(()) if shared.is_terminating(host) => kernel::exit(0),
                    Ok(()) => return,
                    Err(error) => error,
                };
                let text = format!("{} exits with an error: {error}", shared.lane(host));
                shared.observe(|observer| match shared.may_exit(host) {
                    true => observer.event(shared.node(host), "note", format_args!("{text}")),
                    false => observer.violate(shared.node(host), "exit", "", text),
                });
                kernel::exit(1)
            })
        };
        let started = match self.runner.as_mut().zip(self.processes.get(host)) {
            Some((runner, process)) => {
                runner.boot(host, process.starts == 1, Box::new(run));
                self.kernel.start(host, || {})
            }
            None => self.kernel.start(host, run),
        };
        started.map_err(|error| format!("cannot start a host: {error}"))
    }

    /// Acts on what the hosts have asked for, and on their commands. Returns the time at which it must be called again.
    fn serve_hosts(&mut self) -> Result<u64, String> {
        let quiet_until = lock(&self.shared.inbox).quiet_until.take();
        if let Some(until) = quiet_until {
            self.faults.suspend(kernel::now(), until);
            self.switch_from(until);
        }
        let Some(runner) = &mut self.runner else { return Ok(u64::MAX) };
        runner.advance(&mut self.kernel).map_err(|error| format!("cannot start a command: {error}"))?;
        Ok(runner.next_at())
    }

    /// Runs the hosts and the steps until the time `limit`, or until the event that a script awaits. Returns false if the run
    /// has failed.
    fn run_until(&mut self, limit: u64) -> Result<bool, String> {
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
            let due = self.serve_hosts()?.min(self.stops_at);
            if let Some(runner) = &self.runner {
                let has_failed = self.shared.observe(|observer| observer.has_failed());
                if has_failed || (self.awaits_commands && runner.is_idle()) {
                    return Ok(!has_failed);
                }
            }
            let restarts =
                self.processes.iter().map(|process| process.restart_at).filter(|at| *at > kernel::now());
            let halt =
                self.kernel.run_until(restarts.fold(limit.min(due).min(self.faults.next_at()), u64::min));
            if let Some(Halt::Exited(host, status)) = halt.as_ref().filter(|_| self.plan.digests_effects) {
                self.shared.observe(|it| {
                    it.record(self.shared.node(*host), "exit", format!("{status:?}").as_bytes())
                });
            }
            match halt {
                None => match self.shared.observe(|observer| self.faults.due(observer)) {
                    Some(step) => self.step(step)?,
                    None if kernel::now() >= self.stops_at => {
                        self.violate(0, "inspection", "", "is inspected")
                    }
                    None if kernel::now() >= limit => return Ok(true),
                    None => {}
                },
                Some(Halt::Interrupted) => continue,
                Some(Halt::AtSync(host)) => self.faults.crash_at_sync(self.shared.node(host)),
                Some(Halt::Exited(host, _)) if self.shared.is_terminating(host) => {
                    self.shared.is_terminating.fetch_and(!(1 << host), Ordering::Relaxed);
                }
                Some(Halt::Exited(host, _)) if self.shared.may_exit(host) => {
                    self.processes[host].restart_at = kernel::now() + RESTART_DELAY;
                }
                Some(Halt::Exited(host, status)) => {
                    let how = status
                        .map_or_else(|| "aborts".to_owned(), |status| format!("exits with status {status}"));
                    self.violate(host, "exit", "", &how);
                }
                Some(Halt::Unsupported { host, call, backtrace }) => {
                    eprintln!("{backtrace}");
                    let text = format!(
                        "makes the system call {call}, which is not simulated; from {}; \
                         with --continue-on-unknown, such calls return an error",
                        callers(&backtrace)
                    );
                    self.violate(host, "unsupported", &call, &text);
                }
                Some(Halt::Spinning(host, backtrace)) => {
                    eprintln!("{backtrace}");
                    self.violate(
                        host,
                        STUCK,
                        "spinning",
                        "has a thread that spins without making a system call",
                    );
                    // The thread is stopped at a different place in each run, so the digest must not include it.
                    let place = format!("; it was in {}", callers(&backtrace));
                    self.shared
                        .observe(|it| it.outcome.violation.iter_mut().for_each(|it| it.message += &place));
                }
            }
            self.apply_faults()?;
        }
    }

    fn violate(&self, host: Host, oracle: &str, class: &str, text: &str) {
        let message = format!("{} {text}", self.shared.lane(host));
        self.shared.observe(|observer| observer.violate(self.shared.node(host), oracle, class, message));
    }
}
