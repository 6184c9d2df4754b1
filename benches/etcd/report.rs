//! The table of results.

use std::collections::BTreeMap;
use std::time::Duration;

use super::load::{Kind, Load, Sample};

/// The name of the floor, which is the last system if it is measured.
pub const FLOOR: &str = "floor";

/// The samples of all systems, for each kind of operation and each load.
pub struct Results {
    names: Vec<String>,
    samples: BTreeMap<(Kind, Load), Vec<Vec<Sample>>>,
}

impl Results {
    /// For the systems with these names. The others are compared with the first one.
    pub fn new(names: Vec<String>) -> Self {
        Self { names, samples: BTreeMap::new() }
    }

    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Adds a sample of the system at `place`.
    pub fn add(&mut self, kind: Kind, load: Load, place: usize, sample: Sample) {
        let none = || self.names.iter().map(|_| Vec::new()).collect();
        self.samples.entry((kind, load)).or_insert_with(none)[place].push(sample);
    }
}

/// `sorted` must not be empty, and `share` must be below 1.
pub fn quantile<T: Copy>(sorted: &[T], share: f64) -> T {
    sorted[(sorted.len() as f64 * share) as usize]
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    quantile(&values, 0.5)
}

fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// Formats the median of `ratios`, and their range.
pub fn spread(ratios: Vec<f64>) -> String {
    let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    let most = ratios.iter().copied().fold(0.0, f64::max);
    format!("{:.2} ({least:.2}-{most:.2})", median(ratios))
}

/// Prints the median of all rounds, and the ratios to the first system in the same round: median, least and most. Also
/// prints the median ratio to the floor.
pub fn print(results: &Results) {
    println!(
        "{:<27} {:>8} {:>8} {:>8} {:>8} {:>17} {:>8} {:>9} {:>17} {:>9} {:>9} {:>8}",
        "",
        "ops/s",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "ops/s ratio",
        "of floor",
        "p99 ratio",
        "p99.9 ratio",
        "client us",
        "server us",
        "peak MiB"
    );
    for ((kind, load), systems) in &results.samples {
        let kind = if *kind == Kind::Put { "put" } else { "get" };
        let measured = || results.names.iter().zip(systems).filter(|(_, samples)| !samples.is_empty());
        let floor = measured().find(|(name, _)| *name == FLOOR).map(|(_, samples)| samples);
        for (name, samples) in measured() {
            let of_floor = floor.map(|floor| {
                median(
                    samples.iter().zip(floor).map(|(own, floor)| own.per_second / floor.per_second).collect(),
                )
            });
            let of = |value: &dyn Fn(&Sample) -> f64| median(samples.iter().map(value).collect());
            let ratios = |value: &dyn Fn(&Sample) -> f64| -> Vec<f64> {
                samples.iter().zip(&systems[0]).map(|(own, first)| value(own) / value(first)).collect()
            };
            println!(
                "{:<16} {:<10} {:>8.0} {:>8.2} {:>8.2} {:>8.2} {:>17} {:>8} {:>9.2} {:>17} {:>9.1} {:>9.1} {:>8.0}",
                format!("{kind} {load}"),
                name,
                of(&|sample| sample.per_second),
                of(&|sample| seconds(sample.p50) * 1e3),
                of(&|sample| seconds(sample.p99) * 1e3),
                of(&|sample| seconds(sample.p999) * 1e3),
                spread(ratios(&|sample| sample.per_second)),
                of_floor.map_or("-".to_owned(), |ratio| format!("{ratio:.2}")),
                median(ratios(&|sample| seconds(sample.p99))),
                spread(ratios(&|sample| seconds(sample.p999))),
                of(&|sample| seconds(sample.own) * 1e6),
                of(&|sample| seconds(sample.servers) * 1e6),
                of(&|sample| sample.peak_bytes as f64 / f64::from(1 << 20)),
            );
        }
    }
}
