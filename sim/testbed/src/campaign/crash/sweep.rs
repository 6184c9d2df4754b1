//! Runs the crashes of a crash test: first a few at each crash point, and then the rest.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::seeds::Shard;
use eraft_testbed_core::shrink::{Effort, RUNS_MAX, Search, ShrinkError};
use eraft_testbed_core::{Case, RunResult, output};
use eraft_testbed_os::interrupt;

use super::advice::{DOWN_MS, OldState, REJECTS_OLD_STATE, claim_success};
use super::causes::Causes;
use super::review::Review;
use crate::campaign::progress::{Progress, watch_shrinking};
use crate::campaign::report::{self, Exhibit};
use crate::campaign::tally::{ARTIFACTS_MAX, Failed, Tally};
use crate::campaign::trial::run_twice;
use crate::campaign::{parallel, paths};
use crate::execution::request::Attachment;
use crate::execution::test::{AsSubject, Test};
use crate::lock::lock;
use crate::plan::crash::{Crash, Survey, is_disk_error};
use crate::plan::{Fault, FaultKind, Plan};
use crate::recording::artifact::Artifact;
use crate::recording::crash::{Candidate, Listed, SeenStates};
use crate::recording::outcome::{Outcome, can_repeat};
use crate::recording::story;
use crate::search;
use crate::warnings::Id;

const SHRINK_SECONDS: u64 = 20;
/// One of this many crashes runs twice, to check that the execution repeats.
const REPEATED_ONE_IN: u64 = 50;
/// The most failed states that `--keep-going` tries again at later crash points.
const RETRIES_MAX: u64 = 48;

pub(crate) struct Options {
    pub kind: FaultKind,
    pub samples: u32,
    pub keeps_going: bool,
    pub has_details: bool,
    /// See [`Crash::check_limit_ms`].
    pub check_limit_ms: u64,
    pub limit: Option<Duration>,
    pub jobs: usize,
    pub directory: PathBuf,
}

impl Options {
    /// Runs `case` without a fault, and lists crashes from a point on.
    pub fn survey(
        &self,
        (test, case): (&Test, &Case<Plan>),
        first_point: u64,
        is_thorough: bool,
    ) -> Result<Outcome, Failure> {
        // Sampled states come and go without a cause.
        let lists_recurring = self.keeps_going && !is_thorough;
        let survey = Some(Survey {
            kind: self.kind,
            first_point,
            is_thorough,
            samples: self.samples,
            lists_recurring,
        });
        let plan = Plan { crash: Some(Crash { survey, ..Crash::default() }), ..case.plan.clone() };
        Ok(test.execute(&Case { seed: case.seed, plan }, &Attachment::None)?)
    }
}

/// The numbers of crash points that have had some crashes of a pass, all of them, and every possible one.
#[derive(Clone, Copy, Default)]
struct Covered {
    begun: u64,
    points: u64,
    complete: u64,
}

pub(crate) struct Sweep<'a, W> {
    options: &'a Options,
    test: &'a Test,
    /// The case without a fault.
    case: &'a Case<Plan>,
    out: &'a mut W,
    progress: Progress,
    tally: Tally,
    seen: SeenStates,
    /// The disks on which the check has not read the command's progress. It would do the same with any other progress.
    settled: &'a Mutex<BTreeSet<u64>>,
    failed_disks: BTreeSet<u64>,
    /// The number of runs that have repeated one of those disks.
    retries: u64,
    last_ms: u64,
    causes: Causes,
    review: Review,
    rejects_old_state: bool,
    /// Whether the crash points cannot show all states.
    is_partial: bool,
}

impl<'a, W: Write> Sweep<'a, W> {
    /// `first` is the survey from point 0 that is not thorough.
    pub fn run(
        options: &'a Options,
        (test, case): (&'a Test, &'a Case<Plan>),
        first: Outcome,
        out: &'a mut W,
    ) -> Result<Tally, Failure> {
        let (mut tally, points) = (Tally::new(&test.config.name, 0, Shard::WHOLE), first.crash.points);
        tally.add(0, &case.plan, &first);
        let settled = &Mutex::default();
        let mut sweep = Sweep {
            options,
            test,
            case,
            out,
            progress: Progress::new(),
            tally,
            seen: SeenStates::default(),
            settled,
            failed_disks: BTreeSet::new(),
            retries: 0,
            last_ms: first.crash.last_ms,
            causes: Causes::default(),
            review: Review::default(),
            rejects_old_state: false,
            is_partial: first.crash.is_partial,
        };
        let mut passes = [Covered::default(); 2];
        sweep.review.add_baseline(&first.crash);
        let result = sweep
            .check_old_state(&first)
            .and_then(|()| sweep.check_false_claim(&first))
            .and_then(|()| sweep.pass(Some(first), &mut passes[0]))
            .and_then(|()| sweep.pass(None, &mut passes[1]));
        parallel::unless_interrupted(result)?;
        sweep.conclude(points, passes)
    }

    fn check_old_state(&mut self, first: &Outcome) -> Result<(), Failure> {
        let Options { kind, check_limit_ms, .. } = *self.options;
        let old_state =
            OldState::check((self.test, self.case), kind, first.crash.has_server, check_limit_ms)?;
        let Some(old_state) = old_state else { return Ok(()) };
        self.tally.core_seconds += old_state.outcome.core_seconds;
        self.review.add_baseline(&old_state.outcome.crash);
        self.rejects_old_state = old_state.is_rejected();
        if self.rejects_old_state {
            self.tally.warn(Id::StrictCheck.with(REJECTS_OLD_STATE), (1, 0));
        }
        Ok(())
    }

    /// Finds out whether the check would notice a command that acknowledges data which it has not stored.
    fn check_false_claim(&mut self, first: &Outcome) -> Result<(), Failure> {
        let Options { kind, check_limit_ms, .. } = *self.options;
        if first.crash.read_output.is_some() || is_disk_error(kind) {
            let outcome = claim_success((self.test, self.case), &first.crash.output, check_limit_ms)?;
            self.tally.core_seconds += outcome.core_seconds;
            if outcome.violation.is_none() {
                self.review.note_accepted_claim(&first.crash, is_disk_error(kind));
            }
        }
        Ok(())
    }

    fn has_failed(&self) -> bool {
        !self.options.keeps_going && !self.tally.failures.is_empty()
    }

    /// Tries the crashes of all surveys that follow `first`, or else of thorough ones.
    fn pass(&mut self, mut first: Option<Outcome>, covered: &mut Covered) -> Result<(), Failure> {
        let (is_thorough, mut next) = (first.is_none(), Some(0));
        let (limit, clock) =
            (self.options.limit.map(|it| it.saturating_sub(self.progress.elapsed())), Progress::new());
        let is_late = || limit.is_some_and(|limit| clock.elapsed() >= limit) || interrupt::is_requested();
        while let Some(point) = next.filter(|_| !self.has_failed() && !is_late()) {
            let survey = match first.take() {
                Some(first) => first,
                None => self
                    .options
                    .survey((self.test, self.case), point, is_thorough)
                    .inspect(|survey| self.tally.core_seconds += survey.core_seconds)?,
            };
            if let Some(found) = &survey.violation {
                self.tally.gaps.push(format!("the states could not be listed: {}", found.message));
                break;
            }
            let mut listed: Vec<Listed> = serde_json::from_slice(&survey.attachment)
                .map_err(|error| Failure::internal(error.to_string()))?;
            listed.iter_mut().for_each(|point| self.seen.keep_new(&mut point.crashes));
            let crashes: Vec<&Candidate> = listed.iter().flat_map(|point| &point.crashes).collect();
            let (mut done, result) = self.try_all(&crashes, &is_late);
            next = survey.crash.next_point.filter(|_| done == crashes.len());
            for point in &listed {
                covered.begun += u64::from(done > 0 || point.crashes.is_empty());
                let Some(rest) = done.checked_sub(point.crashes.len()) else { break };
                (done, covered.points) = (rest, covered.points + 1);
                covered.complete += u64::from(point.is_complete);
            }
            result?;
            self.retry_failed_states(&listed, &is_late)?;
        }
        Ok(())
    }

    /// Two bugs can leave the same state, so a state that has failed runs again wherever it becomes possible again.
    fn retry_failed_states(
        &mut self,
        listed: &[Listed],
        is_late: &(impl Fn() -> bool + Sync),
    ) -> Result<(), Failure> {
        for crash in listed.iter().flat_map(|point| &point.recurring) {
            if self.retries < RETRIES_MAX && self.failed_disks.contains(&crash.disk) {
                lock(self.settled).remove(&crash.disk);
                let (done, result) = self.try_all(&[crash], is_late);
                self.retries += done as u64;
                result?;
            }
        }
        Ok(())
    }

    /// Returns the number of crashes that it has got through, even after an error.
    fn try_all(
        &mut self,
        crashes: &[&Candidate],
        is_late: &(impl Fn() -> bool + Sync),
    ) -> (usize, Result<(), Failure>) {
        let (test, base, settled, first) = (self.test, self.case, self.settled, self.tally.runs);
        let fault = Fault::new(self.options.kind, 0, DOWN_MS, base.plan.members.clone());
        // The timeline shows the file operations of the fault phase.
        let plan =
            Plan { faults: vec![fault], fault_phase_ms: self.last_ms + 2 * DOWN_MS, ..base.plan.clone() };
        let check_limit_ms = self.options.check_limit_ms;
        let work = |position: u64| {
            let Candidate { disk, crash, .. } = crashes.get(position as usize)?;
            if lock(settled).contains(disk) {
                return Some(Ok(None));
            }
            let crash = Some(Crash { check_limit_ms, ..crash.clone() });
            let case = Case { seed: base.seed, plan: Plan { crash, ..plan.clone() } };
            let run = if (first + position) % REPEATED_ONE_IN == 1 { run_twice } else { Test::execute };
            Some(run(test, &case, &Attachment::None).map(|outcome| Some((*disk, case, outcome))))
        };
        let jobs = self.options.jobs;
        let mut done = 0;
        let each = |run: Option<(u64, Case<Plan>, Outcome)>| {
            done += 1;
            // Another job may have settled the disk meanwhile, and the results must not depend on the jobs.
            if let Some((disk, case, outcome)) = run.filter(|(disk, ..)| !lock(settled).contains(disk)) {
                lock(settled).extend((!outcome.crash.has_read_progress).then_some(disk));
                self.failed_disks.extend(outcome.violation.is_some().then_some(disk));
                self.record(case, outcome)?;
            }
            let Tally { runs, failures, .. } = &self.tally;
            self.progress.show(|| format!("{}, {} failed", count(*runs, "run"), failures.len()));
            Ok(!self.has_failed())
        };
        let result = parallel::run(jobs, is_late, work, each, || {});
        (done, result)
    }

    fn record(&mut self, case: Case<Plan>, mut outcome: Outcome) -> Result<(), Failure> {
        let number = self.tally.runs;
        if outcome.violation.is_none() {
            outcome.warnings.extend(self.review.add_pass(&outcome.crash));
            self.causes.note(&case.plan, &outcome, None);
        }
        self.tally.add(number, &case.plan, &outcome);
        let Some(violation) = outcome.violation.clone() else {
            if outcome.hits.is_empty() && self.tally.gaps.is_empty() {
                self.tally
                    .gaps
                    .push(format!("run {number} never reached its crash point, so the execution varies"));
            }
            return Ok(());
        };
        let (verdict, core_seconds) = (outcome.verdict(), outcome.core_seconds);
        let mut failed = Failed {
            seed: number,
            verdict,
            violation,
            commands: Vec::new(),
            core_seconds,
            corpus_id: None,
            outage: None,
        };
        match self.causes.group_of(&case.plan, &outcome) {
            Some(group) => failed.violation.fingerprint = group,
            None if self.causes.is_full() => failed.violation.fingerprint += " (other causes)",
            None => self.investigate(&mut failed, &case, &outcome)?,
        }
        let group = &failed.violation.fingerprint;
        self.causes.note(&case.plan, &outcome, Some(group));
        if failed.commands.is_empty() && self.tally.count_failures(group) < ARTIFACTS_MAX {
            failed.commands = vec![paths::command("replay", &self.store(number, &case, &outcome)?.1)];
        }
        self.tally.failures.push(failed);
        Ok(())
    }

    fn store(
        &self,
        number: u64,
        case: &Case<Plan>,
        outcome: &Outcome,
    ) -> Result<(Artifact, PathBuf), Failure> {
        let artifact = Artifact::new(&self.tally.test, number, case, outcome);
        let path = self.options.directory.join(artifact.file_name());
        artifact.write(&path)?;
        Ok((artifact, path))
    }

    /// Shrinks a failure that no known cause explains, and assigns it to a group. If that group is new, reports the failure.
    fn investigate(
        &mut self,
        failed: &mut Failed,
        case: &Case<Plan>,
        outcome: &Outcome,
    ) -> Result<(), Failure> {
        let fingerprint = failed.violation.fingerprint.clone();
        let is_first = self.tally.count_failures(&fingerprint) == 0;
        // Shrinking takes a while, but a failure of a new kind is certain to be reported.
        if is_first {
            Progress::clear();
            failed.print(&self.tally.test, self.out)?;
        }
        let subject = self.causes.confined(AsSubject(self.test), &case.plan, outcome);
        let watch = watch_shrinking(SHRINK_SECONDS);
        let shrink = || {
            let effort = Effort { jobs: self.options.jobs, runs_max: RUNS_MAX };
            let mut search = Search::new(&subject, case.clone(), &fingerprint, effort, &watch)?;
            search.repeat(search::crash::round)?;
            let advice = search::crash::advice(&subject.test, &search.best, &search.outcome)?;
            Ok::<_, ShrinkError>((search.best, search.outcome, advice))
        };
        // A failure that cannot be shrunk is still a failure.
        let shrunk = can_repeat(&fingerprint).then(shrink).and_then(Result::ok);
        let (small_case, small_outcome, advice) =
            shrunk.unwrap_or_else(|| (case.clone(), outcome.clone(), None));
        let known = self.causes.group_of(&small_case.plan, &small_outcome);
        if !is_first {
            let new = || format!("{fingerprint} (cause {})", self.tally.exhibits.len() + 1);
            failed.violation.fingerprint = known.clone().unwrap_or_else(new);
        }
        self.causes.add([outcome, &small_outcome], &failed.violation.fingerprint);
        if known.is_some() {
            return Ok(());
        } else if !is_first {
            Progress::clear();
            failed.print(&self.tally.test, self.out)?;
        }
        let is_about_check = self.rejects_old_state && self.tally.exhibits.is_empty();
        self.exhibit(
            failed,
            small_case,
            small_outcome,
            if is_about_check { Some(REJECTS_OLD_STATE.to_owned()) } else { advice },
        )
    }

    /// Prints and stores the shrunk failure of a new group.
    fn exhibit(
        &mut self,
        failed: &mut Failed,
        case: Case<Plan>,
        outcome: Outcome,
        advice: Option<String>,
    ) -> Result<(), Failure> {
        let ((artifact, path), story) =
            (self.store(failed.seed, &case, &outcome)?, story::of(&case.plan, &outcome));
        failed.commands = ["explain", "replay"].map(|command| paths::command(command, &path)).into();
        Progress::clear();
        if let Some(shrunk) = outcome.violation.filter(|it| it.message != failed.violation.message) {
            output::line(
                self.out,
                format!("  after shrinking: {}", eraft_checker::internal::text::message(&shrunk.message)),
            )?;
            failed.violation.message = shrunk.message;
        }
        failed.commands.iter().try_for_each(|command| output::line(self.out, format!("  {command}")))?;
        output::line(self.out, "what happened:")?;
        story.iter().try_for_each(|line| {
            output::line(self.out, format!("  {}", eraft_checker::internal::text::message(line)))
        })?;
        let mut exhibit =
            Exhibit::new(&artifact, &path, story, Some(vec![self.options.kind.id().to_owned()]));
        exhibit.fingerprint.clone_from(&failed.violation.fingerprint);
        if let Some(advice) = advice {
            output::line(self.out, eraft_checker::internal::text::message(&advice))?;
            failed.violation.message += &format!("; {advice}");
            exhibit.message.clone_from(&failed.violation.message);
            exhibit.advice = Some(advice);
        }
        self.tally.exhibits.push(exhibit);
        Ok(())
    }

    /// Says what the test has checked, and what it has sampled or skipped.
    fn coverage(&self, points: u64, [first, second]: [Covered; 2]) -> String {
        let (crashes, all) = (self.tally.runs - 1 - self.retries, count(points, "crash point"));
        let is_crash = matches!(self.options.kind, FaultKind::Crash | FaultKind::Kill);
        let checked = count(crashes, if is_crash { "state" } else { "disk error" });
        if second.complete == points && self.is_partial {
            return format!(
                "{checked} of this execution, at {all}, but not those between consecutive stores to a mapped file"
            );
        } else if second.complete == points {
            return format!("all {checked} of this execution, at {all}");
        } else if self.has_failed() {
            return format!("{checked} until the first failure; the execution has {all}");
        }
        let sampled = match self.options.kind {
            FaultKind::Crash => {
                format!("the extreme states and {} (--rounds)", count(self.options.samples.into(), "sample"))
            }
            _ => "some of the torn writes (--rounds)".to_owned(),
        };
        let parts = [
            (second.complete, "all".to_owned()),
            (second.points - second.complete, sampled),
            (first.begun.saturating_sub(second.points), "only the first few".to_owned()),
            (points.saturating_sub(first.begun), "none".to_owned()),
        ];
        let parts: Vec<String> =
            parts.iter().filter(|it| it.0 > 0).map(|(at, what)| format!("{what} at {at}")).collect();
        format!("{checked} of this execution, at {all}: {}", parts.join(", "))
    }

    fn conclude(mut self, points: u64, passes: [Covered; 2]) -> Result<Tally, Failure> {
        Progress::clear();
        self.tally.checked = Some(self.coverage(points, passes));
        let is_late = self.options.limit.is_some_and(|limit| self.progress.elapsed() >= limit);
        if passes[1].points < points && !self.has_failed() {
            let cause = match (interrupt::is_requested(), is_late) {
                (true, _) => "the test was interrupted",
                (false, true) => "the time ran out (--seconds)",
                (false, false) => "the test ended",
            };
            let untried = match points.saturating_sub(passes[0].begun) {
                0 => format!("the remaining states of {}", count(points - passes[1].points, "crash point")),
                untried => count(untried, "crash point"),
            };
            self.tally.gaps.push(format!("{cause} before {untried} had been tried"));
        }
        if let Some(warning) = self.review.conclusion().filter(|_| self.tally.failures.is_empty()) {
            self.tally.warn(warning, (self.tally.runs, 0));
        }
        self.tally.seconds = self.progress.elapsed().as_secs_f64();
        self.tally.print(self.options.has_details, self.out)?;
        let directory = &self.options.directory;
        if !interrupt::is_requested() {
            report::draw(self.test, directory, &mut self.tally.exhibits)?;
        }
        let page = report::write(&self.tally, std::slice::from_ref(directory))?;
        output::line(self.out, format!("wrote {}", page.display()))?;
        Ok(self.tally)
    }
}
