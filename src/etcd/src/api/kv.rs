//! The service `KV`.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;

use crate::error::{Error, Result};
use crate::member::Member;
use crate::mvcc::layout::{self, Span};
use crate::mvcc::{self, Reply, branch, read};
use crate::proto::internal::command::Operation;
use crate::proto::pb;
use crate::proto::pb::request_op::Request;

/// etcd counts the envelope of its log entry towards the request limit.
const ENVELOPE_BYTES: usize = 17;
/// The decoder of log entries has a recursion limit, which a request must stay below.
const NESTING_MAX: usize = 32;

pub async fn range(member: Arc<Member>, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
    check_key(&request.key)?;
    prepare_read(&member, request.serializable).await?;
    let read = member.read(move |view| {
        read::range(view, &layout::meta(view)?, &request, &mut { read::RESPONSE_BYTES_MAX })
    });
    let mut response = read.await?;
    member.fill(&mut response.header);
    Ok(response)
}

/// The timeout ends here, because a large read may take longer.
pub async fn prepare_read(member: &Member, is_serializable: bool) -> Result<()> {
    match is_serializable {
        true if member.ready.is_set() => Ok(()),
        true => member.in_time(async { Ok(()) }).await,
        false => member.in_time(member.barrier()).await,
    }
}

async fn write<Q: Message>(member: &Member, request: Q, operation: fn(Q) -> Operation) -> Result<Reply> {
    if request.encoded_len() + ENVELOPE_BYTES > member.config.request_bytes_max {
        return Err(Error::RequestTooLarge);
    }
    let result = member.in_time(member.propose(operation(request))).await;
    if result.as_ref().is_err_and(|error| error.code() == tonic::Code::Unavailable) {
        member.failed_writes.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
    result
}

pub async fn put(member: Arc<Member>, request: pb::PutRequest) -> Result<pb::PutResponse> {
    check_put(&request)?;
    let Reply::Put(mut response) = write(&member, request, Operation::Put).await? else {
        unreachable!("a put's reply")
    };
    member.fill(&mut response.header);
    Ok(response)
}

pub async fn delete_range(
    member: Arc<Member>,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse> {
    check_key(&request.key)?;
    let reply = write(&member, request, Operation::DeleteRange).await?;
    let Reply::DeleteRange(mut response) = reply else { unreachable!("a deletion's reply") };
    member.fill(&mut response.header);
    Ok(response)
}

pub async fn txn(member: Arc<Member>, request: pb::TxnRequest) -> Result<pb::TxnResponse> {
    check_txn(&request, member.config.txn_operations_max, 0)?;
    check_writes(&request, true)?;
    check_writes(&request, false)?;
    let mut response = if is_read_only(&request) {
        prepare_read(&member, is_serializable(&request)).await?;
        member.read(move |view| mvcc::read_txn(view, &request)).await?
    } else {
        match write(&member, request, Operation::Txn).await? {
            Reply::Txn(response) => response,
            _ => unreachable!("a Txn's reply"),
        }
    };
    member.fill(&mut response.header);
    Ok(response)
}

fn operations(txn: &pb::TxnRequest) -> impl Iterator<Item = &Request> {
    branch(txn, true).chain(branch(txn, false))
}

pub fn is_read_only(txn: &pb::TxnRequest) -> bool {
    operations(txn).all(|operation| matches!(operation, Request::RequestRange(_)))
}

/// etcd also counts a Txn that only compares, although its result should be linearizable.
fn is_serializable(txn: &pb::TxnRequest) -> bool {
    operations(txn).next().is_some()
        && operations(txn)
            .all(|operation| matches!(operation, Request::RequestRange(range) if range.serializable))
}

pub async fn compact(member: Arc<Member>, request: pb::CompactionRequest) -> Result<pb::CompactionResponse> {
    let (meta, _) = member.in_time(member.execute(Operation::Compact(request.revision))).await?;
    if request.physical {
        member.finish_sweep().await?;
    }
    Ok(pb::CompactionResponse { header: member.header(meta.revision) })
}

fn check_key(key: &[u8]) -> Result<()> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

fn check_put(request: &pb::PutRequest) -> Result<()> {
    check_key(&request.key)?;
    match request {
        _ if request.ignore_value && !request.value.is_empty() => Err(Error::ValueProvided),
        _ if request.ignore_lease && request.lease != 0 => Err(Error::LeaseProvided),
        _ => Ok(()),
    }
}

/// A nested Txn may have the operations that the longest list of its parent has left over.
fn check_txn(txn: &pb::TxnRequest, operations_max: usize, depth: usize) -> Result<()> {
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = operations_max
        .checked_sub(longest)
        .filter(|_| depth <= NESTING_MAX)
        .ok_or(Error::TooManyOperations)?;
    txn.compare.iter().try_for_each(|compare| check_key(&compare.key))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(range)) => check_key(&range.key),
        Some(Request::RequestPut(put)) => check_put(put),
        Some(Request::RequestDeleteRange(delete)) => check_key(&delete.key),
        Some(Request::RequestTxn(nested)) => check_txn(nested, left, depth + 1),
        None => Err(Error::KeyNotFound),
    })
}

/// The keys that a branch may put, and the spans that it may delete.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<Span<'a>>,
}

impl<'a> Writes<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<()> {
        let is_deleted = self.deletes.iter().any(|span| span.contains(key));
        if self.puts.insert(key) && !is_deleted { Ok(()) } else { Err(Error::DuplicateKey) }
    }
}

/// Refuses a branch that may write a key twice. Like etcd, it overlooks deletions without an upper bound, and those in a later
/// nested Txn than the put.
fn check_writes(txn: &pb::TxnRequest, succeeded: bool) -> Result<Writes<'_>> {
    let mut writes = Writes::default();
    for request in branch(txn, succeeded) {
        if let Request::RequestDeleteRange(delete) = request
            && delete.range_end[..] != [0]
        {
            writes.deletes.push(Span::of(&delete.key, &delete.range_end));
        }
    }
    for request in branch(txn, succeeded) {
        if let Request::RequestTxn(nested) = request {
            let (then, otherwise) = (check_writes(nested, true)?, check_writes(nested, false)?);
            then.puts.union(&otherwise.puts).try_for_each(|key| writes.put(key))?;
            writes.deletes.extend(then.deletes.into_iter().chain(otherwise.deletes));
        }
    }
    for request in branch(txn, succeeded) {
        if let Request::RequestPut(put) = request {
            writes.put(&put.key)?;
        }
    }
    Ok(writes)
}
