//! The true history of every key, from the first application of each entry.
//!
//! No replica can have a later state than the ledger, and an entry is committed before it is applied. A linearizable read must
//! therefore return a state that the ledger had between the read's arrival and its answer.

use std::collections::BTreeMap;

use bytes::Bytes;
use eraft_base::types::Index;
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::view::Batch;
use eraft_proto::kv::{self, command, mutation};
use eraft_proto::txn::Step;
use eraft_raft::Entry;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::shards::DataKey;

use crate::observer::health::command_in;

/// The number of entries that all groups have applied.
pub(super) type Moment = u64;

/// The first application of a client's command. Migrations only copy keys, so these entries make all changes.
pub(super) struct Executed<'a> {
    pub place: Place,
    pub index: Index,
    /// 0 outside of a shard group.
    pub shard: u64,
    pub command: kv::Command,
    /// The writes, with keys relative to the shard.
    pub stored: BTreeMap<&'a [u8], Option<&'a [u8]>>,
}

impl<'a> Executed<'a> {
    pub fn of(place: Place, entry: &Entry, batch: &'a Batch) -> Option<Self> {
        let (shard, command) = command_in(place, entry)?;
        let relative = |(key, value): &'a (Vec<u8>, Option<Vec<u8>>)| {
            let key = if shard.is_some() { DataKey::of(key)?.key } else { &key[..] };
            Some((key, value.as_deref()))
        };
        let stored = batch.writes.iter().filter_map(relative).collect();
        Some(Self { place, index: entry.index, shard: shard.unwrap_or_default(), command, stored })
    }

    /// The writes to the keys under `prefix`, without that prefix.
    pub fn under(&self, prefix: &'static [u8]) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        self.stored.iter().filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, *value)))
    }

    /// The command's step, whether it is in a session or not.
    pub fn step(&self) -> Option<&Step> {
        match self.command.operation.as_ref()? {
            command::Operation::Step(step) => Some(step),
            command::Operation::Execute(execute) => match execute.mutation.as_ref()?.operation.as_ref()? {
                mutation::Operation::Step(step) => Some(step),
                _ => None,
            },
            _ => None,
        }
    }
}

/// A key at some moment.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyState {
    pub value: Option<Bytes>,
    /// Whether a transaction may write the key whose decision is made in another shard. Reads must wait for it.
    pub is_in_doubt: bool,
}

/// An entry's write to a key.
pub(super) struct Write {
    pub place: Place,
    pub index: Index,
    pub key: Bytes,
}

#[derive(Default)]
pub(super) struct Shard {
    /// The states of each key, oldest first.
    pub keys: BTreeMap<Bytes, Vec<(Moment, KeyState)>>,
    pub writes: Vec<Write>,
    /// The moments at which any key has changed, in ascending order.
    changes: Vec<Moment>,
}

impl Shard {
    pub fn state_at(&self, key: &[u8], moment: Moment) -> &KeyState {
        static MISSING: KeyState = KeyState { value: None, is_in_doubt: false };
        let states = self.keys.get(key).map(Vec::as_slice).unwrap_or_default();
        let earlier = &states[..states.partition_point(|(at, _)| *at <= moment)];
        earlier.last().map_or(&MISSING, |(_, state)| state)
    }

    /// One moment for each state that the shard has had since `start`, latest first.
    pub fn moments_since(&self, start: Moment) -> impl Iterator<Item = Moment> {
        self.changes.iter().rev().copied().take_while(move |at| *at > start).chain([start])
    }

    fn change(&mut self, key: &Bytes, now: Moment, change: impl FnOnce(&mut KeyState)) {
        let mut state = self.state_at(key, now).clone();
        change(&mut state);
        self.keys.entry(key.clone()).or_default().push((now, state));
        if self.changes.last() != Some(&now) {
            self.changes.push(now);
        }
    }
}

#[derive(Default)]
pub(super) struct KeyLedger {
    now: Moment,
    /// The last entry of each group that any replica has applied.
    applied: BTreeMap<Place, Index>,
    shards: BTreeMap<u64, Shard>,
}

impl KeyLedger {
    pub fn now(&self) -> Moment {
        self.now
    }

    /// Starts the moment of an entry. Returns false if another replica has applied that entry before.
    pub fn advance(&mut self, place: Place, index: Index) -> bool {
        let applied = self.applied.entry(place).or_default();
        let is_first = index > *applied;
        if is_first {
            *applied = index;
            self.now += 1;
        }
        is_first
    }

    pub fn shard(&self, shard: u64) -> &Shard {
        static EMPTY: Shard = Shard { keys: BTreeMap::new(), writes: Vec::new(), changes: Vec::new() };
        self.shards.get(&shard).unwrap_or(&EMPTY)
    }

    pub fn write(&mut self, executed: &Executed<'_>) {
        for (key, value) in executed.under(USER_PREFIX) {
            let key = Bytes::copy_from_slice(key);
            let shard = self.shards.entry(executed.shard).or_default();
            shard.change(&key, self.now, |state| state.value = value.map(Bytes::copy_from_slice));
            shard.writes.push(Write { place: executed.place, index: executed.index, key });
        }
    }

    pub fn set_in_doubt(&mut self, shard: u64, key: &Bytes, is_in_doubt: bool) {
        self.shards.entry(shard).or_default().change(key, self.now, |state| state.is_in_doubt = is_in_doubt);
    }
}
