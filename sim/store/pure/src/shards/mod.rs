//! A randomized scheduler for the sharded store's pure state machines: controllers, groups, clients and the
//! messages between them. It uses no tasks, clocks or Raft, so it applies hundreds of thousands of entries
//! per second.
//!
//! Each seed is one run with randomized size and event rates. Messages are lost, duplicated, delayed and
//! reordered; migration workers lose their in-memory state; groups stop and restart; queries hit stale
//! replicas; and operators make both valid and invalid configuration changes. Leaders run the production code
//! ([`eraft_machine::shardkv::due`], `Task::question`, `Task::command`,
//! [`eraft_machine::shardkv::Follower`]). Invariants are checked after every entry (`judge.rs`,
//! `placement.rs`, `clients.rs`). At the end the faults heal, once with one group still down, and every shard
//! must reach its owner.
//!
//! Each entry is one step, so step order is the only order that needs to explain the replies.
//! [`crate::model::shards`] explains why comparing with a map is equivalent to a linearizability check.

pub mod clients;
pub mod cluster;
pub mod controllers;
pub mod group;
pub mod judge;
pub(crate) mod minimize;
pub mod placement;
mod premises;
mod records;
mod stats;
pub(crate) mod steps;
pub(crate) mod store;
pub(crate) mod story;
mod swarm;
pub(crate) mod words;
mod world;

use std::collections::BTreeMap;

use serde::Serialize;

pub use premises::mirror::Mirror;
pub use stats::Stats;

use crate::core::seeds::{self, Searched};
use crate::core::{CoreViolation, Options, Verdict};
use crate::diagnosis::Statement;
use crate::oracles::Violation;
use crate::scope::Scope;
use world::ShardWorld;

/// The name of this scheduler.
pub(crate) const NAME: &str = "shard";

/// A violation: the oracle and its description.
pub(crate) type Broken = (&'static str, Statement);

/// The results of a shard scheduler campaign.
#[derive(Clone, Debug, Serialize)]
pub struct ShardsReport {
    /// The number of runs.
    pub seeds: u64,
    /// The runs that ended where an oracle out of scope failed.
    pub ended_early: u64,
    /// The number of entries and reads, each followed by a check of all invariants.
    pub steps: u64,
    /// Steps per wall-clock second, over all threads.
    pub steps_per_second: u64,
    /// The CPU time of all threads, in seconds.
    pub core_seconds: f64,
    /// The number of other events, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// The smallest seed that failed.
    pub violation: Option<CoreViolation>,
    /// The verdict, which is vacuous if a required event never occurred.
    pub verdict: Verdict,
}

/// Runs seeds until one fails or a bound is reached. `options.oracles` is ignored.
pub fn run(options: &Options) -> ShardsReport {
    run_within(options, Scope::ALL)
}

/// Like [`run`], but checks only the rules in `scope`.
pub fn run_within(options: &Options, scope: Scope) -> ShardsReport {
    report(seeds::search(options, scope, |seed| run_seed(seed, options, scope)))
}

pub(crate) fn run_seed(seed: u64, options: &Options, scope: Scope) -> (Stats, Option<Violation>) {
    seeds::caught((NAME, seed, options.mutants), || {
        let mut world = ShardWorld::new(seed, options.mutants).within(scope);
        let result = world.run().and_then(|()| world.prove_liveness());
        let result = result
            .and_then(|()| store::seeds_after(seed).try_for_each(|seed| store::run(seed, options.mutants)));
        let result = result.and_then(|()| records::run(seed, options.mutants));
        (world.stats, result.map_err(violation))
    })
}

/// The messages vary too much to be fingerprints. A named rule is part of the fingerprint, so that shrinking keeps it.
pub(crate) fn violation((oracle, statement): Broken) -> Violation {
    let fingerprint = match &statement.diagnosis().rule[..] {
        "" => oracle.to_owned(),
        rule => format!("{oracle}: {rule}"),
    };
    Violation::new(oracle, statement).with_fingerprint(fingerprint)
}

fn report(searched: Searched<Stats>) -> ShardsReport {
    let mut counts = searched.total.named();
    let verdict = searched.verdict(&counts);
    let Searched { seeds, ended_early, total, violation, elapsed, core_seconds } = searched;
    counts.remove("steps");
    ShardsReport {
        seeds,
        ended_early,
        steps: total.steps,
        steps_per_second: (total.steps as f64 / elapsed.as_secs_f64().max(1e-9)) as u64,
        core_seconds,
        counts,
        violation,
        verdict,
    }
}
