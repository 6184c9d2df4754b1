//! One run of a test of programs: its start-up, its plan and its checks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use eraft_testbed_core::Case;
use eraft_testbed_os::kernel::{self, Kernel};
use eraft_testbed_os::process::Resumed;

use super::installation::Installation;
use super::run::Run;
use super::runner::Runner;
use super::supervisor::Programs;
use super::{launch, statements};
use crate::description::commands::Stage;
use crate::description::workload::Workload;
use crate::execution::request::{Attachment, Job, Request};
use crate::execution::script::Body;
use crate::execution::test::seconds_max;
use crate::execution::workers::SNAPSHOTS_VARIABLE;
use crate::hosts::{Client, Driver, Main, Shared};
use crate::lock::lock;
use crate::plan::{DURATION_MAX, MS, Plan};
use crate::recording::clients::Clients;
use crate::recording::observer::{Observer, WORLD};
use crate::recording::outcome::Outcome;
use crate::recording::threads::SWITCHES_MAX;
use crate::rng::Rng;
use crate::warnings::rules;

/// Runs a case, and returns the observer with its results. `client` makes the main function of the clients.
pub(super) fn run<W: Workload>(
    job: Job<'_>,
    installation: &Arc<Installation>,
    client: fn(Arc<Run>) -> Main<Client<W>>,
    observer: Observer,
) -> Result<Observer, String> {
    let mut resumed = None;
    let mut driver = boot(job, installation, observer)?;
    if let Attachment::Preparation { .. } = driver.attachment {
        return driver.prepare();
    }
    let mut sessions = driver.start_clients(&client(driver.supervisor.run.clone()))?;
    if job.config.has_script {
        let warm_up = installation.test.warm_up();
        let script: Body<W> = Arc::new(move |script| script.sleep(warm_up));
        driver.run_commands(|_, _| {})?;
        driver.run_script(&script, &sessions)?;
        driver.run_commands(|runner, _| runner.await_setup_complete())?;
        if driver.plan.start_up.is_some() {
            let other = if job.request.wants_snapshot { driver.take_snapshot()? } else { None };
            let case = other.map_or(&job.request.case, |other| resumed.insert(other));
            *lock(&sessions.clients) = Clients::new(job.config, &case.plan);
            driver.end_start_up(case)?;
        }
        driver.run_first_commands()?;
    }
    let start_up_calls = driver.kernel.load().calls.values().sum();
    driver.supervisor.begin_plan(job.config, driver.plan);
    match &driver.plan.crash {
        Some(crash) => driver.run_crash(crash)?,
        None => driver.run_plan_with_outage(&mut sessions)?,
    }
    driver.run_checks()?;
    if !driver.shared.has_failed() {
        let checked_at = kernel::now();
        driver.await_restarts(installation.command_timeout())?;
        if kernel::now() > checked_at {
            driver.run_commands(|runner, _| runner.repeat_health_checks())?;
        }
    }
    if let Attachment::Inspection(request) = driver.attachment {
        let directory = driver.supervisor.run.container(request.host).map(|it| it.directory.clone());
        return driver.inspect(request, directory.as_deref(), |driver, line| {
            driver.run_inspection(request.host, line)
        });
    }
    let mut observer = driver.finish(kernel::now())?;
    driver.supervisor.run.read_last_statements(&mut observer);
    lock(&sessions.clients).finish(&mut observer);
    driver.judge(&mut observer);
    driver.record_load(&mut observer.outcome, start_up_calls);
    Ok(observer)
}

/// Adds the hosts, and starts the nodes.
fn boot<'a>(
    job: Job<'a>,
    installation: &Arc<Installation>,
    observer: Observer,
) -> Result<Driver<'a, Programs<'a>>, String> {
    let run = Arc::new(Run::new(Shared::new(job, observer).register(), installation.clone()));
    let (supervisor, traced) = (Programs::new(job, run.clone()), run.clone());
    let trace = move |event: &kernel::Event<'_>, observer: &mut Observer| traced.trace(event, observer);
    let mut driver = Driver::boot(job, run.shared.clone(), supervisor, trace, Some(&launch::child_main))?;
    driver.kernel.limit_memory(installation.test.memory_limit());
    driver.supervisor.runner.iter().for_each(Runner::declare_commands);
    for signal in &installation.test.signals {
        run.shared.observe(|observer| _ = super::processes::signal_property(observer, *signal));
    }
    let uses = run.volume_uses();
    for host in 0..run.shared.hosts() {
        let mounts = installation.all_mounts().chain(&installation.php_settings).cloned().collect();
        driver.add_host(run.complete(host, driver.setup(host, mounts), &uses));
        driver.kernel.add_report_file(host, statements::FILE.as_ref());
    }
    driver.kernel.share_volumes();
    // A shared volume may have covered the report file. The first copy stays, because digests depend on the inode numbers.
    for host in (0..run.shared.hosts()).filter(|host| run.container(*host).is_some()) {
        driver.kernel.add_report_file(host, statements::FILE.as_ref());
    }
    driver.apply_faults().map(|()| driver)
}

/// A history without results is trivially correct, so a wrong port or a broken client would otherwise pass.
fn require_an_answer(observer: &mut Observer) {
    if matches!(observer.outcome.operations, (1.., 0)) {
        let message = "no operation has succeeded, not even after the faults; `replay` shows the errors, \
                       and a slow cluster needs a longer `warm_up` or `calm_phase`";
        observer.violate(WORLD, "clients", "no answer", message.to_owned());
    }
}

impl<'a> Driver<'a, Programs<'a>> {
    /// Lets `queue` add commands, and runs the hosts until none is left.
    fn run_commands(&mut self, queue: impl FnOnce(&mut Runner<'a>, &mut Kernel)) -> Result<(), String> {
        let Some(runner) = &mut self.supervisor.runner else { return Ok(()) };
        queue(runner, &mut self.kernel);
        self.supervisor.awaits_commands = true;
        // Each command has a time limit.
        let result = self.run_until(u64::MAX / 2);
        self.supervisor.awaits_commands = false;
        result.map(drop)
    }

    /// Runs the `prepare` commands, and returns the observer with their files.
    fn prepare(mut self) -> Result<Observer, String> {
        self.run_commands(|_, _| {})?;
        let trees = self
            .supervisor
            .runner
            .take()
            .map(|runner| runner.save_prepared(&mut self.kernel))
            .unwrap_or_default();
        let mut observer = self.finish(kernel::now())?;
        self.add_hints(&mut observer);
        if !observer.has_failed() {
            observer.outcome.attachment = postcard::to_vec(&trees).map_err(|error| error.to_string())?;
            let inputs = self.supervisor.run.installation.inputs.iter().cloned();
            let paths: BTreeSet<_> = inputs.chain(self.kernel.visited_paths()).collect();
            let text = |path: PathBuf| path.to_string_lossy().into_owned();
            observer.outcome.visited_paths = paths.into_iter().map(text).collect();
            observer.outcome.files = self.kernel.real_files().into_iter().map(text).collect();
        }
        Ok(observer)
    }

    /// Takes a snapshot, if that is possible. This then returns once for each run that continues from it, with the
    /// case of that run unless it is the first.
    fn take_snapshot(&mut self) -> Result<Option<Case<Plan>>, String> {
        if self.shared.has_failed() {
            return Ok(None);
        }
        let resumed = self.kernel.serve_from_snapshot(seconds_max()).map_err(|error| {
            format!(
                "cannot continue from a snapshot: {error}; set {SNAPSHOTS_VARIABLE}=0 to run without them"
            )
        })?;
        self.shared.observe(|observer| observer.outcome.is_from_snapshot = resumed.is_some());
        let Some(Resumed::Request(bytes)) = resumed else { return Ok(None) };
        serde_json::from_slice(&bytes).map(|it: Request| Some(it.case)).map_err(|error| error.to_string())
    }

    /// Replaces the seed and the plan of the start-up with those of the run.
    fn end_start_up(&mut self, case: &'a Case<Plan>) -> Result<(), String> {
        self.plan = &case.plan;
        self.faults.replace_plan(self.plan, case.seed);
        self.kernel.reseed(Rng::new(case.seed, "kernel").bits());
        self.apply_options();
        self.shared.observe(|observer| observer.reseed(case));
        self.apply_faults()
    }

    /// Ends at a whole millisecond. No fault may undo what the commands and entrypoints so far have written.
    fn run_first_commands(&mut self) -> Result<(), String> {
        if self.supervisor.runner.is_some() {
            let seed = self.plan.settings_seed;
            self.run_commands(|runner, _| runner.queue_first(seed))?;
            self.run_until(kernel::now().next_multiple_of(MS))?;
        }
        let mut commands = self.config.kind.programs().into_iter().flat_map(|it| &it.commands);
        if commands.any(|it| matches!(it.stage, Stage::Setup | Stage::First | Stage::OneFirst))
            || self.supervisor.run.installation.has_images()
        {
            (0..self.shared.nodes.len()).for_each(|host| self.kernel.sync_disk(host));
        }
        Ok(())
    }

    fn run_checks(&mut self) -> Result<(), String> {
        if self.shared.has_failed() {
            return Ok(());
        }
        let (mut checks, plan) = (Vec::new(), self.plan);
        self.run_commands(|runner, kernel| checks = runner.end_workloads(kernel, plan))?;
        let runner = self.supervisor.runner.as_ref();
        let (mut health, workloads) =
            runner.map(|it| (it.health_checks(), it.final_workloads(plan))).unwrap_or_default();
        if !(health.is_empty() && workloads.is_empty() && checks.is_empty()) {
            self.await_servers()?;
        }
        if workloads.is_empty() && checks.is_empty() {
            self.supervisor.runner.iter().for_each(Runner::doubt_recovery);
        }
        if !workloads.is_empty() {
            self.run_commands(|runner, _| runner.enqueue(health.drain(..)))?;
            self.run_commands(|runner, _| runner.invoke(&workloads))?;
            // The checks get as much time after these workloads as after the others.
            self.run_until(kernel::now() + self.config.calm_phase().as_nanos() as u64)?;
        }
        let operations = self.shared.observe(|observer| observer.outcome.disk_operations);
        let (limit_ms, began) = (plan.crash.as_ref().map_or(0, |it| it.check_limit_ms), kernel::now());
        self.run_commands(|runner, _| {
            if limit_ms > 0 {
                runner.set_timeout(Duration::from_millis(limit_ms).min(DURATION_MAX));
            }
            runner.enqueue(health.into_iter().chain(checks))
        })?;
        self.shared.observe(|observer| {
            observer.outcome.disk_operations = operations;
            observer.outcome.crash.check_ms = (kernel::now() - began) / MS;
        });
        self.supervisor.runner.iter_mut().for_each(Runner::review_giving_up);
        Ok(())
    }

    fn record_load(&mut self, outcome: &mut Outcome, start_up_calls: u64) {
        let load = self.kernel.load();
        let calls_in = |seconds| load.calls.range(seconds).map(|(_, calls)| calls).sum::<u64>();
        outcome.behavior.calls = calls_in(0..u64::MAX) - start_up_calls;
        outcome.behavior.calls_per_outage_second = self.plan.outage().map(|outage| {
            // The partial seconds at both ends have the commands that are aimed at them, and the restarts.
            let first = (outcome.origin_ms + outcome.outage_wait_ms + outage.at_ms) / 1_000 + 1;
            let seconds = (outage.duration_ms / 1_000).saturating_sub(1).max(1);
            let after = first + seconds + 2;
            let in_backoff = calls_in(after..after + self.config.backoff_ms(outage) / 1_000);
            (calls_in(first..first + seconds) + in_backoff) / seconds
        });
        outcome.behavior.timeout_seconds = load.timeouts;
    }

    /// Applies the oracles and warnings that need the whole run, and records what the run has used.
    fn judge(&mut self, observer: &mut Observer) {
        let (run, nodes) = (self.supervisor.run.clone(), self.shared.nodes.len());
        require_an_answer(observer);
        rules::of_run(&self.facts(&observer.outcome)).into_iter().for_each(|warning| observer.warn(warning));
        self.check_lookups(observer);
        for host in 0..nodes {
            self.shared.record_data(observer, host, "mapped", || self.kernel.hash_stores(host));
        }
        self.add_hints(observer);
        if observer.has_finding() || observer.wants_output {
            let holds = observer.outcome.switches.iter_mut().rev().filter(|it| it.place.is_some());
            let texts = self.kernel.describe_holds(SWITCHES_MAX).into_iter().rev();
            holds.zip(texts).for_each(|(hold, text)| hold.call = text);
            let files = run
                .installation
                .inputs
                .iter()
                .chain(&run.installation.test.inputs)
                .cloned()
                .chain(self.kernel.real_files());
            observer.outcome.files = files.map(|path| path.to_string_lossy().into_owned()).collect();
        }
    }
}
