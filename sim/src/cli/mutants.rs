//! The `mutants` command, which runs mutation tests to measure how well the testbed detects bugs.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use eraft_base::mutants::{CATALOGUE, Mutant};

use super::Failure;
use super::output::{self, Output};
use crate::mutants::{
    Exam, ExamError, Ingredient, Row, Shrinking, Stage, Table, TableError, summary_of_shrinking,
};
use crate::runner::Simulate;

/// The committed table.
const TABLE: &str = "sim/mutants.toml";
/// The page of the documentation that ends with a summary of the table.
const PAGE: &str = "results/DETECTION.md";
/// A check gives each mutant this many times its committed 90th percentile of seeds, and at least `CHECK_SEEDS_MIN`.
const CHECK_FACTOR: u64 = 2;
const CHECK_SEEDS_MIN: u64 = 10;
/// The number of ranges that are searched if the first one does not find the mutant: one range in ten may need more
/// seeds than the 90th percentile.
const CHECK_RANGES: usize = 3;
/// The core time that a check spends on one range, at most.
const CHECK_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
#[command(
    after_help = "Exits 0 if every mutant that was tested is killed (with --check: within its budget), 1 if one \
                  survives.\n\n\
                  Examples:\n  cargo sim mutants --only kv.no_dedup\n  cargo sim mutants --layer core --update\n  \
                  cargo sim mutants --check\n  cargo sim mutants --shrink --only kv.\n  cargo sim mutants --layer simulation --without storage_faults --update"
)]
pub(super) struct Arguments {
    /// Test only at this layer.
    #[arg(long, value_name = "L", value_enum, env = "ERAFT_LAYER")]
    layer: Option<StageWord>,
    /// Test only the mutants whose id starts with this prefix.
    #[arg(long, value_name = "ID", env = "ERAFT_ONLY")]
    only: Option<String>,
    /// Write the results to sim/mutants.toml and results/DETECTION.md.
    #[arg(long, env = "ERAFT_UPDATE")]
    update: bool,
    /// Verify sim/mutants.toml: each mutant must be killed at its cheapest layer, with a budget of twice its p90 seed
    /// count.
    #[arg(long, conflicts_with_all = ["update", "layer", "without"], env = "ERAFT_CHECK")]
    check: bool,
    /// Print the recorded results of every mutant as Markdown tables, and test nothing.
    #[arg(long, conflicts_with_all = ["update", "check", "shrink", "layer", "only", "without"], env = "ERAFT_TABLES")]
    tables: bool,
    /// Measure shrinking: shrink and render the first failing run of each mutant.
    #[arg(long, conflicts_with_all = ["check", "layer", "without"], env = "ERAFT_SHRINK")]
    shrink: bool,
    /// With --shrink: time limit for shrinking one run, in seconds.
    #[arg(long, value_name = "S", default_value_t = crate::shrink::SECONDS_MAX, env = "ERAFT_SHRINK_SECONDS")]
    shrink_seconds: u64,
    /// Disable a feature of the simulation, to measure its effect on detection.
    #[arg(long, value_name = "INGREDIENT", value_enum, env = "ERAFT_WITHOUT")]
    without: Vec<IngredientWord>,
    /// Number of disjoint seed ranges to search for each mutant.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000), env = "ERAFT_RANGES")]
    ranges: u16,
    /// Time limit for one seed range, in core-seconds.
    #[arg(long, value_name = "S", default_value_t = 60, env = "ERAFT_RANGE_SECONDS")]
    range_seconds: u64,
    /// Number of threads [default: the number of CPUs].
    #[arg(long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
    /// The directory of the swarm scenarios.
    #[arg(long, value_name = "DIR", default_value = "scenarios/swarm", env = "ERAFT_SWARM")]
    scenarios: PathBuf,
    /// Output format; json prints one line per row.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StageWord {
    Core,
    Model,
    Simulation,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum IngredientWord {
    Swarm,
    StorageFaults,
    Buggify,
}

impl From<StageWord> for Stage {
    fn from(word: StageWord) -> Self {
        match word {
            StageWord::Core => Stage::Core,
            StageWord::Model => Stage::Model,
            StageWord::Simulation => Stage::Simulation,
        }
    }
}

impl From<IngredientWord> for Ingredient {
    fn from(word: IngredientWord) -> Self {
        match word {
            IngredientWord::Swarm => Ingredient::Swarm,
            IngredientWord::StorageFaults => Ingredient::StorageFaults,
            IngredientWord::Buggify => Ingredient::Buggify,
        }
    }
}

impl From<ExamError> for Failure {
    fn from(error: ExamError) -> Self {
        match error {
            ExamError::Scenario(why) => Failure::usage(why),
            ExamError::Run(error) => error.into(),
        }
    }
}

impl From<TableError> for Failure {
    fn from(error: TableError) -> Self {
        Failure::usage(error.0)
    }
}

pub(super) fn execute(
    arguments: &Arguments,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let chosen = chosen(arguments.only.as_deref())?;
    let mut table = Table::read(TABLE.as_ref())?;
    if arguments.tables {
        out.write_all(table.markdown().as_bytes())?;
        return Ok(0);
    }
    let exam = arguments.exam();
    let output = Output::or_default(arguments.output);
    if arguments.shrink {
        return shrink(arguments, &chosen, &exam, table, simulate, out);
    }
    let (mut survivors, mut examined, mut unseen) = (Vec::new(), 0, Vec::new());
    for mutant in chosen {
        let rows = if arguments.check {
            check(&exam, &table, simulate, mutant)?
        } else {
            examine(&exam, arguments.layer.map(Stage::from), simulate, mutant)?
        };
        if rows.is_empty() {
            unseen.push(mutant.id);
        } else if rows.iter().all(|row| row.killed == 0) {
            survivors.push(mutant.id);
        }
        examined += usize::from(!rows.is_empty());
        for row in rows {
            print(out, output, &row)?;
            if arguments.update {
                table.take(row);
                commit_to(&mut table)?;
            }
        }
    }
    if output != Output::Json {
        let verdict = if survivors.is_empty() { "none".to_owned() } else { survivors.join(", ") };
        writeln!(out, "survivors: {verdict} ({examined} tested)")?;
        if !unseen.is_empty() {
            writeln!(
                out,
                "not tested, because the selected layers detect them rarely or never: {}",
                unseen.join(", ")
            )?;
        }
    }
    Ok(u8::from(!survivors.is_empty()))
}

/// Writes the table and its page. This happens after each row, because a full run takes long and may be interrupted.
fn commit_to(table: &mut Table) -> Result<(), Failure> {
    (table.date, table.commit) = (jiff::Timestamp::now().strftime("%F").to_string(), commit());
    table.write(TABLE.as_ref())?;
    std::fs::read_to_string(PAGE)
        .and_then(|page| std::fs::write(PAGE, table.updated_page(&page)))
        .map_err(|error| Failure::usage(format!("{PAGE}: {error}")))
}

/// Shrinks the first failing run of each chosen mutant that the simulation finds, according to the committed table.
fn shrink(
    arguments: &Arguments,
    chosen: &[&'static Mutant],
    exam: &Exam,
    mut table: Table,
    simulate: Simulate,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let output = Output::or_default(arguments.output);
    let (mut rows, mut lost) = (Vec::new(), Vec::new());
    for mutant in chosen {
        if !table.rows_of(mutant.id).any(|row| row.stage == Stage::Simulation && row.killed > 0) {
            continue;
        }
        let Some(row) = exam.shrink_within(simulate, mutant, arguments.shrink_seconds)? else {
            lost.push(mutant.id);
            continue;
        };
        print_shrinking(out, output, &row)?;
        rows.push(row.clone());
        if arguments.update {
            table.take_shrinking(row);
            commit_to(&mut table)?;
        }
    }
    if output != Output::Json {
        writeln!(out, "{}", summary_of_shrinking(&rows))?;
        if !lost.is_empty() {
            writeln!(out, "not detected: {}", lost.join(", "))?;
        }
    }
    Ok(u8::from(!lost.is_empty()))
}

fn print_shrinking(out: &mut impl Write, output: Output, row: &Shrinking) -> Result<(), Failure> {
    if output == Output::Json {
        return output::json(out, row);
    }
    let Shrinking { before, after, .. } = row;
    writeln!(
        out,
        "{:<46} faults {:>3} -> {:<2} operations {:>5} -> {:<3} nodes {} -> {} {:>4} plans; found {:>5.1} s, shrunk {:>5.1} s, \
         rendered {:.1} s",
        row.mutant,
        before.faults,
        after.faults,
        before.operations,
        after.operations,
        before.nodes,
        after.nodes,
        row.runs,
        row.found_seconds,
        row.shrunk_seconds,
        row.drawn_seconds
    )?;
    out.flush()?;
    Ok(())
}

impl Arguments {
    fn exam(&self) -> Exam {
        Exam {
            ranges: usize::from(self.ranges),
            seeds_max: None,
            time_max: Duration::from_secs(self.range_seconds),
            jobs: super::jobs(self.jobs),
            scenarios: self.scenarios.clone(),
            without: self.without.iter().map(|word| Ingredient::from(*word)).collect(),
        }
    }
}

fn chosen(only: Option<&str>) -> Result<Vec<&'static Mutant>, Failure> {
    let Some(only) = only else { return Ok(CATALOGUE.iter().collect()) };
    let named: Vec<&Mutant> = CATALOGUE.iter().filter(|mutant| mutant.id.starts_with(only)).collect();
    if named.is_empty() {
        super::check_mutant(Some(only))?;
    }
    Ok(named)
}

/// Examines a mutant at every layer that can find it.
fn examine(
    exam: &Exam,
    only: Option<Stage>,
    simulate: Simulate,
    mutant: &Mutant,
) -> Result<Vec<Row>, Failure> {
    let stages =
        Stage::ALL.into_iter().filter(|stage| stage.sees(mutant) && only.is_none_or(|only| only == *stage));
    let mut rows = Vec::new();
    for stage in stages {
        // Only the simulation has ingredients that can be left out.
        if stage != Stage::Simulation && !exam.without.is_empty() {
            continue;
        }
        rows.push(Row { without: exam.without.clone(), ..exam.hold(simulate, mutant, stage)? });
    }
    Ok(rows)
}

/// Checks `mutant` at its cheapest layer, with the budget of the committed table. The seeds are those of the table's
/// first range, so the result changes only if the code does. Returns no rows if only unit tests find the mutant, or if
/// too few ranges found it to have a budget.
fn check(exam: &Exam, table: &Table, simulate: Simulate, mutant: &Mutant) -> Result<Vec<Row>, Failure> {
    if !Stage::ALL.iter().any(|stage| stage.sees(mutant)) {
        return Ok(Vec::new());
    }
    let Some(committed) = table.cheapest(mutant.id) else {
        let why = format!(
            "{TABLE}: no detection of {} is recorded; run `cargo sim mutants --only {0} --update`",
            mutant.id
        );
        return Err(Failure { code: 1, message: why });
    };
    if !committed.is_reliable() {
        return Ok(Vec::new());
    }
    let within_budget = |ranges| Exam {
        ranges,
        seeds_max: committed.seeds_p90.map(|p90| (p90 * CHECK_FACTOR).max(CHECK_SEEDS_MIN)),
        time_max: CHECK_TIME_MAX,
        ..exam.clone()
    };
    let mut row = within_budget(1).hold(simulate, mutant, committed.stage)?;
    if row.killed == 0 {
        row = within_budget(CHECK_RANGES).hold(simulate, mutant, committed.stage)?;
    }
    Ok(vec![row])
}

fn print(out: &mut impl Write, output: Output, row: &Row) -> Result<(), Failure> {
    if output == Output::Json {
        return output::json(out, row);
    }
    let word = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let seeds = |value: Option<u64>| word(value.map(|value| value.to_string()));
    let time = |value: Option<f64>| word(value.map(|value| format!("{value:.3}")));
    writeln!(
        out,
        "{:<46} {:<10} {:>2} of {:<2} {:<26} {:<21} core-seconds {:>7} / {}",
        row.mutant,
        row.stage.word(),
        row.killed,
        row.ranges,
        row.oracle.as_deref().unwrap_or("SURVIVED"),
        row.states.map_or_else(
            || format!("seeds {:>5} / {}", seeds(row.seeds_median), seeds(row.seeds_p90)),
            |states| format!("states {states:>8}")
        ),
        time(row.core_seconds_median),
        time(row.core_seconds_p90)
    )?;
    out.flush()?;
    Ok(())
}

/// The commit of the sources that are examined.
fn commit() -> String {
    let git = std::process::Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output();
    let text = git.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    text.map_or_else(|| "unknown".to_owned(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_mutant_is_refused_and_a_group_is_chosen_whole() {
        assert!(chosen(Some("kv.nodedup")).unwrap_err().message.contains("kv.no_dedup"));
        assert!(chosen(Some("kv.")).unwrap().iter().all(|mutant| mutant.group == "kv"));
        assert_eq!(chosen(None).unwrap().len(), CATALOGUE.len());
    }
}
