//! The service `Election`. The leader of an election is the holder of a lock, whose key has a value.

use std::sync::Arc;

use futures_util::Stream;

use super::call::Interruption;
use super::kv;
use super::locks::{Held, acquire, delete, holder_of, if_created_at, without_code};
use super::wire::Requests;
use crate::error::{Error, Result};
use crate::member::{Member, Subscription};
use crate::proto::pb;
use crate::proto::pb::request_op::Request;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

pub async fn campaign(
    member: Arc<Member>,
    request: CampaignRequest,
    interruption: Interruption,
) -> Result<CampaignResponse> {
    let CampaignRequest { name, lease, value } = request;
    let Held { own, header } =
        acquire(member, &name, lease, Some(value), interruption).await.map_err(without_code)?;
    let leader = LeaderKey { name, key: own.key, rev: own.create_revision, lease: own.lease };
    Ok(CampaignResponse { header, leader: Some(leader) })
}

pub async fn proclaim(member: Arc<Member>, request: ProclaimRequest) -> Result<ProclaimResponse> {
    let LeaderKey { key, rev, lease, .. } = request.leader.ok_or(Error::MissingLeaderKey)?;
    // A key without a lease would lead forever.
    let put = pb::PutRequest {
        key: key.clone(),
        value: request.value,
        lease,
        ignore_lease: lease == 0,
        ..Default::default()
    };
    let response =
        kv::txn(member, if_created_at(&key, rev, Request::RequestPut(put))).await.map_err(without_code)?;
    if response.succeeded { Ok(ProclaimResponse { header: response.header }) } else { Err(Error::NotElected) }
}

pub async fn resign(member: Arc<Member>, request: ResignRequest) -> Result<ResignResponse> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or(Error::MissingLeaderKey)?;
    let response = kv::txn(member, if_created_at(&key, rev, delete(&key))).await.map_err(without_code)?;
    Ok(ResignResponse { header: response.header })
}

pub async fn leader(member: Arc<Member>, request: LeaderRequest) -> Result<LeaderResponse> {
    let mut found = kv::range(member, holder_of(&request.name)).await.map_err(without_code)?;
    Ok(LeaderResponse { header: found.header, kv: Some(found.kvs.pop().ok_or(Error::NobodyElected)?) })
}

/// Reports each leader, and each value that it proclaims.
pub fn observe(member: Arc<Member>, requests: Requests) -> impl Stream<Item = Result<LeaderResponse>> {
    async_stream::try_stream! {
        let LeaderRequest { name } = requests.only().await?;
        'leaders: loop {
            let mut found = match kv::range(member.clone(), holder_of(&name)).await {
                Err(Error::Timeout) => continue,
                found => found?,
            };
            let pb::RangeRequest { key, range_end, .. } = holder_of(&name);
            let start_revision = found.header.unwrap_or_default().revision + 1;
            let changes = Subscription::new(member.clone());
            changes.create(pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }).await?;
            let mut leader = None;
            if let Some(kv) = found.kvs.pop() {
                leader = Some(kv.key.clone());
                yield LeaderResponse { header: found.header, kv: Some(kv) };
            }
            loop {
                changes.ready().await;
                for response in changes.take() {
                    if response.head.canceled {
                        continue 'leaders;
                    }
                    for kv in response.into_response().events.into_iter().filter_map(|event| event.kv) {
                        // The first key of an empty queue leads.
                        if *leader.get_or_insert_with(|| kv.key.clone()) != kv.key {
                            continue;
                        } else if kv.version == 0 {
                            continue 'leaders;
                        }
                        yield LeaderResponse { header: member.header(kv.mod_revision), kv: Some(kv) };
                    }
                }
            }
        }
    }
}
