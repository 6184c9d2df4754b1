//! Reports how often the conditional oracles applied in a campaign.

use std::collections::BTreeMap;

use crate::scenario::oracles::{AVAILABILITY_CLIENTS, AVAILABILITY_LEADER, occasions_key};

/// The oracles that count their occasions, each with the name of an occasion.
const ORACLES: [(&str, &str); 2] =
    [(AVAILABILITY_LEADER, "heartbeats"), (AVAILABILITY_CLIENTS, "operations")];

/// The checks and the occasions of each oracle in `ORACLES`.
#[derive(Debug, Default)]
pub(super) struct Applicability([(u64, u64); ORACLES.len()]);

impl Applicability {
    /// Adds the counts of one run.
    pub(super) fn add(&mut self, judged: &BTreeMap<String, u64>) {
        for ((oracle, _), (checks, occasions)) in ORACLES.iter().zip(&mut self.0) {
            *checks += judged.get(*oracle).unwrap_or(&0);
            *occasions += judged.get(&occasions_key(oracle)).unwrap_or(&0);
        }
    }

    /// Returns a line for the campaign's summary, or `None` if no oracle had an occasion.
    pub(super) fn describe(&self) -> Option<String> {
        let counted = ORACLES.iter().zip(self.0).filter(|(_, (_, occasions))| *occasions > 0);
        let shares: Vec<String> = counted
            .map(|((oracle, unit), (checks, occasions))| {
                format!("{oracle} to {}% of {occasions} {unit}", 100 * checks / occasions)
            })
            .collect();
        (!shares.is_empty()).then(|| format!("{} during faults", shares.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applicability_is_the_share_of_occasions_over_all_runs() {
        let mut applicability = Applicability::default();
        assert_eq!(applicability.describe(), None);
        for checks in [10, 50] {
            let counts =
                [(AVAILABILITY_LEADER.to_owned(), checks), (occasions_key(AVAILABILITY_LEADER), 100)];
            applicability.add(&counts.into());
        }
        assert_eq!(
            applicability.describe().unwrap(),
            "availability.leader to 30% of 200 heartbeats during faults"
        );
    }
}
