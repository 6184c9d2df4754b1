//! Checks resource.retries: clients and workers back off when they repeat a write or a step of a migration.
//!
//! The bound is a count that grows with the time since the first attempt, so it holds on any network. Reads are left out, because
//! equal reads may be separate operations. They share the retry loops of writes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::frames::Joiner;
use eraft_env::link::Party;
use eraft_proto::kv::{self, request::Operation};
use eraft_sim_plan::scenario::{ActionKind, places};
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::oracles::{RESOURCE_RETRIES, Violation};
use eraft_sim_pure::statement;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::impact::has_clock_faults;
use crate::observer::monitor::{Counts, Monitor, count};
use crate::observer::wording;

/// The attempts before the backoff has reached its maximum: twelve during a failover, a redirect, and the doublings.
const QUICK_ATTEMPTS: u64 = 24;
/// The same with shards, where a request also polls a frozen shard and asks its earlier owners.
const QUICK_ATTEMPTS_WITH_SHARDS: u64 = 48;
/// The time per later attempt. A pause takes at least 125 ms, and may be followed by attempts at a shard's two owners.
const ATTEMPT_EVERY: Duration = Duration::from_millis(60);
/// A request that waits for a transaction's lock pauses for at most 32 ms.
const ATTEMPT_AT_LOCK_EVERY: Duration = Duration::from_millis(8);

/// The attempts of all requests.
#[derive(Debug)]
pub(super) struct Retries {
    quick_attempts: u64,
    attempt_every: Duration,
    /// The time per attempt of a sender that does not pause.
    round_trip: Duration,
    /// Whether the pauses of nodes take as long as they should.
    has_true_clocks: bool,
    /// The times of the first and the last attempt and the number of attempts, by the sender and the hash of the operation.
    attempts: BTreeMap<(Party, u64), (Duration, Duration, u64)>,
    judged: u64,
}

impl Retries {
    pub(super) fn new(plan: &Plan) -> Self {
        let has_locks = plan.has(ActionKind::ClientTransactions);
        let has_shards = plan.configuration.cluster.groups > 0;
        Self {
            quick_attempts: if has_shards { QUICK_ATTEMPTS_WITH_SHARDS } else { QUICK_ATTEMPTS },
            attempt_every: if has_locks { ATTEMPT_AT_LOCK_EVERY } else { ATTEMPT_EVERY },
            round_trip: Duration::from_millis(2 * plan.configuration.network.latency_ms.max(1)),
            has_true_clocks: !has_clock_faults(plan),
            attempts: BTreeMap::new(),
            judged: 0,
        }
    }

    /// Counts a `frame` on a client's connection, which `from` has sent `at` that time.
    pub(super) fn sent(&mut self, at: Duration, from: Party, frame: &Bytes) -> Result<(), Violation> {
        let message = Joiner::default().join(frame.clone()).ok().flatten().unwrap_or_else(|| frame.clone());
        // The field of a request's deadline has another type in a reply.
        let request = kv::Request::decode(message).ok().filter(|request| request.deadline_ms != 0);
        let Some(request) = request.filter(|_| self.has_true_clocks || matches!(from, Party::Client(_)))
        else {
            return Ok(());
        };
        let what = match request.operation {
            Some(Operation::Execute(_)) => "write",
            Some(Operation::OpenSession(_)) => "OpenSession",
            Some(Operation::Pull(_)) => "pull",
            Some(Operation::Arrived(_)) => "confirmation of a shard",
            _ => return Ok(()),
        };
        let kv::Request { operation, shard, .. } = request;
        let hash = xxh3_64(&kv::Request { operation, shard, ..Default::default() }.encode_to_vec());
        let (first, last, attempts) = self.attempts.entry((from, hash)).or_insert((at, at, 0));
        // Messages are reported when they arrive, which need not be in the order of their sending.
        *first = at.min(*first);
        *last = at.max(*last);
        *attempts += 1;
        self.judged += u64::from(*attempts > 1);
        let elapsed = *last - *first;
        let allowed = self.quick_attempts + (elapsed.as_millis() / self.attempt_every.as_millis()) as u64;
        if *attempts > 1 {
            let reachable = 1 + (elapsed.as_millis() / self.round_trip.as_millis()) as u64;
            Allowance { used: *attempts, allowed, reachable }.record(RESOURCE_RETRIES);
        }
        if *attempts <= allowed {
            return Ok(());
        }
        let message = statement!(
            "{sender} has sent the same {what} {actual} times in {time}; with backoff, the limit is {expected}",
            sender = places::party_name(from),
            actual = *attempts,
            time = wording::ms(elapsed),
            expected = allowed
        );
        let message = match from {
            Party::Client(number) => message.about(wording::client(number)),
            Party::Node(node) => message.about(node),
        };
        Err(Violation::new(RESOURCE_RETRIES, message))
    }
}

impl Monitor for Retries {
    fn counts(&self) -> Counts {
        count(RESOURCE_RETRIES, self.judged)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::plan;
    use super::*;

    /// Returns whether a client may send a hundred writes, one every `pause_ms`.
    fn may_send(pause_ms: u64, sequence_of: fn(u64) -> u64) -> bool {
        let mut retries = Retries::new(&plan(""));
        (1..=100).all(|id| {
            let operation =
                Some(Operation::Execute(kv::Execute { sequence: sequence_of(id), ..Default::default() }));
            let request = kv::Request { id, deadline_ms: 1_000 - id, operation, ..Default::default() };
            let frame = eraft_env::frames::Splitter::default().split(&request).remove(0);
            retries.sent(Duration::from_millis(id * pause_ms), Party::Client(1), &frame).is_ok()
        })
    }

    #[test]
    fn retries_are_limited_by_their_rate_and_other_writes_are_not() {
        assert_eq!([may_send(125, |_| 7), may_send(5, |id| id), may_send(5, |_| 7)], [true, true, false]);
    }

    #[test]
    fn retries_are_judged_alike_if_the_first_attempt_arrives_last() {
        let operation = Some(Operation::Execute(kv::Execute::default()));
        let request = kv::Request { id: 1, deadline_ms: 1_000, operation, ..Default::default() };
        let frame = eraft_env::frames::Splitter::default().split(&request).remove(0);
        for (pause_ms, is_allowed) in [(125, true), (5, false)] {
            let mut retries = Retries::new(&plan(""));
            let mut times = (1..100).chain([0]).map(|attempt| Duration::from_millis(attempt * pause_ms));
            assert_eq!(times.all(|at| retries.sent(at, Party::Client(1), &frame).is_ok()), is_allowed);
        }
    }
}
