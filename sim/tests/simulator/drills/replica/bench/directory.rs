//! Builds the data directory with which the node under test starts, in the released on-disk formats.

use std::collections::BTreeMap;

use bytes::Bytes;
use eraft_base::types::{Index, Term};
use eraft_env::random::Draw;
use eraft_machine::kv::KvMachine;
use eraft_machine::{StateDigest, StateMachine as _};
use eraft_node::replica::{APPLIED_KEY, FORMAT_VERSION, Identity};
use eraft_proto::kv::{self, command, mutation};
use eraft_proto::raft as pb;
use eraft_raft::{Base, Entry, HardState, Membership, Payload, Position, wire};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::{N1, N2, store_of};
use crate::drills::rig::Disk;

/// The number of user keys in the default state.
pub const USER_KEYS: u64 = 8;
/// The session that is open in the default state.
pub(super) const SESSION: kv::ClientId = kv::ClientId { high: 7, low: 9 };
pub(super) const GROUP: pb::GroupIdentity = pb::GroupIdentity { id: 77, epoch: 0, nonce: 0 };

pub type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

pub const fn at(index: u64, term: u64) -> Position {
    Position { index: Index(index), term: Term(term) }
}

/// A command of `bytes` bytes that no state machine can decode, so that it only fills the log.
pub fn filler(bytes: usize) -> Bytes {
    vec![0xff; bytes].into()
}

/// A put of a value of `bytes` bytes.
pub fn put(key: &str, bytes: usize) -> mutation::Operation {
    mutation::Operation::Put(kv::Put { key: key.to_owned().into(), value: vec![b'v'; bytes].into() })
}

pub fn entry_key(index: u64) -> Vec<u8> {
    [&b"e"[..], &index.to_be_bytes()].concat()
}

pub fn content_of(pairs: &Pairs) -> StateDigest {
    pairs.iter().fold(StateDigest::default(), |content, (key, value)| content.with(key, value))
}

/// The record that describes a state.
pub fn state_record(applied: Position, membership: &Membership, content: StateDigest) -> pb::AppliedState {
    let (applied, membership) = (Some(applied.into()), Some(membership.into()));
    pb::AppliedState {
        applied,
        membership,
        replica_hash: content.hash,
        keys: content.keys,
        bytes: content.bytes,
    }
}

/// The content of a data directory. By default, the state is at entry 10 and the log is compacted up to that entry.
#[derive(Clone)]
pub struct Directory {
    pub membership: Membership,
    pub hard: HardState,
    pub base: Position,
    pub entries: Vec<Entry>,
    pub applied: Position,
    pub pairs: Pairs,
    /// Whether one value differs from the checksum in the state's record.
    pub is_corrupt: bool,
    /// The number of the state store.
    pub number: u64,
}

impl Directory {
    pub(super) fn new(draw: &mut Draw) -> Self {
        let pair = |key: u64| (format!("k/{key}").into_bytes(), vec![b'v'; draw.between(10, 30) as usize]);
        let mut pairs: Pairs = (0..USER_KEYS).map(pair).collect();
        let operation = Some(command::Operation::OpenSession(kv::OpenSession { client: Some(SESSION) }));
        let open = kv::Command { operation, ..Default::default() }.encode_to_vec();
        if let Ok((batch, _)) = KvMachine::default().apply(&pairs, at(1, 1), &open) {
            pairs.extend(batch.writes.into_iter().filter_map(|(key, value)| Some((key, value?))));
        }
        Self {
            membership: Membership::default(),
            hard: HardState { term: Term(2), vote: Some(N2) },
            base: at(10, 1),
            entries: Vec::new(),
            applied: at(10, 1),
            pairs,
            is_corrupt: false,
            number: draw.between(2, 4),
        }
    }

    /// The name of the state store.
    pub fn store(&self) -> String {
        format!("state.{}", self.number)
    }

    /// Extends the log with no-op entries of `term` up to the index `last`.
    pub fn extend_log(&mut self, last: u64, term: u64) {
        let first = self.entries.last().map_or(self.base.index, |entry| entry.index).0 + 1;
        let noop = |index| Entry { index: Index(index), term: Term(term), payload: Payload::Noop };
        self.entries.extend((first..=last).map(noop));
    }

    /// Puts the compacted entries back into the log.
    pub fn complete_log(&mut self) {
        let (later, base) = (std::mem::take(&mut self.entries), std::mem::take(&mut self.base));
        self.extend_log(base.index.0, base.term.0);
        self.entries.extend(later);
    }

    pub(super) fn write(&self, disk: &Disk, identity: &Identity) {
        let own = pb::Identity {
            format_version: FORMAT_VERSION,
            cluster_id: identity.cluster_id.clone(),
            node_id: N1.0,
            service: identity.service.to_string(),
            store: store_of(N1).0,
            ..Default::default()
        };
        disk.set_file("identity", own.encode_to_vec());
        let identities = Some(pb::Identities { group: Some(GROUP), cluster: None, log_version: 0 });
        let mut group = pb::GroupRecord { identities, ..Default::default() }.encode_to_vec();
        group.extend(xxh3_64(&group).to_le_bytes());
        disk.set_file("group", group);
        disk.set_file("state", self.store());

        let base = Base { position: self.base, membership: self.membership.clone() };
        let hard = (b"h".to_vec(), Some(wire::hard_state_record(self.hard, &base).encode_to_vec()));
        let encode = |entry: &Entry| (entry_key(entry.index.0), Some(pb::Entry::from(entry).encode_to_vec()));
        disk.set_keys("log", self.entries.iter().map(encode).chain([hard]).collect());

        let record = state_record(self.applied, &self.membership, content_of(&self.pairs));
        let mut writes: Vec<_> =
            self.pairs.clone().into_iter().map(|(key, value)| (key, Some(value))).collect();
        writes.push((APPLIED_KEY.to_vec(), Some(record.encode_to_vec())));
        writes.extend(self.is_corrupt.then(|| (b"k/0".to_vec(), Some(b"corrupt".to_vec()))));
        disk.set_keys(&self.store(), writes);
    }
}
