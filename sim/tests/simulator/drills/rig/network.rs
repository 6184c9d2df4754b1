//! The network hook of the members of one group: partitions, slow links and attached peers. Clients always reach the members.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::frames::Joiner;
use eraft_env::link::{Channel, Frames, Hook, Link, Party, Route};
use eraft_proto::raft as pb;
use futures_util::stream::pending;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use prost::Message as _;

use super::{Outgoing, Peer, rpc};
use crate::drills::sleep_ms;

/// The time that a frame takes to reach a slow member.
const SLOW_MS: u64 = 40;

/// Clones share the same network.
#[derive(Clone, Default)]
pub struct Network {
    partitioned: Arc<Mutex<BTreeSet<Party>>>,
    slow: Arc<Mutex<Option<Party>>>,
    bytes_per_ms: Arc<Mutex<Option<usize>>>,
    replies: Arc<Mutex<Option<ThrottledReplies>>>,
    reply_delay_ms: Arc<Mutex<Option<u64>>>,
    attached: Arc<Mutex<BTreeMap<Party, Peer>>>,
    /// The answers for the snapshot stream that the node is opening to an attached peer.
    snapshot_answers: Arc<Mutex<BTreeMap<Party, Frames>>>,
}

struct ThrottledReplies {
    bytes_per_ms: usize,
    bytes: usize,
}

impl Network {
    pub fn link(&self) -> Link {
        Link(Arc::new(self.clone()))
    }

    /// Hands the frames for the member `id` directly to `peer`, without any delay or fault. Its server only keeps the streams open.
    pub fn attach(&self, id: NodeId, peer: &Peer) {
        self.attached.lock().insert(Party::Node(id), peer.clone());
    }

    fn attached(&self, party: Party) -> Option<Peer> {
        self.attached.lock().get(&party).cloned()
    }

    /// Partitions the members `ids` from all others, and ends any earlier partition.
    pub fn isolate(&self, ids: &[u64]) {
        *self.partitioned.lock() = ids.iter().map(|id| Party::Node(NodeId(*id))).collect();
    }

    pub fn is_isolated(&self, id: u64) -> bool {
        self.partitioned.lock().contains(&Party::Node(NodeId(id)))
    }

    /// Limits the bandwidth towards one member, or none.
    pub fn slow_down(&self, id: Option<u64>) {
        *self.slow.lock() = id.map(|id| Party::Node(NodeId(id)));
    }

    /// Limits the bandwidth of each stream between the members.
    pub fn throttle(&self, bytes_per_ms: usize) {
        *self.bytes_per_ms.lock() = Some(bytes_per_ms);
    }

    /// Limits the bandwidth of each later stream from other groups, and counts its bytes.
    pub fn throttle_replies(&self, bytes_per_ms: usize) {
        *self.replies.lock() = Some(ThrottledReplies { bytes_per_ms, bytes: 0 });
    }

    /// Delays each reply on later client streams, without limiting the bandwidth.
    pub fn delay_replies(&self, delay_ms: u64) {
        *self.reply_delay_ms.lock() = Some(delay_ms);
    }

    pub fn reply_bytes(&self) -> usize {
        self.replies.lock().as_ref().map_or(0, |replies| replies.bytes)
    }

    fn throttled_replies(&self, frames: Frames) -> Frames {
        let replies = self.replies.clone();
        let delayed = frames.then(move |frame| {
            let bytes = frame.as_ref().map_or(0, |frame| frame.len());
            let delay_ms = replies.lock().as_mut().map_or(0, |replies| {
                replies.bytes += bytes;
                bytes / replies.bytes_per_ms
            });
            async move {
                sleep_ms(delay_ms as u64).await;
                frame
            }
        });
        delayed.boxed()
    }

    fn blocks(&self, route: Route) -> bool {
        let partitioned = self.partitioned.lock();
        route.channel != Channel::Client
            && (partitioned.contains(&route.from) || partitioned.contains(&route.to))
    }
}

/// Passes the batches in `frames` to `peer`. Returns the stream that remains for gRPC, which has no frames.
fn divert(frames: Frames, peer: Peer) -> Frames {
    let mut joiner = Joiner::default();
    let consume = move |frame: Result<Bytes, String>| {
        let bytes = frame.and_then(|frame| joiner.join(frame)).ok().flatten();
        let content = bytes.and_then(|bytes| pb::Batch::decode(bytes).ok()?.content);
        if let Some(pb::batch::Content::Messages(batch)) = content {
            peer.receive(batch);
        }
        ready(None)
    };
    frames.filter_map(consume).boxed()
}

impl Hook for Network {
    fn connect(&self, route: Route) -> BoxFuture<Result<(), String>> {
        let result = match self.attached(route.to) {
            Some(peer) if peer.script().refuses_connections => Err("connection refused".to_owned()),
            _ if self.blocks(route) => Err("no route to host".to_owned()),
            _ => Ok(()),
        };
        Box::pin(ready(result))
    }

    fn outbound(&self, route: Route, frames: Frames) -> Frames {
        let Some(peer) = self.attached(route.to) else { return frames };
        match route.channel {
            Channel::Peer => {
                peer.record_dial();
                divert(frames, peer)
            }
            Channel::Snapshot if peer.script().receives_snapshots => {
                let (answers, answered) = rpc::frame_channel();
                self.snapshot_answers.lock().insert(route.to, answered);
                peer.script().snapshots.push_back(Outgoing::new(frames, answers));
                pending().boxed()
            }
            Channel::Snapshot | Channel::Client => frames,
        }
    }

    fn inbound(&self, route: Route, frames: Frames) -> Frames {
        if route.channel == Channel::Snapshot
            && let Some(answers) = self.snapshot_answers.lock().remove(&route.from)
        {
            return answers;
        }
        if route.channel == Channel::Client {
            if let Some(delay_ms) = *self.reply_delay_ms.lock() {
                return frames.map(move |frame| sleep_ms(delay_ms).map(|()| frame)).buffered(64).boxed();
            }
            return if self.replies.lock().is_some() { self.throttled_replies(frames) } else { frames };
        }
        let network = self.clone();
        let delivered = frames.filter_map(move |frame| {
            let (is_blocked, is_slow) = (network.blocks(route), *network.slow.lock() == Some(route.to));
            let bytes_per_ms = *network.bytes_per_ms.lock();
            async move {
                if let (Ok(frame), Some(bytes_per_ms)) = (&frame, bytes_per_ms) {
                    sleep_ms((frame.len() / bytes_per_ms) as u64).await;
                }
                if is_slow {
                    sleep_ms(SLOW_MS).await;
                }
                match route.channel {
                    _ if !is_blocked => Some(frame),
                    Channel::Peer => None,
                    _ => Some(Err("no route to host".to_owned())),
                }
            }
        });
        delivered.boxed()
    }

    fn gate(&self, _: NodeId) -> BoxFuture<()> {
        Box::pin(ready(()))
    }

    fn is_paused(&self, _: NodeId) -> bool {
        false
    }
}
