//! The `sweep` command, which measures the variants of a scenario and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use eraft_sim_plan::scenario::Override;
use eraft_sim_pure::outcome::Verdict;
use eraft_testbed_core::campaign;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::seeds::{Seeds, Shard};

use super::Failure;
use super::output::{self, Output, Stream};
use super::overrides::Overrides;
use super::premises::Premises;
use crate::runner::Simulate;
use crate::sweep::journal::{self, Head, Journal};
use crate::sweep::plots::{Plots, over_time};
use crate::sweep::row::{Columns, METRICS, Row, metric_named};
use crate::sweep::statistics::{HEADER, Sample};
use crate::sweep::{Variant, files, page, published};

const SEEDS_DEFAULT: u64 = 30;
/// All rows are kept in memory.
const RUNS_MAX: u64 = 2_000_000;
/// Per variant. The rows have all warnings.
const WARNINGS_SHOWN: usize = 4;
const METRICS_DEFAULT: [&str; 5] =
    ["throughput", "latency_p50_ms", "latency_p99_ms", "longest_outage_ms", "leaderless_ms"];
/// These are compared by default too, if any run has a value.
const METRICS_OF_FAULTS: [&str; 2] = ["failover_ms", "recovery_ms"];

/// The values of one `--vary`.
#[derive(Clone, Debug)]
struct Varied(Vec<Override>);

#[derive(Debug, Args)]
#[command(
    after_help = "Writes rows.csv, rows.jsonl, over_time.csv, index.html and its plots as SVG files to --out. The column `command` \
                        replays a row. With `explain` instead of `run`, and --html FILE, it draws the row's timeline.\n\nExamples:\n  \
                        cargo sim sweep scenarios/papers/thesis_wan.toml\n  \
                        cargo sim sweep scenarios/papers/slow_disk.toml --vary cluster.nodes=3,5 --vary workload.clients=1,8\n  \
                        cargo sim sweep my.toml --seeds 0..1000 --shard 1/2 --out all   # then 2/2, then --resume without --shard"
)]
pub(super) struct Arguments {
    /// The scenario file.
    scenario: PathBuf,
    /// Run each of these values of a setting, as in cluster.nodes=3,5,7. If repeated, all combinations run.
    #[arg(long, value_name = "KEY=A,B,…", value_parser = |text: &str| Override::parse_each(text).map(Varied))]
    vary: Vec<Varied>,
    #[command(flatten)]
    overrides: Overrides,
    /// The seeds of each variant, such as 0..1000 (the end is exclusive) [default: those of [sweep], or 0..30].
    #[arg(long, value_name = "A..B", env = "ERAFT_SEEDS")]
    seeds: Option<Seeds>,
    /// The columns to compare, such as latency_p99_ms,fsyncs. The files always have all of them.
    #[arg(long, value_name = "COLUMN", value_delimiter = ',')]
    metric: Vec<String>,
    /// Number of parallel runs [default: the number of CPUs].
    #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
    /// Split the seeds into N disjoint parts and run only part I, counted from 1.
    #[arg(long, value_name = "I/N", env = "ERAFT_SHARD")]
    shard: Option<Shard>,
    /// Skip the runs that the journals in --out have, including those of shards.
    #[arg(long, env = "ERAFT_RESUME")]
    resume: bool,
    /// Enable a mutant (a deliberately injected bug).
    #[arg(long, value_name = "ID", env = "ERAFT_MUTANT")]
    mutant: Option<String>,
    #[command(flatten)]
    premises: Premises,
    /// Directory for the results [default: artifacts/sweep-NAME].
    #[arg(long, value_name = "DIR", env = "ERAFT_OUT")]
    out: Option<PathBuf>,
    /// Output format; json prints the rows.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

/// A sweep whose arguments have been checked.
struct Sweep {
    variants: Vec<Variant>,
    /// The seeds of this shard.
    seeds: Vec<u64>,
    /// The indexes of the compared metrics.
    metrics: Vec<usize>,
    /// Whether the user has named them.
    are_metrics_chosen: bool,
    directory: PathBuf,
    /// The end of the names of this shard's files.
    suffix: String,
}

impl Arguments {
    fn check(&self) -> Result<Sweep, Failure> {
        super::check_mutant(self.mutant.as_deref())?;
        let source = super::read_scenario(&self.scenario)?;
        let experiment = &source.scenario.sweep;
        let varied: Vec<_> = self.vary.iter().map(|it| it.0.clone()).collect();
        if let Some(it) =
            self.overrides.set.iter().find(|it| it.value.as_str().is_some_and(|text| text.contains(',')))
        {
            return Err(Failure::usage(format!("--set {it}: --set takes one value; use --vary for a list")));
        }
        let mut variants = Variant::all(&source, &self.overrides.set, &varied).map_err(Failure::usage)?;
        variants.iter_mut().for_each(|it| it.source = it.source.clone().within(self.premises.scope()));

        let seeds = self.seeds.unwrap_or(Seeds::new(0, Some(experiment.seeds.unwrap_or(SEEDS_DEFAULT))));
        let runs = |end: &u64| end.saturating_sub(seeds.first).saturating_mul(variants.len() as u64);
        let Some(end) = seeds.end.filter(|end| (1..=RUNS_MAX).contains(&runs(end))) else {
            return Err(Failure::usage(format!(
                "a sweep has 1 to {RUNS_MAX} runs in all variants together; give --seeds a range such as 0..100"
            )));
        };
        let shard @ Shard { part, parts, .. } = self.shard.unwrap_or(Shard::WHOLE);
        let defaults = METRICS_DEFAULT.map(str::to_owned).to_vec();
        let chosen = [&self.metric, &experiment.metrics].into_iter().find(|names| !names.is_empty());
        let metrics = chosen.unwrap_or(&defaults).iter().map(|name| metric_named(name));
        let name = crate::artifact::file_word(&source.scenario.name);
        Ok(Sweep {
            variants,
            seeds: (seeds.first..end).filter(|seed| (seed - seeds.first) % parts == part - 1).collect(),
            metrics: metrics.collect::<Result<_, _>>().map_err(Failure::usage)?,
            are_metrics_chosen: chosen.is_some(),
            directory: self.out.clone().unwrap_or_else(|| format!("artifacts/sweep-{name}").into()),
            suffix: files::suffix(shard),
        })
    }
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let mut sweep = arguments.check()?;
    let columns = Columns::of(&sweep.variants);
    let journal = Journal::claim(&sweep.directory, &format!("runs{}", sweep.suffix))?;
    let rows = sweep.run(arguments, &columns, &journal, simulate)?;
    if !sweep.are_metrics_chosen {
        let has_value =
            |metric: &usize| rows.iter().any(|row| matches!(row.metrics.get(*metric), Some(Some(_))));
        sweep.metrics.extend(METRICS_OF_FAULTS.into_iter().flat_map(metric_named).filter(has_value));
    }
    // Latencies cover only acknowledged operations, so a variant that fails the slow ones would look best.
    let has_failed =
        |metric: &usize| rows.iter().any(|row| row.metrics.get(*metric).copied().flatten() > Some(0.0));
    if let Some(failed) =
        metric_named("failed").ok().filter(has_failed).filter(|it| !sweep.metrics.contains(it))
    {
        sweep.metrics.push(failed);
    }
    let planned = sweep.seeds.len() * sweep.variants.len();
    // An interrupted sweep may yet measure what it lacks.
    let gaps = if rows.len() < planned { Gaps::default() } else { sweep.gaps(&rows) };
    let mut facts = sweep.endings(&rows, planned, &gaps);
    let lacks_recovery = |metric: &usize| {
        sweep.metrics.contains(metric)
            && sweep.samples(&rows, *metric).iter().any(|sample| sample.0.is_empty())
    };
    if gaps.is_empty() && metric_named("recovery_ms").is_ok_and(|metric| lacks_recovery(&metric)) {
        facts.push(("warning", needs("recovery_ms")));
    }
    facts.extend(arguments.mutant.clone().map(|id| ("mutant", id)));
    facts.extend(super::summary::scope_fact(arguments.premises.scope()));
    facts.extend(sweep.write_files(&columns, &rows, &facts)?);
    match Output::or_default(arguments.output) {
        Output::Json => {
            out.write_all(columns.json_lines(&rows, &sweep.variants).as_bytes())?;
            output::facts(&mut Stream(std::io::stderr().lock()), &facts)?;
        }
        output => {
            sweep.compare(out, output, &rows)?;
            output::facts(out, &facts)?;
        }
    }
    let verdicts = rows.iter().map(|row| row.verdict).filter(|verdict| *verdict != Verdict::Vacuous);
    let is_undecided = rows.len() < planned || !gaps.is_empty();
    Ok(Verdict::worst_exit_code(verdicts.chain(is_undecided.then_some(Verdict::Undecided))))
}

/// The measurements that a sweep asks for, and that none of its runs has made.
#[derive(Default)]
struct Gaps {
    /// The variants that have no valid run. The warnings of their rows say why.
    variants: Vec<usize>,
    /// The chosen metrics that have no value in any variant.
    metrics: Vec<usize>,
}

impl Gaps {
    fn is_empty(&self) -> bool {
        self.variants.is_empty() && self.metrics.is_empty()
    }
}

/// Says what a run needs to have a value of `metric`.
fn needs(metric: &str) -> String {
    let what = match metric {
        "failover_ms" => "a fault that costs the leader in the measured period",
        "recovery_ms" => {
            "20 measured operations before the first fault, and each fault must end before phases.safety_ms, by its \
             duration_ms or by a node.restart"
        }
        _ => "an acknowledged operation of its kind in the measured period",
    };
    format!("{metric} needs {what}")
}

impl Sweep {
    /// Returns the rows by variant and seed. Some are missing after an interruption.
    fn run(
        &self,
        arguments: &Arguments,
        columns: &Columns,
        journal: &Journal,
        simulate: Simulate,
    ) -> Result<Vec<Row>, Failure> {
        let mutant = arguments.mutant.as_deref();
        let head = Head::of(&self.variants, mutant);
        let is_resumed = arguments.resume || eraft_sim_pure::watchdog::has_restarted();
        let recorded = if is_resumed { journal::read_all(&self.directory, &head)? } else { Vec::new() };
        let mut rows: BTreeMap<(usize, u64), Row> =
            recorded.into_iter().map(|row| ((row.variant, row.seed), row)).collect();
        if !is_resumed {
            let shard = arguments.shard.unwrap_or(Shard::WHOLE);
            for note in files::clear(&self.directory, shard, journal, &self.variants)? {
                output::facts(&mut Stream(std::io::stderr().lock()), &[("kept", note)])?;
            }
        }
        let mut writer = journal.create(&head, rows.values())?;
        // All variants advance together, so an interrupted sweep can still be compared.
        let all = self.seeds.iter().flat_map(|seed| (0..self.variants.len()).map(|variant| (variant, *seed)));
        let wanted: BTreeSet<(usize, u64)> = all.clone().collect();
        rows.retain(|key, _| wanted.contains(key));
        let missing: Vec<(usize, u64)> = all.filter(|key| !rows.contains_key(key)).collect();

        if arguments.resume {
            let reused = format!("{} from {}", count(rows.len() as u64, "run"), self.directory.display());
            output::facts(&mut Stream(std::io::stderr().lock()), &[("resumed", reused)])?;
        }
        let stop = Arc::<AtomicBool>::default();
        super::end_on_interrupt(&stop)?;
        let bar = super::fuzz::progress(Some(wanted.len() as u64)).with_position(rows.len() as u64);
        let work = |position: u64| {
            let (variant, seed) = *missing.get(position as usize)?;
            let request = self.variants[variant].source.request(seed, mutant);
            Some(columns.run(
                simulate,
                &self.variants,
                variant,
                &request,
                &files::artifacts(&self.directory, variant),
            ))
        };
        let mut written = Ok(());
        campaign::run(
            super::jobs(arguments.jobs),
            0,
            || stop.load(Ordering::SeqCst),
            work,
            |row| {
                bar.inc(1);
                written = writer.line(&row);
                rows.insert((row.variant, row.seed), row);
                if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        )?;
        bar.finish_and_clear();
        written?;
        if rows.len() == wanted.len() {
            writer.end()?;
        }
        Ok(rows.into_values().collect())
    }

    fn samples(&self, rows: &[Row], metric: usize) -> Vec<Sample> {
        (0..self.variants.len()).map(|variant| Sample::of(rows, variant, metric)).collect()
    }

    fn gaps(&self, rows: &[Row]) -> Gaps {
        // A violation ends its run early, and outweighs whatever was not measured.
        if rows.iter().any(|row| row.verdict == Verdict::Fail) {
            return Gaps::default();
        }
        // A fault needs an effect in only one variant, because a sweep may begin at a rate of zero.
        let is_vacuous = rows.iter().all(Row::is_vacuous);
        let omits = |variant: usize, metric: usize| {
            rows.iter().filter(|row| row.variant == variant).all(|row| row.omits(metric))
        };
        let is_invalid = |variant: &usize| is_vacuous || self.metrics.iter().any(|it| omits(*variant, *it));
        let variants: Vec<usize> = (0..self.variants.len()).filter(is_invalid).collect();
        let is_empty = |metric: &usize| self.samples(rows, *metric).iter().all(|sample| sample.0.is_empty());
        let metrics = self.metrics.iter().copied().filter(|_| self.are_metrics_chosen && variants.is_empty());
        Gaps { metrics: metrics.filter(is_empty).collect(), variants }
    }

    fn compare(&self, out: &mut impl Write, output: Output, rows: &[Row]) -> Result<(), Failure> {
        let mut table = |header: &[&str], lines: &[Vec<String>]| -> Result<(), Failure> {
            if output == Output::Plain {
                writeln!(out, "{}", header.join("\t"))?;
            }
            output::rows(out, output, header, lines)?;
            Ok(writeln!(out)?)
        };
        for metric in &self.metrics {
            let header = [&[METRICS[*metric].name], &HEADER[..]].concat();
            let of_variant = |(variant, sample): (&Variant, Sample)| {
                [vec![variant.name.clone()], sample.cells().to_vec()].concat()
            };
            let lines: Vec<_> =
                self.variants.iter().zip(self.samples(rows, *metric)).map(of_variant).collect();
            table(&header, &lines)?;
        }
        let lines = published::comparison(&self.variants, rows);
        if !lines.is_empty() {
            table(&published::HEADER, &lines)?;
        }
        Ok(())
    }

    /// The verdicts, the first run that did not pass in each variant, and the reasons for the `gaps`.
    fn endings(&self, rows: &[Row], planned: usize, gaps: &Gaps) -> Vec<(&'static str, String)> {
        let mut verdicts: BTreeMap<&str, u64> = BTreeMap::new();
        rows.iter().for_each(|row| *verdicts.entry(row.verdict.word()).or_default() += 1);
        let verdicts: Vec<String> = verdicts.iter().map(|(word, count)| format!("{count} {word}")).collect();
        let mut runs = count(rows.len() as u64, "run");
        if !rows.is_empty() {
            runs += &format!(" ({})", verdicts.join(", "));
        }

        if rows.len() < planned {
            runs += &format!(" of {planned}; the sweep was interrupted, and --resume continues it");
        }
        let mut facts = vec![("ran", runs)];
        if planned == 0 {
            facts.push(("undecided", super::summary::NO_RUNS.to_owned()));
        }
        for (number, variant) in self.variants.iter().enumerate() {
            let of_variant = || rows.iter().filter(|row| row.variant == number);
            if let Some(Row { seed, violation: Some(violation), command, .. }) =
                of_variant().find(|row| row.violation.is_some())
            {
                facts.push(("not passed", format!("{}, seed {seed}: {violation}", variant.name)));
                facts.push(("reproduce", command.clone()));
            }
            let mut warnings: BTreeMap<&str, u64> = BTreeMap::new();
            of_variant()
                .filter_map(|row| row.warning.as_deref())
                .for_each(|it| *warnings.entry(it).or_default() += 1);
            let label = if gaps.variants.contains(&number) { "undecided" } else { "warning" };
            for (warning, runs) in warnings.into_iter().take(WARNINGS_SHOWN) {
                facts.push((label, format!("{}, {}: {warning}", variant.name, count(runs, "run"))));
            }
        }
        for name in gaps.metrics.iter().map(|metric| METRICS[*metric].name) {
            let edit = "change the scenario, or compare another --metric";
            facts.push(("undecided", format!("no run has a value of {name}; {}; {edit}", needs(name))));
        }
        facts
    }

    fn write_files(
        &self,
        columns: &Columns,
        rows: &[Row],
        summary: &[(&str, String)],
    ) -> Result<[(&'static str, String); 2], Failure> {
        let path =
            |name: &str, extension: &str| self.directory.join(format!("{name}{}.{extension}", self.suffix));
        let write = |name: &str, extension: &str, text: &str| {
            let path = path(name, extension);
            std::fs::write(&path, text)
                .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
            Ok::<_, Failure>(path.display().to_string())
        };
        let csv = write("rows", "csv", &columns.csv(rows, &self.variants))?;
        let json = write("rows", "jsonl", &columns.json_lines(rows, &self.variants))?;
        write("over_time", "csv", &over_time::csv(&self.variants, rows))?;
        let plots = Plots::of(&self.variants, rows);
        for plot in plots.all() {
            match &plot.svg {
                Some(svg) => _ = write(&plot.name, "svg", svg)?,
                // An earlier sweep's plot must not pass for one of this sweep.
                None => _ = std::fs::remove_file(path(&plot.name, "svg")),
            }
        }
        let page = write("index", "html", &page::page(&self.variants, rows, &plots, &self.metrics, summary))?;
        Ok([("rows", format!("{csv}, {json}")), ("plots", page)])
    }
}
