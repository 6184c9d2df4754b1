//! The changes that one entry makes to a shard's keys and to their records.

use std::borrow::Cow;
use std::collections::BTreeMap;

use prost::Message;

use crate::kv_types::{KvLimits, USER_PREFIX};
use crate::session::{decode_record, load};
use crate::view::{Batch, View, ViewError};
use eraft_base::mutants::{Mutants, mutate};
use eraft_messages::txn as pb;
use eraft_messages::txn::KeyRecord;

/// The key of a shard's [`pb::State`].
pub const STATE_KEY: &[u8] = b"tz";
/// The key of a shard's [`pb::Pending`].
pub const PENDING_KEY: &[u8] = b"tx";
const RECORD_PREFIX: &[u8] = b"tm";
pub(super) const MEMBER_PREFIX: &[u8] = b"to";

/// The highest version that a clock can ask for. Only a restore or a forced recovery jumps further.
pub const CLOCK_VERSION_MAX: u64 = 1 << 52;

/// The first log version with shared locks, lock queues, separate histories and rare ticks. A shard follows the earlier rules
/// until a leader has stamped a step with it.
pub const LOG_VERSION_QUEUES: u32 = 8;

/// The first log version in which the queue of a lock has open turns.
pub const LOG_VERSION_OPEN_TURNS: u32 = 10;

/// The first log version with [`pb::Action::PutKeepTtl`]. Only a step with such a put is stamped with it.
pub const LOG_VERSION_KEEP_TTL: u32 = 13;

/// What an entry depends on, besides the state and its command.
#[derive(Clone, Copy)]
pub(crate) struct Context {
    pub limits: KvLimits,
    pub mutants: Mutants,
    pub term: u64,
    /// 0 in an unsharded group.
    pub shard: u64,
    /// The config that brought the shard to this group; 0 in an unsharded group.
    pub data_epoch: u64,
    /// The log time.
    pub time_ms: u64,
    /// New versions are higher than this; 0 in an unsharded group.
    pub version_floor: u64,
}

/// A shard while one entry is applied.
pub(crate) struct Edit<'a> {
    pub(super) view: &'a dyn View,
    pub(super) context: Context,
    pub(super) state: pb::State,
    pub(super) pending: pb::Pending,
    pub(super) is_pending_changed: bool,
    /// The number and the size of the keys that the entry has released.
    pub(super) released: (usize, usize),
    /// The keys whose queue, if they have one, may have to advance.
    pub(super) unsettled: Vec<Vec<u8>>,
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

/// Reads the state of the shard in `view`, if it has one.
pub fn load_state(view: &dyn View) -> Result<Option<pb::State>, ViewError> {
    load(view, STATE_KEY)
}

/// Reads the transactions that are pending at the shard in `view`.
pub fn load_pending(view: &dyn View) -> Result<pb::Pending, ViewError> {
    Ok(load(view, PENDING_KEY)?.unwrap_or_default())
}

pub(super) fn record_key(key: &[u8]) -> Vec<u8> {
    [RECORD_PREFIX, key].concat()
}

pub(super) fn member_key(lease: u64, key: &[u8]) -> Vec<u8> {
    [MEMBER_PREFIX, &lease.to_be_bytes(), key].concat()
}

/// Returns the record of a key that exists, given the `stored` one.
pub(super) fn record_or_first(stored: Option<KeyRecord>, state: &pb::State) -> KeyRecord {
    let first =
        KeyRecord { version: state.first_version, created: state.first_version, ..KeyRecord::default() };
    stored.filter(|record| record.version >= state.first_version).unwrap_or(first)
}

/// Returns the time from a reading of the lease clock until a key's deadline. It is 0 only if the key has no deadline.
pub fn ttl_left_ms(deadline_ms: u64, clock_ms: u64) -> u64 {
    if deadline_ms == 0 { 0 } else { deadline_ms.saturating_sub(clock_ms).max(1) }
}

/// Returns the state of a key as clients see it, without its value.
pub(super) fn item(record: &KeyRecord, state: &pb::State) -> pb::Item {
    let ttl_ms = ttl_left_ms(record.deadline_ms, state.clock_ms);
    pb::Item {
        version: record.version,
        created: record.created,
        lease: record.lease,
        ttl_ms,
        ..Default::default()
    }
}

impl<'a> Edit<'a> {
    pub fn new(view: &'a dyn View, context: Context) -> Result<Self, ViewError> {
        let state = load_state(view)?.unwrap_or_default();
        let pending = if state.prepares == 0 && state.version != 0 {
            pb::Pending::default()
        } else {
            load_pending(view)?
        };
        let (released, unsettled, writes) = Default::default();
        Ok(Self { view, context, state, pending, is_pending_changed: false, released, unsettled, writes })
    }

    /// Adds all changes to `batch`, with each key once. Returns whether the shard keeps versions.
    pub fn finish(mut self, batch: &mut Batch) -> bool {
        let stored = |record: Vec<u8>| Some(record).filter(|record| !record.is_empty());
        if self.is_pending_changed {
            debug_assert!(
                self.pending.claims.is_sorted_by(|left, right| left.slot < right.slot),
                "two prepared transactions share a slot"
            );
            self.writes.insert(PENDING_KEY.to_vec(), stored(self.pending.encode_to_vec()));
        }
        batch.writes.extend(self.writes);
        batch.writes.push((STATE_KEY.to_vec(), stored(self.state.encode_to_vec())));
        self.state.first_version != 0
    }

    pub(super) fn peek(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ViewError> {
        match self.writes.get(key) {
            Some(written) => Ok(written.as_deref().map(Cow::Borrowed)),
            None => self.view.peek(key),
        }
    }

    pub(super) fn load<M: Message + Default>(&self, key: &[u8]) -> Result<Option<M>, ViewError> {
        decode_record(key, self.peek(key)?)
    }

    pub(super) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.writes.insert(key, Some(value));
    }

    pub(super) fn delete(&mut self, key: Vec<u8>) {
        self.writes.insert(key, None);
    }

    /// Whether the shard follows the rules of [`LOG_VERSION_QUEUES`].
    pub(super) fn has_queues(&self) -> bool {
        self.state.log_version >= LOG_VERSION_QUEUES
    }

    pub(super) fn start_versions(&mut self) {
        if self.state.first_version == 0 {
            self.state.first_version = self.next_version();
            self.state.prepares = self.pending.claims.len() as u64;
            self.start_events();
        }
    }

    /// Returns a version above all earlier ones.
    pub(super) fn next_version(&mut self) -> u64 {
        self.lift_versions(super::recovery::version_at(self.context.time_ms).max(self.context.version_floor));
        self.state.version += 1;
        self.state.version
    }

    pub(super) fn lift_versions(&mut self, version: u64) {
        mutate!(self.context.mutants, (), VersionRewinds => return);
        self.state.version = self.state.version.max(version);
    }

    /// Returns the value and the record of a user's key.
    pub(super) fn read(&self, key: &[u8]) -> Result<Option<Stored<'_>>, ViewError> {
        let Some(value) = self.peek(&[USER_PREFIX, key].concat())? else { return Ok(None) };
        Ok(Some(Stored { value, record: record_or_first(self.load(&record_key(key))?, &self.state) }))
    }

    /// Replaces or deletes a user's key whose record is `old`, and updates everything that refers to it.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        old: Option<KeyRecord>,
        new: Option<(Vec<u8>, KeyRecord)>,
        version: u64,
    ) -> Result<(), ViewError> {
        if old.is_none() && new.is_none() {
            return Ok(());
        }
        if (new.is_none() && self.state.waiters > 0)
            || (old.is_some() != new.is_some() && self.state.queues > 0)
        {
            self.unsettled.push(key.to_vec());
        }
        let (value, record) = new.unzip();
        let (old, mut record) = (old.unwrap_or_default(), record.unwrap_or_default());
        if old.lease != record.lease {
            if old.lease != 0 {
                mutate!(self.context.mutants, self.delete(member_key(old.lease, key)),
                    LeaseDeletesNewOwner if value.is_some() => ());
                self.state.leased_keys = self.state.leased_keys.saturating_sub(1);
            }
            if record.lease != 0 {
                self.put(member_key(record.lease, key), Vec::new());
                self.state.leased_keys += 1;
            }
        }
        record.queued_ms = self.reschedule_key(key, &old, record.deadline_ms);
        debug_assert!(
            record.deadline_ms != 0 || record.queued_ms == 0,
            "a key without a deadline is queued for expiry"
        );
        self.add_event(key, value.as_deref(), version)?;
        self.writes.insert(record_key(key), value.is_some().then(|| record.encode_to_vec()));
        self.writes.insert([USER_PREFIX, key].concat(), value);
        Ok(())
    }

    /// Gives versions to the `writes` of a plain mutation. A key keeps its lease and its time to live only after an append.
    pub fn adopt(&mut self, writes: Batch, is_append: bool) -> Result<(), ViewError> {
        self.start_versions();
        let version = self.next_version();
        for (key, value) in writes.writes {
            let key = &key[USER_PREFIX.len()..];
            let old = self.read(key)?.map(|stored| stored.record);
            let kept = old.filter(|_| is_append).unwrap_or_default();
            let record = KeyRecord { version, created: old.map_or(version, |old| old.created), ..kept };
            self.write(key, old, value.map(|value| (value, record)), version)?;
        }
        self.hand_over()
    }
}

/// A user's key that exists.
pub(super) struct Stored<'a> {
    pub value: Cow<'a, [u8]>,
    pub record: KeyRecord,
}
