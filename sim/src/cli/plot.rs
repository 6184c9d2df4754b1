//! `explain --seeds`, which plots the share of failing runs against the moment of reseeding.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use eraft_sim_schedulers::recurrence::{
    Ending, Trial, Variant, interrupted_fact, parse_seeds, reseeded_fact,
};
use eraft_testbed_core::parallel;
use eraft_testbed_core::timeline::Trials;
use serde_json::json;

use super::Failure;
use super::recurrence::{check_moments, parse_millis};
use crate::artifact::{Artifact, RunRequest};
use crate::recurrence;
use crate::runner::{RunOptions, Simulate};

/// Without `--from`, the moments divide the run into this many equal parts.
const INTERVALS: u64 = 10;

#[derive(Debug, Args)]
#[command(next_help_heading = "Other seeds")]
pub(super) struct Options {
    /// Plot how often the failure recurs if the run continues with these seeds, such as 0..20, from each of several times on.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with = "seed")]
    seeds: Option<Range<u64>>,
    /// The times at which the seed changes, such as 0s,1s,1.5s [default: 11 times from the start to the end of the run].
    #[arg(long, value_name = "TIME", value_parser = parse_millis, value_delimiter = ',', requires = "seeds")]
    from: Vec<u64>,
    /// Number of parallel runs [default: the number of CPUs].
    #[arg(short, long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
}

#[derive(Default)]
pub(super) struct Plot {
    /// The runs by their moment of reseeding, in milliseconds.
    trials: BTreeMap<u64, Vec<Trial>>,
    /// Whether Ctrl-C or SIGTERM has ended the command before all runs.
    pub is_interrupted: bool,
}

impl Options {
    pub fn is_requested(&self) -> bool {
        self.seeds.is_some()
    }

    /// Runs each seed from each moment on. The plot is empty without `--seeds`, and has the runs so far after Ctrl-C.
    pub fn run(
        &self,
        simulate: Simulate,
        artifact: &Artifact,
        request: &RunRequest,
    ) -> Result<Plot, Failure> {
        check_moments(&self.from, artifact)?;
        let end_ms = (artifact.sim_seconds * 1_000.0) as u64;
        let moments: BTreeSet<u64> = match &self.from[..] {
            [] => (0..=INTERVALS).map(|part| end_ms.saturating_mul(part) / INTERVALS).collect(),
            moments => moments.iter().copied().collect(),
        };
        let seeds = self.seeds.clone().unwrap_or_default();
        let runs: Vec<(u64, u64)> =
            seeds.flat_map(|seed| moments.iter().map(move |from_ms| (seed, *from_ms))).collect();
        let stop = Arc::<AtomicBool>::default();
        if self.is_requested() {
            super::end_on_interrupt(&stop)?;
        }
        let trials = parallel::map(runs.len(), super::jobs(self.jobs), |place| {
            if stop.load(Ordering::Relaxed) {
                return None;
            }
            let (seed, from_ms) = runs[place];
            let variant = Variant { seed: Some(seed), from_ms: Some(from_ms) };
            let outcome = recurrence::run(simulate, request, variant, &RunOptions::default());
            Some(outcome.map(|outcome| recurrence::trial(artifact, variant, &outcome)))
        });
        let mut plot = Plot { is_interrupted: trials.iter().any(Option::is_none), ..Plot::default() };
        for ((_, from_ms), trial) in runs.iter().zip(trials) {
            if let Some(trial) = trial {
                plot.trials.entry(*from_ms).or_default().push(trial?);
            }
        }
        Ok(plot)
    }
}

impl Plot {
    pub fn points(&self) -> Vec<Trials> {
        let point = |(from_ms, trials): (&u64, &Vec<Trial>)| {
            let failures: Vec<bool> = trials.iter().map(|trial| trial.ending == Ending::Recurs).collect();
            Trials::new(from_ms.saturating_mul(1_000), &failures)
        };
        self.trials.iter().map(point).collect()
    }

    pub fn json(&self) -> Vec<serde_json::Value> {
        let object = |point: Trials| json!({ "from_ms": point.at / 1_000, "recurs": point.failed, "runs": point.runs });
        self.points().into_iter().map(object).collect()
    }

    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let shares = self.trials.iter().map(|(from_ms, trials)| reseeded_fact(*from_ms, trials.iter()));
        shares.chain(self.is_interrupted.then(interrupted_fact)).collect()
    }
}
