//! Nearest-rank quantiles: the smallest value that is not below a given share of all values.

/// The quantile of `sorted` values at `percent`, or `None` if there are none.
pub(crate) fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    quantile(sorted, 10 * percent)
}

/// Like [`percentile`], in thousandths.
pub(crate) fn quantile<T: Copy>(sorted: &[T], permille: usize) -> Option<T> {
    sorted.get((sorted.len() * permille).div_ceil(1_000).max(1) - 1).copied()
}
