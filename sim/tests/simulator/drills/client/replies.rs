//! The reactions of a scripted server to a request.

use bytes::Bytes;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, RefusedReason, done, mutation, reply};
use tonic::Code;

use super::servers::Seen;

/// Messages of real nodes, from which a client derives its error codes.
pub(super) const NOT_LEADER: &str = "this node is not the leader";
pub(super) const OVERLOADED: &str = "the node is overloaded: its queue is full";
pub(super) const EXPIRED: &str = "the session is not open";
pub(super) const SESSIONS_FULL: &str = "8 sessions are open, and none is idle";
pub(super) const WRONG_SERVICE: &str = "this node is a controller and stores no keys";
pub(super) const WRONG_CLUSTER: &str = "cluster mismatch: this node belongs to cluster a, not b";
pub(super) const WRONG_SHARD: &str = "the key is of another shard";
pub(super) const FORBIDDEN: &str = "get needs a certificate with the role client";
pub(super) const MOVED: &str = "the shard belongs to another group (config 1)";
pub(super) const MIGRATING: &str = "the shard is still migrating to this group (config 1)";

/// The log index in every successful reply.
pub(super) const INDEX: u64 = 7;

#[derive(Clone, Debug)]
pub(super) enum Act {
    Done(Box<pb::Done>),
    Refuse(pb::Refused),
    Unknown(pb::Unknown),
    /// Sends a reply without an outcome.
    Empty,
    /// Sends nothing. The drill may reply later.
    Hold,
    /// Ends the stream with an error.
    Break(Code, &'static str),
    /// Ends the stream without an error.
    End,
    /// Sends a frame that does not decode.
    BadFrame,
    /// Sends a valid frame whose reply does not decode.
    BadReply,
}

impl Act {
    pub(super) fn outcome(self) -> Option<reply::Outcome> {
        match self {
            Self::Done(done) => Some(reply::Outcome::Done(*done)),
            Self::Refuse(refused) => Some(reply::Outcome::Refused(refused)),
            Self::Unknown(unknown) => Some(reply::Outcome::Unknown(unknown)),
            _ => None,
        }
    }
}

/// The reactions after which a write may have been executed.
pub(super) fn ambiguous() -> [Act; 7] {
    let (unknown, reset) = (Act::Unknown(pb::Unknown::default()), Act::Break(Code::Unavailable, "reset"));
    [unknown, Act::Empty, Act::Hold, reset, Act::End, Act::BadFrame, Act::BadReply]
}

pub(super) fn done(result: done::Result) -> Act {
    Act::Done(Box::new(pb::Done { result: Some(result), index: INDEX }))
}

pub(super) fn did(result: Did) -> done::Result {
    done::Result::Mutation(pb::MutationResult { result: Some(result), index: INDEX })
}

pub(super) fn found(value: Option<Bytes>) -> done::Result {
    done::Result::Get(pb::GetResult { value })
}

pub(super) fn refusal(reason: RefusedReason, detail: &str) -> pb::Refused {
    pb::Refused { reason: reason.into(), detail: detail.to_owned(), ..pb::Refused::default() }
}

pub(super) fn refuse(reason: RefusedReason, detail: &str) -> Act {
    Act::Refuse(refusal(reason, detail))
}

pub(super) fn not_leader() -> Act {
    redirect(0, String::new())
}

pub(super) fn overloaded() -> Act {
    refuse(RefusedReason::RefusedOverloaded, OVERLOADED)
}

pub(super) fn redirect(leader: u64, leader_address: String) -> Act {
    Act::Refuse(pb::Refused {
        leader,
        leader_address,
        ..refusal(RefusedReason::RefusedNotLeader, NOT_LEADER)
    })
}

/// The reply of a healthy leader at which every key is its own value and never changes.
pub(super) fn serve(seen: &Seen) -> Act {
    done(match &seen.request.operation {
        Some(Operation::OpenSession(_)) => done::Result::SessionOpened(true),
        Some(Operation::CloseSession(_)) => done::Result::SessionClosed(true),
        Some(Operation::Execute(_)) => did(Did::Done(true)),
        Some(Operation::Get(get)) => found(Some(get.key.clone())),
        Some(Operation::Scan(_)) => done::Result::Scan(pb::ScanResult::default()),
        _ => return Act::Hold,
    })
}

pub(super) fn put_of(key: Bytes, value: Bytes) -> mutation::Operation {
    mutation::Operation::Put(pb::Put { key, value })
}
