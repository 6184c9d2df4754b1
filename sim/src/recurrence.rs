//! Runs the plan of a cluster's artifact under other seeds, and compares each run with the recorded failure.

use std::ops::Range;
use std::time::Duration;

use eraft_sim_cluster::reseed;
use eraft_sim_pure::outcome::{Hit, Outcome, Verdict};
use eraft_sim_schedulers::recurrence::{Ending, Trial, Variant};

use crate::artifact::{Artifact, RunRequest};
use crate::runner::{self, RunError, RunOptions, Simulate};

/// Each of `seeds` from each of `moments` on.
pub(crate) fn variants(seeds: Range<u64>, moments: &[Option<u64>]) -> Vec<Variant> {
    seeds.flat_map(|seed| moments.iter().map(move |&from_ms| Variant { seed: Some(seed), from_ms })).collect()
}

/// Some failures need the recorded targets and calls, and others need new ones once the code has changed.
pub(crate) const FIX_MOMENTS: [Option<u64>; 2] = [None, Some(0)];

/// Runs a variant of `request` in a new thread.
pub(crate) fn run(
    simulate: Simulate,
    request: &RunRequest,
    variant: Variant,
    options: &RunOptions,
) -> Result<Outcome, RunError> {
    let seed = variant.seed.unwrap_or(request.seed);
    runner::in_thread(seed, || match variant.from_ms {
        Some(from_ms) => {
            reseed::schedule(Duration::from_millis(from_ms), seed);
            simulate(request, options)
        }
        None => simulate(&RunRequest { seed, ..request.clone() }, options),
    })
}

/// The IDs of the `recorded` faults that have not fired in `outcome`.
pub(crate) fn missed<'a>(recorded: &'a [Hit], outcome: &Outcome) -> Vec<&'a str> {
    // The seed decides which nodes stay unhealthy.
    let is_missed = |hit: &&Hit| hit.stays().is_none() && !outcome.has_fired(&hit.fault);
    recorded.iter().filter(is_missed).map(|hit| hit.fault.as_str()).collect()
}

/// Compares a run with its artifact.
pub(crate) fn trial(artifact: &Artifact, variant: Variant, outcome: &Outcome) -> Trial {
    let [then, now] = [&artifact.violation, &outcome.violation].map(|it| it.as_ref().map(|it| &it.oracle));
    let is_idle = |oracle: &String| {
        artifact.plan.checks(oracle) && outcome.judged.get(oracle).is_none_or(|checks| *checks == 0)
    };
    // A broken premise is found before the oracle that it names has anything to check.
    let is_premise = artifact.violation.as_ref().is_some_and(|it| it.diagnosis.is_premise);
    let has_checked = is_premise || !then.is_some_and(is_idle);
    let ending = match outcome.verdict {
        Verdict::Pass if missed(&artifact.hits, outcome).is_empty() && has_checked => Ending::Pass,
        Verdict::Pass => Ending::Vacuous,
        verdict if verdict == artifact.verdict && then == now => Ending::Recurs,
        Verdict::Vacuous => Ending::Vacuous,
        Verdict::Fail | Verdict::Undecided => Ending::Other,
    };
    Trial { variant, ending, violation: outcome.violation.clone() }
}
