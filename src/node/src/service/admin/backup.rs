//! Streams a copy of the user keys for a backup while the node continues to serve.
//!
//! A stream is a point-in-time copy of the leader's state. It starts with a ReadIndex read, so it includes every write
//! that was acknowledged before the request. The state is never held in memory as a whole. Keys with a lease are omitted,
//! because their holders cannot renew it in a restored cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::{Request, Response, Status};
use xxhash_rust::xxh3::Xxh3Default;

use super::client_service::COPIES_MAX;
use crate::replica::{Decision, Denial, StateCopy};
use crate::service::machines::services::NodePipeline;
use crate::service::machines::shardkv::withheld::reason_not_to_copy;
use crate::service::{ClientService, DEADLINE_MS_MAX};
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::{NodeId, ShardId};
use eraft_env::caller::Caller;
use eraft_env::frames::Splitter;
use eraft_env::park;
use eraft_env::{channel_frames, spawn};
use eraft_machine::StateDigest as Sum;
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::txn::{self, Expiring};
use eraft_machine::view::{KeyRange, PageLimit, PageLimitExt as _, Pair, View as _, ViewError, Within};
use eraft_proto::backup as pb;
use eraft_proto::backup::backup_server::Backup;
use eraft_proto::backup::piece::Content;

/// A copy ends if its reader takes nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The same limit for a reader that reads other groups first. Keepalive pings detect a reader that has disappeared.
const WAITING_SILENCE_MAX: Duration = Duration::from_secs(12 * 3600);

/// The size of one chunk.
const CHUNK_LIMIT: PageLimit = PageLimit { pairs_max: 4 << 10, bytes_max: 256 << 10 };

/// Frames that wait for the stream to take them.
const FRAMES_PER_STREAM_MAX: usize = 4;

#[tonic::async_trait]
impl<M: 'static> Backup for ClientService<M> {
    type ReadStream = BoxStream<'static, Result<pb::Frame, Status>>;

    async fn read(&self, request: Request<pb::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let caller = Caller::of(request.extensions());
        let pb::ReadRequest { cluster_id, shards, known, waits, keeps_deadlines } = request.into_inner();
        self.pipeline.check_cluster(&cluster_id).map_err(Status::failed_precondition)?;
        if !keeps_deadlines {
            return Err(Status::failed_precondition(
                "cannot save a backup with this release of the command, which would make expiring keys permanent; upgrade the command",
            ));
        }
        let one = self.copies.clone().try_acquire_owned().map_err(|_| {
            let id = self.pipeline.identity.id;
            Status::resource_exhausted(format!(
                "{id} is already serving the maximum of {COPIES_MAX} concurrent backups; try again later"
            ))
        })?;
        let (frames, receiver) = mpsc::channel(Limit::StreamQueue.of(FRAMES_PER_STREAM_MAX));
        let silence_max = if waits { WAITING_SILENCE_MAX } else { SILENCE_MAX };
        let splitter = Splitter::default();
        let mut copy =
            Copy { pipeline: self.pipeline.clone(), frames, splitter, silence_max, omitted: 0, _one: one };
        let state = self.up_to_date().await?;
        if let Some(reason) = reason_not_to_copy(&self.pipeline.handle, &shards) {
            return Err(Status::unavailable(reason));
        }
        match state {
            Ok(state) => {
                caller.audit(self.pipeline.identity.id, || "copy all data for a backup".to_owned(), "begun");
                drop(spawn(async move {
                    let Err(error) = copy.send_all(&state, &shards, &known).await else { return };
                    // A save drops its first stream if it finds that the cluster has run transactions.
                    if copy.frames.is_closed() {
                        tracing::info!(target: "eraft::service::backup", %error, "a backup stream ended early");
                    } else {
                        tracing::warn!(
                            target: "eraft::service::backup",
                            %error,
                            "a backup stream ended early"
                        );
                    }
                }));
            }
            Err(leader_address) => {
                let not_leader = pb::NotLeader { leader_address };
                copy.send(Content::NotLeader(not_leader)).await.map_err(Status::unavailable)?;
            }
        }
        let frame = |payload| pb::Frame { payload };
        let frames =
            channel_frames(receiver).map(move |payload| payload.map(frame).map_err(Status::unavailable));
        Ok(Response::new(frames.boxed()))
    }
}

impl<M: 'static> ClientService<M> {
    /// Returns the applied state with everything that was acknowledged so far. If this node does not lead, returns the
    /// leader's address instead, which is empty if it is not known.
    async fn up_to_date(&self) -> Result<Result<Arc<StateCopy>, String>, Status> {
        let deadline = self.pipeline.surroundings.clock.now().after(Duration::from_millis(DEADLINE_MS_MAX));
        let read = match self
            .pipeline
            .handle
            .query_erased(self.pipeline.machine.status_query(), false, deadline)
            .await
        {
            Decision::Done(_, index) => index,
            Decision::Refused(Denial::NotLeader(leader)) => {
                return Ok(Err(self.pipeline.address_of(leader.map_or(0, |NodeId(id)| id))));
            }
            Decision::Refused(denial) => {
                return Err(Status::unavailable(format!(
                    "cannot start the backup on this node now: {denial}"
                )));
            }
            Decision::Unknown(_) => {
                return Err(Status::unavailable("cannot start the backup on this node now; try again"));
            }
        };
        let copy = self
            .pipeline
            .handle
            .copy_state()
            .await
            .ok_or_else(|| Status::unavailable("the node is stopping"))?;
        let copy = copy.map_err(|error| Status::data_loss(error.to_string()))?;
        if copy.at.index < read {
            return Err(Status::unavailable("the state is being replaced by a snapshot; try again soon"));
        }
        Ok(Ok(Arc::new(copy)))
    }
}

/// A copy that is being sent.
struct Copy {
    pipeline: Arc<NodePipeline>,
    frames: mpsc::Sender<Bytes>,
    splitter: Splitter,
    silence_max: Duration,
    /// The number of keys that have been omitted from the current shard.
    omitted: u64,
    _one: OwnedSemaphorePermit,
}

impl Copy {
    /// Sends `shards`, but for the ranges that the reader knows.
    async fn send_all(
        &mut self,
        state: &StateCopy,
        shards: &[u64],
        known: &[pb::Range],
    ) -> Result<(), String> {
        let wanted = match shards {
            [] => vec![None],
            shards => shards.iter().map(|shard| Some(ShardId(*shard))).collect(),
        };
        let (mut served, mut activities) = (Vec::new(), Vec::new());
        for shard in wanted {
            let prefix = self.pipeline.machine.user_prefix(state, shard);
            if let Some(prefix) = self.readable(prefix).await? {
                let NodePipeline { machine, handle, surroundings, .. } = &*self.pipeline;
                let activity = machine.locate(state, shard).and_then(|located| {
                    let (view, clock) = (shard_view(state, &prefix), &surroundings.clock);
                    let (stamp, data_epoch) = (
                        Some(crate::service::machines::txn::stamp(handle, clock)),
                        located.map_or(0, |it| it.1),
                    );
                    let mut activity = txn::activity_at(&view, clock.wall_ms())?;
                    activity.clock_ms =
                        crate::service::machines::txn::state_at(&view, stamp, data_epoch)?.clock_ms;
                    Ok(activity)
                });
                activities.push(self.readable(activity).await?);
                served.push((shard.map_or(0, |shard| shard.0), prefix));
            }
        }
        let keys = self.pipeline.handle.status().await.map_or(0, |status| status.keys);
        let opened = pb::Opened {
            index: state.at.index.0,
            shards: served.iter().map(|(shard, _)| *shard).collect(),
            cluster_id: self.pipeline.identity.cluster_id.clone(),
            keys,
            identities: Some(self.pipeline.handle.identities()),
            activities,
        };
        self.send(Content::Opened(opened)).await?;
        park!(self.pipeline.surroundings.buggify, ParkBackupOpened);
        for (shard, prefix) in served {
            let known: Vec<_> = (1..).zip(known).filter(|(_, range)| range.shard == shard).collect();
            self.send_shard(state, shard, &prefix, &known).await?;
        }
        Ok(())
    }

    /// Sends a shard whose keys begin with `prefix`. The ranges in `known` have their numbers in the request.
    async fn send_shard(
        &mut self,
        state: &StateCopy,
        shard: u64,
        prefix: &[u8],
        known: &[(u64, &pb::Range)],
    ) -> Result<(), String> {
        let (mut rest, mut before) = (KeyRange::prefix(prefix), 0);
        for (number, known) in known {
            let after = [prefix, &known.up_to, &[0]].concat();
            if after <= rest.start {
                return Err("the key ranges in the request are not sorted".to_owned());
            }
            let range = KeyRange { start: rest.start, end: Some(after.clone()) };
            let expected = Sum { hash: known.hash, keys: known.keys, bytes: known.bytes };
            let omitted = self.omitted;
            if self.sum(state, range.clone(), prefix).await? == expected {
                let chunk = pb::Chunk { shard, before, known: *number, ..pb::Chunk::default() };
                self.send_chunk(chunk).await?;
                before += known.keys;
            } else {
                self.omitted = omitted;
                before = self.send_pairs(state, shard, prefix, range, before).await?;
            }
            rest.start = after;
        }
        before = self.send_pairs(state, shard, prefix, rest, before).await?;
        let omitted = std::mem::take(&mut self.omitted);
        self.send_chunk(pb::Chunk { shard, before, last: true, omitted, ..pb::Chunk::default() }).await
    }

    /// Reads the next page of `range` without the omitted keys, and removes it from `range`. Returns `None` at the end.
    async fn page(
        &mut self,
        state: &StateCopy,
        range: &mut KeyRange,
        prefix: &[u8],
    ) -> Result<Option<Vec<pb::Pair>>, String> {
        let page = self.readable(state.page(range, CHUNK_LIMIT.lowered(Limit::BackupChunk))).await?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        *range = range.after(last);
        let read = page.len();
        let page = self.readable(without_leased(state, prefix, page)).await?;
        let page = mutate!(self.pipeline.handle.mutants(), page,
            BackupDeadlineDropped => page.into_iter().map(|pair| pb::Pair { deadline_ms: 0, ..pair }).collect());
        self.omitted += (read - page.len()) as u64;
        Ok(Some(page))
    }

    /// Sums up the pairs in `range` as users see them, without `prefix`.
    async fn sum(&mut self, state: &StateCopy, mut range: KeyRange, prefix: &[u8]) -> Result<Sum, String> {
        let mut sum = Sum::default();
        loop {
            let Some(page) = self.page(state, &mut range, prefix).await? else { return Ok(sum) };
            sum = page.iter().fold(sum, Sum::with_saved);
            // Reading holds up a thread, on which others wait.
            tokio::task::yield_now().await;
        }
    }

    /// Sends the pairs in `range`, of which `before` others of the shard came. Returns how many have come by then.
    async fn send_pairs(
        &mut self,
        state: &StateCopy,
        shard: u64,
        prefix: &[u8],
        mut range: KeyRange,
        mut before: u64,
    ) -> Result<u64, String> {
        loop {
            let Some(pairs) = self.page(state, &mut range, prefix).await? else { return Ok(before) };
            let sent = pairs.len() as u64;
            self.send_chunk(pb::Chunk { shard, before, pairs, ..pb::Chunk::default() }).await?;
            before += sent;
        }
    }

    async fn send_chunk(&mut self, mut chunk: pb::Chunk) -> Result<(), String> {
        chunk.checksum = checksum(&chunk);
        self.send(Content::Chunk(chunk)).await
    }

    /// Returns the data that was read. If the state is unreadable, the node exits, unless the cause is a shortage.
    async fn readable<T>(&self, read: Result<T, ViewError>) -> Result<T, String> {
        match read {
            Ok(read) => Ok(read),
            Err(error) => {
                let reason = format!("cannot read the state: {error}");
                self.pipeline.handle.report_unreadable(error).await;
                Err(reason)
            }
        }
    }

    async fn send(&mut self, content: Content) -> Result<(), String> {
        let clock = &self.pipeline.surroundings.clock;
        for frame in self.splitter.split(&pb::Piece { content: Some(content) }) {
            match clock.timeout(self.silence_max, self.frames.send(frame)).await {
                Some(Ok(())) => {}
                Some(Err(_)) => return Err("the client disconnected".to_owned()),
                None => return Err(format!("the client read no data for {:?}", self.silence_max)),
            }
        }
        Ok(())
    }
}

/// Returns the state of the shard whose user keys begin with `prefix`.
fn shard_view<'a>(state: &'a StateCopy, prefix: &'a [u8]) -> Within<'a> {
    Within::new(state, prefix.strip_suffix(USER_PREFIX).unwrap_or(prefix))
}

/// Converts a `page` of the shard whose user keys begin with `prefix`, and removes the keys with a lease.
fn without_leased(state: &StateCopy, prefix: &[u8], page: Vec<Pair>) -> Result<Vec<pb::Pair>, ViewError> {
    let shard = shard_view(state, prefix);
    let expiring = Expiring::of(&shard)?;
    let mut kept = Vec::with_capacity(page.len());
    for (mut key, value) in page {
        key.drain(..prefix.len());
        if let (0, deadline_ms) = expiring.lease_and_deadline(&key)? {
            kept.push(pb::Pair { key: key.into(), value: Some(value.into()), deadline_ms });
        }
    }
    Ok(kept)
}

/// The checksum of a chunk in a stream. Never change it: nodes and commands of different builds compare it.
pub fn checksum(chunk: &pb::Chunk) -> u64 {
    let mut hasher = Xxh3Default::new();
    for number in [chunk.shard, chunk.before, chunk.last.into(), chunk.pairs.len() as u64] {
        hasher.update(&number.to_le_bytes());
    }
    if chunk.known != 0 {
        hasher.update(&chunk.known.to_le_bytes());
    }
    for part in chunk.pairs.iter().flat_map(|pair| [Some(&pair.key), pair.value.as_ref()]) {
        hasher.update(&part.map_or(u64::MAX, |part| part.len() as u64).to_le_bytes());
        hasher.update(part.map_or(&[], |part| &part[..]));
    }
    for pair in chunk.pairs.iter().filter(|pair| pair.deadline_ms != 0) {
        hasher.update(&pair.deadline_ms.to_le_bytes());
    }
    hasher.digest()
}
