//! Reads users' keys from the leader of a group, as they were at one moment.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use prost::Message as _;

use super::super::failure::{Code, Failure, is_refusal};
use super::super::nodes::dial;
use crate::env::frames::Joiner;
use crate::env::link::Frames;
use crate::env::names::{one_dialable, written};
use crate::env::{Surroundings, incoming};
use crate::proto::backup::backup_client::BackupClient;
use crate::proto::backup::piece::Content;
use crate::proto::backup::{Chunk, Opened, Piece, ReadRequest};
use crate::service::backup_checksum;

/// A node that has not answered within this time is passed over …
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// … which is longer for a large request: a slow link carries at least so many bytes a second.
const REQUEST_BYTES_PER_S_MIN: usize = 128 << 10;
/// A stream on which nothing comes for this long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The pause after all nodes were asked in vain.
const PAUSE: Duration = Duration::from_millis(200);

/// A stream of chunks from one state.
pub(super) struct Source {
    pub opened: Opened,
    around: Surroundings,
    frames: Frames,
    joiner: Joiner,
}

impl Source {
    /// Finds the leader among `nodes`, and asks it for the keys of `shards`. Tries for as long as `patience`.
    pub(super) async fn open(
        nodes: impl IntoIterator<Item = SocketAddr>,
        request: &ReadRequest,
        patience: Duration,
        around: &Surroundings,
    ) -> Result<Self, Failure> {
        let until = around.clock.now().after(patience);
        let sending_ms = request.encoded_len() * 1_000 / REQUEST_BYTES_PER_S_MIN;
        let answer_max = ANSWER_MAX + Duration::from_millis(sending_ms as u64);
        let mut nodes: VecDeque<SocketAddr> = nodes.into_iter().collect();
        let mut unanswered = 0;
        let mut last = "there is no address".to_owned();
        while let Some(node) = nodes.pop_front() {
            nodes.push_back(node);
            match around.clock.timeout(answer_max, Self::ask(node, request, around)).await {
                Some(Ok(Ok(source))) => return Ok(source),
                Some(Ok(Err(leader))) => {
                    last = format!("{} does not lead", written(node));
                    if let Some(leader) = one_dialable(&leader).filter(|leader| *leader != node) {
                        nodes.retain(|known| *known != leader);
                        nodes.push_front(leader);
                    }
                }
                Some(Err(status)) => {
                    let why = match status.code() {
                        tonic::Code::Unimplemented => {
                            "it runs a version that knows no backups; upgrade it first"
                        }
                        _ => status.message(),
                    };
                    last = format!("{}: {why}", written(node));
                    // The others may be newer, in the middle of an upgrade, or have a certificate that has not ended.
                    if is_refusal(&status) || status.code() == tonic::Code::Unimplemented {
                        nodes.pop_back();
                    }
                    if nodes.is_empty() {
                        return Err(Failure::new(Code::Refused, format!("backup: refused by {last}")));
                    }
                }
                None => last = format!("{} does not answer", written(node)),
            }
            unanswered += 1;
            if around.clock.now() >= until {
                break;
            }
            if unanswered % nodes.len() == 0 {
                around.clock.sleep(PAUSE).await;
            }
        }
        let message = format!(
            "backup: no leader gives its keys; last, {last}; try `eraft status`, or a longer --timeout"
        );
        Err(Failure::new(Code::Unavailable, message))
    }

    /// Asks one node. If it does not lead, the inner error holds the leader's address, which is empty if it is unknown.
    async fn ask(
        node: SocketAddr,
        request: &ReadRequest,
        around: &Surroundings,
    ) -> Result<Result<Self, String>, tonic::Status> {
        let answer = BackupClient::new(dial(node, around).await?).read(request.clone()).await?;
        let frames = incoming(answer.into_inner(), |frame| frame.payload);
        let opened = Opened::default();
        let mut source = Self { opened, around: around.clone(), frames, joiner: Joiner::default() };
        match source.piece().await.map_err(tonic::Status::unavailable)? {
            Some(Content::Opened(opened)) => Ok(Ok(Self { opened, ..source })),
            Some(Content::NotLeader(not_leader)) => Ok(Err(not_leader.leader_address)),
            other => Err(tonic::Status::unavailable(format!("an answer that makes no sense: {other:?}"))),
        }
    }

    /// Returns the next chunk, or `None` after the last one. After an error the rest is lost.
    pub(super) async fn chunk(&mut self) -> Result<Option<Chunk>, String> {
        match self.piece().await? {
            Some(Content::Chunk(chunk)) if chunk.checksum == backup_checksum(&chunk) => Ok(Some(chunk)),
            Some(Content::Chunk(_)) => Err("the checksum of a chunk does not match".to_owned()),
            Some(_) => Err("a chunk was expected".to_owned()),
            None => Ok(None),
        }
    }

    async fn piece(&mut self) -> Result<Option<Content>, String> {
        loop {
            let frame = self.around.clock.timeout(SILENCE_MAX, self.frames.next()).await;
            let Some(frame) = frame.ok_or_else(|| format!("nothing came for {SILENCE_MAX:?}"))? else {
                return Ok(None);
            };
            if let Some(piece) = self.joiner.join(frame?)? {
                let piece = Piece::decode(piece).map_err(|error| error.to_string())?;
                return Ok(piece.content);
            }
        }
    }
}
