//! Values from the literature, which a sweep shows beside its own.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::Variant;
use super::row::{METRICS, Row, metric_named};
use super::statistics::{Sample, Statistic, rounded};

/// The table `published` of a variant, by the names of the metrics.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "BTreeMap<String, BTreeMap<Statistic, f64>>")]
pub(crate) struct Published(BTreeMap<usize, BTreeMap<Statistic, f64>>);

impl TryFrom<BTreeMap<String, BTreeMap<Statistic, f64>>> for Published {
    type Error = String;

    fn try_from(written: BTreeMap<String, BTreeMap<Statistic, f64>>) -> Result<Self, String> {
        const VALUE_MAX: f64 = 1e15;
        let mut by_index = BTreeMap::new();
        for (name, values) in written {
            if let Some(value) = values.values().find(|value| !(0.0..=VALUE_MAX).contains(*value)) {
                return Err(format!(
                    "the published {name} is {value}; write a number from 0 to {VALUE_MAX:e}"
                ));
            }
            by_index.insert(metric_named(&name)?, values);
        }
        Ok(Self(by_index))
    }
}

impl Published {
    pub fn of(&self, metric: usize) -> impl Iterator<Item = (Statistic, f64)> + '_ {
        self.0.get(&metric).into_iter().flatten().map(|(statistic, value)| (*statistic, *value))
    }
}

pub(crate) const HEADER: [&str; 6] = ["variant", "metric", "statistic", "published", "ours", "ratio"];

/// One line under [`HEADER`] for each published value.
pub(crate) fn comparison(variants: &[Variant], rows: &[Row]) -> Vec<Vec<String>> {
    let mut lines = Vec::new();
    for (number, variant) in variants.iter().enumerate() {
        for (metric, values) in &variant.published.0 {
            let sample = Sample::of(rows, number, *metric);
            for (statistic, published) in values {
                let ours = sample.estimate(*statistic);
                let ratio = ours.as_ref().filter(|_| *published > 0.0).map(|ours| ours.0 / published);
                let runs = sample.0.len();
                let is_beyond_runs =
                    statistic.permille().is_some_and(|it| it < 1_000 && runs * (1_000 - it) < 1_000);
                let caveat = if is_beyond_runs { format!(" (too few runs: {runs})") } else { String::new() };
                lines.push(vec![
                    variant.name.clone(),
                    METRICS[*metric].name.to_owned(),
                    statistic.name().to_owned(),
                    rounded(*published),
                    ours.map_or("-".to_owned(), |ours| format!("{ours}{caveat}")),
                    ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}")),
                ]);
            }
        }
    }
    lines
}
