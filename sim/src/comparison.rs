//! Compares an artifact's recorded run with a replay: finds the first event that differs, and the parts of the plan
//! that no longer occur.

use eraft_testbed_core::comparison::Recorded;
pub use eraft_testbed_core::comparison::{Difference, Told};

use eraft_sim_plan::scenario::buggify_catalogue;
use eraft_sim_pure::oracles;
use eraft_sim_pure::outcome::{Hit, Outcome};

use crate::artifact::Artifact;

impl Artifact {
    /// Compares the artifact's run with a replay of it. Returns `None` if they do not differ.
    pub fn difference(&self, again: &Artifact) -> Option<Difference> {
        self.recorded().difference(&again.recorded())
    }

    fn recorded(&self) -> Recorded<'_> {
        let Self { digest, records, checkpoints, trail, trace_tail: tail, .. } = self;
        Recorded { digest: *digest, records: *records, checkpoints, trail, tail }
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

    /// In words: the faults, settings, buggify points and oracles of the plan that this build does not know.
    pub fn foreign(&self) -> Vec<String> {
        let settings = self.unknown.iter().map(|setting| format!("this build has no setting {setting}"));
        let is_point = |point: &&String| buggify_catalogue().any(|(known, _)| known == point.as_str());
        let points = self.plan.configuration.buggify.keys().filter(|point| !is_point(point));
        let points = points.map(|point| format!("this build has no buggify point {point}"));
        let is_oracle = |check: &&String| oracles::ids().any(|known| known == check.as_str());
        let checks = self.plan.configuration.checks.iter().filter(|check| !is_oracle(check));
        let checks = checks.map(|check| format!("this build has no oracle {check}"));
        self.retired.iter().cloned().chain(settings).chain(points).chain(checks).collect()
    }
}

#[cfg(test)]
mod tests {
    use eraft_testbed_core::digest::{Digest, Trail};
    use eraft_testbed_core::trace::Record;

    use super::*;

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
            "plan": eraft_sim_plan::schedule::Plan::new(&eraft_sim_plan::scenario::Scenario::parse("s", "").unwrap(), 1),
            "digest": eraft_testbed_core::digest::hex::text(digest.value()), "records": digest.records(), "faults": {},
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
