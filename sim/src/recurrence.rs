//! Tests whether an artifact's failure recurs under other seeds.
//!
//! Almost any change of the code shifts the timing of a run, so a single passing replay says little about a bug.

use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_sim_cluster::reseed;
use serde::Serialize;

use crate::artifact::finding::Finding;
use crate::artifact::{Artifact, RunRequest};
use crate::outcome::{Outcome, Verdict, Violation};
use crate::runner::{self, RunError, RunOptions, Simulate};

/// How a run differs from the recorded one. The default is the recorded run itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Variant {
    pub seed: Option<u64>,
    /// The moment from which `seed` decides the timing. Without it, `seed` replaces the recorded seed entirely.
    pub from_ms: Option<u64>,
}

impl Variant {
    /// Runs this variant of `request` in a new thread.
    pub fn run(
        self,
        simulate: Simulate,
        request: &RunRequest,
        options: &RunOptions,
    ) -> Result<Outcome, RunError> {
        let seed = self.seed.unwrap_or(request.seed);
        runner::in_thread(seed, || match self.from_ms {
            Some(from_ms) => {
                reseed::schedule(Duration::from_millis(from_ms), seed);
                simulate(request, options)
            }
            None => simulate(&RunRequest { seed, ..request.clone() }, options),
        })
    }
}

/// What a run says about the recorded failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    /// The same oracle gave the same verdict. Messages are not compared, because they vary with the seed and the commit.
    Recurs,
    /// Another violation or an undecided check, either of which may hide the recorded failure.
    Other,
    /// A scripted fault or a recorded step did not happen.
    Vacuous,
    Pass,
}

/// The result of one variant.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Trial {
    #[serde(flatten)]
    pub variant: Variant,
    pub ending: Ending,
    pub violation: Option<Violation>,
}

impl Trial {
    /// Compares a run of a cluster with its artifact.
    pub fn of_cluster(artifact: &Artifact, variant: Variant, outcome: &Outcome) -> Self {
        let [then, now] =
            [&artifact.violation, &outcome.violation].map(|it| it.as_ref().map(|it| &it.oracle));
        let ending = match outcome.verdict {
            Verdict::Pass => Ending::Pass,
            verdict if verdict == artifact.verdict && then == now => Ending::Recurs,
            Verdict::Vacuous => Ending::Vacuous,
            Verdict::Fail | Verdict::Undecided => Ending::Other,
        };
        Self { variant, ending, violation: outcome.violation.clone() }
    }

    /// Runs the recorded steps of `finding`, or the variant's seed of its scheduler.
    pub fn of_finding(finding: &Finding, variant: Variant, mutants: Mutants) -> Self {
        let reseeded = variant.seed.and_then(|seed| finding.counterexample.with_seed(seed));
        let replay = reseeded.as_ref().unwrap_or(&finding.counterexample).replay(mutants);
        let ending = match &replay.violation {
            Some(violation) if violation.oracle == finding.violation.oracle => Ending::Recurs,
            Some(_) => Ending::Other,
            None if replay.skipped.is_empty() => Ending::Pass,
            None => Ending::Vacuous,
        };
        Self { variant, ending, violation: replay.violation }
    }
}

/// Whether the bug is still there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Conclusion {
    Present,
    Absent,
    Unknown,
}

impl Conclusion {
    /// `is_complete` is false if runs were skipped, or this build lacks a setting or an oracle of the plan. A pass then proves nothing.
    pub fn of(trials: &[Trial], is_complete: bool) -> Self {
        let has = |ending| trials.iter().any(|trial| trial.ending == ending);
        if has(Ending::Recurs) {
            Self::Present
        } else if is_complete && has(Ending::Pass) && !has(Ending::Other) {
            Self::Absent
        } else {
            Self::Unknown
        }
    }

    /// The codes by which `git bisect run` calls a commit bad or good, or skips it.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Present => 1,
            Self::Absent => 0,
            Self::Unknown => 125,
        }
    }
}
