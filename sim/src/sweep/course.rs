//! The course of a run over time: its faults, the operations in each interval, and its recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_sim_plan::scenario::{ActionKind, Scenario};
use eraft_sim_plan::schedule::{FaultEvent, Plan};
use eraft_sim_pure::outcome::{Ending, Hit, MeasuredOperation, Measurements};
use serde::{Deserialize, Serialize};

use crate::quantiles::percentile;

/// The measured period has at most this many intervals, unless a script makes it longer.
const INTERVALS: u64 = 100;
const INTERVALS_MAX: u64 = 1_000;
const MARKS_MAX: usize = 32;

/// The baseline latency needs at least this many operations from before the faults.
const BASELINE_MIN: usize = 20;
/// An operation is slow if it takes longer than this many times the p99 from before the faults.
const SLOW_FACTOR: u32 = 2;
/// An interval is disturbed if more than this percentage of the operations that start in it fail or are slow.
const DISTURBED_PERCENT: usize = 10;
/// A slow operation that follows this many timely ones is no consequence of the faults.
const TIMELY_ROW: usize = 10;

/// A fault that has fired.
pub(super) struct Fired<'a> {
    pub fault: &'a FaultEvent,
    pub at: Duration,
    /// When `node.restart` had started the last of the nodes that the fault has stopped.
    restarted_at: Option<Duration>,
}

impl<'a> Fired<'a> {
    /// The faults of `plan` that fired up to `until`.
    pub fn all(plan: &'a Plan, hits: &[Hit], until: Duration) -> Vec<Self> {
        let fault_of = |hit: &Hit| plan.faults.iter().find(|fault| fault.id == hit.fault);
        let is_restart = |hit: &&Hit| fault_of(hit).is_some_and(|it| it.kind() == ActionKind::NodeRestart);
        let fired = |hit: &Hit| {
            let fault = fault_of(hit)?;
            let restart_ms = |node| {
                let restarts = hits.iter().filter(is_restart);
                restarts
                    .filter(|it| it.at_ms >= hit.at_ms && it.parties.contains(node))
                    .map(|it| it.at_ms)
                    .min()
            };
            let stops_nodes = fault.kind().may_last() && !fault.kind().stays_active();
            let restarts: Option<Vec<u64>> = hit.parties.iter().map(restart_ms).collect();
            let last_restart_ms = restarts.filter(|_| stops_nodes).and_then(|all| all.into_iter().max());
            let restarted_at = last_restart_ms.map(Duration::from_millis);
            Some(Self { fault, at: Duration::from_millis(hit.at_ms), restarted_at })
        };
        hits.iter().filter_map(fired).filter(|it| it.at <= until).collect()
    }

    pub fn end(&self) -> Option<Duration> {
        let planned = self.fault.duration_ms.map(|ms| self.at + Duration::from_millis(ms));
        planned.into_iter().chain(self.restarted_at).min()
    }

    /// Like [`Self::end`], but a single event, such as a restart or a connection reset, is over when it has fired.
    fn over_at(&self) -> Option<Duration> {
        let kind = self.fault.kind();
        self.end().or((!kind.may_last() && !kind.stays_active()).then_some(self.at))
    }
}

/// A fault as a plot shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub id: String,
    pub label: String,
    pub is_random: bool,
    pub from_ms: u64,
    /// The same as `from_ms` for a fault without a duration.
    pub to_ms: u64,
}

/// The operations that started, were acknowledged and failed in an interval, and the p99 latency of the acknowledged ones in ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Interval(pub u32, pub u32, pub u32, pub Option<f32>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Course {
    /// The number of the first interval, counted from the start of the run.
    pub first: u64,
    /// Only those that lie wholly in the measured period. A run without operations has none.
    pub intervals: Vec<Interval>,
    pub marks: Vec<Mark>,
}

/// The length of the intervals, which is the same in all runs of a scenario: 1, 2 or 5 ms times a power of ten.
pub(crate) fn interval_ms(scenario: &Scenario) -> u64 {
    let period_ms =
        scenario.phases.safety_ms.high().saturating_sub(scenario.model.measure_from.as_millis() as u64);
    let mut lengths = (0..8).flat_map(|exponent| [1, 2, 5].map(|factor| factor * 10u64.pow(exponent)));
    lengths.find(|length| period_ms <= length * INTERVALS).unwrap_or(period_ms)
}

fn number_of(time: Duration, interval_ms: u64) -> u64 {
    time.as_millis() as u64 / interval_ms
}

impl Course {
    pub(super) fn of(found: &Measurements, fired: &[Fired<'_>], interval_ms: u64) -> Self {
        if found.operations.is_empty() {
            return Self::default();
        }
        let first = (found.start.as_micros() as u64).div_ceil(interval_ms * 1_000);
        let count = number_of(found.start + found.duration, interval_ms).saturating_sub(first);
        let mut intervals = vec![(Interval::default(), Vec::new()); count.min(INTERVALS_MAX) as usize];
        let index =
            |time| number_of(time, interval_ms).checked_sub(first).map_or(usize::MAX, |it| it as usize);
        for operation in &found.operations {
            if let Some((Interval(started, ..), _)) = intervals.get_mut(index(operation.started)) {
                *started += 1;
            }
            let Some((Interval(_, _, failed, _), latencies)) = intervals.get_mut(index(operation.ended))
            else {
                continue;
            };
            match operation.ending {
                Some(Ending::Acknowledged) => latencies.push(operation.ended - operation.started),
                Some(_) => *failed += 1,
                None => {}
            }
        }
        let summarize = |(Interval(started, _, failed, _), mut latencies): (Interval, Vec<Duration>)| {
            latencies.sort_unstable();
            let p99_ms = percentile(&latencies, 99).map(|latency| latency.as_micros() as f32 / 1e3);
            Interval(started, latencies.len() as u32, failed, p99_ms)
        };
        let mark = |it: &Fired<'_>| Mark {
            id: it.fault.id.clone(),
            label: format!("{} {}", it.fault.kind().id(), it.fault.target),
            is_random: it.fault.is_random(),
            from_ms: it.at.as_millis() as u64,
            to_ms: it.end().unwrap_or(it.at).as_millis() as u64,
        };
        let mut marks: Vec<Mark> = fired.iter().map(mark).collect();
        marks.sort_by_key(|mark| mark.is_random);
        marks.truncate(MARKS_MAX);
        Self { first, intervals: intervals.into_iter().map(summarize).collect(), marks }
    }
}

/// The time from the end of the faults until clients are served as they were before the faults.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Recovery {
    pub time: Duration,
    /// If not, the measured period has ended first, and `time` is a lower bound.
    pub is_complete: bool,
}

impl Recovery {
    /// Returns `None` unless the faults begin and end within the measured period, after enough operations to compare with.
    pub fn of(found: &Measurements, fired: &[Fired<'_>], interval_ms: u64) -> Option<Self> {
        // Faults from before the period are part of the baseline.
        let measured = || fired.iter().filter(|it| it.at >= found.start);
        let first_start = measured().map(|it| it.at).min()?;
        let last_end = measured().map(Fired::over_at).collect::<Option<Vec<_>>>()?.into_iter().max()?;
        Self::after(&found.operations, first_start..last_end, found.start + found.duration, interval_ms)
    }

    fn after(
        operations: &[MeasuredOperation],
        faults: std::ops::Range<Duration>,
        period_end: Duration,
        interval_ms: u64,
    ) -> Option<Self> {
        let latency = |it: &MeasuredOperation| it.ended.saturating_sub(it.started);
        let before = operations.iter().filter(|it| it.ended < faults.start);
        let mut baseline: Vec<Duration> =
            before.filter(|it| it.ending == Some(Ending::Acknowledged)).map(latency).collect();
        if baseline.len() < BASELINE_MIN || faults.end >= period_end {
            return None;
        }
        baseline.sort_unstable();
        let limit = SLOW_FACTOR * percentile(&baseline, 99)?;
        let is_bad = |it: &&MeasuredOperation| {
            latency(it) > limit || it.ending.is_some_and(|ending| ending != Ending::Acknowledged)
        };
        let mut by_start: BTreeMap<u64, Vec<MeasuredOperation>> = BTreeMap::new();
        operations
            .iter()
            .for_each(|it| by_start.entry(number_of(it.started, interval_ms)).or_default().push(*it));
        let disturbed = by_start
            .values()
            .filter(|all| 100 * all.iter().filter(is_bad).count() > DISTURBED_PERCENT * all.len());
        // An interval may have so few operations that one outlier disturbs it. An operation after a row of timely ones is an outlier.
        let mut after_faults: Vec<&MeasuredOperation> =
            operations.iter().filter(|it| it.started >= faults.end).collect();
        after_faults.sort_by_key(|it| it.started);
        let outliers: BTreeSet<Duration> = after_faults
            .windows(TIMELY_ROW + 1)
            .filter(|row| !row[..TIMELY_ROW].iter().any(is_bad))
            .map(|row| row[TIMELY_ROW].started)
            .collect();
        let counts = |it: &&MeasuredOperation| is_bad(it) && !outliers.contains(&it.started);
        let last_bad = disturbed.flatten().filter(counts).map(|it| it.ended).max().unwrap_or_default();
        // Service has returned only if an operation that started afterwards was served in time.
        let is_good = |it: &MeasuredOperation| it.ending == Some(Ending::Acknowledged) && !is_bad(&it);
        let is_complete = operations.iter().any(|it| it.started >= last_bad.max(faults.end) && is_good(it));
        let until = if is_complete { last_bad } else { period_end };
        Some(Self { time: until.saturating_sub(faults.end), is_complete })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operation starts every 10 ms for 4 s, and a fault lasts from 1 to 2 s. `latency_ms` gets the start.
    fn recovery(latency_ms: fn(u64) -> u64) -> Option<(u128, bool)> {
        let ms = Duration::from_millis;
        let operation = |start| {
            let end = start + latency_ms(start);
            let ending = (end <= 4_000).then_some(Ending::Acknowledged);
            MeasuredOperation::new(ms(start)..ms(end.min(4_000)), false, ending)
        };
        let operations: Vec<_> = (0..4_000).step_by(10).map(operation).collect();
        let found = Recovery::after(&operations, ms(1_000)..ms(2_000), ms(4_000), 200)?;
        Some((found.time.as_millis(), found.is_complete))
    }

    #[test]
    fn recovery_ends_with_the_last_slow_operation_but_ignores_an_outlier() {
        assert_eq!(
            recovery(|start| if (1_000..=2_500).contains(&start) { 100 } else { 5 }),
            Some((600, true))
        );
        assert_eq!(recovery(|start| if start == 3_000 { 100 } else { 5 }), Some((0, true)));
    }

    #[test]
    fn recovery_ignores_an_outlier_that_is_alone_in_its_interval() {
        let ms = Duration::from_millis;
        let with_slow = |slow: &[u64]| {
            let operation = |start| {
                let latency = if slow.contains(&start) { 30 } else { 5 };
                MeasuredOperation::new(ms(start)..ms(start + latency), false, Some(Ending::Acknowledged))
            };
            let operations: Vec<_> = (0..4_000).step_by(40).map(operation).collect();
            Recovery::after(&operations, ms(1_000)..ms(2_000), ms(4_000), 40).unwrap().time
        };
        assert_eq!((with_slow(&[3_000]), with_slow(&[2_000, 2_200])), (ms(0), ms(230)));
    }

    #[test]
    fn recovery_is_incomplete_if_operations_stay_slow_or_never_end() {
        assert_eq!(recovery(|start| if start >= 1_000 { 100 } else { 5 }), Some((2_000, false)));
        assert_eq!(recovery(|start| if start >= 3_000 { 9_000 } else { 5 }), Some((2_000, false)));
    }
}
