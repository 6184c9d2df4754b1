//! Idempotency records, which deduplicate a write that is retried in another session, typically through another node.
//!
//! A record is identified by the caller, the user's key and the idempotency key. It is stored next to the user's key, so it is
//! replicated and migrates with the shard. Invariants:
//! - A write and its record are stored in one batch.
//! - Every result is recorded, including a failed condition. Otherwise a delayed first attempt could succeed after the caller
//!   was told that its retry had failed.
//! - While a record exists, a write with its ID changes nothing. The write gets the recorded result if it is the same request.
//!
//! # Scopes
//!
//! The caller is the name in a certificate's role URI (`holder`), or before log version 13 its common name (`caller`). If the two
//! differ, a copy of the record is stored under the common name, for a retry through a gateway or a group that has not been upgraded.
//! A write with a holder honors the records under its common name, except for these copies, which may be another holder's.
//!
//! # Expiry
//!
//! Records expire in the order of their creation, through a queue with consecutive numbers. The queue needs only point lookups,
//! so the tombstones of expired records cost nothing. There are two ways to expire:
//! - The leader proposes `Expire` for the records that it has seen in the queue ten minutes ago, by its monotonic clock. This
//!   needs no client traffic and no wall clock.
//! - Each command deletes up to [`EXPIRED_PER_ENTRY`] records whose log time and log index have both been reached. Versions
//!   without `Expire` rely on this, and later ones set an index that cannot be reached within ten minutes.

use std::ops::Range;

use prost::Message;
use sha2::{Digest as _, Sha256};

use super::table::{damaged, load, load_table};
use crate::view::{Batch, View, ViewError};
use eraft_base::limits::Limit;
use eraft_base::types::{ConfigNum, Index, ShardId};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{
    Idempotency, IdempotencyExpiry, IdempotencyRecord, MutationResult, SessionTable, Write,
};
use eraft_messages::txn;

/// The minimum time for which a node keeps the idempotency records that it proposes, measured by the timestamps in the log.
pub const IDEMPOTENCY_KEPT_MS: u64 = 10 * 60_000;

/// An entry creates at most two records, so deleting several lets the queue shrink.
const EXPIRED_PER_ENTRY: u64 = 4;

/// The maximum number of records that one `Expire` deletes. All replicas must agree on it.
pub const EXPIRED_PER_COMMAND: u64 = 256;

/// The numbers of the records in one session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryQueue {
    /// The shard and its data epoch, in a sharded store.
    pub shard: Option<(ShardId, ConfigNum)>,
    pub numbers: Range<u64>,
}

impl ExpiryQueue {
    /// Returns the queue in `view`, unless it is empty.
    pub fn of(view: &dyn View) -> Result<Option<Self>, ViewError> {
        let table = load_table(view)?;
        let numbers = table.expiry_first..table.expiry_next;
        Ok((!numbers.is_empty()).then_some(Self { shard: None, numbers }))
    }
}

/// Both prefixes start with the session table's key, which [`super::OWN_PREFIXES`] lists.
pub const RECORD_PREFIX: &[u8] = b"ti";
const QUEUE_PREFIX: &[u8] = b"tq";

/// A write with an idempotency key.
pub(crate) struct Keyed {
    id: [u8; 32],
    /// The ID in the scope of the common name, if `id` is in that of a holder.
    common_id: Option<[u8; 32]>,
    fingerprint: [u8; 32],
    keep_ms: u64,
    keep_entries: u64,
}

impl Keyed {
    /// Returns `None` if `operation` has no idempotency key. The hashes are replicated state and must never change.
    pub(crate) fn of(operation: &Operation) -> Option<Self> {
        match operation {
            Operation::Write(write) => Self::of_write(write),
            Operation::Step(step) => step.idempotency.as_ref().map(Self::of_transaction),
            _ => None,
        }
    }

    fn of_transaction(idempotency: &txn::Idempotency) -> Self {
        let txn::Idempotency { key, caller, keep_ms, keep_entries, scope, fingerprint, holder } = idempotency;
        // The last part keeps these IDs apart from those of writes.
        let (id, common_id) = ids(caller, holder, &[scope, key, b""]);
        let fingerprint = Sha256::digest(fingerprint).into();
        Self { id, common_id, fingerprint, keep_ms: *keep_ms, keep_entries: *keep_entries }
    }

    fn of_write(write: &Write) -> Option<Self> {
        let Idempotency { key, caller, keep_ms, keep_entries, holder } = write.idempotency.as_ref()?;
        let (id, common_id) = ids(caller, holder, &[&write.key, key]);
        let mut fingerprint = Sha256::new_with_prefix(write.kind.to_be_bytes());
        update_delimited(&mut fingerprint, &write.value);
        for tags in [&write.if_match, &write.if_none_match] {
            fingerprint.update([u8::from(tags.is_some())]);
            let Some(tags) = tags else { continue };
            fingerprint.update([u8::from(tags.any)]);
            fingerprint.update((tags.hashes.len() as u64).to_be_bytes());
            tags.hashes.iter().for_each(|hash| update_delimited(&mut fingerprint, hash));
        }
        let fingerprint = fingerprint.finalize().into();
        Some(Self { id, common_id, fingerprint, keep_ms: *keep_ms, keep_entries: *keep_entries })
    }

    /// Returns the result for the write at `index` if its idempotency key has been used before.
    pub(super) fn replay(&self, view: &dyn View, index: Index) -> Result<Option<MutationResult>, ViewError> {
        let mut key = record_key(&self.id);
        let mut found = load::<IdempotencyRecord>(view, &key)?;
        if let (None, Some(common_id)) = (&found, &self.common_id) {
            key = record_key(common_id);
            found = load::<IdempotencyRecord>(view, &key)?.filter(|record| !record.is_copy);
        }
        let Some(record) = found else { return Ok(None) };
        if record.fingerprint != self.fingerprint[..] {
            return Ok(Some(MutationResult {
                result: Some(Did::IdempotencyKeyReused(true)),
                index: index.0,
            }));
        }
        record.result.map(Some).ok_or_else(|| damaged(&key, "the idempotency record has no result"))
    }

    /// Stores the `result` of the write's first execution, and queues the record for expiry.
    pub(super) fn record(
        self,
        view: &dyn View,
        result: &MutationResult,
        table: &mut SessionTable,
        batch: &mut Batch,
    ) -> Result<(), ViewError> {
        let mut store = |id: [u8; 32], is_copy| {
            let fingerprint = self.fingerprint.to_vec().into();
            let record = IdempotencyRecord { fingerprint, result: Some(result.clone()), is_copy };
            let expiry = IdempotencyExpiry {
                id: id.to_vec().into(),
                time_ms: table.time_ms.saturating_add(self.keep_ms),
                index: result.index.saturating_add(self.keep_entries),
            };
            batch.put(record_key(&id), record.encode_to_vec());
            batch.put(queue_key(table.expiry_next), expiry.encode_to_vec());
            table.expiry_next += 1;
        };
        store(self.id, false);
        if let Some(common_id) = self.common_id
            && load::<IdempotencyRecord>(view, &record_key(&common_id))?.is_none()
        {
            store(common_id, true);
        }
        Ok(())
    }
}

/// Returns the ID of a record with these `parts`, and its ID in the scope of the common name `caller` if there is a `holder`.
fn ids(caller: &str, holder: &str, parts: &[&[u8]]) -> ([u8; 32], Option<[u8; 32]>) {
    let id_in = |scope: &str| {
        let mut id = Sha256::new();
        update_delimited(&mut id, scope.as_bytes());
        parts.iter().for_each(|part| update_delimited(&mut id, part));
        id.finalize().into()
    };
    if holder.is_empty() || holder == caller {
        (id_in(caller), None)
    } else {
        (id_in(holder), Some(id_in(caller)))
    }
}

/// Deletes the oldest records if they have expired at `index`. Reads nothing unless a record may be due. `stored_next` is the end
/// of the queue in `view`, which does not contain the record that the current entry may have added.
pub(super) fn expire(
    view: &dyn View,
    index: Index,
    table: &mut SessionTable,
    stored_next: u64,
    batch: &mut Batch,
) -> Result<(), ViewError> {
    let end = stored_next.min(table.expiry_first.saturating_add(Limit::ExpiredRecords.of(EXPIRED_PER_ENTRY)));
    while table.expiry_first < end && table.expiry_due_ms <= table.time_ms {
        let expiry = oldest(view, table)?;
        table.expiry_due_ms = expiry.time_ms;
        if table.time_ms < expiry.time_ms || index.0 < expiry.index {
            break;
        }
        delete_oldest(&expiry, table, batch);
    }
    Ok(())
}

/// Deletes the oldest of the records whose numbers are less than `below`, whatever their time and index.
pub(super) fn expire_below(
    view: &dyn View,
    below: u64,
    table: &mut SessionTable,
    batch: &mut Batch,
) -> Result<(), ViewError> {
    let end = below
        .min(table.expiry_next)
        .min(table.expiry_first.saturating_add(Limit::ExpiredRecords.of(EXPIRED_PER_COMMAND)));
    while table.expiry_first < end {
        delete_oldest(&oldest(view, table)?, table, batch);
    }
    Ok(())
}

fn oldest(view: &dyn View, table: &SessionTable) -> Result<IdempotencyExpiry, ViewError> {
    let key = queue_key(table.expiry_first);
    load(view, &key)?.ok_or_else(|| damaged(&key, "the expiry of an idempotency record is missing"))
}

fn delete_oldest(expiry: &IdempotencyExpiry, table: &mut SessionTable, batch: &mut Batch) {
    batch.delete(record_key(&expiry.id));
    batch.delete(queue_key(table.expiry_first));
    table.expiry_first += 1;
}

fn update_delimited(hasher: &mut Sha256, part: &[u8]) {
    hasher.update((part.len() as u64).to_be_bytes());
    hasher.update(part);
}

fn record_key(id: &[u8]) -> Vec<u8> {
    [RECORD_PREFIX, id].concat()
}

fn queue_key(number: u64) -> Vec<u8> {
    [QUEUE_PREFIX, &number.to_be_bytes()].concat()
}
