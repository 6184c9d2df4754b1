//! A scripted peer's end of a snapshot stream that the node has opened.

use std::time::Duration;

use bytes::Bytes;
use eraft_env::link::Frames;
use eraft_proto::raft as pb;
use eraft_proto::raft::snapshot_answer::Content as Answer;
use eraft_proto::raft::snapshot_frame::Content;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;

use super::rpc;

/// A stream on which the node sends a snapshot. The node can send only as fast as the drill reads.
pub struct Outgoing {
    frames: Mutex<Frames>,
    answers: UnboundedSender<Bytes>,
}

impl Outgoing {
    pub fn new(frames: Frames, answers: UnboundedSender<Bytes>) -> Self {
        Self { frames: Mutex::new(frames), answers }
    }

    /// Returns the next frame, unless the stream ends or is silent for `within`.
    pub async fn next(&mut self, within: Duration) -> Option<Content> {
        let frames = self.frames.get_mut();
        let frame = madsim::time::timeout(within, frames.next()).await.ok()??.ok()?;
        rpc::decode::<pb::SnapshotFrame>(frame)?.content
    }

    pub fn want(&self, after: Bytes, pairs: u64) {
        self.answer(Answer::Wanted(pb::SnapshotWanted { after, pairs }));
    }

    pub fn end(&self, installed: bool, reason: &str) {
        self.answer(Answer::Result(pb::SnapshotResult { installed, reason: reason.to_owned() }));
    }

    fn answer(&self, answer: Answer) {
        let _ = self.answers.send(rpc::frame(&pb::SnapshotAnswer { content: Some(answer) }));
    }

    /// Whether the node has closed the stream.
    pub fn is_closed(&self) -> bool {
        self.answers.is_closed()
    }
}
