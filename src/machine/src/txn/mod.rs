//! Versions, transactions, leases and events within one shard. `docs/internals/DESIGN_TRANSACTIONS.md` explains the protocols,
//! and `proto/txn.proto` the messages.
//!
//! | Key | Value |
//! |---|---|
//! | `td` time, then `k` user key, `l` lease or `w` lock | empty: an entry of the expiry queue |
//! | `te` history unless it is the shared one, slot | [`pb::Event`] |
//! | `tl` lease | [`pb::Lease`] |
//! | `tm` user key | [`pb::KeyRecord`] |
//! | `to` lease, user key | empty: the key belongs to the lease |
//! | `tp` slot | [`pb::Prepared`] |
//! | `tr` lease | the last `to` key that an unfinished release has handled |
//! | `tv` lease | [`pb::Acquire`]: the lock for which the lease waits |
//! | `tw` user key | [`pb::Queue`] of a lock |
//! | `tx` | [`pb::Pending`] |
//! | `tz` | [`pb::State`] |
//!
//! Numbers are big endian. A shard whose source lost its data during a migration keeps only some of these records, so a missing
//! record is never an error. The state sorts last, and is then missing too, which invalidates the key records.

mod claims;
mod clock;
mod commit;
mod edit;
mod evaluate;
mod events;
mod expiry;
mod handover;
mod open_turns;
mod read;
mod recovery;
mod release;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use prost::Message as _;

use crate::kv_types::VALUE_BYTES_CEILING;
use crate::session::Reply;
use crate::view::ViewError;
use eraft_base::errors::ErrorCode;
use eraft_messages::kv::RefusedReason;
use eraft_messages::txn::{self as pb, Action, step::Kind};

pub use claims::{claim_of_keys, claim_of_step, conflicts, is_locked, must_wait};
pub use clock::needs_tick;
pub use clock::{clock_at, ms_until_tick};
pub use edit::{CLOCK_VERSION_MAX, STATE_KEY, load_pending, load_state, ttl_left_ms};
pub(crate) use edit::{Context, Edit};
pub use edit::{LOG_VERSION_KEEP_TTL, LOG_VERSION_OPEN_TURNS, LOG_VERSION_QUEUES, PENDING_KEY};
pub use events::{covers, events_after};
pub use events::{event_key, events_in, histories, history_at, history_for};
pub use handover::{token_of, waiter_key};
pub use read::lease_left_ms;
pub use read::{Expiring, activity, activity_at, describe, leases_after, unlocked};
pub use recovery::{Recovery, version_after_loss, version_after_restore};
pub(crate) use recovery::{floor_after_loss, floor_at};
pub use recovery::{version_at, version_to_report};

/// The maximum number of different keys in a transaction.
pub const KEYS_MAX: usize = 64;

/// The maximum number of comparisons in a transaction, and of operations in each branch.
pub const OPERATIONS_MAX: usize = 128;

/// The maximum encoded size of a transaction.
pub const TRANSACTION_BYTES_MAX: usize = VALUE_BYTES_CEILING + (1 << 20);

/// The maximum total size of the values that a branch reads. Sessions store them.
pub const RESULT_BYTES_MAX: usize = 64 << 10;

/// The maximum time to live: ten years.
pub const TTL_MS_MAX: u64 = 3_650 * 24 * 3_600_000;

/// The maximum number of leases and keys with a time to live in a shard.
pub const EXPIRING_MAX: u64 = 1_000_000;

/// The number of events that a shard keeps for a watched prefix.
pub const EVENTS_MAX: u64 = 8 << 10;

/// The total size of the events that a shard keeps for a watched prefix.
pub const EVENT_BYTES_MAX: u64 = 16 << 20;

/// The maximum number of transactions that are prepared at a shard. Further ones wait.
pub const PREPARED_MAX: usize = 256;

/// The maximum number of leases that one step names.
pub const STEP_LEASES_MAX: usize = 256;

/// The maximum number of keys and leases that one entry expires or releases. Other requests wait while it is applied.
const EXPIRED_MAX: usize = 64;

/// The maximum size of an idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The message of a request that has met a lock.
pub const LOCKED: &str = "a transaction has locked the key";

/// The reason why a request is invalid in every state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Invalid {
    /// Too many keys.
    #[error("the transaction has {0} keys; at most {KEYS_MAX} are allowed")]
    Keys(usize),
    /// Too many comparisons or operations.
    #[error(
        "the transaction has a list of {0} comparisons or operations; at most {OPERATIONS_MAX} are allowed"
    )]
    Operations(usize),
    /// Too large.
    #[error("the transaction has {0} bytes; at most {TRANSACTION_BYTES_MAX} are allowed")]
    Bytes(usize),
    /// A time to live is out of range.
    #[error("the time to live must be between 1 ms and 10 years")]
    Ttl,
    /// The idempotency key is empty or too long.
    #[error("the idempotency key has {0} bytes; it must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX}")]
    IdempotencyKey(usize),
    /// A part is missing, or this version does not know it.
    #[error("the request is incomplete, or needs a later version")]
    Malformed,
}

impl Invalid {
    /// Returns the machine-readable cause.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Keys(_) | Self::Operations(_) | Self::Bytes(_) => ErrorCode::RequestTooLarge,
            Self::Ttl | Self::IdempotencyKey(_) | Self::Malformed => ErrorCode::InvalidRequest,
        }
    }
}

/// Checks a time to live.
pub fn check_ttl(ttl_ms: u64) -> Result<(), Invalid> {
    (1..=TTL_MS_MAX).contains(&ttl_ms).then_some(()).ok_or(Invalid::Ttl)
}

/// Checks the size of an idempotency key.
pub fn check_idempotency_key(key: &[u8]) -> Result<(), Invalid> {
    (1..=IDEMPOTENCY_KEY_BYTES_MAX)
        .contains(&key.len())
        .then_some(())
        .ok_or(Invalid::IdempotencyKey(key.len()))
}

/// Checks a transaction, or a part of one, against the fixed limits.
pub fn check(transaction: &pb::Transaction) -> Result<(), Invalid> {
    let pb::Transaction { compares, then, otherwise } = transaction;
    // The coordinator adds at most one attachment for each put.
    let count = |branch: &[pb::Operation]| {
        let attachments = branch.iter().filter(|operation| operation.action() == Action::Attach).count();
        attachments.max(branch.len() - attachments)
    };
    let longest = compares.len().max(count(then)).max(count(otherwise));
    if longest > OPERATIONS_MAX {
        return Err(Invalid::Operations(longest));
    }
    let keys = if longest * 3 > KEYS_MAX { keys_of(transaction).collect::<BTreeSet<_>>().len() } else { 0 };
    if keys > KEYS_MAX {
        return Err(Invalid::Keys(keys));
    }
    if transaction.encoded_len() > TRANSACTION_BYTES_MAX {
        return Err(Invalid::Bytes(transaction.encoded_len()));
    }
    let is_malformed = |it: &pb::Operation| match Action::try_from(it.action) {
        Ok(Action::PutKeepTtl) => it.lease != 0 || it.ttl_ms != 0,
        Ok(_) => it.lease != 0 && it.ttl_ms != 0,
        Err(_) => true,
    };
    if compares.iter().any(|compare| compare.expected.is_none())
        || operations_of(transaction).any(is_malformed)
    {
        return Err(Invalid::Malformed);
    }
    operations_of(transaction).filter(|it| it.ttl_ms != 0).try_for_each(|it| check_ttl(it.ttl_ms))
}

/// Checks a step against the fixed limits.
pub fn check_step(step: &pb::Step) -> Result<(), Invalid> {
    step.idempotency.iter().try_for_each(|idempotency| check_idempotency_key(&idempotency.key))?;
    match step.kind.as_ref().ok_or(Invalid::Malformed)? {
        Kind::Grant(grant) => check_ttl(grant.ttl_ms),
        Kind::Prepare(prepare)
            if prepare.others.len() > KEYS_MAX + 2 * OPERATIONS_MAX
                || prepare.forget.len() > PREPARED_MAX =>
        {
            Err(Invalid::Malformed)
        }
        Kind::Renew(list) | Kind::Release(list) | Kind::Remove(list)
            if list.leases.len() > STEP_LEASES_MAX =>
        {
            Err(Invalid::Malformed)
        }
        Kind::Decide(decide) if decide.encoded_len() > 2 * RESULT_BYTES_MAX => Err(Invalid::Malformed),
        _ => transaction_of(step).map_or(Ok(()), check),
    }
}

/// The transaction or part that `step` executes or prepares.
pub fn transaction_of(step: &pb::Step) -> Option<&pb::Transaction> {
    match step.kind.as_ref()? {
        Kind::Execute(transaction) => Some(transaction),
        Kind::Prepare(prepare) => prepare.part.as_ref(),
        _ => None,
    }
}

/// Says what `step` does, for listings of a log.
pub fn words_of(step: &pb::Step) -> &'static str {
    match step.kind {
        Some(Kind::Execute(_)) => "execute a transaction",
        Some(Kind::Prepare(_)) => "prepare a transaction",
        Some(Kind::Decide(_)) => "decide a transaction",
        Some(Kind::Resolve(_)) => "resolve a transaction",
        Some(Kind::Forget(_)) => "forget a transaction",
        Some(Kind::Grant(_)) => "grant a lease",
        Some(Kind::Renew(_)) => "renew leases",
        Some(Kind::Revoke(_)) => "revoke a lease",
        Some(Kind::Release(_)) => "delete the keys of ended leases",
        Some(Kind::Remove(_)) => "remove ended leases",
        Some(Kind::Track(_)) => "keep versions or events",
        Some(Kind::Hold(_)) => "start or end a backup's hold",
        Some(Kind::Tick(_)) => "advance the lease clock",
        Some(Kind::Acquire(_)) => "take a lock or join its queue",
        Some(Kind::Untrack(_)) => "delete the events of an abandoned prefix",
        Some(Kind::Heartbeat(_)) => "keep a transaction alive",
        None => "an unknown step",
    }
}

/// The operations of both branches.
pub fn operations_of(transaction: &pb::Transaction) -> impl Iterator<Item = &pb::Operation> {
    transaction.then.iter().chain(&transaction.otherwise)
}

/// Whether neither branch changes anything.
pub fn is_read_only(transaction: &pb::Transaction) -> bool {
    operations_of(transaction).all(|operation| operation.action() == Action::Get)
}

/// Whether a branch has a put that needs [`LOG_VERSION_KEEP_TTL`].
pub fn keeps_ttl(transaction: &pb::Transaction) -> bool {
    operations_of(transaction).any(|operation| operation.action() == Action::PutKeepTtl)
}

/// All keys that a transaction names, with repetitions.
pub fn keys_of(transaction: &pb::Transaction) -> impl Iterator<Item = &[u8]> {
    let operations = operations_of(transaction).filter(|operation| operation.action() != Action::Attach);
    transaction
        .compares
        .iter()
        .map(|compare| &compare.key[..])
        .chain(operations.map(|operation| &operation.key[..]))
}

/// The keys that a branch of the transaction writes.
fn written_keys(transaction: &pb::Transaction) -> impl Iterator<Item = &[u8]> {
    let writes = operations_of(transaction).filter(|it| !matches!(it.action(), Action::Get | Action::Attach));
    writes.map(|operation| &operation.key[..])
}

/// The refusal of a command that has to wait for a lock. Sessions do not cache it.
pub(crate) fn locked() -> Reply {
    Reply::refused(RefusedReason::RefusedLocked, LOCKED)
}

/// A step that was applied.
pub(crate) struct Applied {
    pub result: pb::StepResult,
    /// Whether the result is the transaction's final one, which belongs into its idempotency record.
    pub is_final: bool,
}

impl Edit<'_> {
    /// Applies `step`, or returns its refusal. After a refusal, the edit must be dropped.
    pub(crate) fn apply(&mut self, step: pb::Step) -> Result<Result<Applied, Reply>, ViewError> {
        if check_step(&step).is_err() {
            return Ok(Err(Reply::malformed("the step is invalid")));
        }
        let wanted = claim_of_step(&step);
        let (Some(stamp), Some(kind)) =
            (step.stamp.filter(|stamp| stamp.term == self.context.term), step.kind)
        else {
            return Ok(Err(Reply::refused(RefusedReason::RefusedNotLeader, "this node is not the leader")));
        };
        if !matches!(kind, Kind::Hold(_)) {
            self.state.log_version = self.state.log_version.max(stamp.log_version);
            self.start_versions();
            self.advance_clock(
                stamp,
                matches!(kind, Kind::Tick(tick) if tick.data_epoch == self.context.data_epoch),
            );
        }
        let (mut result, mut is_final) = (pb::StepResult::default(), false);
        match kind {
            Kind::Execute(transaction) => {
                if self.must_wait(&wanted) {
                    return Ok(Err(locked()));
                }
                (result.outcome, is_final) = (Some(self.execute(&transaction)?), true);
            }
            Kind::Prepare(prepare) => {
                result.vote = self.prepare(prepare, wanted, step.idempotency.as_ref())?
            }
            Kind::Decide(decide) => {
                let (decision, is_first) = self.decide(&decide)?;
                result.set_decision(decision);
                result.outcome = decide.outcome.filter(|_| is_first);
                is_final = result.outcome.is_some();
            }
            Kind::Resolve(decide) => self.resolve(&decide)?,
            Kind::Forget(id) => self.forget(id),
            Kind::Grant(grant) => result = self.grant(grant)?,
            Kind::Renew(list) => {
                for id in list.leases {
                    result.leases.extend(self.renew(id)?);
                }
            }
            Kind::Revoke(id) if self.is_attaching(id) => return Ok(Err(locked())),
            Kind::Revoke(id) => result.leases.extend(self.revoke(id)?),
            Kind::Release(ended) => {
                let before = self.state.leased_keys;
                result.has_more = self.release(&ended.leases)?;
                result.has_released = self.has_queues() && self.state.leased_keys < before;
            }
            Kind::Remove(ended) => self.remove(&ended.leases)?,
            Kind::Track(track) => self.track(track),
            Kind::Hold(hold) => result.activity = Some(self.hold(hold)),
            Kind::Tick(_) => result = self.expire()?,
            Kind::Acquire(acquire) => match self.acquire(acquire)? {
                Some(acquired) => result = acquired,
                None => return Ok(Err(locked())),
            },
            Kind::Untrack(slot) => result.has_more = self.untrack(slot)?,
            Kind::Heartbeat(_) => {}
        }
        self.hand_over()?;
        Ok(Ok(Applied { result, is_final }))
    }
}
