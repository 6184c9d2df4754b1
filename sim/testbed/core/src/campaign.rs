//! Executes the runs of a campaign in parallel and reports their results in order, so that the output does not depend on the
//! number of jobs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

use crate::digest::hex;
use crate::verdict::Violation;
use crate::{RunError, RunResult};

/// The oracle that compares two runs of one case.
pub const DETERMINISM: &str = "sim.determinism";

/// Calls `work` on `jobs` threads for each position from `first` on, and `each` on this thread with the results in order.
///
/// No new run starts once `is_stopped` returns true or `work` returns `None` or an error. After `each` returns `Break`, it
/// sees no more results, even of runs that have finished.
pub fn run<T: Send>(
    jobs: usize,
    first: u64,
    is_stopped: impl Fn() -> bool + Sync,
    work: impl Fn(u64) -> Option<Result<T, RunError>> + Sync,
    mut each: impl FnMut(T) -> ControlFlow<()>,
) -> Result<(), RunError> {
    let (next, stop) = (AtomicU64::new(first), AtomicBool::new(false));
    let (sender, receiver) = mpsc::sync_channel(jobs.max(1) * 4);
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let (sender, next, stop, is_stopped, work) = (sender.clone(), &next, &stop, &is_stopped, &work);
            scope.spawn(move || {
                while !stop.load(Ordering::SeqCst) && !is_stopped() {
                    let position = next.fetch_add(1, Ordering::SeqCst);
                    let Some(result) = work(position) else { return };
                    stop.fetch_or(result.is_err(), Ordering::SeqCst);
                    if sender.send((position, result)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let (mut waiting, mut due) = (BTreeMap::new(), first);
        let (mut result, mut is_over) = (Ok(()), false);
        for (position, finished) in receiver {
            match finished {
                Ok(finished) => _ = waiting.insert(position, finished),
                Err(error) => result = result.and(Err(error)),
            }
            while let Some(finished) = waiting.remove(&due) {
                due += 1;
                is_over = is_over || each(finished).is_break();
                stop.fetch_or(is_over, Ordering::SeqCst);
            }
        }
        result
    })
}

/// Returns a violation if two runs of `seed` have different digests.
pub fn nondeterminism(seed: u64, first: &impl RunResult, second: &impl RunResult) -> Option<Violation> {
    (first.digest() != second.digest()).then(|| {
        let digests = format!("{} and {}", hex::text(first.digest()), hex::text(second.digest()));
        Violation::new(DETERMINISM, format!("seed {seed} run twice has two digests: {digests}"))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn campaign_reports_in_order_and_nothing_after_a_break() {
        for jobs in [1, 4] {
            let later_is_faster = |position: u64| {
                std::thread::sleep(Duration::from_micros(40 * 50u64.saturating_sub(position)));
                (position < 50).then_some(Ok(position))
            };
            let mut seen = Vec::new();
            let each = |position| {
                seen.push(position);
                if position == 20 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            assert_eq!(run(jobs, 3, || false, later_is_faster, each), Ok(()));
            assert_eq!(seen, (3..=20).collect::<Vec<_>>());
        }
    }

    #[test]
    fn campaign_stops_at_an_error() {
        let error = RunError::Internal("broken".to_owned());
        let work = |position| Some(if position == 5 { Err(error.clone()) } else { Ok(()) });
        assert_eq!(run(2, 0, || false, work, |()| ControlFlow::Continue(())), Err(error));
    }
}
