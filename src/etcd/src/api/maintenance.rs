//! The service `Maintenance`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::try_join;
use tokio::sync::mpsc;

use super::cluster::with_attributes;
use super::kv::prepare_read;
use super::wire::Requests;
use crate::error::{Error, Result};
use crate::member::Member;
use crate::mvcc::layout::{self, Span};
use crate::mvcc::read::{self, Versions};
use crate::proto::pb;
use crate::proto::pb::alarm_request::AlarmAction;
use crate::snapshot::{Currency, Writer};
use eraft_base::types::NodeId;
use eraft_node::replica::StateCopy;
use eraft_proto::status::MemberRole;

const BLOB_BYTES_MAX: usize = 32 << 10;
const PART_BYTES: usize = 512 << 10;

pub async fn alarm(member: Arc<Member>, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    if request.action() == AlarmAction::Activate {
        return Err(Error::Unsupported("raising an alarm".to_owned()));
    }
    prepare_read(&member, false).await?;
    // The alarm clears itself, so there is nothing to disarm.
    let is_listed = request.action() == AlarmAction::Get && request.alarm() != pb::AlarmType::Corrupt;
    let leader = member.local.leadership().leader.unwrap_or(member.id);
    let alarm = pb::AlarmMember { member_id: leader.0, alarm: pb::AlarmType::Nospace.into() };
    let alarms = (is_listed && member.was_full()).then_some(alarm).into_iter().collect();
    Ok(pb::AlarmResponse { header: member.header(member.meta().await?.revision), alarms })
}

pub async fn status(member: Arc<Member>, _: pb::StatusRequest) -> Result<pb::StatusResponse> {
    let status = member.status().await?;
    // A member that waits for its cluster cannot read its state, and reports its status without it.
    let stored = try_join(member.meta(), with_attributes(&member, status.members));
    let stored = tokio::time::timeout(member.config.election_timeout, stored).await;
    let (meta, members) = stored.ok().transpose()?.unwrap_or_default();
    let mut errors = Vec::new();
    if status.leader == 0 {
        errors.push(Error::NoLeader.to_string());
    } else if member.is_full().await {
        errors.push(format!("memberID:{} alarm:NOSPACE", status.leader));
    }
    // Tools divide by the size, and compare it with the quota.
    let size = status.bytes.max(1) as i64;
    Ok(pb::StatusResponse {
        header: member.header(meta.revision),
        version: crate::ETCD_VERSION.to_owned(),
        db_size: size,
        db_size_in_use: size,
        leader: status.leader,
        raft_index: status.commit,
        raft_term: status.term,
        raft_applied_index: status.applied,
        errors,
        is_learner: members.iter().any(|it| it.id == member.id.0 && it.is_learner),
    })
}

/// LevelDB reclaims space automatically. This waits for the deletion of compacted history, so that the space is free afterwards.
pub async fn defragment(member: Arc<Member>, _: pb::DefragmentRequest) -> Result<pb::DefragmentResponse> {
    prepare_read(&member, true).await?;
    member.finish_sweep().await.map(|()| Default::default())
}

pub async fn hash_kv(member: Arc<Member>, request: pb::HashKvRequest) -> Result<pb::HashKvResponse> {
    prepare_read(&member, true).await?;
    let hashed = member.read(move |view| {
        let meta = layout::meta(view)?;
        Ok((meta, read::hash(view, &meta, request.revision)?))
    });
    let (meta, hash) = hashed.await?;
    Ok(pb::HashKvResponse { header: member.header(meta.revision), hash, compact_revision: meta.floor })
}

pub async fn move_leader(
    member: Arc<Member>,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse> {
    let (status, target) = (member.status().await?, NodeId(request.target_id));
    if status.leader != member.id.0 {
        return Err(Error::NotLeader);
    } else if !status.members.iter().any(|it| it.id == target.0 && it.is(MemberRole::Voter)) {
        return Err(Error::BadTransferee);
    } else if target == member.id {
        return Ok(Default::default());
    }
    if let Some(why) = member.handle.objection_to_leader(target).await {
        return Err(Error::Refused(format!("cannot transfer the leadership: {why}")));
    }
    match member.handle.transfer(target).await {
        Ok(leader) if leader == target => Ok(Default::default()),
        Ok(_) => Err(Error::LeaderChanged),
        Err(error) => Err(Error::Refused(format!("cannot transfer the leadership: {error}"))),
    }
}

/// A snapshot that is written in parts, so that a slow client holds no thread.
struct Saving {
    state: StateCopy,
    currency: Currency,
    writer: Writer<Vec<u8>>,
    /// The first key that has not been written. It is empty before the first part.
    next: Bytes,
}

fn unwritable(error: io::Error) -> Error {
    Error::Refused(format!("cannot write the snapshot: {error}"))
}

struct Part {
    bytes: Bytes,
    is_last: bool,
}

impl Saving {
    async fn send_parts(self, parts: mpsc::Sender<Part>) -> Result<()> {
        let mut rest = Some(self);
        while let Some(saving) = rest {
            let (bytes, unwritten) = tokio::task::spawn_blocking(move || saving.write_part())
                .await
                .map_err(|_| Error::Stopped)??;
            rest = unwritten;
            parts
                .send(Part { bytes: bytes.into(), is_last: rest.is_none() })
                .await
                .map_err(|_| Error::Stopped)?;
        }
        Ok(())
    }

    /// Returns the next bytes, and the rest of the snapshot if there is any.
    fn write_part(mut self) -> Result<(Vec<u8>, Option<Self>)> {
        if self.next.is_empty() {
            for lease in read::leases(&self.state)? {
                self.writer.add_lease(lease.id, lease.ttl).map_err(unwritable)?;
            }
        }
        let meta = layout::meta(&self.state)?;
        let mut versions =
            Versions::new(&self.state, &meta, Span { key: &self.next, ..Span::ALL }, meta.revision)?;
        while let Some((key, stamp)) = versions.next()? {
            if self.writer.output.len() >= PART_BYTES {
                self.next = key;
                return Ok((std::mem::take(&mut self.writer.output), Some(self)));
            }
            self.writer.add_key(stamp.load(&self.state)?).map_err(unwritable)?;
        }
        Ok((self.writer.finish(meta.revision, self.currency).map_err(unwritable)?, None))
    }
}

/// Waits until the member has every acknowledged write, which outlasts an ordinary election. A member that cannot confirm that must
/// still be able to save what it has, because it may be the only one left.
async fn catch_up(member: &Member) -> Currency {
    let is_confirmed = tokio::select! {
        biased;
        passed = tokio::time::timeout(member.request_timeout(), member.barrier()) => matches!(passed, Ok(Ok(()))),
        () = member.leader_lost() => false,
    };
    if is_confirmed {
        return Currency::Current;
    }
    tracing::warn!(
        target: "eraft::etcd",
        "saving a snapshot that may be stale, because no leader has confirmed this member's state; restoring it needs --allow-stale"
    );
    Currency::MayBeStale
}

pub fn snapshot(member: Arc<Member>, requests: Requests) -> impl Stream<Item = Result<pb::SnapshotResponse>> {
    async_stream::try_stream! {
        let pb::SnapshotRequest {} = requests.only().await?;
        let currency = catch_up(&member).await;
        let state = member.copy_state().await?;
        if member.seed.is_some() && !layout::meta(&state)?.is_loaded {
            Err(Error::Refused("this member has not loaded its restored snapshot yet".to_owned()))?;
        }
        let mut estimate = state.recorded.bytes;
        let writer = Writer::new(Vec::new()).map_err(unwritable)?;
        let saving = Saving { state, currency, writer, next: Bytes::new() };
        let (sender, mut parts) = mpsc::channel(1);
        // This stream is not polled while its client does not read, so it could not release the store at a shutdown.
        let writing = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = member.stopping.wait() => Err(Error::Stopped),
                sent = saving.send_parts(sender) => member.checked(sent).await,
            }
        });
        while let Some(Part { mut bytes, is_last }) = parts.recv().await {
            while !bytes.is_empty() {
                let blob = bytes.split_to(bytes.len().min(BLOB_BYTES_MAX));
                estimate = estimate.saturating_sub(blob.len() as u64).max(1);
                let remaining_bytes = if is_last { bytes.len() as u64 } else { estimate };
                yield pb::SnapshotResponse { header: None, remaining_bytes, blob };
            }
        }
        writing.await.map_err(|_| Error::Stopped)??;
    }
}
