//! Streams a point-in-time copy of the user keys from the leader of a group.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use prost::Message as _;

use crate::error::{Error, ErrorKind};
use crate::rpc::dial;
use crate::rpc::is_refusal;
use eraft_env::frames::Joiner;
use eraft_env::link::Frames;
use eraft_env::names::{one_dialable, written};
use eraft_env::{Env, incoming};
use eraft_node::service::backup_checksum;
use eraft_proto::backup::backup_client::BackupClient;
use eraft_proto::backup::piece::Content;
use eraft_proto::backup::{Chunk, Opened, Piece, ReadRequest};
use eraft_proto::ctrler::Registration;

/// The time to wait for a node's response before trying the next node.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The assumed minimum bandwidth, used to extend [`ANSWER_MAX`] for large requests.
const REQUEST_BYTES_PER_S_MIN: usize = 128 << 10;
/// A stream is abandoned after being idle for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The delay before retrying after every node has failed.
const PAUSE: Duration = Duration::from_millis(200);

/// A stream of chunks from a single snapshot.
pub(super) struct Source {
    pub opened: Opened,
    /// The time on this machine's clock at which `opened` arrived.
    pub opened_ms: u64,
    around: Env,
    frames: Frames,
    joiner: Joiner,
}

impl Source {
    /// Finds the leader among `nodes` and sends it `request`, retrying for up to `patience`. Each node gets one attempt even after
    /// that, because a silent minority may have used up the time. Skips the leaders of other groups than the `recorded` one, such as
    /// members that a forced recovery has replaced.
    pub(super) async fn open(
        nodes: impl IntoIterator<Item = SocketAddr>,
        recorded: Registration,
        request: &ReadRequest,
        patience: Duration,
        around: &Env,
    ) -> Result<Self, Error> {
        let until = around.clock.now().after(patience);
        let sending_ms = request.encoded_len() * 1_000 / REQUEST_BYTES_PER_S_MIN;
        let mut answer_max = ANSWER_MAX + Duration::from_millis(sending_ms as u64);
        let mut nodes: VecDeque<SocketAddr> = nodes.into_iter().collect();
        let (mut unanswered, mut foreign) = (0, Vec::new());
        let mut asked = BTreeSet::new();
        let mut last = "no node address is known".to_owned();
        while let Some(node) = nodes.pop_front() {
            nodes.push_back(node);
            asked.insert(node);
            match around.clock.timeout(answer_max, Self::ask(node, request, around)).await {
                Some(Ok(Ok(source))) => {
                    let found = source.opened.identities.unwrap_or_default().of_group();
                    let Err(recorded) = recorded.check(found) else {
                        return Ok(source);
                    };
                    last = format!(
                        "the responding group has the identity {found}, but the controllers record {recorded}"
                    );
                    foreign.push(node);
                    nodes.pop_back();
                    if nodes.is_empty() {
                        return Err(Error::new(ErrorKind::Unavailable, last));
                    }
                }
                Some(Ok(Err(leader))) => {
                    if foreign.is_empty() {
                        last = format!("{} is not the leader", written(node));
                    }
                    if let Some(leader) =
                        one_dialable(&leader).filter(|leader| *leader != node && !foreign.contains(leader))
                    {
                        nodes.retain(|known| *known != leader);
                        nodes.push_front(leader);
                    }
                }
                Some(Err(status)) => {
                    let why = match status.code() {
                        tonic::Code::Unimplemented => {
                            "the node's version does not support backups; upgrade it first"
                        }
                        _ => status.message(),
                    };
                    last = format!("{}: {why}", written(node));
                    // Another node may still succeed: it may already be upgraded, or have a certificate that has not
                    // expired.
                    if is_refusal(&status) || status.code() == tonic::Code::Unimplemented {
                        nodes.pop_back();
                    }
                    if nodes.is_empty() {
                        return Err(Error::new(ErrorKind::Refused, format!("backup: refused by {last}")));
                    }
                }
                None => {
                    last = format!("{} did not respond", written(node));
                    // The leader first waits for its commits, which may be slow.
                    answer_max =
                        answer_max.saturating_mul(2).min(until.since(around.clock.now()).max(answer_max));
                }
            }
            unanswered += 1;
            if around.clock.now() >= until {
                nodes.retain(|node| !asked.contains(node));
            } else if unanswered % nodes.len() == 0 {
                around.clock.sleep(PAUSE).await;
            }
        }
        let message = format!(
            "backup: timed out reading keys from the leader (last error: {last}); check `eraft status` or increase --timeout"
        );
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// Sends the request to one node. If the node is not the leader, the inner error holds the leader's address, or is
    /// empty if the leader is unknown.
    async fn ask(
        node: SocketAddr,
        request: &ReadRequest,
        around: &Env,
    ) -> Result<Result<Self, String>, tonic::Status> {
        let answer = BackupClient::new(dial(node, around).await?).read(request.clone()).await?;
        let frames = incoming(answer.into_inner(), |frame| frame.payload);
        let opened = Opened::default();
        let mut source =
            Self { opened, opened_ms: 0, around: around.clone(), frames, joiner: Joiner::default() };
        match source.piece().await.map_err(tonic::Status::unavailable)? {
            Some(Content::Opened(opened)) => {
                Ok(Ok(Self { opened, opened_ms: around.clock.wall_ms(), ..source }))
            }
            Some(Content::NotLeader(not_leader)) => Ok(Err(not_leader.leader_address)),
            other => Err(tonic::Status::unavailable(format!("unexpected response: {other:?}"))),
        }
    }

    /// Returns the next chunk, or `None` at the end of the stream. The stream is unusable after an error.
    pub(super) async fn chunk(&mut self) -> Result<Option<Chunk>, String> {
        match self.piece().await? {
            Some(Content::Chunk(chunk)) if chunk.checksum == backup_checksum(&chunk) => Ok(Some(chunk)),
            Some(Content::Chunk(_)) => Err("checksum mismatch in a received chunk".to_owned()),
            Some(_) => Err("the node sent an unexpected message instead of a chunk".to_owned()),
            None => Ok(None),
        }
    }

    async fn piece(&mut self) -> Result<Option<Content>, String> {
        loop {
            let frame = self.around.clock.timeout(SILENCE_MAX, self.frames.next()).await;
            let Some(frame) = frame.ok_or_else(|| format!("no data was received for {SILENCE_MAX:?}"))?
            else {
                return Ok(None);
            };
            if let Some(piece) = self.joiner.join(frame?)? {
                let piece = Piece::decode(piece).map_err(|error| error.to_string())?;
                return Ok(piece.content);
            }
        }
    }
}
