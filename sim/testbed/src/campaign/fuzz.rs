//! The campaign of one test: it runs the corpus and then the seeds, and records each result before it continues.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::seeds::Shard;
use eraft_testbed_core::verdict::Verdict;
use eraft_testbed_core::{Case, RunError, RunResult, files, output};
use eraft_testbed_os::interrupt;

use super::corpus::{self, Corpus, Entry};
use super::groups::Grouper;
use super::log::Log;
use super::options::{Caller, Options, Strategy, TimeUsed, annotated_file};
use super::progress::{Progress, SlowRuns};
use super::proposals::{Proposals, first_runs};
use super::report::{self, Exhibit};
use super::tally::{ARTIFACTS_MAX, Failed, Tally};
use super::trial::{Origin, Trial, run_twice};
use super::{parallel, paths, warn};
use crate::execution::request::Attachment;
use crate::execution::test::Test;
use crate::plan::Plan;
use crate::recording::artifact::Artifact;
use crate::recording::outcome::Outcome;
use crate::recording::story;
use crate::rng::Rng;
use crate::search::guide::Guide;

/// The share of the time limit in which the plans of the corpus may run.
const PLANS_SHARE: f64 = 0.25;
/// The time between two updates of the corpus's plans.
const KEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The time for drawing timelines after an interrupt.
const DRAWING_GRACE: Duration = Duration::from_secs(5);

struct Campaign<'a, W> {
    options: &'a Options,
    test: &'a Test,
    out: &'a mut W,
    log: Log,
    corpus: Option<Corpus<'a>>,
    /// The time limit in seconds, which counts from `begun`.
    limit: Option<f64>,
    begun: Instant,
    shrinking_time: Duration,
    guide: Option<Guide>,
    /// The plans of the corpus for which there was no time. They stay in it.
    unused_plans: Vec<Case<Plan>>,
    /// Whether the same command would repeat the guided runs, which holds without a corpus and without an interruption.
    is_repeatable: bool,
    /// Whether the binary has no other test.
    is_only_test: bool,
    progress: Progress,
}

pub(crate) fn run(
    options: &Options,
    test: &Test,
    is_only_test: bool,
    out: &mut impl Write,
) -> Result<Tally, Failure> {
    let shard = options.shard.unwrap_or(Shard::WHOLE);
    let corpus = options.corpus.as_deref().map(|root| Corpus::open(root, test, shard)).transpose()?;
    let log = options.open_log(test)?;
    log.total.print_failures(out)?;
    // The seeds of a crash test already cover all of its cases.
    let guides = options.search == Strategy::Guided
        && (log.head.seed_at(first_runs(&test.config)).is_some() || corpus.is_some())
        && !test.config.kind.is_crash_test();
    let mut campaign = Campaign {
        options,
        test,
        out,
        limit: options.limit(&log.head).map(|limit| limit - log.seconds_used()),
        begun: Instant::now(),
        shrinking_time: Duration::ZERO,
        guide: guides.then(|| Guide::new(test, log.total.outage_costs)),
        unused_plans: Vec::new(),
        is_repeatable: log.total.runs == 0 && corpus.is_none(),
        is_only_test,
        progress: Progress::new(),
        log,
        corpus,
    };
    parallel::unless_interrupted(campaign.search())?;
    campaign.conclude()
}

impl<W: Write> Campaign<'_, W> {
    fn search(&mut self) -> Result<(), Failure> {
        self.shrink()?;
        self.run_corpus()?;
        self.run_seeds()?;
        self.shrink()
    }

    /// Whether a failure has ended the campaign. An undecided run does not, because a later run may have a violation.
    fn has_stopped(&self) -> bool {
        self.log
            .total
            .failures
            .iter()
            .any(|it| it.verdict == Verdict::Fail && self.options.stops_at(&it.violation.fingerprint))
    }

    fn jobs(&self) -> usize {
        super::jobs(self.options.jobs)
    }

    fn attachment(&self) -> Attachment {
        if self.guide.is_some() { Attachment::Coverage } else { Attachment::None }
    }

    /// Does `work` for each position until `limit`, and passes the results in order to `each`, which returns whether to continue.
    fn in_parallel<T: Send>(
        &mut self,
        limit: Option<f64>,
        work: impl Fn(u64) -> Option<Result<T, RunError>> + Sync,
        mut each: impl FnMut(&mut Self, T) -> Result<bool, Failure>,
        on_break: impl Fn(),
    ) -> Result<(), Failure> {
        let begun = self.begun;
        let has_stopped = self.has_stopped();
        let is_late = || limit.is_some_and(|limit| begun.elapsed().as_secs_f64() >= limit);
        parallel::run(
            self.jobs(),
            || has_stopped || is_late(),
            work,
            |finished| each(self, finished),
            on_break,
        )
    }

    fn run_corpus(&mut self) -> Result<(), Failure> {
        let Some(corpus) = &self.corpus else { return Ok(()) };
        let failures = corpus.failures(&mut self.log.total.gaps);
        let plans = self.guide.as_ref().map_or(Vec::new(), |_| corpus.plans());
        self.unused_plans = plans.iter().map(|entry| entry.trial.case.clone()).collect();
        let failures = self.run_entries(&failures, self.limit)? as u64;
        // The plans must not take much longer than the seeds that they guide.
        let (head, done) = (&self.log.head, self.log.total.seeds());
        let seeds = (done..=u64::MAX).take(plans.len()).map_while(|position| head.seed_at(position)).count();
        let plans = self.run_entries(&plans[..seeds], self.limit.map(|limit| limit * PLANS_SHARE))?;
        self.unused_plans.drain(..plans);
        Progress::clear();
        let (failures, plans) = (count(failures, "earlier failure"), count(plans as u64, "plan"));
        output::line(self.out, format!("ran {failures} and {plans} from the corpus"))
    }

    /// Runs cases of the corpus, of which only those that fail count as runs. Returns how many it has got through.
    fn run_entries(&mut self, entries: &[Entry], limit: Option<f64>) -> Result<usize, Failure> {
        let (test, options, attachment) = (self.test, self.options, self.attachment());
        let work = |position: u64| {
            let entry = entries.get(position as usize)?;
            let mut trial = entry.trial.clone();
            trial.case.plan.continues_on_unknown = options.continue_on_unknown;
            let run = if entry.runs_twice { run_twice } else { Test::execute };
            let outcome = run(test, &trial.case, &attachment);
            Some(Ok((entry, outcome, trial)))
        };
        let mut done = 0;
        let each = |this: &mut Self, (entry, outcome, trial): (&Entry, Result<Outcome, _>, Trial)| {
            done += 1;
            this.progress.show(|| format!("{} of the corpus", count(done as u64, "run")));
            match outcome {
                Err(error) if entry.guides => {
                    warn(format_args!("skipped a plan of {}: {error}", entry.file.display()))
                }
                Err(error) => {
                    this.log.total.gaps.push(corpus::gap(format!("{}: {error}", entry.file.display())))
                }
                Ok(outcome) if outcome.violation.is_none() => {
                    if let Some(guide) = this.guide.as_mut().filter(|_| entry.guides) {
                        guide.learn(done as u64, trial.case, outcome);
                    }
                }
                Ok(outcome) if this.has_counted(&trial, &outcome) => {}
                Ok(outcome) => return this.record(&trial, &outcome),
            }
            Ok(true)
        };
        self.in_parallel(limit, work, each, || {})?;
        Ok(done)
    }

    /// Whether a failure from the corpus is known already. A resumed campaign finds its own failures there.
    fn has_counted(&self, trial: &Trial, outcome: &Outcome) -> bool {
        let (total, id) = (&self.log.total, trial.corpus_id());
        let had_seeds = total.seeds() > 0;
        total.failures.iter().any(|it| {
            it.corpus_id == id
                || (had_seeds && Some(it.violation.fingerprint.as_str()) == outcome.fingerprint())
        })
    }

    fn run_seeds(&mut self) -> Result<(), Failure> {
        let (test, options, attachment) = (self.test, self.options, self.attachment());
        let (head, done) = (self.log.head.clone(), self.log.total.seeds());
        let seed_at = |position: u64| head.seed_at(done.checked_add(position)?);
        let with_seed = |position: u64| Some((position, seed_at(position)?));
        let (guides, proposals) = (self.guide.is_some(), Proposals::new(&test.config));
        if let Some(guide) = &mut self.guide {
            for (position, seed) in (0..first_runs(&test.config)).map_while(with_seed) {
                proposals.put(position, guide.propose_first(test, seed));
            }
        }
        let slow_runs = SlowRuns::new();
        let work = |position: u64| {
            let seed = seed_at(position)?;
            let proposal = if guides { proposals.take(position)? } else { None };
            let origin = if proposal.is_some() { Origin::Guided } else { Origin::Seed };
            let mut case = proposal.unwrap_or_else(|| test.case(seed));
            case.plan.continues_on_unknown = options.continue_on_unknown;
            // The first seed always runs twice, so that even a short campaign notices nondeterminism.
            let (percent, is_first) = (u64::from(options.check_determinism), (done, position) == (0, 0));
            let twice = (is_first && percent > 0) || Rng::new(seed, "determinism").percent(percent);
            let execute = if twice { run_twice } else { Test::execute };
            let outcome = slow_runs.watch(seed, || execute(test, &case, &attachment));
            let outcome = outcome.inspect_err(|_| proposals.close());
            Some(outcome.map(|outcome| (position, Trial { seed, origin, case }, outcome)))
        };
        let mut kept = Instant::now();
        let each = |this: &mut Self, (position, trial, outcome): (u64, Trial, Outcome)| {
            let continues = this.record(&trial, &outcome)?;
            if let Some(guide) = this.guide.as_mut().filter(|_| continues) {
                let due = proposals.due_after(position);
                if seed_at(due.start).is_some() || this.corpus.is_some() {
                    guide.learn(trial.seed, trial.case, outcome);
                }
                for (position, seed) in due.map_while(with_seed) {
                    proposals.put(position, guide.propose(test, seed));
                }
                this.log.recent.guided.1 = guide.states() as u64;
                this.log.recent.outage_costs = guide.outage_costs();
            }
            if kept.elapsed() >= KEEP_INTERVAL {
                this.keep_plans();
                kept = Instant::now();
            }
            Ok(continues)
        };
        self.in_parallel(self.limit, work, each, || proposals.close())
    }

    fn keep_plans(&self) {
        if let (Some(corpus), Some(guide)) = (&self.corpus, &self.guide) {
            corpus.keep_plans(guide.cases().chain(&self.unused_plans));
        }
    }

    /// Counts a run. Returns whether the campaign continues.
    fn record(&mut self, trial: &Trial, outcome: &Outcome) -> Result<bool, Failure> {
        self.log.recent.add(trial.seed, &trial.case.plan, outcome);
        self.log.recent.guided.0 += u64::from(trial.origin == Origin::Guided);
        let Some(fingerprint) = outcome.fingerprint() else {
            self.log.write_if_due()?;
            self.show_progress();
            return Ok(true);
        };
        let runs = self.log.total.runs.saturating_add(self.log.recent.runs);
        let shrinks =
            !outcome.is_undecided && self.grouper(fingerprint).wants(trial, outcome, &self.log.total, runs);
        self.log.unshrunk = shrinks.then(|| trial.clone());
        self.report(trial, outcome)?;
        if !outcome.is_undecided && self.options.stops_at(fingerprint) {
            return Ok(false);
        }
        self.shrink()?;
        self.show_progress();
        Ok(self.log.unshrunk.is_none())
    }

    fn show_progress(&self) {
        let total = &self.log.total;
        if self.options.caller != Caller::Harness {
            self.progress
                .show(|| format!("{}, {} not passed", count(total.runs, "run"), total.failures.len()));
        }
    }

    fn artifact_path(&self, trial: &Trial, artifact: &Artifact) -> PathBuf {
        // The seed that has found a failure of the corpus may fail in this campaign too.
        let name = trial
            .corpus_id()
            .map_or_else(|| artifact.file_name(), |_| corpus::unique_name(artifact, &trial.case));
        self.options.directory().join(name)
    }

    /// Logs a failed run. The first one of its kind gets an artifact, and is printed once a kill can no longer lose it.
    fn report(&mut self, trial: &Trial, outcome: &Outcome) -> Result<(), Failure> {
        let Some(violation) = outcome.violation.clone() else { return Ok(()) };
        let (seed, test, total) = (trial.seed, &self.test.config.name, &self.log.total);
        let known = total.count_failures(&violation.fingerprint);
        let (verdict, core_seconds, corpus_id) = (outcome.verdict(), outcome.core_seconds, trial.corpus_id());
        let mut failed = Failed {
            seed,
            verdict,
            violation,
            commands: Vec::new(),
            core_seconds,
            corpus_id,
            outage: story::outage(outcome),
        };
        let mut written = Ok(());
        if let Some(command) = self.command_to_repeat(trial).filter(|_| known > 0) {
            failed.commands.push(command);
        } else if known < ARTIFACTS_MAX {
            let artifact = Artifact::new(test, seed, &trial.case, outcome);
            let path = self.artifact_path(trial, &artifact);
            let commands: &[_] = if known == 0 { &["shrink", "explain", "replay"] } else { &["replay"] };
            failed.commands = commands.iter().map(|command| paths::command(command, &path)).collect();
            written = artifact.write(&path);
            if known == 0 {
                self.exhibit(trial, &artifact, &path, outcome, None);
            }
        }
        self.log.recent.failures.push(failed.clone());
        let logged = written.map_err(Failure::from).and_then(|()| self.log.write());
        if known == 0 {
            Progress::clear();
            failed.print(test, self.out)?;
            if trial.origin == Origin::Guided && self.test.config.distributed().is_some() {
                output::line(
                    self.out,
                    "  the campaign has changed the plan of this seed, so only `replay` repeats the run",
                )?;
            }
            // Shrinking finds out whether the outage matters.
            if let Some(advice) = failed.outage.as_ref().filter(|_| self.log.unshrunk.is_none()) {
                output::line(self.out, format!("  {advice}"))?;
            }
            // The story of a shrunk failure ends with these notes.
            if self.log.unshrunk.is_none() {
                story::missed_files(outcome)
                    .iter()
                    .try_for_each(|note| output::line(self.out, format!("  {note}")))?;
            }
            if self.options.github {
                failed.run().annotate(self.out, test, annotated_file(self.test))?;
            }
        }
        logged
    }

    /// The `fuzz` command that runs a case again, if there is one.
    fn command_to_repeat(&self, trial: &Trial) -> Option<String> {
        let (Tally { test, first_seed, shard, .. }, seed) = (&self.log.total, trial.seed);
        let seeds = match trial.origin {
            Origin::Seed => seed.to_string(),
            // A shorter campaign than this would not be guided.
            Origin::Guided
                if self.is_repeatable
                    && Some(seed) >= self.log.head.seed_at(first_runs(&self.test.config)) =>
            {
                format!("{first_seed}..={seed} --shard {}/{} --keep-going", shard.part, shard.parts)
            }
            _ => return None,
        };
        let option = if self.options.continue_on_unknown { " --continue-on-unknown" } else { "" };
        Some(format!("{} fuzz {} --seeds {seeds}{option}", paths::invocation(), files::shell_word(test)))
    }

    /// Adds a failure to the report and to the corpus. It has `needs` if it is shrunk.
    fn exhibit(
        &mut self,
        trial: &Trial,
        artifact: &Artifact,
        path: &Path,
        outcome: &Outcome,
        needs: Option<Vec<String>>,
    ) {
        if let Some(corpus) = &self.corpus
            && trial.origin != Origin::Shrunk
            && !outcome.is_undecided
        {
            corpus.keep_failure(artifact, needs.is_some().then_some(&trial.case));
        }
        let story = story::of(&artifact.case.plan, outcome);
        self.log.recent.exhibits.push(Exhibit::new(artifact, path, story, needs));
    }

    fn grouper(&self, fingerprint: &str) -> Grouper {
        let time = self.limit.map(|limit| TimeUsed {
            limit,
            total: self.begun.elapsed().as_secs_f64(),
            shrinking: self.shrinking_time.as_secs_f64(),
        });
        let (limit, seconds) = self.options.shrinking(self.test, fingerprint, time);
        Grouper { jobs: self.jobs(), limit, seconds }
    }

    /// Shrinks the failure that waits for it, and stores the result if it is the first of its group. After an interrupt, the
    /// failure keeps waiting, and the smallest plan so far gets an artifact.
    fn shrink(&mut self) -> Result<(), Failure> {
        let (Some(trial), Some(failed)) = (self.log.unshrunk.clone(), self.log.total.failures.last()) else {
            return Ok(());
        };
        let fingerprint = failed.violation.fingerprint.clone();
        let begun = Instant::now();
        let shrunk = self.grouper(&fingerprint).shrink(self.test, &trial, &fingerprint)?;
        self.shrinking_time += begun.elapsed();
        if let Some(shrunk) = shrunk {
            let artifact = Artifact::new(&self.test.config.name, trial.seed, &shrunk.case, &shrunk.outcome);
            let path = self.artifact_path(&trial, &artifact);
            if interrupt::is_requested() {
                let path = path.with_extension("partial.json");
                artifact.write(&path)?;
                return output::line(
                    self.out,
                    format!("shrinking was interrupted; {} continues it", paths::command("shrink", &path)),
                );
            }
            self.log.recent.shrinking_runs += shrunk.runs;
            if self.log.total.groups_of(&fingerprint).all(|needs| *needs != shrunk.needs) {
                let path = path.with_extension(corpus::SHRUNK);
                artifact.write(&path)?;
                if shrunk.is_partial {
                    Progress::clear();
                    output::line(
                        self.out,
                        "shrinking has stopped at its limit, so the failure may need less than is listed",
                    )?;
                }
                self.exhibit(&trial, &artifact, &path, &shrunk.outcome, Some(shrunk.needs));
            }
        } else if interrupt::is_requested() {
            return Ok(());
        }
        self.log.unshrunk = None;
        self.log.write()
    }

    /// Prints the summary, and writes the report.
    fn conclude(mut self) -> Result<Tally, Failure> {
        if let Some(guide) = &self.guide {
            self.log
                .recent
                .idle_faults
                .extend(guide.idle_kinds(self.test).iter().map(|kind| kind.id().to_owned()));
        }
        self.log.recent.named_faults = self.test.config.named_faults();
        self.log.recent.has_own_assertions = self.is_only_test;
        self.log.write()?;
        self.log.total.is_part = self.log.total.shard != Shard::WHOLE;
        self.keep_plans();
        Progress::clear();
        let has_stopped = self.has_stopped();
        let has_seeds = !has_stopped && self.log.head.seed_at(self.log.total.seeds()).is_some();
        let is_cut_short = interrupt::is_requested() && (has_seeds || self.log.unshrunk.is_some());
        if is_cut_short {
            let hint = if self.options.caller == Caller::Fuzz { "; --resume continues it" } else { "" };
            self.log.total.gaps.push(format!("the campaign was interrupted{hint}"));
        } else if has_seeds && self.log.head.end_seed.is_some() {
            output::line(self.out, "the time ran out before the last seed")?;
        }
        let is_small =
            |it: &&Exhibit| has_stopped && (it.needs.is_some() || self.test.config.kind.is_crash_test());
        if let Some(exhibit) = self.log.total.exhibits.iter().find(is_small) {
            let how = if exhibit.needs.is_some() { ", after shrinking" } else { "" };
            output::line(self.out, format!("what happened{how}:"))?;
            let again = exhibit.commands.iter().take(usize::from(exhibit.needs.is_some()));
            exhibit
                .story
                .iter()
                .chain(again)
                .try_for_each(|line| output::line(self.out, format!("  {line}")))?;
        }
        self.log.total.print(self.options.details, self.out)?;
        if self.options.caller != Caller::Harness {
            self.write_report()?;
        }
        if !is_cut_short {
            self.log.end()?;
        }
        Ok(self.log.total)
    }

    fn write_report(&mut self) -> Result<(), Failure> {
        if interrupt::is_requested() {
            interrupt::allow_runs_for(DRAWING_GRACE);
        }
        let directory = self.options.directory();
        self.log.recent.exhibits = self.log.total.exhibits.clone();
        let drawn = report::draw(self.test, &directory, &mut self.log.recent.exhibits);
        if !interrupt::is_requested() {
            drawn?;
        }
        self.log.write()?;
        output::line(self.out, format!("wrote {}", report::write(&self.log.total, &[directory])?.display()))
    }
}
