//! Sweeps: the variants of a scenario, each run under the same seeds and measured.

mod course;
pub(crate) mod files;
pub(crate) mod journal;
pub(crate) mod page;
pub(crate) mod plots;
pub(crate) mod published;
pub(crate) mod row;
pub(crate) mod statistics;
mod table;
mod warnings;

use std::collections::BTreeSet;

use eraft_sim_plan::scenario::{Override, Scenario, VariantTable};

use crate::fuzz::Source;
use published::Published;

/// More variants than this are almost certainly a mistake, and no table or plot could show them.
const VARIANTS_MAX: usize = 1_000;

/// A scenario with one combination of the swept settings.
pub(crate) struct Variant {
    pub name: String,
    /// The parts of its name: that of the written variant, and one for each `--vary`.
    labels: Vec<String>,
    pub overrides: Vec<Override>,
    pub source: Source,
    published: Published,
    /// The length of the intervals of its plots over time.
    interval_ms: u64,
    /// The earliest start of the measured period.
    measure_from: std::time::Duration,
    is_open_loop: bool,
}

impl Source {
    /// Returns this scenario with `overrides`. An error names them instead of a line, because the file does not have them.
    pub(crate) fn with(&self, overrides: &[Override]) -> Result<Self, String> {
        if overrides.is_empty() {
            return Ok(self.clone());
        }
        let text = Override::apply_all(overrides, &self.text)
            .map_err(|why| format!("{}: cannot set {why}", self.file))?;
        let scenario = Scenario::parse(&self.file, &text).map_err(|error| {
            format!("{} with {}: {}: {}", self.file, listed(overrides), error.key, error.message)
        })?;
        Ok(Self { file: self.file.clone(), text, scenario })
    }
}

fn listed(overrides: &[Override]) -> String {
    overrides.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

impl Variant {
    /// Combines each variant of the table `[sweep]` with one value of each list in `varied`. `fixed` applies to all.
    pub fn all(source: &Source, fixed: &[Override], varied: &[Vec<Override>]) -> Result<Vec<Self>, String> {
        let tables = &source.scenario.sweep.variants;
        let count = varied.iter().fold(tables.len().max(1), |count, list| count.saturating_mul(list.len()));
        if !(1..=VARIANTS_MAX).contains(&count) {
            return Err(format!(
                "the sweep has {count} variants, but needs 1 to {VARIANTS_MAX}; check the lists of --vary"
            ));
        }
        let unnamed = [VariantTable::default()];
        let written = if tables.is_empty() { &unnamed[..] } else { tables };
        let mut combinations: Vec<(Vec<String>, Vec<Override>, Published)> = Vec::new();
        for (index, table @ VariantTable { name, set, .. }) in written.iter().enumerate() {
            let published =
                table.published(index, &source.file, &source.text).map_err(|error| error.to_string())?;
            let own = Override::all_in(set);
            let label = name.clone().unwrap_or_else(|| listed(&own));
            combinations.push((
                Vec::from_iter((!label.is_empty()).then_some(label)),
                [&own, fixed].concat(),
                published,
            ));
        }
        for list in varied {
            for (labels, overrides, published) in std::mem::take(&mut combinations) {
                for it in list {
                    let labels = [labels.clone(), vec![it.to_string()]].concat();
                    combinations.push((
                        labels,
                        [overrides.clone(), vec![it.clone()]].concat(),
                        published.clone(),
                    ));
                }
            }
        }
        let mut variants: Vec<Variant> = Vec::new();
        for (labels, overrides, published) in combinations {
            let name = if labels.is_empty() { source.scenario.name.clone() } else { labels.join(" ") };
            if variants.iter().any(|other| other.name == name) {
                return Err(format!(
                    "{}: two variants are named `{name}`; remove or rename one",
                    source.file
                ));
            }
            // Otherwise the name would claim a value that the variant does not have.
            let mut keys = BTreeSet::new();
            if let Some(twice) = overrides.iter().flat_map(Override::leaves).find(|it| !keys.insert(it.key()))
            {
                let key = twice.key();
                return Err(format!(
                    "the variant `{name}` sets {key} twice; set it in only one of the file's variants, --set and --vary"
                ));
            }
            // Published values describe a variant as the file has it, so they do not apply once --set or --vary has changed it.
            let settings = |overrides: &[Override]| {
                Override::apply_all(overrides, &source.text).ok()?.parse::<toml::Table>().ok()
            };
            let is_as_written =
                settings(&overrides) == settings(&overrides[..overrides.len() - fixed.len() - varied.len()]);
            let published = if is_as_written { published } else { Published::default() };
            let source = source.with(&overrides).map_err(|why| match tables.is_empty() {
                true => why,
                false => format!("the variant `{name}`: {why}"),
            })?;
            let model = &source.scenario.model;
            variants.push(Variant {
                interval_ms: course::interval_ms(&source.scenario),
                is_open_loop: model.arrivals_per_second.is_some(),
                published,
                measure_from: model.measure_from,
                name,
                labels,
                overrides,
                source,
            });
        }
        Ok(variants)
    }
}
