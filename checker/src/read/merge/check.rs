//! Checks a merged history, whose times give only a partial order.
//!
//! An operation precedes another if the same process ran it earlier, or if it completed more than the clock error before the
//! other was invoked. In general, no sequence of events expresses exactly this order, but two sequences bound it:
//!
//! - The *sorted* sequence keeps each process's order, and orders some operations that the clocks cannot order. If it is
//!   linearizable, so is the history.
//! - The *widened* sequence delays each completion by the clock error, so that even the operations of one process can overlap.
//!   A violation in it is a violation of the history.
//!
//! If neither decides, [`process_order`] adds each process's order to the widened sequence. Transactions need only the widened
//! sequence, because their process order is a dependency of its own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Origin;
use crate::check::{Options, process_order};
use crate::read::AnyHistory;
use crate::read::transactions::Recording;
use crate::report::{Report, Verdict};
use crate::survey::Time;

/// The time of an event of the sorted sequence.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    pub(super) time: Time,
    pub(super) is_completion: bool,
}

/// A history whose events are ordered by time.
pub struct Merged {
    recording: Recording,
    origins: BTreeMap<u64, Origin>,
    /// For each event of the widened sequence, its number in the sorted one. Empty if both order the same operations.
    sorted_events: Vec<usize>,
    is_widened: bool,
    length: Duration,
}

impl Merged {
    /// `events` has gaps for the `info` events, which have no position.
    pub(super) fn new(
        recording: Recording,
        origins: BTreeMap<u64, Origin>,
        events: &[Option<Stamp>],
        clock_error: Time,
        length: Duration,
    ) -> Merged {
        let mut ranks = Vec::with_capacity(events.len());
        let mut latest = Stamp { time: Time::MIN / 2, is_completion: true };
        let mut completed_by = Time::MIN;
        let mut overlaps_more = false;
        for (event, stamp) in events.iter().enumerate() {
            latest = stamp.unwrap_or(latest);
            if latest.is_completion {
                completed_by = latest.time + clock_error;
                ranks.push((completed_by, true, event));
            } else {
                overlaps_more |= latest.time <= completed_by;
                ranks.push((latest.time, false, event));
            }
        }
        let has_real_time =
            !matches!(&recording, Recording::Transactions(history) if !history.has_invocations());
        let mut sorted_events = Vec::new();
        if overlaps_more && has_real_time {
            ranks.sort_unstable();
            sorted_events.extend(ranks.into_iter().map(|(_, _, event)| event));
        }
        let mut merged = Merged { recording, origins, sorted_events, is_widened: false, length };
        if matches!(merged.recording, Recording::Transactions(_)) {
            merged.widen();
        }
        merged
    }

    /// The history. After [`Merged::check`], its events are in the order that the report refers to.
    pub fn recording(&self) -> &Recording {
        &self.recording
    }

    /// The time from the first event to the last one.
    pub fn length(&self) -> Duration {
        self.length
    }

    /// See [`Survey::unchecked`](crate::survey::Survey::unchecked).
    pub fn unchecked(&self) -> Option<String> {
        super::survey::unchecked(self.operations()?)
    }

    /// The file that has `process`. `None` if the events have no process numbers.
    pub fn origin(&self, process: u64) -> Option<&Origin> {
        self.origins.get(&process)
    }

    /// The name of each process's file.
    pub fn files(&self) -> impl Iterator<Item = (u64, String)> {
        self.origins.iter().map(|(process, origin)| (*process, origin.file.clone()))
    }

    /// Checks a history of single operations. Returns `None` for transactions, whose [`Merged::recording`] is checked as usual.
    pub fn check(&mut self, options: &Options) -> Option<Report> {
        if self.sorted_events.is_empty() {
            return Some(self.operations()?.check(options));
        }
        let start = Instant::now();
        // Each of the first two checks leaves half of the remaining time to the later ones.
        let share = |divisor: u32| {
            let timeout = options.timeout.map(|timeout| timeout.saturating_sub(start.elapsed()) / divisor);
            Options { timeout, ..*options }
        };
        let sorted = self.operations()?.check(&Options { verdict_only: true, ..share(2) });
        if sorted.verdict == Verdict::Linearizable {
            return Some(sorted);
        }
        self.widen();
        Some(self.operations()?.check_with_doubts(&|widened| {
            let mut report = widened.check_strictly(&share(2));
            if report.verdict != Verdict::Violation {
                each!(widened, model, history => process_order::check(model, history, &share(1), &mut report));
            }
            report
        }))
    }

    /// Puts the events of `part`, which was taken from [`Merged::recording`], into an order that a file can have.
    pub fn sort(&self, part: &mut Recording) {
        if self.is_widened {
            renumber(part, &self.sorted_events);
        }
    }

    fn operations(&self) -> Option<&AnyHistory> {
        match &self.recording {
            Recording::Operations(history, _) => Some(history),
            Recording::Transactions(_) => None,
        }
    }

    /// Switches to the widened sequence. Only completions move, so the operations stay in the order of their invocations.
    fn widen(&mut self) {
        if self.is_widened || self.sorted_events.is_empty() {
            return;
        }
        let mut widened_events = vec![0; self.sorted_events.len()];
        for (widened, sorted) in self.sorted_events.iter().enumerate() {
            widened_events[*sorted] = widened;
        }
        renumber(&mut self.recording, &widened_events);
        self.is_widened = true;
    }
}

/// Gives each event the number `numbers[event]`.
fn renumber(recording: &mut Recording, numbers: &[usize]) {
    recording.each_position(&mut |position, _| position.event = numbers[position.event]);
    // A note stays before all events that followed it.
    let mut first_from = numbers.to_vec();
    for event in (1..first_from.len()).rev() {
        first_from[event - 1] = first_from[event - 1].min(first_from[event]);
    }
    for note in recording.notes_mut() {
        note.event = first_from.get(note.event).copied().unwrap_or(numbers.len());
    }
}
