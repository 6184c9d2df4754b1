//! The snapshots that a scripted peer sends to the node under test, or requests from it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use eraft_base::types::{NodeId, Term};
use eraft_env::frames::{Joiner, Splitter};
use eraft_proto::raft as pb;
use eraft_proto::raft::raft_server::Raft as _;
use eraft_proto::raft::snapshot_answer::Content as Answer;
use eraft_proto::raft::snapshot_frame::Content;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc::UnboundedSender;
use xxhash_rust::xxh3::xxh3_64;

use super::directory::{Pairs, state_record};
use super::node::streaming;
use super::{Bench, N2, Node, at, content_of};
use crate::drills::ms;
use crate::drills::rig::{Outgoing, settle, until};

/// The checksum of a chunk, as proto/raft.proto defines it.
pub fn checksum(pairs: &[pb::KeyValue]) -> u64 {
    let parts = pairs.iter().flat_map(|pair| [&pair.key, &pair.value]);
    let bytes: Vec<Vec<u8>> =
        parts.map(|part| [&(part.len() as u64).to_le_bytes()[..], part].concat()).collect();
    xxh3_64(&bytes.concat())
}

/// A state that a peer sends to the node.
#[derive(Clone)]
pub struct Image {
    pub record: pb::AppliedState,
    pub pairs: Vec<pb::KeyValue>,
}

impl Image {
    /// The number of pairs.
    pub const PAIRS: usize = 9;

    /// Generates a state whose last entry has the index `index`.
    pub fn new(bench: &mut Bench, index: u64) -> Self {
        let pair = |key| (format!("k/new{key}").into_bytes(), vec![b'n'; bench.size(1, 40)]);
        let pairs: Pairs = (0..Self::PAIRS).map(pair).collect();
        let record = state_record(at(index, 3), &bench.directory.membership, content_of(&pairs));
        let pairs =
            pairs.into_iter().map(|(key, value)| pb::KeyValue { key: key.into(), value: value.into() });
        Self { record, pairs: pairs.collect() }
    }

    pub fn chunk(&self, range: Range<usize>) -> pb::SnapshotChunk {
        let (before, pairs) = (range.start as u64, self.pairs[range].to_vec());
        pb::SnapshotChunk { checksum: checksum(&pairs), before, pairs }
    }

    /// The answer of a receiver that has the first `count` pairs.
    pub fn wanted(&self, count: usize) -> Option<Answer> {
        let after = self.pairs[..count].last().map(|pair| pair.key.clone()).unwrap_or_default();
        Some(Answer::Wanted(pb::SnapshotWanted { after, pairs: count as u64 }))
    }
}

/// A stream on which a peer sends a snapshot to the node. Dropping it breaks the stream.
pub struct Incoming {
    frames: UnboundedSender<Bytes>,
    answers: Arc<Mutex<VecDeque<Answer>>>,
}

impl Incoming {
    /// Sends a frame, and returns the node's answer if there is one.
    pub async fn send(&self, content: Option<Content>) -> Option<Answer> {
        for frame in Splitter::default().split(&pb::SnapshotFrame { content }) {
            let _ = self.frames.send(frame);
        }
        settle().await;
        self.answer()
    }

    pub async fn send_chunk(&self, chunk: pb::SnapshotChunk) -> Option<Answer> {
        self.send(Some(Content::Chunk(chunk))).await
    }

    /// Sends the pairs of `image` from the position `first` on, and the end. Returns whether the node installs the snapshot.
    pub async fn finish(&self, image: &Image, first: usize) -> bool {
        self.send_chunk(image.chunk(first..Image::PAIRS)).await;
        let answer = self.send(Some(Content::End(pb::SnapshotEnd { pairs: Image::PAIRS as u64 }))).await;
        matches!(answer, Some(Answer::Result(result)) if result.installed)
    }

    pub fn answer(&self) -> Option<Answer> {
        self.answers.lock().pop_front()
    }
}

impl Node {
    /// Opens a snapshot stream that begins with `first`.
    pub fn open_snapshot(&self, first: Content) -> Incoming {
        let (request, frames) = streaming(|payload| pb::Frame { payload }, None);
        let (service, incoming) = (self.handle.raft_service(), Incoming { frames, answers: Arc::default() });
        let answers = incoming.answers.clone();
        self.process.machine.spawn(async move {
            let mut frames = service.snapshot(request).await.ok()?.into_inner();
            while let Some(frame) = frames.next().await {
                let answer = match frame {
                    Ok(frame) => {
                        pb::SnapshotAnswer::decode(Joiner::default().join(frame.payload).ok()??).ok()?.content
                    }
                    Err(status) => Some(Answer::Result(pb::SnapshotResult {
                        installed: false,
                        reason: status.message().into(),
                    })),
                };
                answers.lock().extend(answer);
            }
            Some(())
        });
        for frame in Splitter::default().split(&pb::SnapshotFrame { content: Some(first) }) {
            let _ = incoming.frames.send(frame);
        }
        incoming
    }

    /// Offers `image` from `N2` in the current term. Returns the stream and the node's answer.
    pub async fn offer(&self, image: &Image) -> (Incoming, Option<Answer>) {
        self.offer_from(N2, self.peers.term(), image).await
    }

    pub async fn offer_from(&self, peer: NodeId, term: Term, image: &Image) -> (Incoming, Option<Answer>) {
        let incoming = self.open_snapshot(Content::Hello(self.hello_of(peer)));
        let offer = pb::SnapshotOffer { term: term.0, state: Some(image.record.clone()) };
        let answer = incoming.send(Some(Content::Offer(offer))).await;
        (incoming, answer)
    }

    /// Makes `peer` ask for a snapshot once. Returns the stream and the state that the node offers.
    pub async fn request_snapshot(&self, peer: NodeId) -> Result<(Outgoing, pb::AppliedState), String> {
        self.peers.script(peer, |script| script.lacks_state = true);
        let offered = self.offered_snapshot().await;
        self.peers.script(peer, |script| script.lacks_state = false);
        offered
    }

    /// Waits for the node's next snapshot stream and its offer.
    pub async fn offered_snapshot(&self) -> Result<(Outgoing, pb::AppliedState), String> {
        until("a snapshot stream", 2 * self.heartbeat, || self.peers.has_snapshot()).await?;
        let mut outgoing = self.peers.take_snapshot().expect("a stream is waiting");
        match outgoing.next(ms(100)).await {
            Some(Content::Offer(pb::SnapshotOffer { term, state: Some(state) }))
                if term == self.peers.term().0 =>
            {
                Ok((outgoing, state))
            }
            other => Err(format!("a snapshot stream begins with {other:?}")),
        }
    }
}
