//! The plots of a sweep, as standalone SVG files.

mod chart;
mod comparison;
mod distribution;
pub(crate) mod over_time;

use super::Variant;
use super::row::{METRICS, Row};
use super::statistics::Sample;

/// A plot, and the name of its file without the extension.
pub(crate) struct Plot {
    pub name: String,
    /// `None` if the sweep has nothing to draw.
    pub svg: Option<String>,
}

/// All plots of a sweep.
pub(crate) struct Plots {
    pub over_time: [Plot; 2],
    /// For each of [`METRICS`], the comparison of the variants and the distributions.
    pub of_metrics: Vec<[Plot; 2]>,
}

impl Plots {
    pub fn of(variants: &[Variant], rows: &[Row]) -> Self {
        let warned: Vec<(usize, usize)> =
            (0..variants.len()).map(|number| warned_runs(rows, number)).collect();
        let of_metric = |metric: usize| {
            let samples: Vec<Sample> = (0..variants.len()).map(|it| Sample::of(rows, it, metric)).collect();
            let measured = Measured { metric, variants, samples: &samples, warned: &warned };
            let name = METRICS[metric].name;
            [
                Plot { name: format!("{name}_by_variant"), svg: comparison::plot(&measured) },
                Plot { name: name.to_owned(), svg: distribution::plot(&measured) },
            ]
        };
        Self {
            over_time: over_time::plots(variants, rows, &warned),
            of_metrics: (0..METRICS.len()).map(of_metric).collect(),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Plot> {
        self.over_time.iter().chain(self.of_metrics.iter().flatten())
    }
}

/// One metric of all variants.
struct Measured<'a> {
    metric: usize,
    variants: &'a [Variant],
    samples: &'a [Sample],
    warned: &'a [(usize, usize)],
}

/// The runs of a variant that have a warning, and all of its runs.
fn warned_runs(rows: &[Row], variant: usize) -> (usize, usize) {
    let runs = || rows.iter().filter(|row| row.variant == variant);
    (runs().filter(|row| row.warning.is_some()).count(), runs().count())
}

/// An SVG file is used without the page, and must not show a run that was cut off as an ordinary one.
fn label(name: &str, (warned, runs): (usize, usize)) -> String {
    if warned == 0 { name.to_owned() } else { format!("{name} (warnings in {warned} of {runs} runs)") }
}
