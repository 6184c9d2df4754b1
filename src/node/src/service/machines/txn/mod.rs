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

use crate::replica::LogVersion;
use crate::replica::{Denial, Handle};
use crate::service::Refusal;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::mutate;
use eraft_env::timers::Clock;
use eraft_machine::txn::{
    CLOCK_VERSION_MAX, Invalid, LOG_VERSION_OPEN_TURNS, check_step, clock_at, keeps_ttl, load_state,
    transaction_of,
};
use eraft_machine::view::{View, ViewError};
use eraft_proto::kv::{self, RefusedReason, done, mutation_result};
use eraft_proto::txn as pb;
use eraft_proto::txn::step::Kind;

pub(crate) use monitor::Monitor;
pub(crate) use worker::Worker;

/// The latest log version of steps that all members of the group can apply.
pub(crate) fn log_version<M>(handle: &Handle<M>) -> u32 {
    if handle.all_apply(LogVersion::KEEP_TTL) { LogVersion::KEEP_TTL.0 } else { LOG_VERSION_OPEN_TURNS }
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
    let checked = check_step(step);
    let detail = match checked {
        Err(invalid) => invalid.to_string(),
        Ok(()) if matches!(step.kind, Some(Kind::Tick(_))) => "only the leader may propose a tick".to_owned(),
        Ok(()) if matches!(step.kind, Some(Kind::Untrack(_) | Kind::Acquire(_) | Kind::Heartbeat(_))) => {
            "only the leader may propose this step".to_owned()
        }
        Ok(()) => return None,
    };
    let code =
        if checked == Err(Invalid::Malformed) { ErrorCode::UpgradeRequired } else { ErrorCode::Rejected };
    // A client of 0.1.8 takes "malformed" to mean that the node is too old to decode the step.
    Some(Refusal::new(RefusedReason::RefusedTooLarge, detail).with_code(code))
}

/// Returns the stamp for a step that this node proposes now. Without a term, the replica refuses the step and names the leader.
pub(crate) fn stamp<M>(handle: &Handle<M>, clock: &Clock) -> pb::Stamp {
    pb::Stamp {
        term: handle.leadership().term().unwrap_or_default().0,
        monotonic_ms: clock.now().0.as_millis() as u64,
        log_version: LOG_VERSION_OPEN_TURNS,
    }
}

/// Sets the fields of a client's `step` that the leader decides, or returns the reason why it must not propose the step.
pub(crate) fn complete<M>(step: &mut pb::Step, handle: &Handle<M>, clock: &Clock) -> Result<(), Refusal> {
    mutate!(handle.mutants(), (),
        TxnNeedsEveryMember if !handle.has_heard_from_all() && handle.txn_monitor().and_then(|it| it.status(clock.now())).is_none()
            => return Err(not_upgraded(handle)));
    let keeps_ttl = transaction_of(step).is_some_and(keeps_ttl);
    let stamp = step.stamp.insert(stamp(handle, clock));
    if keeps_ttl {
        if !handle.all_apply(LogVersion::KEEP_TTL) {
            return Err(not_upgraded(handle));
        }
        // The shard's state records the stamp, and so stays away from groups that could neither commit nor repeat this step.
        stamp.log_version = LogVersion::KEEP_TTL.0;
    }
    if let Some(Kind::Track(track)) = &mut step.kind {
        track.exceeds_clock = track.version_min > CLOCK_VERSION_MAX;
    }
    Ok(())
}

/// The refusal of a step whose log version the group has not recorded. A follower may not know of the latest record, so it sends the
/// client on. It must refuse too, because it may lead by the time its loop handles the proposal.
fn not_upgraded<M>(handle: &Handle<M>) -> Refusal {
    if handle.leadership().term().is_none() {
        return Refusal::new(RefusedReason::RefusedNotLeader, Denial::NotLeader(None).to_string());
    }
    let detail = "this request needs a later version on some members of the group, or a member has been down since the leader \
                  started; finish the rolling upgrade and start all members, or run `eraft upgrade finish` if it is held";
    Refusal::new(RefusedReason::RefusedNotUpgraded, detail)
}

impl Refusal {
    /// The refusal of a read that has to wait for a transaction.
    pub(crate) fn locked() -> Self {
        Self::new(RefusedReason::RefusedLocked, eraft_machine::txn::LOCKED)
    }
}
