//! Compares the order of a history's times with the order of its lines.
//!
//! An operation precedes another if it completes before the other is invoked. A step back in time can therefore change a
//! verdict only if it exchanges a completion and an invocation, and each of the two exchanges can change only one verdict.

use std::collections::BTreeSet;

use crate::report::Verdict;

/// A time in billionths of a nanosecond, because Jepsen's formats allow fractions.
pub(crate) type Time = i128;

pub(crate) const NANOSECOND: Time = 1_000_000_000;

/// A present date in milliseconds since 1970 is above this.
const DATE_IN_MILLISECONDS_MIN: Time = 1_500_000_000_000 * NANOSECOND;

/// The same for seconds, which is the coarsest unit.
const DATE_MIN: Time = DATE_IN_MILLISECONDS_MIN / 1000;

/// Two units differ by a factor of 1000 or more. The rest is a margin for the time between the two events.
const UNIT_FACTOR_MIN: Time = 900;

/// Only this many process numbers are kept, which bounds the memory.
const PROCESSES_MAX: usize = 1024;

/// Whether two consecutive times look like dates in different units, or like an uptime and a date.
pub(crate) fn is_jump(earlier: Time, later: Time) -> bool {
    later >= DATE_IN_MILLISECONDS_MIN && later / UNIT_FACTOR_MIN >= earlier
}

/// Formats a time as its file spells it.
pub(crate) fn shown(time: Time) -> String {
    match time % NANOSECOND {
        0 => (time / NANOSECOND).to_string(),
        fraction => ((time / NANOSECOND) as f64 + fraction as f64 / NANOSECOND as f64).to_string(),
    }
}

/// The time of an event, and its line.
type Stamp = (Time, usize);

/// A summary of the times of a history.
#[derive(Clone, Debug, Default)]
pub struct Times {
    earliest: Option<Time>,
    latest_invocation: Option<Stamp>,
    latest_completion: Option<Stamp>,
    /// The first invocation and later completion that the times exchange. They order operations that the lines do not.
    adds_order: Option<[Stamp; 2]>,
    /// The first completion and later invocation that the times exchange.
    removes_order: Option<[Stamp; 2]>,
    jump: Option<[Stamp; 2]>,
    has_ties: bool,
    processes: BTreeSet<u64>,
}

impl Times {
    /// Adds the next event in the order of the lines.
    pub(crate) fn add(&mut self, line: usize, time: Option<Time>, is_completion: bool) {
        let Some(time) = time else {
            self.has_ties = true;
            return;
        };
        let stamp = (time, line);
        if let Some(latest) = self.latest() {
            self.has_ties |= time <= latest.0;
            if is_jump(latest.0, time) {
                self.jump.get_or_insert([latest, stamp]);
            }
        }
        self.earliest = Some(self.earliest.map_or(time, |earliest| earliest.min(time)));
        let (same, other, exchange) = match is_completion {
            true => (&mut self.latest_completion, self.latest_invocation, &mut self.adds_order),
            false => (&mut self.latest_invocation, self.latest_completion, &mut self.removes_order),
        };
        *same = Some(stamp).max(*same);
        if let Some(other) = other.filter(|other| time < other.0) {
            exchange.get_or_insert([other, stamp]);
        }
    }

    pub(crate) fn add_process(&mut self, process: u64) {
        if self.processes.len() < PROCESSES_MAX {
            self.processes.insert(process);
        }
    }

    fn latest(&self) -> Option<Stamp> {
        self.latest_invocation.max(self.latest_completion)
    }

    /// The earliest and the latest time, if any event has one.
    pub fn span(&self) -> Option<(i128, i128)> {
        Some((self.earliest?, self.latest()?.0))
    }

    /// Whether fractions or negative times, which a history does not keep, could hide a step back.
    pub fn could_hide_steps(&self) -> bool {
        self.has_ties
    }

    /// Quotes two events whose times could contradict `verdict`, which follows the lines.
    pub fn objection(&self, verdict: Verdict) -> Option<String> {
        let exchange = match verdict {
            Verdict::Linearizable => self.adds_order,
            Verdict::Violation => self.removes_order,
            Verdict::Undecided => self.adds_order.or(self.removes_order),
        };
        let [(first, first_line), (second, second_line)] = exchange.or(self.jump)?;
        Some(format!(
            "the time goes from {} at line {first_line} to {} at line {second_line}",
            shown(first),
            shown(second)
        ))
    }

    /// Whether two files look like the logs of two workers in one run. Separate runs overlap too if each counts the time from
    /// its own start, but they reuse their process numbers.
    pub fn could_share_run_with(&self, other: &Times) -> bool {
        let (Some(one), Some(another)) = (self.span(), other.span()) else { return false };
        let is_absolute = |(start, end): (Time, Time)| start >= DATE_MIN && start > end - start;
        one.0.max(another.0) <= one.1.min(another.1)
            && (is_absolute(one) && is_absolute(another) || self.processes.is_disjoint(&other.processes))
    }
}
