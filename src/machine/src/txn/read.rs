//! Reads that depend on locks, versions or expiry.

use prost::Message as _;

use super::commit::prepared_key;
use super::edit::{
    MEMBER_PREFIX, item, load_pending, load_state, member_key, record_key, record_or_first, ttl_left_ms,
};
use super::expiry::lease_key;
use super::written_keys;
use crate::kv_types::{KvAnswer, KvQuery, change_hash};
use crate::session::load;
use crate::view::{KeyRange, PageLimit, View, ViewError};
use eraft_messages::txn as pb;
use eraft_messages::txn::Form;

/// Returns the part of `answer` that no prepared transaction may change, or `None` if the reader has to wait. A scan ends before
/// the first such key, so that it advances even if some key of its range is always locked.
///
/// Reads do not wait at the primary, because the entry that commits a transaction also writes the primary's keys.
pub fn unlocked(
    view: &dyn View,
    query: &KvQuery,
    mut answer: KvAnswer,
) -> Result<Option<KvAnswer>, ViewError> {
    let claims = || {
        load_pending(view).map(|pending| {
            pending.claims.into_iter().filter(|claim| !claim.written.is_empty() && claim.others.is_empty())
        })
    };
    match (query, &mut answer) {
        (KvQuery::Get { key }, _) if claims()?.any(|claim| claim.written.contains(&change_hash(key))) => {
            return Ok(None);
        }
        (KvQuery::Scan { prefix, after, .. }, KvAnswer::Pairs { pairs, all }) => {
            for claim in claims()? {
                let prepared: Option<pb::Prepared> = load(view, &prepared_key(claim.slot))?;
                let part = prepared.and_then(|prepared| prepared.part).unwrap_or_default();
                let is_scanned = |key: &&[u8]| {
                    key.starts_with(prefix) && after.as_ref().is_none_or(|after| *key > &after[..])
                };
                if let Some(locked) = written_keys(&part).filter(is_scanned).min() {
                    pairs.truncate(pairs.partition_point(|(key, _)| &key[..] < locked));
                    *all = false;
                }
            }
            if pairs.is_empty() && !*all {
                return Ok(None);
            }
        }
        _ => {}
    }
    Ok(Some(answer))
}

/// Converts the values in `answer` to the given `form`.
pub fn describe(
    view: &dyn View,
    state: &pb::State,
    query: &KvQuery,
    answer: &mut KvAnswer,
    form: Form,
) -> Result<(), ViewError> {
    let convert = |key: &[u8], value: &mut Vec<u8>| {
        if matches!(form, Form::Keys | Form::Versions) {
            *value = Vec::new();
        }
        if matches!(form, Form::Items | Form::Versions) {
            let record = record_or_first(load(view, &record_key(key))?, state);
            *value = pb::Item { value: std::mem::take(value).into(), ..item(&record, state) }.encode_to_vec();
        }
        Ok(())
    };
    match (query, answer) {
        (KvQuery::Get { key }, KvAnswer::Value { value: Some(value) }) => convert(key, value),
        (_, KvAnswer::Pairs { pairs, .. }) => {
            pairs.iter_mut().try_for_each(|(key, value)| convert(key, value))
        }
        _ => Ok(()),
    }
}

/// Returns the next leases above `after` that have keys in the shard, in ascending order. One transaction can name them all.
pub fn leases_after(view: &dyn View, after: u64) -> Result<Vec<u64>, ViewError> {
    let Some(first) = after.checked_add(1) else { return Ok(Vec::new()) };
    let range = KeyRange { start: member_key(first, b""), ..KeyRange::prefix(MEMBER_PREFIX) };
    let members = view.page(&range, PageLimit { pairs_max: super::OPERATIONS_MAX, bytes_max: usize::MAX })?;
    let ids = members.iter().filter_map(|(key, _)| key[MEMBER_PREFIX.len()..].first_chunk());
    let mut leases: Vec<u64> = ids.copied().map(u64::from_be_bytes).collect();
    leases.dedup();
    Ok(leases)
}

pub(super) fn activity_of(state: &pb::State, pending: &pb::Pending) -> pb::Activity {
    // A commit that the primary still keeps may be locked elsewhere.
    pb::Activity {
        prepares: state.prepares,
        has_locks: !pending.claims.is_empty(),
        version: state.version,
        clock_ms: 0,
    }
}

/// Returns what a backup has to know about the shard in `view`.
pub fn activity(view: &dyn View) -> Result<pb::Activity, ViewError> {
    activity_at(view, u64::MAX)
}

/// Like [`activity`]. The version also shows if the log's time is ahead of the wall clock, which reads `now_ms`.
pub fn activity_at(view: &dyn View, now_ms: u64) -> Result<pb::Activity, ViewError> {
    let state = load_state(view)?.unwrap_or_default();
    let version = super::recovery::version_reached(view, &state, now_ms)?;
    Ok(pb::Activity { version, clock_ms: state.clock_ms, ..activity_of(&state, &load_pending(view)?) })
}

/// The keys of a shard that have a time to live or a lease.
pub struct Expiring<'a> {
    view: &'a dyn View,
    /// `None` if there are no such keys.
    state: Option<pb::State>,
}

impl<'a> Expiring<'a> {
    /// Reads the shard in `view`.
    pub fn of(view: &'a dyn View) -> Result<Self, ViewError> {
        Ok(Self {
            view,
            state: load_state(view)?.filter(|state| state.expiring_keys + state.leased_keys > 0),
        })
    }

    /// Whether the user's `key`, which must exist, is one of them.
    pub fn contains(&self, key: &[u8]) -> Result<bool, ViewError> {
        Ok(self.lease_and_deadline(key)? != (0, 0))
    }

    /// Returns the lease and the deadline of the user's `key`, which must exist. Each is 0 if the key has none.
    pub fn lease_and_deadline(&self, key: &[u8]) -> Result<(u64, u64), ViewError> {
        let Some(state) = &self.state else { return Ok((0, 0)) };
        let record = record_or_first(load(self.view, &record_key(key))?, state);
        Ok((record.lease, record.deadline_ms))
    }
}

/// Returns the time to live that `lease` has left, if it is in the shard in `view`. The time is at least 1 ms.
pub fn lease_left_ms(view: &dyn View, lease: u64) -> Result<Option<u64>, ViewError> {
    let clock_ms = load_state(view)?.unwrap_or_default().clock_ms;
    let left_ms =
        |lease: pb::Lease| if lease.has_ended { 1 } else { ttl_left_ms(lease.deadline_ms, clock_ms) };
    Ok(load(view, &lease_key(lease))?.map(left_ms))
}
