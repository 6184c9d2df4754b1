//! The `fuzz` command, which runs many seeds in parallel.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Args;
use eraft_sim_pure::coverage::Coverage;
use eraft_sim_pure::outcome::Verdict;
use eraft_sim_pure::watchdog;
use eraft_testbed_core::files::create_directory;
use eraft_testbed_core::seeds::{Seeds, Shard};
use indicatif::{ProgressBar, ProgressStyle};

use super::ci;
use super::output::{self, Output, Stream};
use super::overrides::Overrides;
use super::premises::Premises;
use super::records::check_writable;
use super::summary::{self, Statistics};
use super::{Failure, check_mutant};
use crate::artifact::{file_word, scenario_words, shell_word};
use crate::fuzz::{
    self, Build, Campaign, Head, Line, ResultsError, Run, Source, Summary, Writer, is_written, layers,
    results, summarise,
};
use crate::runner::{self, Simulate};

/// The number of seeds to run in the given scenarios without `--seeds` or `--seconds`.
const SEEDS_DEFAULT: u64 = 100;
/// The duration of the default campaign without `--seconds` or an end of `--seeds`.
const SECONDS_DEFAULT: u64 = 60;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  cargo sim fuzz --seconds 600 --keep-going\n  \
                        cargo sim fuzz --seeds 0..100000 --shard 1/8 --out shard-1 --junit fuzz.xml\n  \
                        cargo sim fuzz --seeds 0..100000 --out long --resume\n  \
                        cargo sim fuzz --no-premises --set cluster.nodes=5\n  \
                        cargo sim fuzz --forever --out forever\n  \
                        cargo sim fuzz scenarios/swarm/kv.toml --seeds 0..1000")]
pub(super) struct Arguments {
    /// The scenario files. Without any, the default campaign tests the whole store, for 60 seconds unless you set a limit.
    scenarios: Vec<PathBuf>,
    /// The seeds, such as 0..1000 (the end is exclusive) or 17.
    #[arg(long, value_name = "A..B", env = "ERAFT_SEEDS")]
    seeds: Option<Seeds>,
    /// Stop starting new runs after this many seconds.
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..), env = "ERAFT_SECONDS")]
    seconds: Option<u64>,
    /// Number of parallel runs [default: the number of CPUs].
    #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
    /// Split the seeds into N disjoint parts and run only part I, counted from 1.
    #[arg(long, value_name = "I/N", env = "ERAFT_SHARD")]
    shard: Option<Shard>,
    /// Enable a mutant (a deliberately injected bug).
    #[arg(long, value_name = "ID", env = "ERAFT_MUTANT")]
    mutant: Option<String>,
    #[command(flatten)]
    premises: Premises,
    #[command(flatten)]
    overrides: Overrides,
    /// Run this percentage of the seeds twice and compare their digests.
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=100), env = "ERAFT_CHECK_DETERMINISM")]
    check_determinism: u64,
    /// Directory for the results and the artifacts of failing runs.
    #[arg(long, value_name = "DIR", default_value = "artifacts", env = "ERAFT_OUT")]
    out: PathBuf,
    /// Continue after a failure. Runs that fail in the same way are reported once, and the first three get an artifact.
    #[arg(long, env = "ERAFT_KEEP_GOING")]
    keep_going: bool,
    /// Run new seeds until Ctrl-C, in bounded memory, and report each distinct failure once. The page index.html in
    /// --out links each failure to its timeline. Use --resume to continue later.
    #[arg(long, conflicts_with = "junit", env = "ERAFT_FOREVER")]
    forever: bool,
    /// Resume the campaign whose results are in --out. They must be those of this build, except with --forever.
    #[arg(long, env = "ERAFT_RESUME")]
    resume: bool,
    #[command(flatten)]
    ci: Ci,
    /// Output format; json prints one line per run.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

/// Report options for CI systems.
#[derive(Debug, Default, Args)]
pub(super) struct Ci {
    /// Write the results as JUnit XML.
    #[arg(long, value_name = "FILE", env = "ERAFT_JUNIT")]
    junit: Option<PathBuf>,
    /// Write the summary as JSON: counts, and the protocol states and pairs of faults that no run reached.
    #[arg(long, value_name = "FILE", env = "ERAFT_SUMMARY")]
    summary: Option<PathBuf>,
    /// Print a GitHub Actions annotation to standard error for each finding, and for what the campaign could not decide.
    #[arg(long, env = "ERAFT_GITHUB")]
    github: bool,
    /// List every counter, unreached state and pair of faults in the summary.
    #[arg(long, env = "ERAFT_DETAILS")]
    pub(super) details: bool,
}

impl Ci {
    /// Creates the directories of the reports and checks that they are writable, so that no campaign runs in vain. Deletes
    /// earlier reports, which CI would take for those of a campaign that has ended with an error.
    pub(super) fn prepare(&self) -> Result<(), Failure> {
        for path in self.junit.iter().chain(&self.summary) {
            path.parent().map_or(Ok(()), create_directory)?;
            check_writable(path)?;
            if path.symlink_metadata().is_ok_and(|file| file.is_file()) {
                std::fs::remove_file(path)
                    .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
            }
        }
        Ok(())
    }

    /// Writes the results of a finished campaign in every form that was asked for.
    pub(super) fn tell(
        &self,
        runs: &[Run],
        summary: &Summary,
        statistics: &Statistics,
    ) -> Result<(), Failure> {
        if self.github {
            for finding in &summary.findings.findings {
                ci::github(&mut Stream(std::io::stderr()), finding)?;
            }
            ci::github_gaps(&mut Stream(std::io::stderr()), summary, statistics)?;
        }
        if let Some(path) = &self.summary {
            ci::summary(path, &statistics.with(summary))?;
        }
        self.junit.as_ref().map_or(Ok(()), |path| ci::junit(path, runs, summary, statistics))
    }
}

#[cfg(test)]
impl Arguments {
    /// The range of seeds, the part of it, and the scenarios.
    pub(super) fn range(&self) -> ((u64, u64), (u64, u64), Vec<PathBuf>) {
        let seeds = self.seeds.expect("a range");
        let shard = self.shard.expect("a part");
        ((seeds.first, seeds.end.expect("an end")), (shard.part, shard.parts), self.scenarios.clone())
    }
}

impl Arguments {
    fn is_resumed(&self) -> bool {
        self.resume || watchdog::has_restarted()
    }

    /// The scenarios of the default campaign, with the overrides. It is an error if those fit none of them.
    fn default_sources(&self) -> Result<Vec<Source>, Failure> {
        if let Some(skip) = self.overrides.set.iter().find(|it| it.key() == "checks.skip") {
            return Err(Failure::usage(format!(
                "--set {skip} would not reach the schedulers; use --skip ORACLE"
            )));
        }
        let mut sources = Vec::new();
        let mut unfit = Vec::new();
        for source in layers::sources() {
            let changed = layers::with_settings(&source, &self.overrides.set);
            sources.push(changed.unwrap_or_else(|why| {
                unfit.push((source.scenario.name.clone(), why));
                source
            }));
        }
        if let Some((_, why)) = unfit.first() {
            if unfit.len() == sources.len() {
                return Err(Failure::usage(why));
            }
            let names = unfit.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
            let note =
                format!("eraft-sim: --set does not fit {names}, which run without it; for example, {why}");
            output::line(&mut Stream(std::io::stderr()), note)?;
        }
        Ok(sources)
    }

    /// The options that change what a pass means, each as a shell takes it.
    fn options(&self) -> Vec<String> {
        let scope = self.premises.scope();
        let premises = (!scope.has_premises()).then(|| "--no-premises".to_owned());
        let skips = scope.skipped().into_iter().map(|oracle| format!("--skip {oracle}"));
        premises.into_iter().chain(skips).chain(self.overrides.words()).collect()
    }

    /// Returns the campaign and the header of its results.
    fn campaign(&self) -> Result<(Campaign, Head), Failure> {
        check_mutant(self.mutant.as_deref())?;
        let is_default = self.scenarios.is_empty();
        let has_last_seed = self.seeds.is_some_and(|seeds| seeds.end.is_some());
        let needs_time_limit = is_default && !has_last_seed && !self.forever;
        let seconds = self.seconds.or(needs_time_limit.then_some(SECONDS_DEFAULT));
        let is_open = seconds.is_some() || self.forever;
        let seeds = self.seeds.unwrap_or(Seeds::new(0, (!is_open).then_some(SEEDS_DEFAULT)));
        if seeds.end.is_none() && !is_open {
            return Err(Failure::usage("--seeds: an open-ended range requires --seconds or --forever"));
        }
        if self.forever && seeds.end.is_some() {
            return Err(Failure::usage("--forever requires an open-ended --seeds range, such as 1000.."));
        }
        let shard = self.shard.unwrap_or(Shard::WHOLE);
        let sources: Vec<Source> =
            self.scenarios.iter().map(|path| self.overrides.read(path)).collect::<Result<_, _>>()?;
        let sources = if is_default { self.default_sources()? } else { sources };
        check_names(&sources)?;
        let mut campaign = Campaign {
            sources: sources.into_iter().map(|source| source.within(self.premises.scope())).collect(),
            first_seed: seeds.first,
            end_seed: seeds.end,
            time: seconds.map(Duration::from_secs),
            jobs: super::jobs(self.jobs),
            shard: (shard.part - 1, shard.parts),
            mutant: self.mutant.clone(),
            check_determinism_percent: self.check_determinism,
            keep_going: self.keep_going,
            out: self.out.clone(),
            done: Vec::new(),
            stop: Arc::default(),
        };
        let head = if is_default { layers::head(&campaign) } else { Head::of(&campaign) };
        let results = self.out.join(results::file_name(campaign.shard));
        if self.is_resumed() && !self.forever && results.exists() {
            let (stored, done, _) = results::read(&results)?;
            if let Some(why) = head.difference(&stored) {
                let why = format!(
                    "--resume: these results belong to another campaign: {why}; choose another --out"
                );
                return Err(Failure::usage(format!("{}: {why}", results.display())));
            }
            let (then, now) = (results::build_of(&results)?, Build::current());
            if then != now {
                return Err(Failure::usage(format!(
                    "{}: --resume: these results were written by {then}, but this is {now}; omit --resume to start \
                     again, or choose another --out",
                    results.display()
                )));
            }
            campaign.done = done;
        }
        Ok((campaign, head))
    }
}

/// Rejects scenarios with the same name, because results are keyed by name, and scenarios whose artifact names would
/// collide.
fn check_names(sources: &[Source]) -> Result<(), Failure> {
    let (mut names, mut artifacts) = (BTreeMap::new(), BTreeMap::new());
    for Source { file, scenario, .. } in sources {
        let refused = |other: &String, why: String| {
            Failure::usage(format!("{other} and {file} {why}; omit one, or change its `name`"))
        };
        let name = file_word(&scenario.name);
        if let Some(other) = names.insert(name.clone(), file) {
            return Err(refused(other, format!("are both named `{name}`")));
        }
        let artifact = file_word(&scenario_words(&scenario.name, file));
        if let Some(other) = artifacts.insert(artifact.clone(), file) {
            return Err(refused(other, format!("would both write artifacts named `{artifact}-…`")));
        }
    }
    Ok(())
}

impl From<ResultsError> for Failure {
    fn from(error: ResultsError) -> Self {
        Failure::usage(error.0)
    }
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    arguments.ci.prepare()?;
    let (mut campaign, head) = arguments.campaign()?;
    let output = Output::or_default(arguments.output);
    super::end_on_interrupt(&campaign.stop)?;
    if arguments.forever {
        let files = arguments.scenarios.iter().map(|path| shell_word(&path.to_string_lossy()).into_owned());
        let words = files.chain(arguments.overrides.words()).collect();
        let selection = super::forever::Selection { words, options: arguments.options() };
        return super::forever::execute(
            &campaign,
            selection,
            arguments.is_resumed(),
            &arguments.ci,
            simulate,
            output,
            out,
        );
    }
    let run_at = |campaign: &Campaign, position| match head.is_default_campaign() {
        true => layers::run_at(simulate, campaign, &arguments.overrides.set, position),
        false => fuzz::run_at(simulate, campaign, position),
    };
    campaign.done = fuzz::with_artifacts(&campaign, |position| run_at(&campaign, position))?;
    let bar = progress(head.planned());
    if !arguments.is_resumed() || is_written(&campaign.out.join(results::file_name(campaign.shard))) {
        keep_earlier_results(&campaign)?;
    }
    let mut writer = Writer::with_options(&campaign.out, &head, Some(arguments.options()), &campaign.done)?;
    let mut runs = campaign.done.clone();
    let mut trouble = None;
    let mut counted = (0, 0);
    let mut coverage = Coverage::default();
    campaign.done.iter().for_each(|run| coverage.add(&run.coverage));
    let mut statistics = Statistics::of(&head, &campaign.done).with_options(Some(arguments.options()));
    // After a restart by the watchdog, the same output already has them.
    if output != Output::Json && !watchdog::has_restarted() {
        for finding in summarise(&head, &campaign.done).findings.findings {
            report(out, output, &finding.first, true)?;
        }
    }
    let each = |run: &Run, is_new| {
        statistics.add(run);
        let line = &run.line;
        counted = (counted.0 + 1, counted.1 + u64::from(line.is_finding()));
        coverage.add(&run.coverage);
        bar.set_message(format!("{} runs, {} not passed, {}", counted.0, counted.1, coverage.counts()));
        bar.inc(1);
        if trouble.is_none() {
            trouble =
                watchdog::uninterrupted(|| bar.suspend(|| tell(&mut writer, out, output, run, is_new))).err();
            // Results that cannot be recorded are lost, so the campaign begins no more runs.
            campaign.stop.fetch_or(trouble.is_some(), Ordering::SeqCst);
        }
        runs.push(run.line_alone());
    };
    let summary = fuzz::drive(&campaign, &head, |position| run_at(&campaign, position), each)?;
    bar.finish_and_clear();
    if let Some(Failure { code, message }) = trouble {
        // The reports may be on another disk. If they fail too, the first error says more.
        _ = arguments.ci.tell(&runs, &summary, &statistics);
        let message =
            format!("{message}; the campaign stopped after {} runs; continue it with --resume", counted.0);
        return Err(Failure { code, message });
    }
    if !summary.is_interrupted {
        writer.end()?;
    }
    arguments.ci.tell(&runs, &summary, &statistics)?;
    let mut facts = summary::facts(&summary, &statistics, runner::peak_memory_bytes(), arguments.ci.details);
    facts.extend(summary::scope_fact(campaign.scope()));
    if !arguments.overrides.set.is_empty() {
        facts.push(("settings", arguments.overrides.words().collect::<Vec<_>>().join(" ")));
    }
    match output {
        Output::Json => {
            // JSON Lines of results on standard output; the summary is for people.
            output::facts(&mut Stream(std::io::stderr().lock()), &facts)?;
        }
        Output::Table | Output::Plain => output::facts(out, &facts)?,
    }
    Ok(verdict_of(&summary, &statistics).exit_code())
}

/// Moves the results of an interrupted or running campaign out of the way of a new one, and says so.
pub(super) fn keep_earlier_results(campaign: &Campaign) -> Result<(), Failure> {
    let Some(kept) = results::keep_interrupted(&campaign.out, campaign.shard)? else { return Ok(()) };
    let (results, place) = (results::file_name(campaign.shard), kept.display());
    let what = if is_written(&kept) {
        format!("another campaign is running in --out; its results file was moved to {place}")
    } else {
        format!(
            "the last campaign in --out was interrupted; its results were moved to {place}; to continue it, \
             rename that file to {results} and use --resume"
        )
    };
    output::line(&mut Stream(std::io::stderr()), format!("eraft-sim: {what}"))
}

pub(super) fn progress(planned: Option<u64>) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = planned.map_or_else(ProgressBar::no_length, ProgressBar::new);
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {per_sec} {elapsed} {msg}");
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Reports a run and records it. A failure is printed even if the results file cannot be written.
fn tell(
    writer: &mut Writer,
    out: &mut impl Write,
    output: Output,
    run: &Run,
    is_new: bool,
) -> Result<(), Failure> {
    let told = report(out, output, &run.line, is_new);
    writer.line(run)?;
    told
}

/// Reports a run: every run as JSON for programs, in the other formats only the first run of each finding.
fn report(out: &mut impl Write, output: Output, line: &Line, is_new: bool) -> Result<(), Failure> {
    match output {
        Output::Json => output::json(out, line)?,
        _ if !is_new => {}
        _ => {
            super::run::print(out, line)?;
            writeln!(out)?;
        }
    }
    out.flush()?;
    Ok(())
}

/// The verdict on a whole campaign.
pub(super) fn verdict_of(summary: &Summary, statistics: &Statistics) -> Verdict {
    let has = |verdict: Verdict| summary.verdicts.contains_key(verdict.word());
    if has(Verdict::Fail) {
        Verdict::Fail
    } else if has(Verdict::Undecided) || summary.is_interrupted || !statistics.unfinished_layers().is_empty()
    {
        Verdict::Undecided
    } else if summary.runs == 0 || !summary.vacuous.is_empty() {
        Verdict::Vacuous
    } else {
        Verdict::Pass
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_found_is_said_even_if_it_cannot_be_recorded() {
        let directory = tempfile::tempdir().unwrap();
        let campaign = crate::fuzz::tests::campaign(14, 1, directory.path());
        let read_only = tempfile::NamedTempFile::new().unwrap();
        let mut writer = Writer::on(std::fs::File::open(read_only.path()).unwrap());
        let (mut out, mut failures) = (Vec::new(), Vec::new());
        fuzz::fuzz(crate::fuzz::tests::fake, &campaign, |run, is_new| {
            failures.extend(tell(&mut writer, &mut out, Output::Plain, run, is_new).err());
        })
        .unwrap();
        assert!(failures.len() == 14 && failures[0].message.starts_with("results.jsonl: "), "{failures:?}");
        assert!(String::from_utf8(out).unwrap().contains("it panicked"));
    }
}
