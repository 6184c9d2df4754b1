//! Decodes the records of a shard, and checks that its indexes and counters agree with them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use eraft_machine::txn::histories;
use eraft_messages::txn::{self as pb, Decision};
use prost::Message;

use super::words::{self, list};
use crate::diagnosis;
use crate::diagnosis::words::count;
use crate::reference::transaction::KeyState;
use crate::shards::Broken;
use crate::shards::group::Map;

/// A user's key. The default is a missing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Key {
    pub state: KeyState,
    pub deadline_ms: u64,
}

/// The records of a shard; `eraft_machine::txn` describes their layout.
#[derive(Default)]
pub(super) struct Stored {
    pub state: pb::State,
    pub pending: pb::Pending,
    pub leases: BTreeMap<u64, pb::Lease>,
    pub records: BTreeMap<Bytes, pb::KeyRecord>,
    values: BTreeMap<Bytes, Bytes>,
    queues: BTreeMap<Bytes, pb::Queue>,
    /// Each waiting lease with its lock.
    waiters: BTreeSet<(u64, Bytes)>,
    /// Each lease with each of its keys.
    members: BTreeSet<(u64, Bytes)>,
    /// The time of each entry of the expiry queue, and its kind followed by its name.
    expiries: BTreeSet<(u64, Bytes)>,
    events: u64,
    prepared: usize,
}

fn decoded<M: Message + Default>(value: &[u8]) -> M {
    M::decode(value).unwrap_or_default()
}

/// Splits off the number at the start of a record's name.
fn numbered(name: &[u8]) -> (u64, Bytes) {
    let (number, rest) = name.split_first_chunk().unwrap_or((&[0; 8], name));
    (u64::from_be_bytes(*number), Bytes::copy_from_slice(rest))
}

impl Stored {
    pub fn of(map: &Map) -> Self {
        let mut stored = Self::default();
        for (key, value) in map {
            let Some((kind, name)) = key.split_first_chunk() else { continue };
            let user_key = || Bytes::copy_from_slice(name);
            match kind {
                b"k/" => _ = stored.values.insert(user_key(), value.clone().into()),
                b"td" => _ = stored.expiries.insert(numbered(name)),
                b"te" => stored.events += 1,
                b"tl" => _ = stored.leases.insert(numbered(name).0, decoded(value)),
                b"tm" => _ = stored.records.insert(user_key(), decoded(value)),
                b"to" => _ = stored.members.insert(numbered(name)),
                b"tp" => stored.prepared += 1,
                b"tv" => _ = stored.waiters.insert((numbered(name).0, decoded::<pb::Acquire>(value).key)),
                b"tw" => _ = stored.queues.insert(user_key(), decoded(value)),
                b"tx" => stored.pending = decoded(value),
                b"tz" => stored.state = decoded(value),
                _ => {}
            }
        }
        stored
    }

    pub fn key(&self, key: &[u8]) -> Key {
        let pb::KeyRecord { version, created, lease, deadline_ms, .. } =
            self.records.get(key).copied().unwrap_or_default();
        let value = self.values.get(key).cloned();
        Key { state: KeyState { value, version, created, lease, has_ttl: deadline_ms != 0 }, deadline_ms }
    }

    /// The leases that wait for the lock `key`, oldest first.
    pub fn waiting(&self, key: &[u8]) -> Vec<u64> {
        let places = self.queues.get(key).into_iter().flat_map(|queue| &queue.leases);
        places.copied().filter(|lease| *lease != 0).collect()
    }

    /// Whether `lease` of this shard may still be renewed and get keys at `clock_ms`.
    pub fn is_live(&self, lease: u64, clock_ms: u64) -> bool {
        self.leases.get(&lease).is_some_and(|lease| !lease.has_ended && lease.deadline_ms >= clock_ms)
    }

    pub fn check(&self) -> Result<(), Broken> {
        require!(
            self.values.keys().eq(self.records.keys()),
            "version.rises",
            "has version records for {actual}, but values for {expected}",
            actual = list(self.records.keys().map(diagnosis::Key), "no key"),
            expected = list(self.values.keys().map(diagnosis::Key), "no key")
        );
        let undecided = self.pending.claims.iter().filter(|claim| claim.decision() == Decision::None).count();
        require!(
            self.prepared == undecided,
            "txn.locks_end",
            "stores the writes of {actual}, but holds locks for {expected}",
            actual = count(self.prepared, "prepared transaction"),
            expected = undecided
        );
        let events: u64 = histories(&self.state)
            .map(|history| history.next_event.unwrap_or_default().number - history.first_event)
            .sum();
        require!(
            self.events == events,
            "watch.events",
            "stores {actual}, but its event histories list {expected}",
            actual = count(self.events as usize, "watch event"),
            expected = events
        );
        self.check_counters()?;
        self.check_expiry()?;
        self.check_queues()
    }

    /// The leader and the entries skip work whose counter is 0.
    fn check_counters(&self) -> Result<(), Broken> {
        let expiring_keys = self.records.values().filter(|record| record.deadline_ms != 0).count();
        let queues = self.queues.values().filter(|queue| queue.next_open_ms != 0).count();
        for (name, counted, actual) in [
            ("leases", self.state.leases, self.leases.len()),
            ("leased keys", self.state.leased_keys, self.members.len()),
            ("expiring keys", self.state.expiring_keys, expiring_keys),
            ("waiters", self.state.waiters, self.waiters.len()),
            ("queues", self.state.queues, queues),
        ] {
            require!(
                counted == actual as u64,
                "lease.expires",
                "has {actual} in its counter of {name}, but stores {expected}",
                actual = counted,
                expected = actual
            );
        }
        Ok(())
    }

    /// The leader finds whatever has to end through the index of the leases' keys and the expiry queue.
    fn check_expiry(&self) -> Result<(), Broken> {
        let leased = self.records.iter().filter(|(_, record)| record.lease != 0);
        let leased: BTreeSet<_> = leased.map(|(key, record)| (record.lease, key.clone())).collect();
        require!(
            leased == self.members,
            "lease.expires",
            "lists {actual} in its index of leased keys, but stores {expected}",
            actual = words::keys_of_leases(&self.members),
            expected = words::keys_of_leases(&leased)
        );
        let is_queued = |time_ms, kind: &[u8], name: &[u8]| {
            self.expiries.contains(&(time_ms, [kind, name].concat().into()))
        };
        for (key, record) in self.records.iter().filter(|(_, record)| record.deadline_ms != 0) {
            let is_overdue = self.pending.overdue.iter().any(|overdue| overdue.key == key);
            let is_in_time = record.queued_ms <= record.deadline_ms && is_queued(record.queued_ms, b"k", key);
            require!(
                is_in_time || is_overdue,
                "lease.expires",
                "has no entry in its expiry queue for key {key} by the key's deadline of {deadline_ms} ms",
                key = diagnosis::Key(key),
                deadline_ms = record.deadline_ms
            );
        }
        for (id, lease) in &self.leases {
            require!(
                is_queued(lease.queued_ms, b"l", &id.to_be_bytes()),
                "lease.expires",
                "has no entry in its expiry queue for lease {id}, whose deadline is {deadline_ms} ms",
                deadline_ms = lease.deadline_ms
            );
        }
        let skipped = self.expiries.first().filter(|(time_ms, _)| *time_ms < self.state.due_ms);
        require!(
            skipped.is_none(),
            "lease.expires",
            "plans its next expiry for {actual} ms, but its expiry queue has an entry for {expected} ms",
            actual = self.state.due_ms,
            expected = skipped.map(|(time_ms, _)| *time_ms)
        );
        Ok(())
    }

    fn check_queues(&self) -> Result<(), Broken> {
        let mut waiting = Vec::new();
        for (key, queue) in &self.queues {
            let is_taken = self.values.contains_key(key) || queue.open_until_ms != 0;
            require!(
                is_taken,
                "txn.locks_end",
                "leaves lock {key} free, but keeps its queue, which has {waiters}",
                key = diagnosis::Key(key),
                waiters = words::leases(&self.waiting(key))
            );
            waiting.extend(self.waiting(key).into_iter().map(|lease| (lease, key.clone())));
        }
        waiting.sort();
        require!(
            waiting.iter().eq(&self.waiters),
            "txn.locks_end",
            "has waiter records of {actual}, but its lock queues have {expected}",
            actual = words::keys_of_leases(&self.waiters),
            expected = words::keys_of_leases(&waiting)
        );
        Ok(())
    }
}
