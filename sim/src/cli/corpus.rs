//! The `corpus` command, which manages and replays regression artifacts.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Args, Subcommand};
use eraft_sim_pure::outcome::Verdict;
use eraft_sim_schedulers::recurrence::{Conclusion, Search};
use eraft_testbed_core::parallel;
use serde::Serialize;

use super::Failure;
use super::output::{self, Output};
use crate::artifact::Artifact;
use crate::corpus;
use crate::recurrence::{self, FIX_MOMENTS};
use crate::runner::{RunOptions, Simulate};

/// The corpus directory.
const DIRECTORY: &str = "scenarios/regressions";
/// The seeds under which a fixed bug's artifact also runs once its faults have drifted.
const OTHER_SEEDS: std::ops::Range<u64> = 0..25;

#[derive(Debug, Args)]
#[command(
    after_help = "An artifact without a mutant records a fixed bug and must pass. An artifact with a mutant must \
                  still fail with the same violation, and pass without the mutant. A known failure in the subdirectory \
                  open/ must still fail.\n\n\
                  If the faults of a fixed bug no longer hit what they did, it also runs under other seeds. The exit code is 5 \
                  if too few of those runs have all its faults.\n\n\
                  Examples:\n  cargo sim corpus run\n  cargo sim corpus add artifacts/kv-17-sim-liveness.min.json\n  \
                  cargo sim corpus prune --dry-run"
)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// The corpus directory.
    #[arg(long, global = true, value_name = "DIR", default_value = DIRECTORY, env = "ERAFT_CORPUS")]
    dir: PathBuf,
    /// Output format; json prints one line per artifact.
    #[arg(short, long, global = true, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

/// What the command reports about one artifact.
#[derive(Debug, Serialize)]
struct Entry<'a> {
    artifact: &'a Path,
    /// `ok`, `open`, `wrong`, `undecided`, `added`, `renewed`, `removed` or `redundant`.
    state: &'static str,
    /// Why the result is unexpected, or which parts of the plan this build no longer reproduces.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Replay every artifact in the corpus.
    Run {
        /// Number of parallel runs [default: the number of CPUs].
        #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
        jobs: Option<u16>,
    },
    /// Add artifacts to the corpus. Shrink them first.
    Add {
        /// The artifact files.
        #[arg(required = true)]
        artifacts: Vec<PathBuf>,
        /// Add them as known failures that are not fixed yet, which must keep failing in the same way.
        #[arg(long, env = "ERAFT_OPEN")]
        open: bool,
    },
    /// Record an artifact again, with a seed under which its mutant or open failure still shows, or the faults of its fixed bug hit
    /// what they did.
    Renew(super::renew::Arguments),
    /// Remove a mutant's artifact if a smaller one shows the same violation.
    Prune {
        /// List the redundant artifacts without removing them.
        #[arg(long, env = "ERAFT_DRY_RUN")]
        dry_run: bool,
    },
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    match &arguments.command {
        Command::Run { jobs } => run(arguments, super::jobs(*jobs), simulate, out),
        Command::Add { artifacts, open } => {
            let directory = if *open { arguments.dir.join(corpus::OPEN) } else { arguments.dir.clone() };
            for path in artifacts {
                let artifact = Artifact::read(path)?;
                let added = corpus::add(&directory, &artifact)?;
                let ledger = arguments.dir.join("LEDGER.md");
                let (ledger, seed) = (ledger.display(), artifact.found_by());
                let words = format!("added {}; describe it in {ledger}, with seed {seed}", added.display());
                arguments.say(out, Entry { artifact: &added, state: "added", why: None }, &words)?;
            }
            Ok(0)
        }
        Command::Renew(renew) => {
            let seed = super::renew::execute(renew, simulate)?;
            let words = format!("renewed {} with seed {seed}", renew.artifact.display());
            arguments.say(out, Entry { artifact: &renew.artifact, state: "renewed", why: None }, &words)?;
            Ok(0)
        }
        Command::Prune { dry_run } => {
            let entries = corpus::entries(&arguments.dir)?;
            for entry in corpus::redundant(&entries) {
                if !dry_run {
                    let named = |error| Failure::usage(format!("{}: {error}", entry.path.display()));
                    std::fs::remove_file(&entry.path).map_err(named)?;
                }
                let (state, word) = if *dry_run { ("redundant", "") } else { ("removed", " removed") };
                let words = format!("{}{word}", entry.path.display());
                arguments.say(out, Entry { artifact: &entry.path, state, why: None }, &words)?;
            }
            Ok(0)
        }
    }
}

fn run(arguments: &Arguments, jobs: usize, simulate: Simulate, out: &mut impl Write) -> Result<u8, Failure> {
    let entries = corpus::entries(&arguments.dir)?;
    if entries.is_empty() {
        let directory = arguments.dir.display();
        return Err(Failure::usage(format!(
            "{directory} has no artifacts; check --dir, or add one with `corpus add`"
        )));
    }
    for entry in &entries {
        super::mutant_of(&entry.path, entry.artifact.mutant.as_deref())?;
    }
    let stop = Arc::<AtomicBool>::default();
    super::end_on_interrupt(&stop)?;
    let results = parallel::map(entries.len(), jobs, |place| {
        (!stop.load(Ordering::Relaxed)).then(|| check(&entries[place], simulate, &stop))
    });
    let mut states = Vec::new();
    for (entry, result) in entries.iter().zip(results) {
        let Some((state, why)) = result.transpose()? else { continue };
        let (artifact, path) = (entry.path.as_path(), entry.path.display());
        let words = match (state, &why) {
            (State::Open, _) => format!("open   {path} still fails in the same way"),
            (State::Wrong, Some(why)) => format!("WRONG  {path}: {why}"),
            (State::Undecided, Some(why)) => format!("UNDECIDED  {path}: {why}"),
            (_, Some(why)) => format!("ok     {path}, but {why}"),
            (_, None) => format!("ok     {path}"),
        };
        arguments.say(out, Entry { artifact, state: state.word(), why }, &words)?;
        states.push(state);
    }
    let number = |state| states.iter().filter(|it| **it == state).count();
    if !arguments.is_json() {
        let others = [
            (State::Undecided, "undecided"),
            (State::Reseeded, "passed under other seeds and should be renewed"),
        ];
        let others = others.into_iter().filter(|(state, _)| number(*state) > 0);
        let others: String = others.map(|(state, words)| format!(", {} {words}", number(state))).collect();
        writeln!(
            out,
            "{} artifacts, {} with an unexpected result{others}",
            states.len(),
            number(State::Wrong)
        )?;
    }
    if let skipped @ 1.. = entries.len() - states.len() {
        return Err(super::interrupt::interrupted(&format!(
            "{skipped} of {} artifacts were not replayed",
            entries.len()
        )));
    }
    Ok(Verdict::worst_exit_code(states.iter().map(|state| match state {
        State::Ok | State::Reseeded | State::Open => Verdict::Pass,
        State::Undecided => Verdict::Undecided,
        State::Wrong => Verdict::Fail,
    })))
}

/// The result of one artifact.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Ok,
    /// Its faults have drifted, but it has passed under other seeds.
    Reseeded,
    Open,
    Undecided,
    Wrong,
}

impl State {
    fn word(self) -> &'static str {
        match self {
            Self::Ok | Self::Reseeded => "ok",
            Self::Open => "open",
            Self::Undecided => "undecided",
            Self::Wrong => "wrong",
        }
    }
}

/// Runs an artifact, and explains any result but a plain pass.
fn check(
    entry: &corpus::Entry,
    simulate: Simulate,
    stop: &Arc<AtomicBool>,
) -> Result<(State, Option<String>), Failure> {
    let doubts = match entry.run(simulate)? {
        Err(why) => return Ok((State::Wrong, Some(why))),
        Ok(_) if entry.is_open() => return Ok((State::Open, None)),
        Ok(outcome) => entry.doubts(&outcome).join(", "),
    };
    if doubts.is_empty() || !entry.must_pass() {
        return Ok((State::Ok, Some(doubts).filter(|it| !it.is_empty())));
    }
    let (artifact, request) = (&entry.artifact, entry.artifact.request()?);
    let search = Search { checks_fix: true, seeds: None, jobs: 1, stop: stop.clone() };
    let report = search.run_cluster(
        recurrence::variants(OTHER_SEEDS, &FIX_MOMENTS),
        artifact.foreign(),
        |variant| {
            Ok(recurrence::trial(
                artifact,
                variant,
                &recurrence::run(simulate, &request, variant, &RunOptions::default())?,
            ))
        },
    )?;
    if let Some(failure) = report.first_failure(&crate::fuzz::replay_command(&entry.path)) {
        return Ok((State::Wrong, Some(failure)));
    }
    let renew = "`corpus renew` records it again";
    Ok(match report.bug {
        Conclusion::Absent => {
            (State::Reseeded, Some(format!("only under other seeds, because {doubts}; {renew}")))
        }
        _ => (State::Undecided, Some(format!("{doubts}; {}; {renew}", report.shortfall()))),
    })
}

impl Arguments {
    fn is_json(&self) -> bool {
        Output::or_default(self.output) == Output::Json
    }

    fn say(&self, out: &mut impl Write, entry: Entry<'_>, words: &str) -> Result<(), Failure> {
        if self.is_json() {
            return output::json(out, &entry);
        }
        output::line(out, words)
    }
}
