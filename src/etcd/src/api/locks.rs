//! The service `Lock`, and the queue that elections share with it.
//!
//! Each caller has the key `NAME/LEASE`, and the oldest key holds the lock. etcd's client libraries use the same keys, so their locks
//! and these exclude each other.

use std::sync::Arc;

use bytes::Bytes;
use tonic::Code;

use super::call::Interruption;
use super::{kv, lease};
use crate::error::{Error, Result};
use crate::member::{Member, Subscription};
use crate::proto::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::pb::range_request::{SortOrder, SortTarget};
use crate::proto::pb::request_op::Request;
use crate::proto::pb::response_op::Response;
use crate::proto::pb::watch_create_request::FilterType;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::proto::{KeyValue, pb};
use eraft_base::mutants::{Mutants, mutate};

/// The TTL of the lease for a caller that has none.
const DEFAULT_TTL: i64 = 60;

pub async fn lock(
    member: Arc<Member>,
    request: LockRequest,
    interruption: Interruption,
) -> Result<LockResponse> {
    let held =
        acquire(member, &request.name, request.lease, None, interruption).await.map_err(without_code)?;
    Ok(LockResponse { header: held.header, key: held.own.key })
}

pub async fn unlock(member: Arc<Member>, request: UnlockRequest) -> Result<UnlockResponse> {
    let deleted =
        kv::delete_range(member, pb::DeleteRangeRequest { key: request.key, ..Default::default() }).await;
    Ok(UnlockResponse { header: deleted.map_err(without_code)?.header })
}

/// In etcd, these services lose the code of every error but a timeout. The code that tells clients to retry is kept here too.
pub fn without_code(error: Error) -> Error {
    if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) {
        error
    } else {
        Error::WithoutCode(Box::new(error))
    }
}

/// Reads the key that holds the lock `name`.
pub fn holder_of(name: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, &[b'/' + 1]].concat().into(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 1,
        ..Default::default()
    }
}

fn operations<const N: usize>(requests: [Request; N]) -> Vec<pb::RequestOp> {
    requests.map(|request| pb::RequestOp { request: Some(request) }).into()
}

fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    let target_union = Some(TargetUnion::CreateRevision(revision));
    pb::Compare { key: key.clone(), target: CompareTarget::Create.into(), target_union, ..Default::default() }
}

/// Executes `request` if `revision` has created `key`.
pub fn if_created_at(key: &Bytes, revision: i64, request: Request) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![created_at(key, revision)],
        success: operations([request]),
        failure: Vec::new(),
    }
}

pub fn delete(key: &Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() })
}

/// Removes the last result of a Txn, and returns the first key of that range.
fn pop_key(response: &mut pb::TxnResponse) -> Option<KeyValue> {
    let Response::ResponseRange(range) = response.responses.pop()?.response? else { return None };
    range.kvs.into_iter().next()
}

/// A key, and a revision at which it was the oldest of its queue.
pub struct Held {
    pub own: KeyValue,
    pub header: Option<pb::ResponseHeader>,
}

/// Waits until `lease` holds the lock `name`. Sets the key's `value` if there is one.
pub async fn acquire(
    member: Arc<Member>,
    name: &[u8],
    mut lease: i64,
    value: Option<Bytes>,
    mut interruption: Interruption,
) -> Result<Held> {
    if lease == 0 {
        lease = lease::grant(member.clone(), pb::LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id;
    }
    let sign = if lease < 0 { "-" } else { "" };
    let key = Bytes::from([name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
    let put = pb::PutRequest { key, lease, value: value.clone().unwrap_or_default(), ..Default::default() };
    // A member without a quorum fails here, where the call has had no effect yet.
    member.in_time(member.barrier()).await?;
    loop {
        // The task outlives a cancelled call, and its result then withdraws the key.
        let joining = tokio::spawn(Place::join(member.clone(), holder_of(name), put.clone()));
        let mut place = match joining.await.map_err(|_| Error::Stopped)? {
            // The key may exist now. After an error it would hold the lock without its caller's knowledge.
            Err(Error::Timeout | Error::LeaderChanged) => continue,
            joined => joined?,
        };
        if value.as_ref().is_some_and(|value| *value != place.own.value) {
            let update = if_created_at(&put.key, place.own.create_revision, Request::RequestPut(put.clone()));
            if !kv::txn(member.clone(), update).await?.succeeded {
                continue;
            }
        }
        let turn = tokio::select! {
            biased;
            turn = place.await_turn() => turn,
            error = &mut interruption => place.leave(error).await,
        };
        match turn {
            // The caller's earlier call has withdrawn the key that this one had adopted.
            Err(Error::SessionExpired) if place.is_adopted => {}
            result => return result.map(|()| Held { own: place.own.clone(), header: place.header }),
        }
    }
}

/// A key in a queue. Dropping it withdraws a key that still waits.
struct Place {
    member: Arc<Member>,
    /// Reads the queue's holder.
    queue: pb::RangeRequest,
    own: KeyValue,
    /// Whether the key existed before this call.
    is_adopted: bool,
    is_waiting: bool,
    /// Of the last look at the queue.
    header: Option<pb::ResponseHeader>,
}

impl Place {
    async fn join(member: Arc<Member>, queue: pb::RangeRequest, put: pb::PutRequest) -> Result<Self> {
        let read_own = Request::RequestRange(pb::RangeRequest { key: put.key.clone(), ..Default::default() });
        let read_holder = Request::RequestRange(queue.clone());
        let request = pb::TxnRequest {
            compare: vec![created_at(&put.key, 0)],
            success: operations([Request::RequestPut(put), read_own.clone(), read_holder.clone()]),
            failure: operations([read_own, read_holder]),
        };
        let mut response = kv::txn(member.clone(), request).await?;
        let holder = pop_key(&mut response).ok_or(Error::SessionExpired)?;
        let own = pop_key(&mut response).ok_or(Error::SessionExpired)?;
        let is_waiting = holder.create_revision < own.create_revision;
        Ok(Self { member, queue, own, is_adopted: !response.succeeded, is_waiting, header: response.header })
    }

    async fn await_turn(&mut self) -> Result<()> {
        while self.is_waiting {
            match self.await_predecessor().await {
                // The place is kept through an election of any length.
                Err(Error::Timeout) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Looks at the queue. If another key is ahead, waits until that one or the caller's own is deleted.
    async fn await_predecessor(&mut self) -> Result<()> {
        let read_predecessor = Request::RequestRange(pb::RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: self.own.create_revision - 1,
            keys_only: true,
            ..self.queue.clone()
        });
        let request = if_created_at(&self.own.key, self.own.create_revision, read_predecessor);
        let mut response = kv::txn(self.member.clone(), request).await?;
        self.header = response.header;
        let Some(predecessor) = pop_key(&mut response) else {
            self.is_waiting = false;
            let has_key = mutate!(Mutants::of_process(), response.succeeded, EtcdLockOutlivesLease => true);
            return if has_key { Ok(()) } else { Err(Error::SessionExpired) };
        };
        let start_revision = response.header.unwrap_or_default().revision + 1;
        let deletions = Subscription::new(self.member.clone());
        for key in [predecessor.key, self.own.key.clone()] {
            let filters = vec![FilterType::Noput.into()];
            deletions
                .create(pb::WatchCreateRequest { key, start_revision, filters, ..Default::default() })
                .await?;
        }
        // A compaction also ends the wait, because it may hide a deletion.
        while deletions.take().iter().all(|response| response.head.created) {
            deletions.ready().await;
        }
        Ok(())
    }

    /// Withdraws the key, and only then fails with `error`, so that a failed call does not hold the lock later. If the key's turn has
    /// come meanwhile, the call succeeds instead.
    async fn leave(&mut self, error: Error) -> Result<()> {
        let Ok(mut response) = kv::txn(self.member.clone(), self.withdrawal()).await else {
            return Err(error);
        };
        self.is_waiting = false;
        self.header = response.header;
        match response.responses.pop().and_then(|op| op.response) {
            Some(Response::ResponseTxn(is_first)) if is_first.succeeded => Ok(()),
            _ => Err(error),
        }
    }

    /// A retry of the call may have been granted the lock with this key by now, so only a key behind another one is deleted.
    fn withdrawal(&self) -> pb::TxnRequest {
        let is_first = pb::Compare {
            range_end: self.queue.range_end.clone(),
            result: CompareResult::Greater.into(),
            ..created_at(&self.queue.key, self.own.create_revision - 1)
        };
        let unless_first = pb::TxnRequest {
            compare: vec![is_first],
            success: Vec::new(),
            failure: operations([delete(&self.own.key)]),
        };
        if_created_at(&self.own.key, self.own.create_revision, Request::RequestTxn(unless_first))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if !self.is_waiting {
            return;
        }
        let member = self.member.clone();
        let request = self.withdrawal();
        tokio::spawn(async move {
            while !member.stopping.is_set()
                && matches!(
                    kv::txn(member.clone(), request.clone()).await,
                    Err(Error::Timeout | Error::LeaderChanged)
                )
            {}
        });
    }
}
