//! The cumulative distribution of a metric over the runs of each variant.

use super::chart::{Axis, Chart, Point, color};
use super::{Measured, label};
use crate::sweep::row::METRICS;

/// A curve has at most this many steps, so that the page does not grow with the number of runs.
const STEPS_MAX: usize = 500;

/// Returns `None` if no run has a value.
pub(super) fn plot(measured: &Measured<'_>) -> Option<String> {
    let Measured { metric, variants, samples, warned } = *measured;
    let ours = samples.iter().flat_map(|sample| sample.0.iter().copied());
    ours.clone().next()?;
    let mut published = Vec::new();
    for (number, variant) in variants.iter().enumerate() {
        for (statistic, value) in variant.published.of(metric) {
            published.extend(statistic.permille().map(|rank| (color(number), (value, rank as f64 / 10.0))));
        }
    }
    let about = METRICS[metric].about;
    let x = Axis::covering(about, ours.chain(published.iter().map(|(_, (value, _))| *value)))?;
    let mut chart = Chart::new(x, Axis::percent("runs with at most this value"), &[]);
    for (number, (variant, sample)) in variants.iter().zip(samples).enumerate() {
        chart.curve(number, &label(&variant.name, warned[number]), &[staircase(&sample.0)]);
    }
    chart.published("percentiles", &published);
    Some(chart.svg(about))
}

fn staircase(sorted: &[f64]) -> Vec<Point> {
    let steps = sorted.len().min(STEPS_MAX);
    let mut points = Vec::from_iter(sorted.first().map(|first| (*first, 0.0)));
    let mut percent = 0.0;
    for count in (1..=steps).map(|step| step * sorted.len() / steps) {
        points.push((sorted[count - 1], percent));
        percent = 100.0 * count as f64 / sorted.len() as f64;
        points.push((sorted[count - 1], percent));
    }
    points
}
