//! Compares an artifact's recorded run with a replay: finds the first event that differs, and the parts of the plan
//! that no longer occur.

use eraft::env::buggify::Point;

use crate::artifact::Artifact;
use crate::outcome::{Hit, Outcome};
use crate::scenario::oracles;
use crate::trace::Record;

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

impl Artifact {
    /// Compares the artifact's run with `again`, the same run made again. Returns `None` if they do not differ.
    pub fn difference(&self, again: &Artifact) -> Option<Difference> {
        if (self.digest, self.records) == (again.digest, again.records) {
            return None;
        }
        let shorter = self.records.min(again.records);
        let compared = self.trail.records().min(again.trail.records());
        let (same_until, differs_by) = match self.trail.same(&again.trail) {
            Some(same) => (same, same + 1),
            None if compared == shorter => (shorter, shorter + 1),
            None => self.between_checkpoints(again, compared, shorter + 1),
        };
        let is_exact = differs_by == same_until + 1;
        let told =
            |records, tail: &[Record]| if is_exact { told(differs_by, records, tail) } else { Told::Unknown };
        let (then, now) = (told(self.records, &self.trace_tail), told(again.records, &again.trace_tail));
        Some(Difference { same_until, differs_by, then, now })
    }

    /// The last checkpoint at which both runs have the same digest, and the first one at which they do not.
    /// `same_until` and `differs_by` are what is known without checkpoints.
    fn between_checkpoints(&self, again: &Artifact, same_until: u64, differs_by: u64) -> (u64, u64) {
        // Both runs have checkpoints at the same places unless one is much longer; only places that both have are
        // compared.
        let ours = |records| self.checkpoints.iter().find(|checkpoint| checkpoint.records == records);
        let both = again.checkpoints.iter().filter_map(|theirs| Some((ours(theirs.records)?, theirs)));
        let (same, other): (Vec<_>, Vec<_>) = both.partition(|(ours, theirs)| ours.digest == theirs.digest);
        let last_same = same.last().map_or(0, |(ours, _)| ours.records);
        let first_other = other.first().map_or(differs_by, |(ours, _)| ours.records);
        (same_until.max(last_same), differs_by.min(first_other))
    }

    /// In words: the parts of the plan that this build does not know, and the faults that did not fire in `outcome` or
    /// hit other parties. A run without them may pass for another reason than a fix.
    pub fn unmatched(&self, outcome: &Outcome) -> Vec<String> {
        let mut unmatched = self.foreign();
        for then in &self.hits {
            let words = |hit: &Hit| format!("{} at {} ms", hit.parties.join("+"), hit.at_ms);
            match outcome.hits.iter().find(|now| now.fault == then.fault) {
                None => unmatched.push(format!(
                    "{} fired in the recorded run ({}), but not in this \
                                                one",
                    then.fault,
                    words(then)
                )),
                Some(now) if now.parties != then.parties => {
                    unmatched.push(format!("{} hit {}, now {}", then.fault, words(then), words(now)));
                }
                Some(_) => {}
            }
        }
        unmatched
    }

    /// In words: the settings, buggify points and oracles of the plan that this build does not know.
    pub fn foreign(&self) -> Vec<String> {
        let settings = self.unknown.iter().map(|setting| format!("this build has no setting {setting}"));
        let is_point = |point: &&String| Point::ALL.iter().any(|known| known.id() == point.as_str());
        let points = self.plan.configuration.buggify.keys().filter(|point| !is_point(point));
        let points = points.map(|point| format!("this build has no buggify point {point}"));
        let is_oracle = |check: &&String| oracles::ids().any(|known| known == check.as_str());
        let checks = self.plan.configuration.checks.iter().filter(|check| !is_oracle(check));
        let checks = checks.map(|check| format!("this build has no oracle {check}"));
        settings.chain(points).chain(checks).collect()
    }
}

/// The event `number` (counted from 1) of a run with `records` events, if it is in `tail`, the last ones.
fn told(number: u64, records: u64, tail: &[Record]) -> Told {
    if number > records {
        return Told::Over;
    }
    let before_tail = records - tail.len() as u64;
    let place = number.checked_sub(before_tail + 1).and_then(|place| usize::try_from(place).ok());
    place
        .and_then(|place| tail.get(place))
        .map_or(Told::Unknown, |record| Told::Event(Box::new(record.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::{Digest, Trail};

    /// An artifact of a run with these events, one letter each. It keeps the last `tail` of them.
    fn artifact(events: &str, tail: usize) -> Artifact {
        let mut digest = Digest::default();
        let record = |at_ns: usize, event: char| Record {
            at_ns: at_ns as u64,
            node: "n1".to_owned(),
            kind: "step".to_owned(),
            payload: vec![event as u8],
            text: String::new(),
        };
        let records: Vec<Record> = events.chars().enumerate().map(|(at, event)| record(at, event)).collect();
        records.iter().for_each(|it| digest.update(it.at_ns, &it.node, &it.kind, &it.payload));
        let json = serde_json::json!({
            "format": 1, "versions": crate::artifact::Versions::current(), "scenario_file": "", "scenario": "",
            "scenario_text": "", "seed": 1, "mutant": null, "verdict": "pass", "violation": null, "sim_seconds": 1.0,
            "plan": crate::schedule::Plan::new(&crate::scenario::Scenario::parse("s", "").unwrap(), 1),
            "digest": crate::digest::hex::text(digest.value()), "records": digest.records(), "faults": {},
            "checkpoints": digest.checkpoints(), "trail": digest.trail(), "history_tail": [],
            "trace_tail": records[records.len() - tail..],
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn the_first_event_that_differs_is_named_however_long_ago_it_was() {
        let one = artifact("abcdefgh", 2);
        assert_eq!(one.difference(&artifact("abcdefgh", 2)), None);
        let early = one.difference(&artifact("abXdefgh", 2)).unwrap();
        assert_eq!((early.same_until, early.differs_by), (2, 3));
        assert!(early.is_exact() && (early.then, early.now) == (Told::Unknown, Told::Unknown));
        let late = one.difference(&artifact("abcdefg", 2)).unwrap();
        assert_eq!((late.same_until, late.now), (7, Told::Over));
        assert!(matches!(late.then, Told::Event(record) if record.payload == b"h"));
    }

    #[test]
    fn without_a_trail_it_is_between_two_checkpoints() {
        let events =
            |other: usize| -> String { (0..2_000).map(|at| if at == other { 'X' } else { 'a' }).collect() };
        let mut older = artifact(&events(9_999), 2);
        older.trail = Trail::default();
        let found = older.difference(&artifact(&events(700), 2)).unwrap();
        assert_eq!((found.same_until, found.differs_by, found.is_exact()), (512, 768, false));
    }
}
