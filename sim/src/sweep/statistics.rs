//! Summaries of one metric over the runs of a variant.

use serde::Deserialize;

use super::row::Row;
use crate::quantiles::{percentile, quantile};

/// The standard normal quantile of a two-sided 95% interval.
const Z: f64 = 1.96;
/// No two order statistics of fewer values enclose their median with 95% confidence.
const RUNS_MIN: usize = 6;

/// A summary of the runs of a variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Statistic {
    Median,
    Mean,
    P90,
    P99,
    P999,
    Max,
}

impl Statistic {
    pub fn name(self) -> &'static str {
        match self {
            Self::Median => "median",
            Self::Mean => "mean",
            Self::P90 => "p90",
            Self::P99 => "p99",
            Self::P999 => "p99.9",
            Self::Max => "max",
        }
    }

    /// The share of the runs with at most this value. The mean has none.
    pub fn permille(self) -> Option<usize> {
        match self {
            Self::Median => Some(500),
            Self::Mean => None,
            Self::P90 => Some(900),
            Self::P99 => Some(990),
            Self::P999 => Some(999),
            Self::Max => Some(1_000),
        }
    }
}

/// The values of one metric, in ascending order.
pub(crate) struct Sample(pub Vec<f64>);

/// An estimate, and its 95% confidence interval if there are enough runs.
#[derive(Debug, PartialEq)]
pub(crate) struct Estimate(pub f64, pub Option<(f64, f64)>);

impl Sample {
    pub fn of(rows: &[Row], variant: usize, metric: usize) -> Self {
        let of_variant = rows.iter().filter(|row| row.variant == variant);
        let mut values: Vec<f64> = of_variant.filter_map(|row| *row.metrics.get(metric)?).collect();
        values.sort_by(f64::total_cmp);
        Self(values)
    }

    /// The interval lies between two order statistics, so it assumes nothing about the distribution.
    pub fn median(&self) -> Option<Estimate> {
        let (values, count) = (&self.0, self.0.len());
        let rank = rank_of_interval(count);

        let interval = (count >= RUNS_MIN).then(|| (values[rank - 1], values[count - rank]));
        let median = (values.get(count.checked_sub(1)? / 2)? + values[count / 2]) / 2.0;
        Some(Estimate(median, interval))
    }

    /// The interval is Student's. Its quantile is the Cornish-Fisher expansion, which errs by less than 1% from `RUNS_MIN` on.
    pub fn mean(&self) -> Option<Estimate> {
        let count = self.0.len() as f64;
        let mean = self.0.first().map(|_| self.0.iter().sum::<f64>() / count)?;
        let freedom = count - 1.0;
        let variance = self.0.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / freedom;
        let quantile = Z
            + (Z.powi(3) + Z) / (4.0 * freedom)
            + (5.0 * Z.powi(5) + 16.0 * Z.powi(3) + 3.0 * Z) / (96.0 * freedom.powi(2));
        let margin = quantile * (variance / count).sqrt();
        // No metric is negative.
        Some(Estimate(mean, (self.0.len() >= RUNS_MIN).then_some(((mean - margin).max(0.0), mean + margin))))
    }

    /// Only the median and the mean have an interval.
    pub fn estimate(&self, statistic: Statistic) -> Option<Estimate> {
        match statistic {
            Statistic::Median => self.median(),
            Statistic::Mean => self.mean(),
            _ => Some(Estimate(quantile(&self.0, statistic.permille()?)?, None)),
        }
    }

    /// The cells under [`HEADER`].
    pub fn cells(&self) -> [String; 5] {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let [median, mean] = [self.median(), self.mean()].map(|it| or_dash(it.map(|it| it.to_string())));
        let [p99, max] = [99, 100].map(|percent| or_dash(percentile(&self.0, percent).map(rounded)));
        [self.0.len().to_string(), median, mean, p99, max]
    }
}

/// The highest rank such that the true median lies below the value of that rank with a probability of at most 2.5%. The number of values
/// below the median is binomial. Its probabilities are computed as logarithms, because they underflow for a thousand runs.
fn rank_of_interval(count: usize) -> usize {
    let (mut logarithm, mut tail) = (-(count as f64) * std::f64::consts::LN_2, 0.0);
    let exceeds = |below: &usize| {
        tail += logarithm.exp();
        logarithm += ((count - below) as f64 / (below + 1) as f64).ln();
        tail > 0.025
    };
    (0..count).find(exceeds).unwrap_or(0)
}

pub(crate) const HEADER: [&str; 5] = ["runs", "median [95% CI]", "mean [95% CI]", "p99", "max"];

/// At least three significant digits, and no exponent.
pub(crate) fn rounded(value: f64) -> String {
    let decimals = if value.fract() == 0.0 {
        0
    } else {
        [100.0, 10.0, 1.0].iter().filter(|bound| value < **bound).count()
    };
    format!("{value:.decimals$}")
}

impl std::fmt::Display for Estimate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&rounded(self.0))?;
        self.1.map_or(Ok(()), |(low, high)| write!(f, " [{}, {}]", rounded(low), rounded(high)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(count: u32) -> Sample {
        Sample((1..=count).map(f64::from).collect())
    }

    /// The expected values are those of the binomial distribution, and of Student's with 9 degrees of freedom.
    #[test]
    fn intervals_agree_with_the_tables() {
        assert_eq!(sample(100).median(), Some(Estimate(50.5, Some((40.0, 61.0)))));
        assert_eq!(sample(10).median(), Some(Estimate(5.5, Some((2.0, 9.0)))));
        assert_eq!(sample(6).median(), Some(Estimate(3.5, Some((1.0, 6.0)))));
        let Some(Estimate(5.5, Some((low, high)))) = sample(10).mean() else {
            panic!("ten runs have an interval")
        };
        assert!((low - 3.334).abs() < 0.01 && (high - 7.666).abs() < 0.01, "{low} {high}");
    }

    #[test]
    fn small_samples_have_no_interval() {
        assert_eq!(sample(0).cells(), ["0", "-", "-", "-", "-"]);
        assert_eq!(sample(1).cells(), ["1", "1", "1", "1", "1"]);
    }
}
