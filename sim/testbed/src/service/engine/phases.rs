//! The parts of a run before and after its plan.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use eraft_testbed_core::Case;
use eraft_testbed_os::kernel::{self, Kernel, Options};
use eraft_testbed_os::process::Resumed;

use super::Driver;
use crate::Rng;
use crate::commands::Stage;
use crate::observer::Observer;
use crate::plan::{MS, Plan};
use crate::service::runner::Runner;
use crate::service::{Program, program};
use crate::system::{Request, lock, seconds_max};
use crate::workers::SNAPSHOTS_VARIABLE;

/// The simulated time within which the setup function must finish.
const SETUP_MAX: u64 = 60_000 * MS;

impl<'a> Driver<'a> {
    /// Runs the setup function on a host of its own, and then starts the time of the plan.
    pub(super) fn set_up(&mut self, setup: &Program<()>) -> Result<(), String> {
        let (host, setup, is_done) =
            (self.kernel.add_host(vec!["setup".to_owned()]), setup.clone(), Arc::new(AtomicBool::new(false)));
        let done = is_done.clone();
        let main = program(move |()| {
            let (setup, done) = (setup(()), done.clone());
            async move {
                setup.await?;
                done.store(true, Ordering::Relaxed);
                kernel::interrupt();
                Ok(())
            }
        });
        self.start(host, main, ())?;
        let halt = self.kernel.run_until(SETUP_MAX);
        if !is_done.load(Ordering::Relaxed) {
            self.violate(host, "setup", "", &format!("has not finished the setup function: {halt:?}"));
        }
        self.kernel.restart_time();
        Ok(())
    }

    /// Lets `queue` add commands, and runs the hosts until none is left.
    pub(super) fn run_commands(
        &mut self,
        queue: impl FnOnce(&mut Runner<'a>, &mut Kernel),
    ) -> Result<(), String> {
        let Some(runner) = &mut self.runner else { return Ok(()) };
        queue(runner, &mut self.kernel);
        self.awaits_commands = true;
        // Each command has a time limit.
        let result = self.run_until(u64::MAX / 2);
        self.awaits_commands = false;
        result.map(drop)
    }

    /// Runs the `prepare` commands, and returns the observer with their files.
    pub(super) fn prepare(mut self) -> Result<Observer, String> {
        self.run_commands(|_, _| {})?;
        let trees =
            self.runner.take().map(|runner| runner.save_prepared(&mut self.kernel)).unwrap_or_default();
        let mut observer = self.into_observer(kernel::now())?;
        if !observer.has_failed() {
            observer.outcome.attachment = bincode::serialize(&trees).map_err(|error| error.to_string())?;
        }
        Ok(observer)
    }

    /// Takes a snapshot, if one is wanted and possible. This then returns once for each run that continues from it, with the
    /// case of that run unless it is the first.
    pub(super) fn take_snapshot(&mut self) -> Result<Option<Case<Plan>>, String> {
        if !self.shared.observe(|observer| observer.wants_snapshot && !observer.has_failed()) {
            return Ok(None);
        }
        let resumed = self.kernel.serve_from_snapshot(seconds_max()).map_err(|error| {
            format!(
                "cannot continue from a snapshot: {error}; set {SNAPSHOTS_VARIABLE}=0 to run without them"
            )
        })?;
        self.shared.observe(|observer| observer.outcome.is_from_snapshot = resumed.is_some());
        let Some(Resumed::Request(bytes)) = resumed else { return Ok(None) };
        serde_json::from_slice(&bytes).map(|it: Request| Some(it.0)).map_err(|error| error.to_string())
    }

    /// Replaces the seed and the plan of the start-up with those of the run.
    pub(super) fn end_start_up(&mut self, case: &'a Case<Plan>, options: Options) -> Result<(), String> {
        self.plan = &case.plan;
        self.faults.replace_plan(self.plan, case.seed);
        self.kernel.reseed(Rng::new(case.seed, "kernel").bits());
        self.kernel.set_options(Options { timer_tick: self.plan.timer_tick_us * 1_000, ..options });
        self.shared.observe(|observer| observer.reseed(case));
        self.apply_faults()
    }

    /// Ends at a whole millisecond. No fault may undo what the commands so far have written.
    pub(super) fn run_first_commands(&mut self) -> Result<(), String> {
        if self.runner.is_some() {
            let seed = self.plan.settings_seed;
            self.run_commands(|runner, _| runner.queue_first(seed))?;
            self.run_until(kernel::now().next_multiple_of(MS))?;
        }
        if self
            .config
            .commands
            .iter()
            .any(|it| matches!(it.stage, Stage::Setup | Stage::First | Stage::OneFirst))
        {
            (0..self.processes.len()).for_each(|host| self.kernel.sync_disk(host));
        }
        Ok(())
    }

    pub(super) fn run_checks(&mut self) -> Result<(), String> {
        if self.shared.observe(|observer| observer.has_failed()) {
            return Ok(());
        }
        let (mut checks, seed) = (Vec::new(), self.plan.settings_seed);
        self.run_commands(|runner, kernel| checks = runner.end_workloads(kernel, seed))?;
        let operations = self.shared.observe(|observer| observer.outcome.disk_operations);
        self.run_commands(|runner, _| runner.enqueue(checks))?;
        self.shared.observe(|observer| observer.outcome.disk_operations = operations);
        Ok(())
    }

    /// Ends a run whose history is not checked.
    pub(super) fn into_observer(mut self, now: u64) -> Result<Observer, String> {
        self.kernel.discard_programs();
        let mut observer = lock(&self.shared.observer).take().ok_or("the observer is missing")?;
        observer.now = now;
        Ok(observer)
    }
}
