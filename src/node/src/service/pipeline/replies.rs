//! Encodes replies to clients.

use super::erased::AnyServed;
use crate::replica::{AnyAnswer, AnyReply, Decision, Denial};
use crate::service::Refusal;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, done, reply};

pub(crate) fn accepted(id: u64, result: done::Result, index: u64) -> pb::Reply {
    pb::Reply {
        id,
        outcome: Some(reply::Outcome::Done(pb::Done { result: Some(result), index })),
        cluster: 0,
    }
}

pub(crate) fn refusal(id: u64, reason: RefusedReason, detail: impl Into<String>) -> pb::Reply {
    refusal_of(id, Refusal::new(reason, detail))
}

pub(crate) fn refusal_of(id: u64, Refusal { reason, code, detail, config }: Refusal) -> pb::Reply {
    let refused = pb::Refused { config: config.0, ..pb::Refused::new(reason, code, detail) };
    pb::Reply { id, outcome: Some(reply::Outcome::Refused(refused)), cluster: 0 }
}

pub(crate) fn unknown(id: u64, detail: &str, leader: u64) -> pb::Reply {
    let unknown = pb::Unknown { detail: detail.to_owned(), leader, ..Default::default() };
    pb::Reply { id, outcome: Some(reply::Outcome::Unknown(unknown)), cluster: 0 }
}

pub(crate) fn denied(id: u64, denial: &Denial) -> pb::Reply {
    let (reason, leader) = match denial {
        Denial::NotLeader(leader) => (RefusedReason::RefusedNotLeader, leader.map_or(0, |node| node.0)),
        Denial::Transferring(to) => (RefusedReason::RefusedNotLeader, to.0),
        Denial::Overloaded => (RefusedReason::RefusedOverloaded, 0),
        Denial::Deadline => (RefusedReason::RefusedDeadline, 0),
        Denial::Unhealthy => (RefusedReason::RefusedUnhealthy, 0),
    };
    let refused = pb::Refused { leader, ..pb::Refused::new(reason, denial.code(), denial.to_string()) };
    pb::Reply { id, outcome: Some(reply::Outcome::Refused(refused)), cluster: 0 }
}

/// The reply to a query that had this outcome.
pub(crate) fn read(machine: &AnyServed, id: u64, decision: Decision<AnyAnswer>) -> pb::Reply {
    match decision {
        Decision::Done(answer, index) => match machine.answered(answer, index) {
            Ok((result, index)) => accepted(id, result, index),
            Err(refused) => refusal_of(id, refused),
        },
        Decision::Refused(denial) => denied(id, &denial),
        Decision::Unknown(_) => denied(id, &Denial::Unhealthy),
    }
}

/// The reply to a proposal that had this outcome.
pub(crate) fn decided(machine: &AnyServed, id: u64, decision: Decision<AnyReply>) -> pb::Reply {
    match decision {
        Decision::Done(reply, index) => match machine.told(reply) {
            // The entry may be a retry. The result names the index at which the mutation took effect.
            Ok(done::Result::Mutation(result)) => {
                let index = result.index;
                accepted(id, done::Result::Mutation(result), index)
            }
            Ok(result) => accepted(id, result, index.0),
            Err(refused) => refusal_of(id, refused),
        },
        Decision::Refused(denial) => denied(id, &denial),
        Decision::Unknown(leader) => {
            let leader = leader.map_or(0, |node| node.0);
            unknown(id, "this node lost leadership before the entry was applied", leader)
        }
    }
}

/// The reply for a request that is still pending when the node shuts down.
pub(crate) fn stopping(id: u64) -> pb::Reply {
    unknown(id, "this node is stopping", 0)
}
