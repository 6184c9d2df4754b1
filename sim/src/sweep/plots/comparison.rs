//! A metric with its confidence interval: against the swept setting if that is a number, and otherwise for each variant.

use eraft_sim_plan::scenario::Override;

use super::chart::{Axis, Chart, GREY, color};
use super::{Measured, label};
use crate::sweep::Variant;
use crate::sweep::row::METRICS;
use crate::sweep::statistics::{Estimate, Statistic};

/// The variants that differ only in the swept setting.
struct Curve {
    others: Vec<Override>,
    name: String,
    /// The value of the setting, and the index of the variant, in ascending order.
    points: Vec<(f64, usize)>,
}

/// Groups the variants by their settings other than `key`. Returns `None` unless each has a number there, and each curve several points.
fn curves_along(key: &str, variants: &[Variant]) -> Option<Vec<Curve>> {
    let mut curves: Vec<Curve> = Vec::new();
    for (number, variant) in variants.iter().enumerate() {
        let swept = variant.overrides.iter().find(|it| it.key() == key)?;
        let value = swept.value.as_float().or(swept.value.as_integer().map(|whole| whole as f64))?;
        let others: Vec<Override> = variant.overrides.iter().filter(|it| *it != swept).cloned().collect();
        if let Some(curve) = curves.iter_mut().find(|curve| curve.others == others) {
            curve.points.push((value, number));
            continue;
        }
        let swept = swept.to_string();
        let names: Vec<String> = if variant.labels.contains(&swept) {
            variant.labels.iter().filter(|label| **label != swept).cloned().collect()
        } else {
            // The variant's own name stands for a single point.
            let differs = |it: &&Override| variants.iter().any(|other| !other.overrides.contains(it));
            others.iter().filter(differs).map(ToString::to_string).collect()
        };
        let name = if names.is_empty() { variant.source.scenario.name.clone() } else { names.join(" ") };
        curves.push(Curve { others, name, points: vec![(value, number)] });
    }
    curves.iter_mut().for_each(|curve| curve.points.sort_by(|one, other| one.0.total_cmp(&other.0)));
    let is_curve = |it: &Curve| it.points.len() > 1 && it.points.windows(2).all(|pair| pair[0].0 < pair[1].0);
    curves.iter().all(is_curve).then_some(curves)
}

/// The numeric setting with the most values, and the curves along it.
fn swept_setting(variants: &[Variant]) -> Option<(String, Vec<Curve>)> {
    let keys = variants.first()?.overrides.iter().map(Override::key);
    let candidates = keys.filter_map(|key| curves_along(&key, variants).map(|curves| (key, curves)));
    candidates.min_by_key(|(_, curves)| curves.len())
}

/// Returns `None` if no run has a value, or if there is nothing to compare.
pub(super) fn plot(measured: &Measured<'_>) -> Option<String> {
    let Measured { metric, variants, samples, warned } = *measured;
    let published_as = |variant: &Variant, wanted: Statistic| {
        variant.published.of(metric).find(|(statistic, _)| *statistic == wanted).map(|(_, value)| value)
    };
    let is_published = |wanted: &Statistic| variants.iter().any(|it| published_as(it, *wanted).is_some());
    let statistic = [Statistic::Median, Statistic::Mean].into_iter().find(is_published);
    if variants.len() < 2 && statistic.is_none() {
        return None;
    }
    let statistic = statistic.unwrap_or(Statistic::Median);
    let estimates: Vec<Option<Estimate>> = samples.iter().map(|sample| sample.estimate(statistic)).collect();
    let published: Vec<Option<f64>> = variants.iter().map(|it| published_as(it, statistic)).collect();
    let ends = |Estimate(value, interval): &Estimate| interval.map_or([*value; 2], <[f64; 2]>::from);
    let ours = estimates.iter().flatten().flat_map(ends);
    ours.clone().next()?;
    let about = METRICS[metric].about;
    let values = Axis::covering(about, ours.chain(published.iter().flatten().copied()))?;

    let mut diamonds = Vec::new();
    // `place` turns a value of the metric into a point.
    let mut draw = |chart: &mut Chart, number: usize, color, mark, place: &dyn Fn(f64) -> (f64, f64)| {
        if let Some(Estimate(value, interval)) = &estimates[number] {
            chart.estimate(color, place(*value), interval.map(|(low, high)| [place(low), place(high)]));
        }
        diamonds.extend(published[number].map(|value| (mark, place(value))));
    };
    let mut chart = if let Some((key, curves)) = swept_setting(variants) {
        let settings = curves.iter().flat_map(|curve| &curve.points).map(|(setting, _)| *setting);
        let mut chart = Chart::new(Axis::covering(&key, settings)?, values, &[]);
        for (series, Curve { name, points, .. }) in curves.iter().enumerate() {
            let add =
                |sum: (usize, usize), (_, it): &(f64, usize)| (sum.0 + warned[*it].0, sum.1 + warned[*it].1);
            let line = points.iter().filter_map(|(x, number)| Some((*x, estimates[*number].as_ref()?.0)));
            chart.curve(series, &label(name, points.iter().fold((0, 0), add)), &[line.collect()]);
            for (x, number) in points {
                draw(&mut chart, *number, color(series), color(series), &|value| (*x, value));
            }
        }
        chart
    } else {
        let names = variants.iter().zip(warned).map(|(variant, warned)| label(&variant.name, *warned));
        let mut chart = Chart::new(values, Axis::of_names(names.collect()), &[]);
        for number in 0..variants.len() {
            draw(&mut chart, number, color(number), GREY, &|value| (value, number as f64));
        }
        chart
    };
    chart.published(statistic.name(), &diamonds);
    chart.note(&format!("Dots: the {} of the runs. Bars: its 95% confidence interval.", statistic.name()));
    Some(chart.svg(about))
}
