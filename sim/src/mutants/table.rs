//! The committed mutation test results: the data in `sim/mutants.toml`, and the last section of `results/DETECTION.md`,
//! which is generated from it.

use std::fmt::Write as _;
use std::path::Path;

use eraft_base::mutants::{CATALOGUE, Layer, Mutant, PRODUCTION_CATALOGUE};
use serde::{Deserialize, Serialize};

use super::shrinking::{self, Shrinking};
use super::{Ingredient, Stage};

/// The heading at which the generated part of the page begins.
const HEADING: &str = "## Results of the mutants\n";
/// The size limit of the table's file, which has one line for each mutant.
const TABLE_BYTES_MAX: usize = 4 << 20;

/// One mutant at one stage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The mutant's id.
    pub mutant: String,
    /// The stage at which it was searched for.
    pub stage: Stage,
    /// Ranges that were searched.
    pub ranges: u64,
    /// Ranges in which it was found.
    pub killed: u64,
    /// The oracle that found it most often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oracle: Option<String>,
    /// Seeds to detection, median over the ranges; missing if half of them found nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds_median: Option<u64>,
    /// Seeds to detection, 90th percentile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds_p90: Option<u64>,
    /// Distinct states to detection, where there are no seeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub states: Option<u64>,
    /// Core-seconds to detection, median.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub core_seconds_median: Option<f64>,
    /// Core-seconds to detection, 90th percentile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub core_seconds_p90: Option<f64>,
    /// Ingredients that were left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<Ingredient>,
    /// Why the mutant survives. It is written by hand, and `--update` keeps it as long as the mutant survives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Row {
    /// An empty row for `mutant` at `stage`.
    pub fn new(mutant: &Mutant, stage: Stage) -> Self {
        Self {
            mutant: mutant.id.to_owned(),
            stage,
            ranges: 0,
            killed: 0,
            oracle: None,
            seeds_median: None,
            seeds_p90: None,
            states: None,
            core_seconds_median: None,
            core_seconds_p90: None,
            without: Vec::new(),
            reason: None,
        }
    }

    /// Whether the mutant was found in at least half of the ranges.
    pub fn is_killed(&self) -> bool {
        self.seeds_median.is_some() || self.states.is_some()
    }

    fn is_about(&self, other: &Row) -> bool {
        (&self.mutant, self.stage, &self.without) == (&other.mutant, other.stage, &other.without)
    }

    /// Whether the mutant was found in at least nine of ten ranges, so that its percentile makes a budget. A model has
    /// one range.
    pub fn is_reliable(&self) -> bool {
        self.seeds_p90.is_some() || self.states.is_some()
    }
}

/// The table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The day of the last update, `2026-11-21`.
    pub date: String,
    /// The commit that was examined.
    pub commit: String,
    /// The rows, by mutant in the order of the catalogue, then by stage.
    #[serde(default)]
    pub rows: Vec<Row>,
    /// What the first failing runs shrank to, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shrinkings: Vec<Shrinking>,
}

/// Why a table cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TableError(pub String);

impl Table {
    /// Reads the table from `path`; returns an empty one if there is no such file.
    pub fn read(path: &Path) -> Result<Self, TableError> {
        let named = |error: String| TableError(format!("{}: {error}", path.display()));
        match std::fs::File::open(path)
            .and_then(|file| eraft_base::untrusted::read_text(file, TABLE_BYTES_MAX))
        {
            Ok(text) => toml::from_str(&text).map_err(|error| named(error.to_string().replace('\n', " "))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(named(error.to_string())),
        }
    }

    /// Writes the table to `path`, each row on a line.
    pub fn write(&self, path: &Path) -> Result<(), TableError> {
        let named = |error: String| TableError(format!("{}: {error}", path.display()));
        let mut text = format!(
            "# Written by `cargo sim mutants --update`: mutation test results. Edit only `reason`.\n\
             date = {:?}\ncommit = {:?}\n",
            self.date, self.commit
        );
        add_lines(&mut text, "rows", &self.rows)
            .and_then(|()| add_lines(&mut text, "shrinkings", &self.shrinkings))
            .map_err(|error| named(error.to_string()))?;
        std::fs::write(path, text).map_err(|error| named(error.to_string()))
    }

    /// Replaces the row with the same mutant, stage and ingredients by `row`.
    pub fn take(&mut self, mut row: Row) {
        match self.rows.iter_mut().find(|other| other.is_about(&row)) {
            Some(old) => {
                let survives = !row.is_killed();
                row.reason = row.reason.or_else(|| old.reason.take()).filter(|_| survives);
                *old = row;
            }
            None => self.rows.push(row),
        }
        let place = |row: &Row| {
            let number = CATALOGUE.iter().position(|mutant| mutant.id == row.mutant);
            (row.without.clone(), number.unwrap_or(usize::MAX), row.stage)
        };
        let is_seen = |row: &Row| CATALOGUE.iter().any(|it| it.id == row.mutant && row.stage.sees(it));
        self.rows.retain(is_seen);
        self.rows.sort_by_key(place);
    }

    /// Replaces the shrinking result of the same mutant by `row`.
    pub fn take_shrinking(&mut self, row: Shrinking) {
        shrinking::take(&mut self.shrinkings, row);
    }

    /// The rows of `mutant` with all ingredients.
    pub fn rows_of<'a>(&'a self, mutant: &'a str) -> impl Iterator<Item = &'a Row> {
        self.rows.iter().filter(move |row| row.mutant == mutant && row.without.is_empty())
    }

    /// The row of the stage at which `mutant` is found reliably at the least cost, or else of any stage at which it is
    /// found.
    pub fn cheapest<'a>(&'a self, mutant: &'a str) -> Option<&'a Row> {
        let cost = |row: &&Row| {
            let seconds = row.core_seconds_p90.or(row.core_seconds_median).unwrap_or(f64::MAX);
            (!row.is_reliable(), seconds)
        };
        self.rows_of(mutant).filter(|row| row.killed > 0).min_by(|left, right| {
            let ((left, left_seconds), (right, right_seconds)) = (cost(left), cost(right));
            left.cmp(&right).then(left_seconds.total_cmp(&right_seconds))
        })
    }

    /// Returns `page` with the summary and the surviving mutants as its last section, in place of an earlier such section.
    pub fn updated_page(&self, page: &str) -> String {
        let kept = page.split_once(HEADING).map_or(page, |(before, _)| before);
        let (date, summary, survivors) = (&self.date, self.summary(), self.survivors());
        format!(
            "{kept}{HEADING}\nWritten by `cargo sim mutants --update` on {date}.\n\n{summary}\n\n\
             These mutants survive the seeded searches and the models:\n\n{survivors}"
        )
    }

    /// The table as a page in Markdown.
    pub fn markdown(&self) -> String {
        let mut text = self.updated_page("");
        text += "\n## Results\n\n";
        text += "| mutant | layer | found in | by | seeds | core-seconds |\n|---|---|---|---|---|---|\n";
        for row in self.rows.iter().filter(|row| row.without.is_empty()) {
            text += &line(row);
        }
        if !self.shrinkings.is_empty() {
            text += &shrinking::markdown(&self.shrinkings);
        }
        for ingredient in Ingredient::ALL {
            let rows: Vec<&Row> = self.rows.iter().filter(|row| row.without == [ingredient]).collect();
            if rows.is_empty() {
                continue;
            }
            let _ = write!(
                text,
                "\n## Without {}\n\n{}\n\n| mutant | seeds with it | seeds without it | found in |\n|---|---|---|---|\n",
                ingredient.word(),
                self.worth(&rows)
            );
            for row in rows {
                let with = self
                    .with_all(row)
                    .map_or_else(|| "?".to_owned(), |with| pair(with.seeds_median, with.seeds_p90));
                let without = pair(row.seeds_median, row.seeds_p90);
                let _ = writeln!(
                    text,
                    "| {} | {with} | {without} | {} of {} |",
                    row.mutant, row.killed, row.ranges
                );
            }
        }
        text
    }

    /// The row of the same mutant at the same stage with all ingredients.
    fn with_all<'a>(&'a self, row: &'a Row) -> Option<&'a Row> {
        self.rows_of(&row.mutant).find(|other| other.stage == row.stage)
    }

    /// Summarizes how detection changes without the feature that these rows disable.
    fn worth(&self, rows: &[&Row]) -> String {
        let never = rows.iter().filter(|row| !row.is_killed()).count();
        let ratio = |row: &&Row| {
            let seeds = |row: &Row| row.seeds_median.map(|seeds| seeds.max(1) as f64);
            Some((seeds(row)? / seeds(self.with_all(row)?)?).ln())
        };
        let logarithms: Vec<f64> = rows.iter().filter_map(ratio).collect();
        let mean = (logarithms.iter().sum::<f64>() / logarithms.len().max(1) as f64).exp();
        format!(
            "Undetected without this feature: {never} of {} mutants. The {} that are detected both with and without \
             it need {mean:.1} times as many seeds (geometric mean).",
            rows.len(),
            logarithms.len(),
        )
    }

    /// One sentence: how many are killed, and how soon.
    pub fn summary(&self) -> String {
        let best = |mutant: &Mutant| self.rows_of(mutant.id).filter_map(|row| row.seeds_median).min();
        let mut seeds: Vec<u64> = CATALOGUE.iter().filter_map(best).collect();
        seeds.sort_unstable();
        let within = seeds.iter().filter(|seeds| **seeds <= 500).count();
        let is_killed = |mutant: &&Mutant| self.rows_of(mutant.id).any(Row::is_killed);
        let killed = CATALOGUE.iter().filter(is_killed).count();
        let of_units = CATALOGUE.iter().filter(|mutant| mutant.layers == [Layer::Unit]).count();
        format!(
            "The three layers kill {killed} of {} mutants, {} of them by a seeded search. At each mutant's best layer, the \
             median number of seeds needed is {}, and {within} are killed within 500 seeds. Unit tests kill another {of_units}. \
             The catalogue has {} more for the simulation of the production build.",
            CATALOGUE.len(),
            seeds.len(),
            crate::quantiles::percentile(&seeds, 50).unwrap_or(0),
            PRODUCTION_CATALOGUE.len(),
        )
    }

    fn survivors(&self) -> String {
        let mut text = String::new();
        for mutant in CATALOGUE {
            if self.rows_of(mutant.id).any(Row::is_killed) {
                continue;
            }
            let reason = self.rows_of(mutant.id).find_map(|row| row.reason.clone());
            let is_unit = mutant.layers == [Layer::Unit];
            let reason = match (reason, is_unit) {
                (Some(reason), _) => reason,
                (None, true) => "killed by unit tests".to_owned(),
                (None, false) => "no reason written yet".to_owned(),
            };
            let _ = writeln!(text, "- {}: {reason}", mutant.id);
        }
        if text.is_empty() { "None.\n".to_owned() } else { text }
    }
}

/// Adds the list `name`.
fn add_lines(text: &mut String, name: &str, rows: &[impl Serialize]) -> Result<(), toml::ser::Error> {
    *text += &format!("\n{name} = [\n");
    for row in rows {
        *text += "  ";
        row.serialize(toml::ser::ValueSerializer::new(text))?;
        *text += ",\n";
    }
    *text += "]\n";
    Ok(())
}

fn pair<T: std::fmt::Display>(median: Option<T>, p90: Option<T>) -> String {
    let word = |value: Option<T>| value.map_or_else(|| "–".to_owned(), |value| value.to_string());
    format!("{} / {}", word(median), word(p90))
}

fn line(row: &Row) -> String {
    format!(
        "| {} | {} | {} of {} | {} | {} | {} |\n",
        row.mutant,
        row.stage.word(),
        row.killed,
        row.ranges,
        row.oracle.as_deref().unwrap_or("–"),
        row.states.map_or_else(|| pair(row.seeds_median, row.seeds_p90), |states| format!("{states} states")),
        pair(row.core_seconds_median, row.core_seconds_p90)
    )
}
