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

/// Compares a run with its artifact.
pub(crate) fn trial(artifact: &Artifact, variant: Variant, outcome: &Outcome) -> Trial {
    let [then, now] = [&artifact.violation, &outcome.violation].map(|it| it.as_ref().map(|it| &it.oracle));
    // The seed decides which nodes stay unhealthy.
    let has_recurred = |hit: &Hit| hit.stays().is_some() || outcome.has_fired(&hit.fault);
    let ending = match outcome.verdict {
        Verdict::Pass if artifact.hits.iter().all(has_recurred) => Ending::Pass,
        Verdict::Pass => Ending::Vacuous,
        verdict if verdict == artifact.verdict && then == now => Ending::Recurs,
        Verdict::Vacuous => Ending::Vacuous,
        Verdict::Fail | Verdict::Undecided => Ending::Other,
    };
    Trial { variant, ending, violation: outcome.violation.clone() }
}
