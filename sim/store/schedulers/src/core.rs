//! The `core` command, which runs a random scheduler over pure code: the Raft core or the state machines of the sharded
//! store.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use eraft_base::mutants::{Layer, Mutant, Mutants};
use eraft_sim_pure::core::{self, CoreViolation, Options};
use eraft_sim_pure::counterexample::Counterexample;
use eraft_sim_pure::scheduler::{Scheduler, early_endings};
use eraft_sim_pure::shards;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::{output, parallel};

use crate::checks::Premises;
use crate::mutants;
use crate::output::Output;
use crate::saved::{Saved, WithArtifact};

/// Test the Raft core or the shard state machines under a random scheduler, without I/O.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cargo sim core --seconds 10\n  cargo sim core --mutant election.vote_twice -o json\n  \
                  cargo sim core --machine shard --mutant shardkv.skip_config"
)]
pub struct Arguments {
    /// The code to test: the Raft core, or the group and controller state machines of the sharded store.
    #[arg(long, value_enum, default_value = "raft", env = "ERAFT_MACHINE")]
    machine: Machine,
    /// Stop starting new runs after this many seconds.
    #[arg(long, value_name = "S", default_value_t = 10, env = "ERAFT_SECONDS")]
    seconds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0, env = "ERAFT_SEED")]
    seed: u64,
    /// Maximum number of seeds to run.
    #[arg(long, value_name = "N", env = "ERAFT_SEEDS_MAX")]
    seeds_max: Option<u64>,
    /// Number of threads [default: the number of CPUs].
    #[arg(long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
    /// Enable a mutant (a deliberately injected bug).
    #[arg(long, value_name = "ID", env = "ERAFT_MUTANT")]
    mutant: Option<String>,
    #[command(flatten)]
    premises: Premises,
    /// Directory for the artifact if a violation is found.
    #[arg(long, value_name = "DIR", default_value = "artifacts", env = "ERAFT_OUT")]
    out: PathBuf,
    /// Output format.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Machine {
    Raft,
    Shard,
}

impl Machine {
    fn scheduler(self) -> Scheduler {
        match self {
            Self::Raft => Scheduler::Raft,
            Self::Shard => Scheduler::Shard,
        }
    }
}

/// Rejects a mutant in code that the chosen scheduler does not run, because a pass would be meaningless.
fn check_seen(mutant: &Mutant, machine: Machine) -> Result<(), Failure> {
    mutants::check_layer(mutant, Layer::Core)?;
    let needed = mutants::scheduler_of(mutant);
    if needed == machine.scheduler() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--mutant: `{}` belongs to another state machine; add --machine {}",
        mutant.id,
        needed.name()
    )))
}

/// Runs the command, and returns its exit code.
pub fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let mutant = mutants::mutant(arguments.mutant.as_deref())?;
    mutant.map_or(Ok(()), |mutant| check_seen(mutant, arguments.machine))?;
    let mutants = mutant.map_or_else(Mutants::default, |mutant| Mutants::with(mutant.mutant));
    let options = Options {
        seed: arguments.seed,
        seeds_max: arguments.seeds_max.unwrap_or(u64::MAX),
        time_max: Some(Duration::from_secs(arguments.seconds)),
        jobs: arguments.jobs.map_or_else(parallel::processors, usize::from),
        mutants,
        ..Options::default()
    };
    let scope = arguments.premises.scope();
    let is_json = Output::or_default(arguments.output) == Output::Json;
    let rate = |steps, steps_per_second| format!("{steps} ({steps_per_second} per second)");
    let ended_early = |count, seeds| early_endings(count, seeds).map(|text| ("ended early", text));
    let save = |found: Option<&CoreViolation>| {
        found.map_or_else(Saved::default, |&CoreViolation { seed, .. }| {
            Saved::new(
                Counterexample::of_seed(arguments.machine.scheduler(), seed, mutants, scope),
                Some(seed),
                arguments.mutant.clone(),
                mutants,
                &arguments.out,
            )
        })
    };
    let (mut facts, violation, verdict, saved) = match arguments.machine {
        Machine::Raft => {
            let report = core::run_within(&options, scope);
            let saved = save(report.violation.as_ref());
            if is_json {
                output::json(out, &WithArtifact { report: &report, saved: &saved })?;
            }
            let mut facts = vec![
                ("seeds", report.seeds.to_string()),
                ("steps", rate(report.steps, report.steps_per_second)),
                ("elections", report.elections.to_string()),
                ("commits", report.commits.to_string()),
                ("snapshots", report.snapshots.to_string()),
                ("reads", report.reads.to_string()),
                ("transfers", report.transfers.to_string()),
                ("changes", report.changes.to_string()),
                ("changes rejected", report.changes_refused.to_string()),
            ];
            facts.extend(ended_early(report.ended_early, report.seeds));
            (facts, report.violation, report.verdict, saved)
        }
        Machine::Shard => {
            let report = shards::run_within(&options, scope);
            let saved = save(report.violation.as_ref());
            if is_json {
                output::json(out, &WithArtifact { report: &report, saved: &saved })?;
            }
            let mut facts = vec![
                ("seeds", report.seeds.to_string()),
                ("steps", rate(report.steps, report.steps_per_second)),
            ];
            facts.extend(report.counts.iter().map(|(name, count)| (*name, count.to_string())));
            facts.extend(ended_early(report.ended_early, report.seeds));
            (facts, report.violation, report.verdict, saved)
        }
    };
    if !is_json {
        facts.push(("verdict", verdict.word().to_owned()));
        facts.extend(violation.iter().flat_map(told));
        facts.extend(saved.facts());
        output::facts(out, &facts)?;
    }
    Ok(verdict.exit_code())
}

/// Returns the output rows that describe a violation.
fn told(found: &CoreViolation) -> [(&'static str, String); 3] {
    [
        ("seed", found.seed.to_string()),
        ("oracle", found.violation.oracle.clone()),
        ("violation", found.violation.message.clone()),
    ]
}
