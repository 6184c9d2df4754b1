//! `corpus renew`, which records a regression artifact again with a seed under which it still detects its bug.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use eraft_sim_pure::outcome::Outcome;
use eraft_sim_schedulers::recurrence::{Ending, Variant, parse_seeds};
use eraft_testbed_core::parallel;
use parking_lot::Mutex;

use super::Failure;
use crate::artifact::{Artifact, RunRequest};
use crate::corpus::{self, Entry};
use crate::recurrence;
use crate::runner::{RunOptions, Simulate};

#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// The artifact, which is replaced.
    pub(super) artifact: PathBuf,
    /// The mutant that undoes the fix, if the artifact does not name it yet.
    #[arg(long, value_name = "ID")]
    mutant: Option<String>,
    /// The seeds to try after the recorded one.
    #[arg(long, value_name = "A..B", default_value = "0..200", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Number of parallel runs [default: the number of CPUs].
    #[arg(long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024), env = "ERAFT_JOBS")]
    jobs: Option<u16>,
}

/// Replaces the artifact, and returns its new seed.
pub(super) fn execute(arguments: &Arguments, simulate: Simulate) -> Result<u64, Failure> {
    let path = &arguments.artifact;
    let failure = |code, why: &str| Failure { code, message: format!("{}: {why}", path.display()) };
    super::check_mutant(arguments.mutant.as_deref())?;
    let mut entry = Entry { path: path.clone(), artifact: Artifact::read(path)? };
    entry.artifact.mutant = arguments.mutant.clone().or(entry.artifact.mutant);
    let old = &entry.artifact;
    let request = super::request_of(path, old)?;
    let seeds: Vec<u64> = std::iter::once(old.seed).chain(arguments.seeds.clone()).collect();
    let stop = Arc::<AtomicBool>::default();
    super::end_on_interrupt(&stop)?;
    // The pass of a fixed bug that is closest to the recorded run, in case that none is the same.
    let closest = Mutex::new(None::<(usize, usize, Outcome)>);
    let found = parallel::first(&Vec::from_iter(0..seeds.len()), super::jobs(arguments.jobs), |&place| {
        let seed = seeds[place];
        if stop.load(Ordering::Relaxed) {
            return Err(super::interrupt::interrupted(&format!(
                "{} is unchanged; seed {seed} was next",
                path.display()
            )));
        }
        let variant = Variant { seed: Some(seed), from_ms: None };
        let outcome = recurrence::run(simulate, &request, variant, &RunOptions::default())?;
        match (recurrence::trial(old, variant, &outcome).ending, entry.must_pass()) {
            (Ending::Recurs, false) => Ok(Some(outcome)),
            (Ending::Recurs | Ending::Other, true) => {
                Err(failure(1, &format!("it fails with seed {seed}; fix that bug first")))
            }
            (Ending::Pass, true) => {
                let distance = old.unmatched(&outcome).len() - old.foreign().len();
                let mut closest = closest.lock();
                if closest.as_ref().is_none_or(|best| (distance, place) < (best.0, best.1)) {
                    *closest = Some((distance, place, outcome.clone()));
                }
                Ok((distance == 0).then_some(outcome))
            }
            _ => Ok(None),
        }
    })?;
    let found = found.or(closest.into_inner().map(|(_, place, outcome)| (place, outcome)));
    let Some((place, outcome)) = found else {
        let what = if entry.must_pass() { "all its faults fire" } else { "its oracle fails" };
        return Err(failure(
            1,
            &format!("{what} under none of the seeds; try more --seeds, or find a new artifact with `fuzz`"),
        ));
    };
    let seed = seeds[place];
    let request = RunRequest { seed, ..request };
    if old.mutant.is_some()
        && !entry.is_open()
        && let Some(violation) = corpus::violation_without_mutant(simulate, &request)?
    {
        let why = format!("seed {seed} violates {} without the mutant; fix that bug first", violation.oracle);
        return Err(failure(1, &why));
    }
    let original_seed = Some(old.found_by()).filter(|original| *original != seed);
    let mut renewed =
        Artifact { original_seed, shrunk_from: old.shrunk_from, ..Artifact::new(&request, &outcome) };
    if entry.must_pass() {
        // The artifact still stands for its bug, and names only what this build knows.
        renewed.verdict = old.verdict;
        renewed.violation.clone_from(&old.violation);
        let configuration = &mut renewed.plan.configuration;
        configuration.checks.retain(|id| eraft_sim_pure::oracles::ids().any(|known| known == id));
        configuration
            .buggify
            .retain(|id, _| eraft_sim_plan::scenario::buggify_catalogue().any(|(known, _)| known == id));
    }
    // A failed write must not destroy the old artifact.
    let beside = path.with_extension("new");
    corpus::without_traces(&renewed).write(&beside)?;
    std::fs::rename(beside, path).map_err(|error| failure(2, &error.to_string()))?;
    Ok(seed)
}
