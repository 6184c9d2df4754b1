//! Moves a state from one replica to another in chunks, and continues after an interruption.
//!
//! One stream is used in both directions. The sender says hello and offers its durable state, which it reads from a
//! snapshot of its store and never holds in memory as a whole. The receiver asks its core, looks for a part of the same
//! state that it already has, and says after which key it wants the rest. Then the sender sends chunks in key order,
//! and an end; the answer is the result.
//!
//! - The receiver writes and fsyncs each chunk into a store next to the current one ([`staging`]). If the stream breaks
//!   or either side crashes, only the chunk in flight is lost.
//! - What is received must add up to the sender's own summary of its state: the replica hash, the number and the size
//!   of all pairs. The parts may come from several attempts and several senders: replicas that have applied the same
//!   entries hold the same pairs.
//! - The state's own record is written last: a store without it was never complete. Then the driver switches a pointer
//!   file to that store.
//! - The sender keeps its store snapshot for `snapshot_hold_ms` after a failure, so that the next attempt offers the
//!   same state; the receiver keeps its part as long.
//! - While clients are served, a large state takes a part of the time only ([`pace`]).

mod pace;
mod receive;
mod send;
mod staging;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::Xxh3Default;

pub(super) use pace::Load;
pub(super) use receive::{Receiving, Staged, answer_frame, receive};
pub(super) use send::{BUSY, SendError, Sending, send};

use super::state::Summary;
use crate::machine::view::View;
use crate::proto::raft as pb;

/// A durable state that is being sent, or may be asked for again.
pub(super) struct Snapshot {
    /// The position that it covers, and its sum.
    pub summary: Summary,
    /// Its pairs.
    pub view: Arc<dyn View + Send + Sync>,
}

/// The bytes of snapshots that this node has sent and received since the process started.
#[derive(Debug, Default)]
pub(super) struct Travelled {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
}

impl Travelled {
    /// Bytes of keys and values that were handed to streams.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of keys and values that were received and are durable.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }
}

/// The checksum of one chunk.
fn checksum(pairs: &[pb::KeyValue]) -> u64 {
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
