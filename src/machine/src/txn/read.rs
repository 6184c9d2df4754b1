//! Reads that depend on locks, versions or expiry.

use prost::Message as _;

use super::commit::prepared_key;
use super::edit::{item, load_pending, load_state, record_key, record_or_first};
use super::written_keys;
use crate::kv::{KvAnswer, KvQuery, change_hash};
use crate::session::load;
use crate::view::{View, ViewError};
use eraft_proto::txn::{self as pb, Form};

/// Returns the part of `answer` that no prepared transaction may change, or `None` if the reader has to wait. A scan ends before
/// the first such key, so that it advances even if some key of its range is always locked.
pub fn unlocked(
    view: &dyn View,
    query: &KvQuery,
    mut answer: KvAnswer,
) -> Result<Option<KvAnswer>, ViewError> {
    let claims = || {
        load_pending(view).map(|pending| pending.claims.into_iter().filter(|claim| !claim.written.is_empty()))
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

pub(super) fn activity_of(state: &pb::State, pending: &pb::Pending) -> pb::Activity {
    // A commit that the primary still keeps may be locked elsewhere.
    pb::Activity { prepares: state.prepares, has_locks: !pending.claims.is_empty(), version: state.version }
}

/// Returns what a backup has to know about the shard in `view`.
pub fn activity(view: &dyn View) -> Result<pb::Activity, ViewError> {
    Ok(activity_of(&load_state(view)?.unwrap_or_default(), &load_pending(view)?))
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
        let Some(state) = &self.state else { return Ok(false) };
        let record = record_or_first(load(self.view, &record_key(key))?, state);
        Ok(record.lease != 0 || record.deadline_ms != 0)
    }
}
