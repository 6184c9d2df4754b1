//! Resumable, chunked snapshot transfer between replicas (InstallSnapshot).
//!
//! A transfer uses one bidirectional stream. The sender sends a hello and offers its durable state, which it streams
//! from a store snapshot and never holds in memory as a whole. The receiver consults its Raft core, looks for a partial
//! copy of the same state, and replies with the key after which to resume. The sender then sends chunks in key order
//! and an end marker, and the receiver replies with the result.
//!
//! - The receiver writes and fsyncs each chunk into a store next to the current one ([`staging`]). If the stream breaks
//!   or either side crashes, only the chunk in flight is lost.
//! - The received data must match the sender's summary of its state: the replica hash and the number and size of all
//!   pairs. The data may come from several attempts and several senders, because replicas that have applied the same
//!   entries hold the same pairs.
//! - The applied-state record is written last, so a store without it is incomplete. The driver then switches the
//!   pointer file to the new store.
//! - After a failure the sender keeps its store snapshot for `snapshot_hold_ms`, so that the next attempt offers the
//!   same state. The receiver keeps its partial copy for the same time.
//! - The receiver stops a transfer that would fill its disk ([`budget`]).
//! - Transfers of a large state are throttled while clients are being served ([`throttle`]).

mod budget;
mod receive;
mod send;
mod staging;
mod throttle;

use xxhash_rust::xxh3::Xxh3Default;

use eraft_proto::raft as pb;

pub(super) use receive::{Receiving, answer_frame, receive};
pub(super) use send::{BUSY, Sending, send};
pub(super) use throttle::Load;

/// The checksum of one chunk.
pub(super) fn checksum(pairs: &[pb::KeyValue]) -> u64 {
    let mut hasher = Xxh3Default::new();
    for part in pairs.iter().flat_map(|pair| [&pair.key, &pair.value]) {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.digest()
}

fn bytes_of(pairs: &[pb::KeyValue]) -> u64 {
    pairs.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64).sum()
}
