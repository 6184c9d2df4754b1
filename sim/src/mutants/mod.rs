//! Mutation testing: measures how quickly each mutant is detected, and by which oracle.
//!
//! A mutant is tested at one layer over disjoint seed ranges. One thread searches each range up to the first failing
//! seed. The results are the median and 90th percentile of the seeds and core-seconds to detection.

mod ablation;
mod shrinking;
mod table;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use eraft_base::mutants::{Layer, Mutant, Mutants};
use eraft_sim_schedulers::mutants::SHARDED_GROUPS;
use serde::{Deserialize, Serialize};

pub use ablation::Ingredient;
pub use shrinking::{Shrinking, summary as summary_of_shrinking};
pub use table::{Row, Table, TableError};

use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_pure::outcome::{Outcome, Verdict};
use eraft_sim_pure::{core, model, shards};
use eraft_testbed_core::parallel;

use crate::artifact::RunRequest;
use crate::fuzz::Source;
use crate::quantiles::percentile;
use crate::runner::{self, RunError, RunOptions, Simulate};

/// Seeds of one range in the scheduler over the core.
const CORE_SEEDS_MAX: u64 = 50_000;
/// Seeds of one range in simulated clusters.
const SIMULATION_SEEDS_MAX: u64 = 500;
/// Mutants of these groups are found sooner in the swarm that puts elections and replication under pressure.
const OF_CONSENSUS: [&str; 2] = ["election", "replication"];
/// Mutants of these groups are tested with the swarm of transactions.
const OF_TRANSACTIONS: [&str; 3] = ["lease", "watch", "version"];
/// Mutants that need a specific situation, each with a scenario that creates it, as a path relative to the swarms.
const SITUATIONS: &[(&str, &str)] = &[
    ("election.timer_not_randomised", "lockstep"),
    ("election.no_leader_stickiness", "bad_link"),
    ("failover.reset_is_evidence", "bad_link"),
    ("client.attempt_timeout_fixed", "../dense/slow_group"),
    ("election.timeout_fixed", "../dense/slow_group"),
    ("failover.slow_leader_stays", "../dense/slow_leader"),
    ("failover.slow_majority_ignored", "../dense/slow_group"),
    ("kv.reply_of_another", "deposed"),
    ("disk.rename_before_sync", "snapshot"),
    // This mutant needs slow or failing disks, which the swarm of consensus does not have.
    ("replication.leader_counts_before_persisted", "kv"),
    ("fencing.controllers_ignored", "shard_fencing"),
    ("fencing.epoch_not_recorded", "shard_fencing"),
    ("fencing.owner_unchecked", "shard_fencing"),
    ("fencing.request_unchecked", "shard_fencing"),
    ("shardkv.live_write_lost", "shard_handover"),
    ("shardkv.live_delete_lost", "shard_handover"),
    ("shardkv.live_stale_chunk", "shard_handover"),
    ("shardkv.live_sessions_early", "shard_handover"),
    ("gateway.cluster_unchecked", "combined"),
    ("gateway.members_not_followed", "combined"),
    ("gateway.unchanged_unconfirmed", "combined"),
    ("gateway.watch_stays_silent", "combined"),
    ("gateway.forwards_before_join", "shard_combined"),
    ("fencing.route_unchecked", "shard_recovery"),
    ("lease.lost_keeps_keys", "shard_recovery"),
    ("version.repeats_after_recovery", "recovery"),
    ("watch.cursor_survives_recovery", "recovery"),
    ("txn.read_is_recorded", "shard_recovery"),
    ("txn.needs_every_member", "first_transaction"),
    ("txn.waits_for_dead_group", "contention"),
    ("lease.last_waiter_first", "contention"),
    ("txn.readers_skip_queue", "overlap"),
    ("watch.poll_of_other_prefix", "overlap"),
    ("watch.handover_unannounced", "overlap"),
    ("backup.deadline_dropped", "overlap"),
    ("fencing.check_fails_open", "overlap"),
    ("snapshot.log_not_kept", "../dense/snapshots"),
    ("snapshot.restart_missed", "../regressions/follower_restarts_before_its_leader_waits"),
    ("async.no_backoff", "../dense/raft"),
    ("room.followers_ignored", "../dense/capacity"),
    ("room.snapshot_unchecked", "../dense/small_disks"),
    ("room.state_never_discarded", "../dense/small_disks"),
    ("room.majority_assumed", "../dense/small_disks"),
    ("room.exhausted_member_fed", "../dense/small_leader"),
    ("room.handover_paused", "../dense/small_leader"),
    ("room.move_unchecked", "../dense/small_receiver"),
    ("room.frozen_before_check", "../dense/small_receiver"),
    ("founding.claim_ignored", "../dense/growth"),
    ("members.quorum_unchecked", "../dense/growth"),
    ("members.client_keeps_config", "../dense/routing"),
    ("members.addresses_not_reported", "../dense/routing"),
    ("async.slow_transfer_cut", "../dense/routing"),
    ("version.repeats_after_restore", "../dense/backups"),
    ("backup.restore_overwrites_new_key", "bulk"),
    ("backup.restore_revives_expired", "bulk"),
    ("backup.resume_drops_consent", "bulk"),
    ("client.deletion_ignores_unanswered", "bulk"),
    ("client.deletion_skips_failed_batch", "bulk"),
    ("autoscale.reserve_ignored", "../dense/autoscaler"),
    ("copies.clients_reach_original", "../dense/directories"),
    ("copies.hashes_not_compared", "../dense/directories"),
    ("copies.old_address_is_proxy", "../dense/directories"),
    ("copies.contradiction_only_logged", "../dense/directories"),
    ("copies.member_ahead_unnoticed", "../dense/directories"),
    ("copies.contradicted_member_campaigns", "../dense/directories"),
    ("copies.former_addresses_dialed", "../dense/directories"),
    ("fencing.handover_unrecorded", "../dense/restored_groups"),
    ("fencing.handover_unchecked", "../dense/restored_groups"),
    ("fencing.restart_awaits_controllers", "../dense/restored_groups"),
    ("fencing.serves_unconfirmed", "../dense/restored_groups"),
    // These need a script, whose steps say what has to happen.
    ("lease.queue_starves_others", "../scripted/released_lock_client_gets_its_turn"),
    ("election.leader_timeout_fixed", "../scripted/leader_dies_on_slow_disks_and_links"),
    ("room.stays_short", "../scripted/quota_is_reached_and_left"),
    ("room.deletes_refused", "../scripted/quota_is_reached_and_left"),
    ("compare.another_entry", "../scripted/bits_turn_unnoticed"),
    ("compare.leader_is_right", "../scripted/bits_turn_unnoticed"),
    ("compare.different_stays", "../scripted/bits_turn_unnoticed"),
    ("founding.stranger_kept", "../scripted/a_disk_is_not_mounted"),
    ("founding.snapshot_awaited", "../scripted/disk_is_replaced_during_a_snapshot"),
    ("shardkv.stale_confirmation", "../scripted/control_messages_are_stale"),
    ("fencing.copy_ends_leases", "../scripted/leases_of_a_recovered_copy"),
];
/// The distance between the first seeds of two ranges, so large that ranges never overlap.
const RANGE_DISTANCE: u64 = 1_000_000;
/// If this many first ranges find nothing, the other ranges are not searched.
const HOPELESS_RANGES: usize = 4;

/// A layer at which a mutant is searched for. It leaves out the unit tests of [`Layer`], which cargo runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The random schedulers over pure code: Raft's core, and the machines of the sharded store.
    Core,
    /// The model checker. It has no seeds: it visits every state, in one order.
    Model,
    /// Simulated clusters.
    Simulation,
}

impl Stage {
    /// Every stage, cheapest first.
    pub const ALL: [Stage; 3] = [Stage::Core, Stage::Model, Stage::Simulation];

    /// Its word in tables and options.
    pub fn word(self) -> &'static str {
        match self {
            Stage::Core => "core",
            Stage::Model => "model",
            Stage::Simulation => "simulation",
        }
    }

    /// The stage of this word.
    pub fn by_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|stage| stage.word() == word)
    }

    fn layer(self) -> Layer {
        match self {
            Stage::Core => Layer::Core,
            Stage::Model => Layer::Model,
            Stage::Simulation => Layer::Simulation,
        }
    }

    /// Whether `mutant` can be found at this stage.
    pub fn sees(self, mutant: &Mutant) -> bool {
        mutant.layers.contains(&self.layer())
    }

    fn seeds_max(self) -> u64 {
        match self {
            Stage::Core => CORE_SEEDS_MAX,
            Stage::Model => 1,
            Stage::Simulation => SIMULATION_SEEDS_MAX,
        }
    }
}

/// The settings of a mutation test.
#[derive(Clone, Debug)]
pub struct Exam {
    /// Disjoint ranges of seeds.
    pub ranges: usize,
    /// Seeds of a range; `None` is the stage's own number.
    pub seeds_max: Option<u64>,
    /// The CPU time limit for one range.
    pub time_max: Duration,
    /// Threads.
    pub jobs: usize,
    /// Where the swarm scenarios are.
    pub scenarios: PathBuf,
    /// Ingredients of the simulation that are left out.
    pub without: Vec<Ingredient>,
}

/// The search of one range.
#[derive(Clone, Debug, PartialEq)]
pub struct Search {
    /// Number of seeds up to and including the one that failed; `None` if no seed failed.
    pub seeds: Option<u64>,
    /// The oracle that found it.
    pub oracle: Option<String>,
    /// Core time of the search.
    pub core_seconds: f64,
}

/// Why a mutation test cannot run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExamError {
    /// A scenario is missing or malformed.
    #[error("{0}")]
    Scenario(String),
    /// The simulator failed.
    #[error(transparent)]
    Run(#[from] RunError),
}

impl Exam {
    /// Searches all ranges for `mutant` at `stage`.
    pub fn hold(&self, simulate: Simulate, mutant: &Mutant, stage: Stage) -> Result<Row, ExamError> {
        let source = match stage {
            Stage::Model => return Ok(self.visit(mutant)),
            Stage::Core => None,
            Stage::Simulation => Some(self.scenario_of(mutant)?),
        };
        let search = |range: usize| self.search(simulate, mutant, stage, source.as_ref(), range as u64);
        let few = self.ranges.min(HOPELESS_RANGES);
        let mut searches =
            parallel::map(few, self.jobs, search).into_iter().collect::<Result<Vec<_>, _>>()?;
        if searches.iter().any(|search| search.seeds.is_some()) {
            let rest = parallel::map(self.ranges - few, self.jobs, |range| search(range + few));
            searches.extend(rest.into_iter().collect::<Result<Vec<_>, _>>()?);
        }
        Ok(summary(mutant, stage, &searches))
    }

    /// Searches one range; the first range begins at seed 0.
    fn search(
        &self,
        simulate: Simulate,
        mutant: &Mutant,
        stage: Stage,
        source: Option<&Source>,
        range: u64,
    ) -> Result<Search, RunError> {
        let first = range * RANGE_DISTANCE;
        let seeds_max = self.seeds_max.unwrap_or(stage.seeds_max()).min(RANGE_DISTANCE);
        let Some(source) = source else { return Ok(self.search_core(mutant, first, seeds_max)) };
        let (found, core_seconds) = self.first_failure(simulate, mutant, source, first..first + seeds_max)?;
        Ok(Search {
            seeds: found.as_ref().map(|(request, _)| request.seed - first + 1),
            oracle: found
                .and_then(|(_, outcome)| outcome.violation)
                .map(|violation| violation.oracle.clone()),
            core_seconds,
        })
    }

    /// Runs simulated clusters with `seeds` until one fails or the time of the range is over. Returns the failed run,
    /// if there is one, and the core-seconds up to there.
    fn first_failure(
        &self,
        simulate: Simulate,
        mutant: &Mutant,
        source: &Source,
        seeds: Range<u64>,
    ) -> Result<(Option<(RunRequest, Outcome)>, f64), RunError> {
        let mut core_seconds = 0.0;
        for seed in seeds {
            let request = source.request(seed, Some(mutant.id));
            let outcome = runner::run(simulate, &request, &RunOptions::default())?;
            core_seconds += outcome.core_seconds;
            if outcome.verdict == Verdict::Fail {
                return Ok((Some((request, outcome)), core_seconds));
            }
            if core_seconds > self.time_max.as_secs_f64() {
                break;
            }
        }
        Ok((None, core_seconds))
    }

    /// Checks the models that can find the mutant's group, until one of them finds the mutant.
    fn visit(&self, mutant: &Mutant) -> Row {
        let is_wanted = |name: &str| match mutant.group {
            "shardkv" => name.starts_with("shards."),
            "kv" => name.starts_with("sessions.") || name == "read",
            "founding" => name.starts_with("founding."),
            "members" => name.starts_with("members."),
            _ => {
                !["shards.", "sessions.", "founding.", "members."].iter().any(|other| name.starts_with(other))
            }
        };
        let names = model::specs::all().into_iter().map(|check| check.name);
        let report = model::run(&model::Options {
            only: names.filter(|name| is_wanted(name)).map(str::to_owned).collect(),
            jobs: 1,
            time_max: Some(self.time_max),
            bounds: Vec::new(),
            mutants: Mutants::with(mutant.mutant),
        });
        let found = report.violation();
        let seconds = (report.seconds * 1_000.0).round() / 1_000.0;
        Row {
            ranges: 1,
            killed: u64::from(found.is_some()),
            oracle: found.map(|found| found.oracle.clone()),
            states: found.map(|_| report.distinct),
            core_seconds_median: found.map(|_| seconds),
            core_seconds_p90: found.map(|_| seconds),
            ..Row::new(mutant, Stage::Model)
        }
    }

    fn search_core(&self, mutant: &Mutant, first: u64, seeds_max: u64) -> Search {
        let options = core::Options {
            seed: first,
            seeds_max,
            time_max: Some(self.time_max),
            jobs: 1,
            mutants: Mutants::with(mutant.mutant),
            ..core::Options::default()
        };
        let (violation, core_seconds) = if SHARDED_GROUPS.contains(&mutant.group) {
            let report = shards::run(&options);
            (report.violation, report.core_seconds)
        } else {
            let report = core::run(&options);
            (report.violation, report.core_seconds)
        };
        let found = violation.as_ref();
        Search {
            seeds: found.map(|found| found.seed - first + 1),
            oracle: found.map(|found| found.violation.oracle.clone()),
            core_seconds,
        }
    }

    /// The swarm scenario of the mutant's situation or group, or the key-value one.
    fn scenario_of(&self, mutant: &Mutant) -> Result<Source, ExamError> {
        let special = SITUATIONS.iter().find(|(id, _)| *id == mutant.id).map(|(_, name)| *name);
        let name = special.unwrap_or(match mutant.group {
            group if OF_CONSENSUS.contains(&group) => "raft",
            group if OF_TRANSACTIONS.contains(&group) => "txn",
            group => group,
        });
        let of_group = self.scenarios.join(format!("{name}.toml"));
        let path = if of_group.exists() { of_group } else { self.scenarios.join("kv.toml") };
        let mut source = Source::read(&path).map_err(ExamError::Scenario)?;
        // Random transaction clients slow the search down, and their own mutants have a scenario that always has them.
        if let Some(random) = &mut source.scenario.random_faults {
            random.kinds.retain(|fault| fault.profile.kind != ActionKind::ClientTransactions);
        }
        for ingredient in &self.without {
            ingredient.leave_out(&mut source.scenario);
        }
        Ok(source)
    }
}

/// The row of all ranges of a mutant at a stage.
fn summary(mutant: &Mutant, stage: Stage, searches: &[Search]) -> Row {
    let mut oracles: BTreeMap<String, u64> = BTreeMap::new();
    for oracle in searches.iter().filter_map(|search| search.oracle.clone()) {
        *oracles.entry(oracle).or_default() += 1;
    }
    // The oracle that found the mutant most often; of equals, the last by name.
    let oracle = oracles.iter().max_by_key(|(_, count)| **count).map(|(oracle, _)| oracle.clone());
    let mut seeds: Vec<u64> = searches.iter().map(|search| search.seeds.unwrap_or(u64::MAX)).collect();
    let mut core_seconds: Vec<f64> = searches
        .iter()
        .map(|search| if search.seeds.is_some() { search.core_seconds } else { f64::MAX })
        .collect();
    seeds.sort_unstable();
    core_seconds.sort_unstable_by(f64::total_cmp);
    let found = |value: u64| (value < u64::MAX).then_some(value);
    let milli = |value: f64| (value < f64::MAX).then_some((value * 1_000.0).round() / 1_000.0);
    Row {
        ranges: searches.len() as u64,
        killed: searches.iter().filter(|search| search.seeds.is_some()).count() as u64,
        oracle,
        seeds_median: percentile(&seeds, 50).and_then(found),
        seeds_p90: percentile(&seeds, 90).and_then(found),
        core_seconds_median: percentile(&core_seconds, 50).and_then(milli),
        core_seconds_p90: percentile(&core_seconds, 90).and_then(milli),
        ..Row::new(mutant, stage)
    }
}

#[cfg(test)]
mod tests;
