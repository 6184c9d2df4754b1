//! Executes the runs of a test, each in its own process.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use eraft_testbed_core::timeline::Page;
use eraft_testbed_core::trace::Sink;
use eraft_testbed_core::{Case, RunError, Subject, panics};
use eraft_testbed_os::ambient;
use eraft_testbed_os::process::{self, Ended, Overrun, Worker};
use serde::Deserialize;

use super::request::{Attachment, Job, Request};
use crate::description::commands::Stage;
use crate::description::config::Config;
use crate::description::workload::{Generate, Workload};
use crate::execution::prepared;
use crate::execution::workers::Workers;
use crate::generation::{start_up, swarm};
use crate::lock::lock;
use crate::plan::{Invocation, Plan};
use crate::recording::drawing::Drawing;
use crate::recording::observer::Observer;
use crate::recording::outcome::{Outcome, STUCK, hide_secrets_in, violation};
use crate::recording::{backtrace, output, story};
use crate::rng::Rng;
use crate::warnings::Id;

/// The variable that makes the test binary a worker. Its value is the name of the test.
pub(crate) const WORKER_VARIABLE: &str = "ERAFT_TESTBED_WORKER";
/// The variable that overrides [`RUN_SECONDS_MAX`].
const TIMEOUT_VARIABLE: &str = "ERAFT_TESTBED_TIMEOUT";
/// The CPU time after which a run counts as stuck.
const RUN_SECONDS_MAX: u32 = 60;

/// Says who is running in a run that is stuck, and where. It gets the backtrace of this process.
type Running = fn(&str) -> Option<String>;
pub(crate) static RUNNING: OnceLock<Running> = OnceLock::new();

/// Runs a case in the current process. An error is a failure of the testbed, not of the tested code.
type Engine = dyn Fn(Job<'_>, Observer) -> Result<Observer, String> + Send + Sync;

/// What the `prepare` commands have left, if the test has any, or else their run if it has failed.
type Preparation = Result<Option<Prepared>, Box<Outcome>>;

pub(crate) struct Prepared {
    /// The [`prepared`] files, for the workers.
    file: File,
    /// Its warnings and the real files that it has read count for every run.
    outcome: Outcome,
}

/// A complete test, for [`main`](crate::main). Create it from a [`Sim`](crate::Sim) with `into`.
pub struct Test {
    pub(crate) config: Config,
    pub(crate) generate: Generate,
    /// Checks that a stored operation belongs to the workload.
    validate: fn(&serde_json::Value) -> serde_json::Result<()>,
    /// A hash of the test file's text, and of the files that it copies.
    pub(crate) source_digest: Option<u64>,
    engine: Box<Engine>,
    workers: Mutex<Workers>,
    /// Whether the tested code's standard output and error are shown.
    shows_output: AtomicBool,
    prepared: OnceLock<Result<Preparation, RunError>>,
    /// The hashes of the candidates of shrinking that have passed. Later passes and rounds propose many of them again.
    passed: Mutex<BTreeSet<u128>>,
}

impl Test {
    pub(crate) fn new<W: Workload>(
        config: Config,
        engine: impl Fn(Job<'_>, Observer) -> Result<Observer, String> + Send + Sync + 'static,
    ) -> Self {
        Self {
            config,
            generate: |rng, id| {
                W::generate(rng, id)
                    .map(|op| serde_json::to_value(op).expect("an operation converts to JSON"))
            },
            validate: |op| W::Op::deserialize(op).map(drop),
            source_digest: None,
            engine: Box::new(engine),
            workers: Mutex::default(),
            shows_output: AtomicBool::new(false),
            prepared: OnceLock::new(),
            passed: Mutex::default(),
        }
    }

    pub(crate) fn show_output(&self) {
        self.shows_output.store(true, Ordering::Relaxed);
    }

    /// Generates the case of a seed.
    pub(crate) fn case(&self, seed: u64) -> Case<Plan> {
        Case { seed, plan: swarm::plan(&self.config, self.generate, seed) }
    }

    /// Checks a plan that was read from a file.
    pub(crate) fn validate(&self, plan: &Plan) -> Result<(), String> {
        plan.validate()?;
        let workloads = self.config.kind.programs().map(|it| it.workloads()).unwrap_or_default();
        let role = |it: &Invocation| Some(&workloads.get(it.workload)?.1.role);
        if let Some(place) = plan
            .invocations
            .iter()
            .position(|it| role(it).is_none_or(|role| plan.roles.get(&it.node) != Some(role)))
        {
            return Err(format!(
                "invocations[{place}] names a workload command that its host no longer has; restore the test file"
            ));
        }
        plan.operations.iter().enumerate().try_for_each(|(place, operation)| {
            (self.validate)(&operation.op).map_err(|error| {
                format!("operations[{place}] does not belong to this test's workload: {error}")
            })
        })
    }

    /// Runs the `prepare` commands, unless that has been done. Their seed is always 0, so every machine gets the same files.
    pub(crate) fn prepare(&self, continues_on_unknown: bool) -> Result<&Preparation, RunError> {
        let run = || {
            let mut commands = self.config.kind.programs().into_iter().flat_map(|it| &it.commands);
            if commands.all(|command| command.stage != Stage::Prepare) {
                return Ok(Ok(None));
            }
            let is_shown = self.shows_output.load(Ordering::Relaxed);
            #[cfg(feature = "programs")]
            let cached = super::prepared_cache::Entry::new(
                &self.config.name,
                self.source_digest,
                continues_on_unknown,
            );
            #[cfg(feature = "programs")]
            if let Some(outcome) = cached.load() {
                if is_shown {
                    let _ = writeln!(
                        io::stderr(),
                        "reusing the files of `prepare` from {}",
                        cached.path.display()
                    );
                }
                return keep_prepared(outcome);
            }
            let attachment = Attachment::Preparation { is_shown };
            let mut case = self.case(0);
            (case.plan.continues_on_unknown, case.plan.start_up) = (continues_on_unknown, None);
            let outcome = self.execute_with(&case, &attachment, None)?;
            lock(&self.workers).clear();
            if outcome.violation.is_some() {
                return Ok(Err(Box::new(outcome)));
            }
            #[cfg(feature = "programs")]
            cached.store(&outcome);
            keep_prepared(outcome)
        };
        self.prepared.get_or_init(run).as_ref().map_err(Clone::clone)
    }

    /// Runs a case in a new process.
    pub(crate) fn execute(&self, case: &Case<Plan>, attachment: &Attachment) -> Result<Outcome, RunError> {
        match self.prepare(case.plan.continues_on_unknown)? {
            Ok(None) => self.execute_with(case, attachment, None),
            Ok(Some(prepared)) => {
                let mut outcome = self.execute_with(case, attachment, Some(&prepared.file))?;
                outcome.warnings.extend(prepared.outcome.warnings.iter().cloned());
                if !outcome.files.is_empty() {
                    outcome.files.extend_from_slice(&prepared.outcome.files);
                    outcome.files.sort_unstable();
                    outcome.files.dedup();
                }
                Ok(outcome)
            }
            Err(failed) => Ok(Outcome::clone(failed)),
        }
    }

    fn execute_with(
        &self,
        case: &Case<Plan>,
        attachment: &Attachment,
        files: Option<&File>,
    ) -> Result<Outcome, RunError> {
        let failed = |error: &dyn std::fmt::Display| RunError::Internal(format!("worker process: {error}"));
        // The other attachments cover the start-up too.
        let covers = matches!(attachment, Attachment::Coverage);
        let snapshot = start_up::key(case)
            .filter(|key| {
                lock(&self.workers).is_repeated(*key) && (covers || matches!(attachment, Attachment::None))
            })
            .map(|key| (key, covers));
        let request = Request {
            case: case.clone(),
            attachment: attachment.clone(),
            wants_snapshot: snapshot.is_some(),
        };
        let request = serde_json::to_vec(&request).map_err(|error| failed(&error))?;
        let idle = lock(&self.workers).take(snapshot);
        let mut worker = idle.map_or_else(|| self.spawn_worker(files), Ok).map_err(|error| failed(&error))?;
        let ended = worker.run(&request, seconds_max()).map_err(|error| failed(&error))?;
        let mut outcome = match &ended.response {
            Some(response) => {
                let result: Result<Outcome, String> =
                    postcard::from_bytes(response).map_err(|error| failed(&error))?;
                result.map_err(RunError::Internal)?
            }
            None => ended
                .failure
                .as_deref()
                .map_or_else(|| Ok(died(&ended)), |cause| Err(out_of_memory(case, cause)))?,
        };
        if ended.response.is_some() && ended.status.success() {
            lock(&self.workers).put(snapshot.filter(|_| outcome.is_from_snapshot), worker);
        }
        if let Some(bytes) = outcome.violation.as_ref().and_then(|_| process::address_space_limit()) {
            let text = format!(
                "`ulimit -v` allows each process only {} MiB, which may have caused the failure",
                bytes >> 20
            );
            outcome.warnings.insert(Id::AddressSpace.with(text));
        }
        // A run that exceeds a limit does not get as far as hiding them itself.
        outcome.violation.iter_mut().for_each(hide_secrets_in);
        outcome.core_seconds = ended.cpu.as_secs_f64();
        outcome.outage_ms = self.outage_ms(&case.plan, &outcome);
        Ok(outcome)
    }

    /// How long the plan's outage had lasted by the time of a failure, if that is longer than other faults can.
    fn outage_ms(&self, plan: &Plan, outcome: &Outcome) -> Option<u64> {
        let place = plan.faults.iter().position(|it| it.is_outage).filter(|_| outcome.violation.is_some())?;
        let lasted_ms =
            if outcome.is_cut_short() { plan.faults[place].duration_ms } else { outcome.lasted_ms(place)? };
        (u128::from(lasted_ms) > self.config.fault_phase.as_millis()).then_some(lasted_ms)
    }

    fn spawn_worker(&self, files: Option<&File>) -> io::Result<Worker> {
        let mut command = Command::new(std::env::current_exe()?);
        command.env(WORKER_VARIABLE, &self.config.name);
        #[cfg(feature = "programs")]
        crate::images::pass(&mut command);
        files.into_iter().for_each(|file| prepared::pass(file, &mut command));
        if !self.shows_output.load(Ordering::Relaxed) {
            // Ctrl-C must reach only the campaign, which still needs its workers for the report.
            command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        }
        Worker::spawn(command)
    }

    /// The main function of a worker.
    pub(crate) fn serve(&self) -> io::Result<()> {
        prepared::receive()?;
        process::serve(|request, responder| {
            let Ok(request) = serde_json::from_slice(&request) else { return };
            // The handler of the timeout must not read the environment, whose lock the run may hold.
            seconds_max();
            if responder.on_timeout(report_timeout).is_err() {
                return;
            }
            responder.finish(&postcard::to_vec(&self.run_here(request)).unwrap_or_default())
        })
    }

    /// Runs a case in this process, whose time and entropy stay simulated afterwards.
    pub(crate) fn run_here(&self, request: Request) -> Result<Outcome, String> {
        let result = panics::catch(|| self.simulate(request));
        result.unwrap_or_else(|panic| Err(format!("{} at {}", panic.message, panic.location)))
    }

    fn simulate(&self, request: Request) -> Result<Outcome, String> {
        let Request { case, attachment, .. } = &request;
        let start_up = start_up::case(case);
        let first = start_up.as_ref().unwrap_or(case);
        ambient::simulate(Rng::new(first.seed, "entropy").bits());
        let trace = SharedBuffer::default();
        let sink = matches!(attachment, Attachment::Trace | Attachment::Replay { .. })
            .then(|| Box::new(trace.clone()) as Sink);
        let drawing = matches!(attachment, Attachment::Timeline { .. }).then(|| Drawing::new(&case.plan));
        let mut observer = Observer::new(&self.config, first, sink, drawing);
        if matches!(attachment, Attachment::Coverage | Attachment::Trace) {
            observer.collect_coverage(first.seed);
        } else if matches!(
            attachment,
            Attachment::Replay { .. }
                | Attachment::Timeline { .. }
                | Attachment::Preparation { is_shown: true }
        ) {
            output::capture(!matches!(attachment, Attachment::Timeline { .. }))
                .map_err(|error| error.to_string())?;
            observer.wants_output = true;
        }
        let mut observer = (self.engine)(Job { config: &self.config, request: &request, first }, observer)?;
        let lines = output::finish();
        let mut outcome = observer.finish();
        outcome.hide_secrets();
        outcome.attachment.append(&mut lock(&trace.0));
        if let (Attachment::Timeline { again, advice }, Some(mut drawing)) = (attachment, observer.drawing) {
            outcome.outage_ms = self.outage_ms(&case.plan, &outcome);
            let mut page = Page::default();
            // All runs of a crash test have one seed, and its reports call their numbers seeds.
            let word = if case.plan.crash.is_some() { "execution" } else { "seed" };
            page.title = format!("{}, {word} {}", self.config.name, case.seed);
            (page.violation, page.story, page.again) =
                (outcome.violation.clone(), story::of(&case.plan, &outcome), again.clone());
            page.title += if outcome.is_undecided { ", undecided" } else { "" };
            if let Some((violation, advice)) = page.violation.as_mut().zip(advice.as_ref()) {
                violation.message += &format!("; {advice}");
            }
            drawing.add_output(lines);
            outcome.attachment =
                drawing.render(page, observer.now, &outcome, &self.config.leader_label).into_bytes();
        }
        Ok(outcome)
    }
}

fn keep_prepared(mut outcome: Outcome) -> Result<Preparation, RunError> {
    let file = prepared::keep(&std::mem::take(&mut outcome.attachment)).map_err(|error| {
        RunError::Internal(format!(
            "cannot keep the prepared files in {}: {error}",
            std::env::temp_dir().display()
        ))
    })?;
    Ok(Ok(Some(Prepared { file, outcome })))
}

pub(crate) fn seconds_max() -> u32 {
    static SECONDS: OnceLock<u32> = OnceLock::new();
    let read = || std::env::var(TIMEOUT_VARIABLE).ok().and_then(|text| text.parse().ok());
    *SECONDS.get_or_init(|| read().unwrap_or(RUN_SECONDS_MAX))
}

/// `place` is empty, or says where the run was.
fn timed_out(overrun: Option<Overrun>, place: &str) -> Outcome {
    let cause = match overrun {
        Some(Overrun::Busy) => " of CPU time; look for an endless loop",
        Some(Overrun::Blocked) => {
            ", and is blocked outside the simulation; look for a deadlock or a real sleep"
        }
        None => "; look for an endless loop or a deadlock",
    };
    let message = format!(
        "the run did not finish within {} s{cause}, or raise {TIMEOUT_VARIABLE}{place}",
        seconds_max()
    );
    Outcome { violation: Some(violation(STUCK, "", message)), ..Outcome::default() }
}

/// The response of a run that has reached its time limit.
fn report_timeout(overrun: Overrun, backtrace: &str) -> Vec<u8> {
    let place = RUNNING.get().and_then(|running| running(backtrace));
    let place = place.unwrap_or_else(|| format!("the run was in {}", backtrace::callers(backtrace)));
    let outcome = timed_out(Some(overrun), &format!("; {place}"));
    postcard::to_vec(&Ok::<_, String>(outcome)).unwrap_or_default()
}

fn out_of_memory(case: &Case<Plan>, cause: &str) -> RunError {
    RunError::Internal(format!(
        "seed {} has no verdict: {cause}; the simulated disks are kept in memory, so use fewer `--jobs`, write less, or give \
         the testbed more memory (see `ulimit -v`)",
        case.seed
    ))
}

/// The outcome of a run whose process ended without a response.
fn died(ended: &Ended) -> Outcome {
    if ended.is_timed_out() {
        return timed_out(None, "");
    }
    let status = ended.status.to_string();
    let message = format!("the process of the run ended with {status}; `replay` shows its output");
    Outcome { violation: Some(violation("process", &status, message)), ..Outcome::default() }
}

/// A test as the subject of the general tools. The wrapper keeps plans and outcomes out of the public API.
pub(crate) struct AsSubject<'a>(pub &'a Test);

impl Subject for AsSubject<'_> {
    type Plan = Plan;
    type Outcome = Outcome;

    fn run(&self, case: &Case<Plan>) -> Result<Outcome, RunError> {
        self.0.execute(case, &Attachment::None)
    }

    fn run_candidate(&self, case: &Case<Plan>, _: &Outcome) -> Result<Outcome, RunError> {
        let bytes = serde_json::to_vec(case).map_err(|error| RunError::Internal(error.to_string()))?;
        let hash = xxhash_rust::xxh3::xxh3_128(&bytes);
        if lock(&self.0.passed).contains(&hash) {
            // The search reads nothing else of a candidate that passes.
            return Ok(Outcome { violation: None, ..Outcome::default() });
        }
        let outcome = self.0.execute(case, &Attachment::None)?;
        if outcome.violation.is_none() {
            lock(&self.0.passed).insert(hash);
        }
        Ok(outcome)
    }
}

#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
