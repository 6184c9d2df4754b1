//! The `parity` command, which runs the same scenarios in the simulator and on real processes and compares
//! the verdicts.
//!
//! Each finished cell of the table is saved to a file, so an interrupted run can resume.

mod cell;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use eraft_base::mutants::MutantId;
use eraft_sim::fuzz::Source;
use eraft_sim_pure::outcome::Verdict;
use futures_util::StreamExt as _;

use super::Failure;
use crate::delivery::left_out;
use cell::{Cell, Seen, World};

/// The scenarios that are run if none is named.
const FOLDERS: [&str; 3] = ["scenarios/lab", "scenarios/scripted", "scenarios/swarm"];

/// The mutants that clients can observe, each with a scenario that exposes it.
const MUTANTS: [(MutantId, &str); 12] = [
    (MutantId::KvNoDedup, "scenarios/swarm/kv.toml"),
    (MutantId::KvDedupWithoutSession, "scenarios/swarm/kv.toml"),
    (MutantId::KvDedupNotReplicated, "scenarios/swarm/kv.toml"),
    (MutantId::KvReplyOfAnother, "scenarios/swarm/deposed.toml"),
    (MutantId::KvReplyBeforeLog, "scenarios/swarm/kv.toml"),
    (MutantId::KvReadWithoutBarrier, "scenarios/swarm/kv.toml"),
    (MutantId::ReplicationQuorumOffByOne, "scenarios/swarm/kv.toml"),
    (MutantId::DiskReplyBeforeSync, "scenarios/swarm/power.toml"),
    (MutantId::AsyncDropIsDelivery, "scenarios/swarm/kv.toml"),
    (MutantId::ShardkvServeBeforeArrival, "scenarios/swarm/shardkv.toml"),
    (MutantId::ShardkvWriteWhileBePulling, "scenarios/swarm/shardkv.toml"),
    (MutantId::ShardkvSessionsNotMoved, "scenarios/swarm/shardkv.toml"),
];

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  make torture  # builds eraft-torture and eraft-planted\n  \
                        target/release/eraft-torture parity --sim target/sim/release/eraft-sim scenarios/scripted/*.toml\n  \
                        target/release/eraft-torture parity --sim target/sim/release/eraft-sim --mutants --markdown\n\n\
                        Results are saved in --keep, so the same command resumes after an interruption. A saved run \
                        is repeated only if the binary or the scenario has changed.")]
pub(super) struct Arguments {
    /// The scenario files [default: all in scenarios/lab, scripted and swarm].
    scenarios: Vec<PathBuf>,
    /// The `eraft-sim` binary that `cargo sim` builds.
    #[arg(long, value_name = "PATH")]
    sim: PathBuf,
    /// The `eraft` binary to test [default: the one in this program's directory; `eraft-planted` for mutants].
    #[arg(long, value_name = "PATH")]
    eraft: Option<PathBuf>,
    /// The seed for both the simulated and the real runs.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Also test the mutants that clients can observe. Requires the `eraft-planted` binary.
    #[arg(long)]
    mutants: bool,
    /// Test only these mutants.
    #[arg(long, value_name = "ID", value_delimiter = ',', requires = "mutants")]
    bugs: Vec<MutantId>,
    /// Minutes to search for each mutant on real processes.
    #[arg(long, value_name = "M", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    minutes: u64,
    /// Number of parallel runs. Each real cluster needs its own CPUs; see --patience.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Multiply timeouts by this factor. Raise it on a busy machine.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    patience: u64,
    /// Abort a run after this many minutes, plus --minutes for a mutant.
    #[arg(long, value_name = "M", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    limit: u64,
    /// Directory for saved results.
    #[arg(long, value_name = "DIR", default_value = "artifacts/parity")]
    keep: PathBuf,
    /// Print the report as Markdown.
    #[arg(long)]
    markdown: bool,
}

/// All scenarios of the usual folders.
fn usual() -> Result<Vec<PathBuf>, Failure> {
    let mut found = Vec::new();
    for folder in FOLDERS {
        let entries = std::fs::read_dir(folder);
        let entries = entries.map_err(|error| {
            Failure::usage(format!(
                "{folder}: {error}; run this command from the repository root, or pass scenario \
                                    files"
            ))
        })?;
        let files = entries.flatten().map(|entry| entry.path());
        found.extend(files.filter(|path| path.extension().is_some_and(|end| end == "toml")));
    }
    found.sort();
    Ok(found)
}

/// Runs the cells and returns what came of each, in their order.
async fn run(cells: &[Cell<'_>], table: &Arguments) -> Result<Vec<Seen>, Failure> {
    let mut running = futures_util::stream::iter(cells.iter().enumerate())
        .map(|(place, cell)| async move {
            let begun = Instant::now();
            (place, cell.seen(table).await, begun.elapsed().as_secs())
        })
        .buffer_unordered(usize::try_from(table.jobs).unwrap_or(1));
    let mut all: Vec<Option<Seen>> = vec![None; cells.len()];
    let mut done = 0;
    while let Some((place, seen, seconds)) = running.next().await {
        let (seen, was_kept) = seen?;
        done += 1;
        let took = if was_kept { "cached".to_owned() } else { format!("{seconds} s") };
        super::note(&format!("{done} of {}: {}: {} ({took})", cells.len(), cells[place].name(), seen.words));
        all[place] = Some(seen);
    }
    Ok(all.into_iter().flatten().collect())
}

/// Prints a row; a closed pipe is not an error.
fn print(row: &[&str], is_markdown: bool) {
    let row: Vec<_> = row.iter().map(|cell| eraft_base::untrusted::escaped(cell)).collect();
    let line = match is_markdown {
        true => format!("| {} |", row.join(" | ")),
        false => row.join("\t"),
    };
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn header(names: &[&str], is_markdown: bool) {
    print(names, is_markdown);
    if is_markdown {
        let _ = writeln!(std::io::stdout(), "|{}", "---|".repeat(names.len()));
    }
}

/// The table's cells: one simulated run and one real run for each row.
fn in_both<'a>(rows: impl Iterator<Item = (&'a Source, Option<MutantId>)>) -> Vec<Cell<'a>> {
    let cells =
        |(source, mutant)| [World::Simulated, World::Real].map(|world| Cell { source, mutant, world });
    rows.flat_map(cells).collect()
}

pub(super) async fn execute(arguments: Arguments) -> Result<u8, Failure> {
    let is_markdown = arguments.markdown;
    let files = if arguments.scenarios.is_empty() { usual()? } else { arguments.scenarios.clone() };
    let read = super::read_scenario;
    let sources = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
    let (real, scripts): (Vec<_>, Vec<_>) =
        sources.iter().partition(|source| left_out(&source.scenario.steps).is_empty());
    let is_chosen = |id: &MutantId| arguments.bugs.is_empty() || arguments.bugs.contains(id);
    let bugs = MUTANTS.iter().filter(|(id, _)| arguments.mutants && is_chosen(id));
    let bugs =
        bugs.map(|(id, file)| Ok((*id, read(Path::new(file))?))).collect::<Result<Vec<_>, Failure>>()?;

    let mut cells = in_both(real.iter().map(|source| (*source, None)));
    cells.extend(in_both(bugs.iter().map(|(id, source)| (source, Some(*id)))));
    let seen = run(&cells, &arguments).await?;
    let (of_scenarios, of_bugs) = seen.split_at(2 * real.len());

    let mut out = std::io::stdout();
    header(&["scenario", "simulated", "real", "not delivered to real processes"], is_markdown);
    for (source, worlds) in real.iter().zip(of_scenarios.chunks(2)) {
        let missing = worlds[1].missing.join(", ");
        print(&[&source.scenario.name, &worlds[0].words, &worlds[1].words, &missing], is_markdown);
    }
    let agree = |worlds: &&[Seen]| worlds[0].verdict.is_some() && worlds[0].verdict == worlds[1].verdict;
    let same = of_scenarios.chunks(2).filter(agree).count();
    let _ = writeln!(out, "\nSimulated and real runs agree on {same} of {} scenarios.", real.len());
    if !scripts.is_empty() {
        let names: Vec<&str> = scripts.iter().map(|source| &*source.scenario.name).collect();
        let _ = writeln!(out, "Simulated only (their steps inspect node internals): {}.", names.join(", "));
    }
    if !bugs.is_empty() {
        let _ = writeln!(out);
        header(&["mutant", "simulated", "real"], is_markdown);
        for ((id, _), worlds) in bugs.iter().zip(of_bugs.chunks(2)) {
            print(&[&id.to_string(), &worlds[0].words, &worlds[1].words], is_markdown);
        }
        let found = |world: usize| {
            of_bugs.chunks(2).filter(|worlds| worlds[world].verdict == Some(Verdict::Fail)).count()
        };
        let (simulated, really) = (found(0), found(1));
        let _ = writeln!(
            out,
            "\nOf {} mutants, {simulated} are detected in the simulator and {really} on real processes.",
            bugs.len()
        );
    }
    Ok(match seen.iter().all(|seen| seen.verdict.is_some()) {
        false => 70,
        true => u8::from(same < real.len()),
    })
}
