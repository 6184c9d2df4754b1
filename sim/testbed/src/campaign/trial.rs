//! One run of a campaign: where its case comes from, and the check that it repeats.

use eraft_testbed_core::trace::{self, Reader, Record};
use eraft_testbed_core::{Case, RunError, campaign};
use serde::{Deserialize, Serialize};

use crate::execution::request::Attachment;
use crate::execution::test::Test;
use crate::execution::workers::SNAPSHOTS_VARIABLE;
use crate::plan::Plan;
use crate::recording::observer::describe;
use crate::recording::outcome::{Outcome, violation};
use crate::secrets;

/// A snapshot is blamed for a difference only after this many further runs with it, and as many without it.
const CONFIRMATIONS: usize = 3;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The plan of the seed.
    Seed,
    Guided,
    /// A plan or a failure that an earlier campaign has kept.
    Corpus,
    /// A failure that an earlier campaign has shrunk and kept.
    Shrunk,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Trial {
    /// The number by which the campaign names the run. The case may have another seed.
    pub seed: u64,
    pub origin: Origin,
    pub case: Case<Plan>,
}

impl Trial {
    /// The hash of the case, if it comes from the corpus.
    pub fn corpus_id(&self) -> Option<u64> {
        matches!(self.origin, Origin::Corpus | Origin::Shrunk).then(|| hash(&self.case))
    }
}

pub(crate) fn hash(case: &Case<Plan>) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(case).unwrap_or_default())
}

/// Runs a case in two processes, the second time from a snapshot if it can have one. If their digests differ, the violation names
/// the first event that differs. A run that is cut short by a limit has no digest to compare.
pub(crate) fn run_twice(test: &Test, case: &Case<Plan>, usual: &Attachment) -> Result<Outcome, RunError> {
    let mut first = test.execute(case, &Attachment::Trace)?;
    if first.is_cut_short() {
        return Ok(first);
    }
    let has_start_up = case.plan.start_up.is_some();
    let second = test.execute(case, if has_start_up { usual } else { &Attachment::Trace })?;
    if second.is_cut_short() {
        return Ok(second);
    }
    first.is_from_snapshot = second.is_from_snapshot;
    if let Some(found) = campaign::nondeterminism(case.seed, &first, &second) {
        let digests = [first.events.digest, second.events.digest];
        let traced = if has_start_up { test.execute(case, &Attachment::Trace)? } else { second };
        let digest = |kind: usize| Ok(test.execute(case, [&Attachment::Trace, usual][kind])?.events.digest);
        let difference = match first_difference(&first.attachment, &traced.attachment) {
            None if first.is_from_snapshot && each_kind_repeats(digests, digest)? => {
                format!("; only the run from a snapshot differs, so set {SNAPSHOTS_VARIABLE}=0")
            }
            difference => difference.unwrap_or_default(),
        };
        first.violation =
            Some(violation(&found.oracle, "", format!("{}{}", found.message, secrets::hidden(&difference))));
        first.is_undecided = false;
    }
    Ok(first)
}

/// Whether both kinds of run keep their `digests`. Otherwise the tested code is nondeterministic, if only sometimes.
fn each_kind_repeats(
    digests: [u64; 2],
    mut run: impl FnMut(usize) -> Result<u64, RunError>,
) -> Result<bool, RunError> {
    for kind in [1, 0].repeat(CONFIRMATIONS) {
        if run(kind)? != digests[kind] {
            return Ok(false);
        }
    }
    Ok(true)
}

fn first_difference(first: &[u8], second: &[u8]) -> Option<String> {
    let found = trace::diff(&mut Reader::new(first).ok()?, &mut Reader::new(second).ok()?, 0).ok()?.ok()?;
    let event =
        |records: &[Record]| records.first().map_or_else(|| "the end of the run".to_owned(), describe);
    Some(format!(
        "; event {} is `{}` in one and `{}` in the other",
        found.record,
        event(&found.left),
        event(&found.right)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_not_blamed_if_any_further_run_deviates() {
        let is_blamed = |deviating: usize| {
            let mut runs = 0..;
            let digests = [7, 8];
            let run = |kind: usize| {
                let deviates = runs.next() == Some(deviating);
                Ok(if deviates { digests[1 - kind] } else { digests[kind] })
            };
            each_kind_repeats(digests, run).unwrap()
        };
        assert_eq!((0..).find(|run| is_blamed(*run)), Some(2 * CONFIRMATIONS));
    }
}
