//! The node's part of versions, transactions, leases and events. The state machine's part is `eraft_machine::txn`.
//!
//! | file | responsibility |
//! |---|---|
//! | `monitor.rs` | notices which shards may need the leader's work, and collects the status |
//! | `worker.rs` | does that work: ticks, the cleanup of leases, and the recovery of abandoned transactions |
//! | `audit.rs` | finds the keys whose leases another group has lost |
//! | `reads.rs` | reads of versions and events |
//! | `locks.rs` | requests that wait for a transaction or for a lock |
//! | `waits.rs` | the order in which they proceed |
//! | `signals.rs` | wakes long polls |

mod audit;
mod locks;
mod monitor;
mod reads;
mod signals;
mod waits;
mod worker;

use prost::Message as _;

use crate::replica::LogVersion;
use crate::replica::{Denial, Handle, TxnMonitor as _};
use crate::service::Refusal;
use eraft_base::types::ShardId;
use eraft_env::timers::Clock;
use eraft_machine::txn::{
    CLOCK_VERSION_MAX, LOG_VERSION_QUEUES, STATE_KEY, check_step, clock_at, keeps_ttl, load_state,
    transaction_of,
};
use eraft_machine::view::{View, ViewError};
use eraft_proto::kv::{self, RefusedReason, done, mutation_result, reply};
use eraft_proto::shardkv::{Pull, pulled};
use eraft_proto::txn as pb;
use eraft_proto::txn::step::Kind;

pub(crate) use monitor::Monitor;
pub(crate) use worker::Worker;

/// Whether all members of the group can apply steps. A group that has applied one need not hear from every member again.
fn is_supported<M>(handle: &Handle<M>) -> bool {
    handle.txn_monitor().is_some_and(|monitor| monitor.is_in_use()) || handle.all_apply(LogVersion::STEPS)
}

/// The latest log version of steps that all members of the group can apply, or 0.
pub(crate) fn log_version<M>(handle: &Handle<M>) -> u32 {
    if handle.all_apply(LogVersion::KEEP_TTL) {
        return LogVersion::KEEP_TTL.0;
    }
    stamped_version(handle).unwrap_or_else(|| if is_supported(handle) { LogVersion::STEPS.0 } else { 0 })
}

/// The [`log_version`] that the new owner of `shard` needs, as far as this node knows. [`withhold_state`] has the last word.
pub(crate) fn log_version_to_receive<M>(handle: &Handle<M>, monitor: &Monitor, shard: ShardId) -> u32 {
    let of_shard = monitor.lock().log_versions.get(&Some(shard)).copied().unwrap_or_default();
    if monitor.is_in_use() { of_shard.max(stamped_version(handle).unwrap_or(LogVersion::STEPS.0)) } else { 0 }
}

/// The latest version that all members can apply, among those with which every step is stamped.
fn stamped_version<M>(handle: &Handle<M>) -> Option<u32> {
    [LogVersion::OPEN_TURNS, LogVersion::QUEUES]
        .into_iter()
        .find(|version| handle.all_apply(*version))
        .map(|version| version.0)
}

/// The [`log_version`] of the group that has sent `pull`.
pub(crate) fn log_version_of(pull: &Pull) -> u32 {
    if pull.supports_versions { pull.log_version.max(LogVersion::STEPS.0) } else { 0 }
}

fn step_result(done: &done::Result) -> Option<&pb::StepResult> {
    match done {
        done::Result::Mutation(kv::MutationResult {
            result: Some(mutation_result::Result::Step(result)),
            ..
        }) => Some(result),
        _ => None,
    }
}

/// Reads the state of a shard as of a leader's `stamp`. The stored lease clock can be minutes old if no deadline is near.
pub(crate) fn state_at(
    view: &dyn View,
    stamp: Option<pb::Stamp>,
    data_epoch: u64,
) -> Result<pb::State, ViewError> {
    let state = load_state(view)?.unwrap_or_default();
    let clock_ms = stamp.and_then(|stamp| clock_at(&state, stamp, data_epoch)).unwrap_or(state.clock_ms);
    Ok(pb::State { clock_ms, ..state })
}

/// Returns the reason why a client's `step` must not enter the log.
pub(crate) fn invalid(step: &pb::Step) -> Option<Refusal> {
    let detail = match check_step(step) {
        Err(invalid) => invalid.to_string(),
        Ok(()) if matches!(step.kind, Some(Kind::Tick(_))) => "only the leader may propose a tick".to_owned(),
        Ok(()) if matches!(step.kind, Some(Kind::Untrack(_) | Kind::Acquire(_) | Kind::Heartbeat(_))) => {
            "only the leader may propose this step".to_owned()
        }
        Ok(()) => return None,
    };
    // A client takes "malformed" to mean that the node is too old to decode the step.
    Some(Refusal::new(RefusedReason::RefusedTooLarge, detail))
}

/// Returns the stamp for a step that this node proposes now, or the reason why it must not propose one.
pub(crate) fn stamp<M>(handle: &Handle<M>, clock: &Clock) -> Result<pb::Stamp, Refusal> {
    match (handle.leadership().term(), is_supported(handle)) {
        // Without a term, the replica refuses the step and names the leader.
        (term, true) => {
            let log_version = stamped_version(handle).unwrap_or_default();
            Ok(pb::Stamp {
                term: term.unwrap_or_default().0,
                monotonic_ms: clock.now().0.as_millis() as u64,
                log_version,
            })
        }
        (Some(_), false) => Err(super::writes::not_upgraded()),
        (None, false) => {
            Err(Refusal::new(RefusedReason::RefusedNotLeader, Denial::NotLeader(None).to_string()))
        }
    }
}

/// Sets the fields of a client's `step` that the leader decides, or returns the reason why it must not propose the step.
pub(crate) fn complete<M>(step: &mut pb::Step, handle: &Handle<M>, clock: &Clock) -> Result<(), Refusal> {
    let keeps_ttl = transaction_of(step).is_some_and(keeps_ttl);
    let stamp = step.stamp.insert(stamp(handle, clock)?);
    if keeps_ttl {
        if !handle.all_apply(LogVersion::KEEP_TTL) {
            return Err(super::writes::at_leader(super::writes::not_upgraded(), handle));
        }
        // The shard's state records the stamp, and so stays away from groups that could neither commit nor repeat this step.
        stamp.log_version = LogVersion::KEEP_TTL.0;
    }
    if matches!(step.kind, Some(Kind::Acquire(_))) && stamp.log_version < LOG_VERSION_QUEUES {
        return Err(super::writes::not_upgraded());
    }
    if let Some(Kind::Track(track)) = &mut step.kind {
        track.exceeds_clock = track.version_min > CLOCK_VERSION_MAX;
        if track.exceeds_clock && !handle.all_apply(LogVersion::JUMPS) {
            return Err(super::writes::not_upgraded());
        }
    }
    Ok(())
}

/// The answer to a pull by a group that would ignore the locks of a shard.
pub(crate) fn withheld() -> pulled::What {
    let reason = "the source group keeps versions, but a member of the new owner runs an earlier version, holds its upgrade, or has \
                  been down since its leader started; finish the rolling upgrade and start all members, or run `eraft upgrade finish` if it is held";
    pulled::What::NotYet(reason.to_owned())
}

/// Withholds a chunk with a shard's state, if the shard has passed the new owner's `log_version` while it was being pulled.
pub(crate) fn withhold_state(reply: &mut kv::Reply, log_version: u32) {
    let needed =
        |state: &[u8]| pb::State::decode(state).unwrap_or_default().log_version.max(LogVersion::STEPS.0);
    if let Some(reply::Outcome::Done(kv::Done { result: Some(done::Result::Pulled(pulled)), .. })) =
        &mut reply.outcome
        && let Some(pulled::What::Chunk(chunk)) = &pulled.what
        && chunk.pairs.iter().any(|pair| pair.key == STATE_KEY && needed(&pair.value) > log_version)
    {
        pulled.what = Some(withheld());
    }
}

impl Refusal {
    /// The refusal of a read that has to wait for a transaction.
    pub(crate) fn locked() -> Self {
        Self::new(RefusedReason::RefusedLocked, eraft_machine::txn::LOCKED)
    }
}
