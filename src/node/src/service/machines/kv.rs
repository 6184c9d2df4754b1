//! Serves the key-value store to clients.

use std::time::Duration;

use super::txn;
use crate::service::{Action, Refusal, Served, of_reply};
use eraft_base::errors::ErrorCode;
use eraft_base::types::{Index, ShardId};
use eraft_machine::kv::{KvAnswer, KvLimits, KvMachine, KvQuery, KvReply, USER_PREFIX, VALUE_BYTES_CEILING};
use eraft_machine::session::ExpiryQueue;
use eraft_machine::view::{PageLimit, View, ViewError};
use eraft_proto::admin;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{
    Execute, GetResult, Limits, Pair, Put, RefusedReason, ScanResult, command, done, lookup, request,
};
use eraft_proto::txn::step::Kind;

impl Served for KvMachine {
    fn take(&self, operation: request::Operation, _: Option<ShardId>) -> Action<KvQuery> {
        match operation {
            request::Operation::Get(get) => Action::Query {
                stale: get.stale,
                query: query_of(lookup::Read::Get(get)),
                wait: Duration::ZERO,
            },
            request::Operation::Scan(scan) => Action::Query {
                stale: scan.stale,
                query: query_of(lookup::Read::Scan(scan)),
                wait: Duration::ZERO,
            },
            request::Operation::Step(step)
                if matches!(step.kind, Some(Kind::Execute(_) | Kind::Prepare(_) | Kind::Grant(_))) =>
            {
                Action::Refused(Refusal::not_served("this step must be sent in a session"))
            }
            request::Operation::Step(step) => match txn::invalid(&step) {
                Some(refusal) => Action::Refused(refusal),
                None => Action::Command(command::Operation::Step(step)),
            },
            request::Operation::OpenSession(open) => Action::Command(command::Operation::OpenSession(open)),
            request::Operation::CloseSession(close) => {
                Action::Command(command::Operation::CloseSession(close))
            }
            request::Operation::Execute(execute) => match refuse_early(self.limits(), &execute) {
                Some(refusal) => Action::Refused(refusal),
                None => Action::Command(command_of(execute)),
            },
            request::Operation::Query(_)
            | request::Operation::Report(_)
            | request::Operation::Advertise(_) => Action::Refused(Refusal::not_served(
                "this node is a key-value node; send config queries to the controllers",
            )),
            request::Operation::Changes(_)
            | request::Operation::Members(_)
            | request::Operation::Lookup(_)
            | request::Operation::Poll(_) => {
                Action::Refused(Refusal::not_served("this node does not support watches"))
            }
            request::Operation::Read(_) => Action::Refused(no_application()),
            request::Operation::Pull(_) | request::Operation::Arrived(_) => Action::Refused(
                Refusal::not_served("this node is not sharded and does not support shard migration"),
            ),
        }
    }

    fn told(reply: KvReply) -> Result<done::Result, Refusal> {
        of_reply(reply)
    }

    fn answered(answer: KvAnswer, index: Index) -> Result<(done::Result, u64), Refusal> {
        let result = match answer {
            KvAnswer::Value { value } => done::Result::Get(GetResult { value: value.map(Into::into) }),
            KvAnswer::Pairs { pairs, all } => {
                let pair = |(key, value): (Vec<u8>, Vec<u8>)| Pair { key: key.into(), value: value.into() };
                done::Result::Scan(ScanResult { pairs: pairs.into_iter().map(pair).collect(), more: !all })
            }
            KvAnswer::Status(_) => return Err(Refusal::malformed("unexpected response type")),
        };
        Ok((result, index.0))
    }

    fn limits(&self) -> Option<Limits> {
        Some((*self.limits()).into())
    }

    fn time_query(_: Option<ShardId>) -> Option<KvQuery> {
        Some(KvQuery::Status)
    }

    fn time_ms(answer: &KvAnswer) -> Option<u64> {
        if let KvAnswer::Status(own) = answer { Some(own.time_ms) } else { None }
    }

    fn user_prefix(&self, _: &dyn View, shard: Option<ShardId>) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(shard.is_none().then(|| USER_PREFIX.to_vec()))
    }

    fn expiry_queues(&self, view: &dyn View) -> Result<Vec<ExpiryQueue>, ViewError> {
        Ok(ExpiryQueue::of(view)?.into_iter().collect())
    }

    fn locate(&self, _: &dyn View, _: Option<ShardId>) -> Result<Result<(Vec<u8>, u64), Refusal>, ViewError> {
        Ok(Ok((Vec::new(), 0)))
    }

    fn status_query() -> KvQuery {
        KvQuery::Status
    }

    fn add_status(answer: KvAnswer, status: &mut admin::Status) {
        if let KvAnswer::Status(own) = answer {
            status.sessions = own.sessions;
        }
    }
}

/// Takes a transaction that only reads out of its session and drops its idempotency key, because both would store its values.
fn command_of(execute: eraft_proto::kv::Execute) -> command::Operation {
    let mut command = command::Operation::Execute(execute);
    match super::writes::step_of(&mut command) {
        Some(step) if matches!(&step.kind, Some(Kind::Execute(it)) if eraft_machine::txn::is_read_only(it)) =>
        {
            step.idempotency = None;
            command::Operation::Step(Box::new(std::mem::take(step)))
        }
        _ => command,
    }
}

/// The most that one page of a scan may hold, whatever a client asks for.
const SCAN_LIMIT: PageLimit = PageLimit { pairs_max: 4 << 10, bytes_max: 512 << 10 };

pub(crate) fn query_of(read: lookup::Read) -> KvQuery {
    match read {
        lookup::Read::Get(get) => KvQuery::Get { key: get.key },
        lookup::Read::Scan(scan) => {
            let limit = PageLimit { pairs_max: pairs_max(scan.pairs_max), ..SCAN_LIMIT };
            KvQuery::Scan { prefix: scan.prefix, after: scan.after, limit }
        }
    }
}

/// Returns how many pairs a page may hold if a client asks for `wanted`.
fn pairs_max(wanted: u64) -> usize {
    match usize::try_from(wanted) {
        Ok(wanted @ 1..) => wanted.min(SCAN_LIMIT.pairs_max),
        _ => SCAN_LIMIT.pairs_max,
    }
}

/// Refuses commands that the machine would refuse anyway, so that they do not go through the log.
fn refuse_early(limits: &KvLimits, execute: &Execute) -> Option<Refusal> {
    let operation = execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
    let (key, value) = match operation {
        None => return Some(Refusal::malformed("the request contains no mutation")),
        Some(Operation::Put(put)) => (&put.key, put.value.len()),
        Some(Operation::PutBatch(batch)) => return batch_too_large(limits, &batch.puts),
        Some(Operation::Step(step)) => return txn::invalid(step),
        Some(Operation::Append(append)) => (&append.key, append.value.len()),
        Some(Operation::Delete(delete)) => (&delete.key, 0),
        Some(Operation::Cas(cas)) => (&cas.key, cas.new.len()),
        Some(Operation::Write(write)) => match super::writes::invalid(write) {
            Some(refusal) => return Some(refusal),
            None => (&write.key, write.value.len()),
        },
        Some(Operation::Application(_)) => return Some(no_application()),
        Some(Operation::Change(_)) => {
            return Some(Refusal::not_served(
                "this node is a key-value node; send config changes to the controllers",
            ));
        }
    };
    too_large(limits, key, value)
}

/// The limits of a batch, which keep its entry from stalling the group.
const BATCH_PUTS_MAX: usize = 4 << 10;
const BATCH_BYTES_MAX: usize = VALUE_BYTES_CEILING + (1 << 20);

fn batch_too_large(limits: &KvLimits, puts: &[Put]) -> Option<Refusal> {
    let bytes: usize = puts.iter().map(|put| put.key.len() + put.value.len()).sum();
    if puts.len() > BATCH_PUTS_MAX || bytes > BATCH_BYTES_MAX {
        let detail = format!(
            "the batch has {} puts and {bytes} bytes; at most {BATCH_PUTS_MAX} puts and {BATCH_BYTES_MAX} bytes are allowed",
            puts.len()
        );
        return Some(
            Refusal::new(RefusedReason::RefusedTooLarge, detail).with_code(ErrorCode::RequestTooLarge),
        );
    }
    puts.iter().find_map(|put| too_large(limits, &put.key, put.value.len()))
}

fn too_large(limits: &KvLimits, key: &[u8], value: usize) -> Option<Refusal> {
    let checks = [
        ("key", key.len(), limits.key_bytes_max, ErrorCode::KeyTooLarge),
        ("value", value, limits.value_bytes_max, ErrorCode::ValueTooLarge),
    ];
    let (what, bytes, bytes_max, code) =
        checks.into_iter().find(|(_, bytes, bytes_max, _)| bytes > bytes_max)?;
    let detail = format!("the {what} has {bytes} bytes; at most {bytes_max} are allowed");
    Some(Refusal::new(RefusedReason::RefusedTooLarge, detail).with_code(code))
}

fn no_application() -> Refusal {
    Refusal::not_served("this node is a key-value node and does not run a custom application")
}
