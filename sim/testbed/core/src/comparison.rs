//! Finds the first event that differs between a recorded run and its replay, without their full traces.

use crate::digest::{Checkpoint, Trail};
use crate::trace::Record;

/// The record of a run that an artifact keeps.
#[derive(Clone, Copy, Debug)]
pub struct Recorded<'a> {
    /// The digest of all events.
    pub digest: u64,
    /// The number of events.
    pub records: u64,
    /// Intermediate digests.
    pub checkpoints: &'a [Checkpoint],
    /// Two bytes of the digest after each event.
    pub trail: &'a Trail,
    /// The last events.
    pub tail: &'a [Record],
}

/// Where a run went another way than the first time.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    /// At least this many events from the beginning are the same.
    pub same_until: u64,
    /// The first event that differs, counted from 1, is this one or an earlier one.
    pub differs_by: u64,
    /// The event at `differs_by` in the artifact's run.
    pub then: Told,
    /// The event at `differs_by` in the new run.
    pub now: Told,
}

/// What the end of a trace tells about one event.
#[derive(Clone, Debug, PartialEq)]
pub enum Told {
    /// The event is known.
    Event(Box<Record>),
    /// There is no such event: the run had ended.
    Over,
    /// The event is not among the last ones that are kept; it takes a trace to know it.
    Unknown,
}

impl Difference {
    /// Is it known which event is the first that differs?
    pub fn is_exact(&self) -> bool {
        self.differs_by == self.same_until + 1
    }
}

impl Recorded<'_> {
    /// Compares this run with a replay of it. Returns `None` if they do not differ.
    pub fn difference(&self, again: &Self) -> Option<Difference> {
        if (self.digest, self.records) == (again.digest, again.records) {
            return None;
        }
        let shorter = self.records.min(again.records);
        let compared = self.trail.records().min(again.trail.records());
        let (same_until, differs_by) = match self.trail.same(again.trail) {
            Some(same) => (same, same + 1),
            None if compared == shorter => (shorter, shorter + 1),
            None => self.between_checkpoints(again, compared, shorter + 1),
        };
        let is_exact = differs_by == same_until + 1;
        let told =
            |records, tail: &[Record]| if is_exact { told(differs_by, records, tail) } else { Told::Unknown };
        let (then, now) = (told(self.records, self.tail), told(again.records, again.tail));
        Some(Difference { same_until, differs_by, then, now })
    }

    /// The last checkpoint at which both runs have the same digest, and the first one at which they do not.
    /// `same_until` and `differs_by` are what is known without checkpoints.
    fn between_checkpoints(&self, again: &Self, same_until: u64, differs_by: u64) -> (u64, u64) {
        // Both runs have checkpoints at the same places unless one is much longer; only places that both have are
        // compared.
        let ours = |records| self.checkpoints.iter().find(|checkpoint| checkpoint.records == records);
        let both = again.checkpoints.iter().filter_map(|theirs| Some((ours(theirs.records)?, theirs)));
        let (same, other): (Vec<_>, Vec<_>) = both.partition(|(ours, theirs)| ours.digest == theirs.digest);
        let last_same = same.last().map_or(0, |(ours, _)| ours.records);
        let first_other = other.first().map_or(differs_by, |(ours, _)| ours.records);
        (same_until.max(last_same), differs_by.min(first_other))
    }
}

/// The event `number` (counted from 1) of a run with `records` events, if it is in `tail`, the last ones.
fn told(number: u64, records: u64, tail: &[Record]) -> Told {
    if number > records {
        return Told::Over;
    }
    let before_tail = records.saturating_sub(tail.len() as u64);
    let place = number.checked_sub(before_tail + 1).and_then(|place| usize::try_from(place).ok());
    place
        .and_then(|place| tail.get(place))
        .map_or(Told::Unknown, |record| Told::Event(Box::new(record.clone())))
}
