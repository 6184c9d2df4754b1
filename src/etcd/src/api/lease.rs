//! The service `Lease`.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use tokio::time::Instant;

use super::kv::prepare_read;
use super::wire::Requests;
use crate::error::{Error, Result};
use crate::member::Member;
use crate::mvcc::{layout, read};
use crate::proto::internal::Lease;
use crate::proto::internal::command::Operation;
use crate::proto::pb;
use eraft_base::mutants::{Mutants, mutate};

const TTL_MAX: i64 = 9_000_000_000;
/// A client renews all its leases on one stream, so the renewals must share their log writes.
const RENEWALS_IN_FLIGHT: usize = 512;

pub async fn grant(member: Arc<Member>, request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse> {
    if request.ttl > TTL_MAX {
        return Err(Error::LeaseTtlTooLarge);
    }
    // A shorter lease could end during an election.
    let ttl = request.ttl.max((member.config.election_timeout.as_millis() * 3 / 2).div_ceil(1000) as i64);
    let id = match request.id {
        0 => (member.local.origin.wrapping_add(member.next_sequence()) as i64 & i64::MAX).max(1),
        id => id,
    };
    let (meta, ttl) = member.in_time(member.execute(Operation::Grant(Lease { id, ttl, renewal: 0 }))).await?;
    Ok(pb::LeaseGrantResponse { header: member.header(meta.revision), id, ttl, error: String::new() })
}

pub async fn revoke(member: Arc<Member>, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse> {
    let (meta, _) = member.in_time(member.execute(Operation::Revoke(request.id))).await?;
    Ok(pb::LeaseRevokeResponse { header: member.header(meta.revision) })
}

pub fn keep_alive(
    member: Arc<Member>,
    mut requests: Requests,
) -> impl Stream<Item = Result<pb::LeaseKeepAliveResponse>> {
    let ids = async_stream::try_stream! {
        while let Some(pb::LeaseKeepAliveRequest { id }) = requests.next().await? {
            yield id;
        }
    };
    ids.map(move |id| renew(member.clone(), id)).buffered(RENEWALS_IN_FLIGHT)
}

async fn renew(member: Arc<Member>, id: Result<i64>) -> Result<pb::LeaseKeepAliveResponse> {
    let id = id?;
    let renewed = mutate!(Mutants::of_process(), member.in_time(member.execute(Operation::Renew(id))).await,
        EtcdDeposedLeaderRenews if member.handle.leadership().term().is_some() => renew_locally(&member, id).await);
    let (meta, ttl) = match renewed {
        Err(Error::LeaseNotFound) => (member.meta().await?, 0),
        renewed => renewed?,
    };
    Ok(pb::LeaseKeepAliveResponse { header: member.header(meta.revision), id, ttl })
}

/// `etcd.deposed_leader_renews`: restarts only this member's timer.
#[cfg(feature = "mutants")]
async fn renew_locally(member: &Member, id: i64) -> Result<(crate::proto::internal::Meta, i64)> {
    let lease = member.inspect(move |view| read::lease(view, id)).await?.ok_or(Error::LeaseNotFound)?;
    member.local.leases.lock().set(id, Some(lease));
    Ok((member.meta().await?, lease.ttl))
}

pub async fn time_to_live(
    member: Arc<Member>,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse> {
    prepare_read(&member, false).await?;
    let id = request.id;
    let found = member.read(move |view| {
        let keys = if request.keys { read::attached_keys(view, id)? } else { Vec::new() };
        Ok((layout::meta(view)?.revision, read::lease(view, id)?, keys))
    });
    let (revision, lease, keys) = found.await?;
    let left = |lease| member.local.leases.lock().deadline(&lease).saturating_duration_since(Instant::now());
    let (ttl, granted_ttl) = lease.map_or((-1, 0), |lease| (left(lease).as_secs() as i64, lease.ttl));
    Ok(pb::LeaseTimeToLiveResponse { header: member.header(revision), id, ttl, granted_ttl, keys })
}

pub async fn leases(member: Arc<Member>, _: pb::LeaseLeasesRequest) -> Result<pb::LeaseLeasesResponse> {
    prepare_read(&member, false).await?;
    let (revision, leases) =
        member.read(|view| Ok((layout::meta(view)?.revision, read::leases(view)?))).await?;
    let leases = leases.into_iter().map(|lease| pb::LeaseStatus { id: lease.id }).collect();
    Ok(pb::LeaseLeasesResponse { header: member.header(revision), leases })
}
