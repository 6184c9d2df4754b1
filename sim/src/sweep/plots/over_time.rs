//! Goodput and latency over time, with the faults marked.

use std::collections::BTreeMap;

use super::chart::{Axis, Chart, Point, Span, color};
use super::{Plot, label};
use crate::sweep::Variant;
use crate::sweep::course::{Interval, Mark};
use crate::sweep::row::Row;
use crate::sweep::table;

/// More faults than this would push the plot out of view.
const SPANS_MAX: usize = 10;

/// One value of an interval, over the runs of a variant.
#[derive(Clone, Copy)]
struct Spread {
    sum: f64,
    runs: u32,
    low: f64,
    high: f64,
}

impl Spread {
    fn mean(&self) -> f64 {
        self.sum / f64::from(self.runs)
    }
}

/// A value by the number of its interval.
type Series = BTreeMap<u64, Spread>;

/// The courses of all runs of a variant.
#[derive(Default)]
struct Courses {
    interval_s: f64,
    started: Series,
    acknowledged: Series,
    failed: Series,
    p99_ms: Series,
}

impl Courses {
    fn of(variant: &Variant, number: usize, rows: &[Row]) -> Self {
        fn add(series: &mut Series, interval: u64, value: f64) {
            let spread =
                series.entry(interval).or_insert(Spread { sum: 0.0, runs: 0, low: value, high: value });
            spread.sum += value;
            spread.runs += 1;
            spread.low = spread.low.min(value);
            spread.high = spread.high.max(value);
        }
        let interval_s = variant.interval_ms as f64 / 1e3;
        let mut all = Self { interval_s, ..Self::default() };
        for course in rows.iter().filter(|row| row.variant == number).map(|row| &row.course) {
            for (at, Interval(started, acknowledged, failed, p99_ms)) in
                (course.first..).zip(&course.intervals)
            {
                add(&mut all.started, at, f64::from(*started) / interval_s);
                add(&mut all.acknowledged, at, f64::from(*acknowledged) / interval_s);
                add(&mut all.failed, at, f64::from(*failed) / interval_s);
                p99_ms.iter().for_each(|ms| add(&mut all.p99_ms, at, f64::from(*ms)));
            }
        }
        all
    }

    /// The runs of consecutive intervals of `series`, each value at the middle of its interval.
    fn parts(&self, series: &Series) -> Vec<Vec<(f64, Spread)>> {
        let values: Vec<(&u64, &Spread)> = series.iter().collect();
        let timed = |(at, spread): &(&u64, &Spread)| ((**at as f64 + 0.5) * self.interval_s, **spread);
        values
            .chunk_by(|one, next| one.0 + 1 == *next.0)
            .map(|part| part.iter().map(timed).collect())
            .collect()
    }
}

/// The faults of all variants. A fault that fires at other times in other runs spans all of them.
fn spans(variants: &[Variant], rows: &[Row]) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for number in 0..variants.len() {
        let runs: Vec<&Row> = rows.iter().filter(|row| row.variant == number).collect();
        let mut by_id: BTreeMap<&str, Span> = BTreeMap::new();
        // Random faults have nothing in common between runs.
        let is_shown = |mark: &&Mark| !mark.is_random || runs.len() == 1;
        for mark in runs.iter().flat_map(|row| &row.course.marks).filter(is_shown) {
            let [from, to] = [mark.from_ms, mark.to_ms].map(|ms| ms as f64 / 1e3);
            let span = by_id.entry(&mark.id).or_insert_with(|| Span { label: mark.label.clone(), from, to });
            span.from = span.from.min(from);
            span.to = span.to.max(to);
        }
        for span in by_id.into_values() {
            // Timers fire up to a millisecond late.
            let is_near = |one: f64, other: f64| (one - other).abs() < 0.005;
            let is_same =
                |it: &Span| it.label == span.label && is_near(it.from, span.from) && is_near(it.to, span.to);
            if !spans.iter().any(is_same) {
                spans.push(span);
            }
        }
    }
    spans.sort_by(|one, other| one.from.total_cmp(&other.from));
    spans
}

pub(super) fn plots(variants: &[Variant], rows: &[Row], warned: &[(usize, usize)]) -> [Plot; 2] {
    let courses: Vec<Courses> =
        variants.iter().enumerate().map(|(number, it)| Courses::of(it, number, rows)).collect();
    let spans = spans(variants, rows);
    let plot = |about: &str, series_of: fn(&Courses) -> &Series, is_rate: bool| {
        let times = courses.iter().flat_map(|it| it.started.keys().map(|at| (*at as f64, it.interval_s)));
        let first = times.clone().map(|(at, length)| at * length).reduce(f64::min)?;
        let last = times.map(|(at, length)| (at + 1.0) * length).reduce(f64::max)?;
        let values = courses.iter().flat_map(|it| series_of(it).values()).flat_map(|it| [it.low, it.high]);
        let y = if is_rate {
            let offered = courses.iter().flat_map(|it| it.started.values()).map(Spread::mean);
            Axis::linear(about, 0.0, values.chain(offered).reduce(f64::max)?, true)
        } else {
            Axis::covering(about, values)?
        };
        let x = Axis::linear("simulated time (s)", first, last, false);
        let mut chart = Chart::new(x, y, &spans[..spans.len().min(SPANS_MAX)]);
        let means = |part: &Vec<(f64, Spread)>| -> Vec<Point> {
            part.iter().map(|(at, it)| (*at, it.mean())).collect()
        };
        for (number, (variant, course)) in variants.iter().zip(&courses).enumerate() {
            let parts = course.parts(series_of(course));
            for part in &parts {
                let highs = part.iter().map(|(at, it)| (*at, it.high));
                chart.area(color(number), highs.chain(part.iter().rev().map(|(at, it)| (*at, it.low))));
            }
            if is_rate && variant.is_open_loop {
                course.parts(&course.started).iter().for_each(|part| chart.line(color(number), means(part)));
            }
            chart.curve(
                number,
                &label(&variant.name, warned[number]),
                &Vec::from_iter(parts.iter().map(means)),
            );
        }
        let has_offered = is_rate && variants.iter().any(|it| it.is_open_loop);
        let offered = if has_offered { " Thin lines: the offered load." } else { "" };
        chart.note(&format!("Curves: the mean of the runs. Bands: their range.{offered}"));
        if spans.len() > SPANS_MAX {
            chart.note(&format!("Only the first {SPANS_MAX} faults are marked."));
        }
        Some(chart.svg(about))
    };
    [
        Plot {
            name: "goodput_over_time".to_owned(),
            svg: plot("goodput (operations per second)", |it| &it.acknowledged, true),
        },
        Plot { name: "latency_over_time".to_owned(), svg: plot("p99 latency (ms)", |it| &it.p99_ms, false) },
    ]
}

/// The values of the plots, with one line for each variant and interval.
pub(crate) fn csv(variants: &[Variant], rows: &[Row]) -> String {
    let header = [
        "variant",
        "from_ms",
        "runs",
        "offered",
        "goodput",
        "goodput_min",
        "goodput_max",
        "failed",
        "latency_p99_ms",
    ];
    let mut lines = vec![header.map(Into::into).to_vec()];
    for (number, variant) in variants.iter().enumerate() {
        let courses = Courses::of(variant, number, rows);
        for (at, goodput) in &courses.acknowledged {
            let mean = |series: &Series| series.get(at).map(Spread::mean);
            let values = [
                mean(&courses.started),
                Some(goodput.mean()),
                Some(goodput.low),
                Some(goodput.high),
                mean(&courses.failed),
                mean(&courses.p99_ms),
            ];
            let place =
                [variant.name.as_str().into(), (at * variant.interval_ms).into(), goodput.runs.into()];
            let values = values.map(|value| value.map(|it| (it * 1e3).round() / 1e3).into());
            lines.push(place.into_iter().chain(values).collect());
        }
    }
    table::csv(lines)
}
