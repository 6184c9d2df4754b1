//! Tests of one shard, entry by entry.

mod contention;
mod keep_ttl;
mod open_turns;

use std::collections::BTreeMap;

use prost::Message as _;

use super::*;
use crate::StateMachine as _;
use crate::kv::{KvAnswer, KvMachine, KvQuery};
use crate::view::PageLimit;
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, Position, Term};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{self, command};
use eraft_messages::txn::{Decision, Failure, compare::Expected};

#[derive(Clone, Default)]
struct Shard {
    map: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
    term: u64,
    wall_ms: u64,
    monotonic_ms: u64,
    /// 0 selects the rules of log version 7.
    log_version: u32,
    mutants: Mutants,
    idempotency: Option<pb::Idempotency>,
}

impl Shard {
    fn apply(&mut self, operation: command::Operation) -> Reply {
        self.index += 1;
        let command = kv::Command { time_ms: self.wall_ms, limits: None, operation: Some(operation) };
        let at = Position { index: Index(self.index), term: Term(self.term) };
        let (batch, reply) = KvMachine::new(Default::default(), self.mutants)
            .unwrap()
            .apply(&self.map, at, &command.encode_to_vec())
            .unwrap();
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.map.insert(key, value),
                None => self.map.remove(&key),
            };
        }
        reply
    }

    /// Executes a mutation in a new session.
    fn mutate(&mut self, operation: Operation) -> Reply {
        let client = Some(kv::ClientId { high: self.index, low: 0 });
        self.apply(command::Operation::OpenSession(kv::OpenSession { client }));
        let mutation = Some(kv::Mutation { operation: Some(operation) });
        self.apply(command::Operation::Execute(kv::Execute { client, mutation, ..Default::default() }))
    }

    fn try_step(&mut self, kind: Kind) -> Reply {
        let stamp = Some(pb::Stamp {
            term: self.term,
            monotonic_ms: self.monotonic_ms,
            log_version: self.log_version,
        });
        self.apply(command::Operation::Step(Box::new(pb::Step {
            stamp,
            idempotency: self.idempotency.clone(),
            kind: Some(kind),
        })))
    }

    fn step(&mut self, kind: Kind) -> pb::StepResult {
        match self.try_step(kind) {
            Reply::Mutation(kv::MutationResult { result: Some(Did::Step(result)), .. }) => *result,
            other => panic!("{other:?}"),
        }
    }

    fn execute(&mut self, operations: &[pb::Operation]) -> pb::Outcome {
        self.step(Kind::Execute(branch(operations))).outcome.unwrap()
    }

    fn item(&mut self, key: &'static str) -> pb::Item {
        self.execute(&[op(Action::Get, key)]).results.remove(0)
    }

    fn has(&self, key: &str) -> bool {
        self.map.contains_key(format!("k/{key}").as_bytes())
    }

    /// Lets time pass at the leader, and ticks.
    fn tick(&mut self, ms: u64) -> pb::StepResult {
        self.monotonic_ms += ms;
        self.step(Kind::Tick(pb::Tick::default()))
    }

    fn prepare(&mut self, id: u64, is_primary: bool, operations: &[pb::Operation]) -> Option<pb::Vote> {
        let others = if is_primary { vec![1] } else { Vec::new() };
        let id = Some(pb::TransactionId { high: 0, low: id });
        self.step(Kind::Prepare(pb::Prepare {
            id,
            part: Some(branch(operations)),
            others,
            ..Default::default()
        }))
        .vote
    }

    fn state(&self) -> pb::State {
        load_state(&self.map).unwrap().unwrap()
    }

    fn events(&self, after: pb::Cursor) -> pb::Events {
        events_after(&self.map, &self.state(), after, Mutants::default()).unwrap()
    }

    /// The number of records under a prefix.
    fn count(&self, prefix: &str) -> usize {
        self.map.keys().filter(|key| key.starts_with(prefix.as_bytes())).count()
    }
}

fn op(action: Action, key: &'static str) -> pb::Operation {
    pb::Operation { action: action.into(), key: key.into(), value: "v".into(), ..Default::default() }
}

fn put(key: &'static str) -> pb::Operation {
    op(Action::Put, key)
}

/// Puts `key` under lease 7.
fn leased(key: &'static str) -> [pb::Operation; 2] {
    [put(key), op(Action::Attach, "")].map(|operation| pb::Operation { lease: 7, ..operation })
}

fn branch(operations: &[pb::Operation]) -> pb::Transaction {
    pb::Transaction { then: operations.to_vec(), ..Default::default() }
}

fn plain_put(key: &'static str) -> Operation {
    Operation::Put(kv::Put { key: key.into(), value: "plain".into() })
}

fn decide(id: u64, decision: Decision) -> pb::Decide {
    pb::Decide { id: Some(pb::TransactionId { high: 0, low: id }), decision: decision.into(), outcome: None }
}

fn renew(leases: &[u64]) -> Kind {
    Kind::Renew(pb::Leases { leases: leases.to_vec() })
}

fn watch(prefix: &str, events_max: u64) -> Kind {
    Kind::Track(pb::Track { prefix: Some(prefix.to_owned().into()), events_max, ..Default::default() })
}

#[test]
fn version_rises_across_plain_writes_deletes_and_a_clock_that_goes_back() {
    let mut shard = Shard { wall_ms: 5_000, ..Shard::default() };
    shard.mutate(plain_put("a"));
    assert_eq!(shard.count("t"), 1, "only the session table, until versions are used");
    let mut versions = vec![shard.item("a").version];
    shard.wall_ms = 1;
    shard.mutate(plain_put("a"));
    assert_eq!(shard.item("a").created, versions[0]);
    versions.push(shard.item("a").version);
    let recreated = shard.execute(&[op(Action::Delete, "a"), put("a")]).results.remove(1);
    assert_eq!(recreated.created, recreated.version);
    versions.push(recreated.version);
    assert!(versions[0] > 5_000_000 && versions.is_sorted_by(|a, b| a < b), "{versions:?}");
}

#[test]
fn transaction_writes_nothing_if_its_branch_fails() {
    let mut shard = Shard::default();
    let large = |bytes| pb::Operation { value: vec![0; bytes].into(), ..put("b") };
    let failing = [
        (vec![put("a"), large((1 << 20) + 1)], Failure::ValueTooLarge),
        (vec![large(RESULT_BYTES_MAX + 1), op(Action::Get, "b")], Failure::ResultsTooLarge),
        (leased("a").to_vec(), Failure::LeaseNotFound),
    ];
    for (operations, failure) in failing {
        assert_eq!(shard.execute(&operations).failure(), failure);
        assert_eq!(shard.count("k/"), 0);
    }
    let compares = vec![pb::Compare { key: "a".into(), expected: Some(Expected::Exists(true)) }];
    let transaction = pb::Transaction { compares, then: vec![large(2 << 20)], otherwise: vec![put("c")] };
    let outcome = shard.step(Kind::Execute(transaction)).outcome.unwrap();
    assert!(!outcome.succeeded && shard.has("c"));
}

#[test]
fn undecided_transaction_blocks_no_reader_at_its_primary() {
    let mut shard = Shard::default();
    assert!(shard.prepare(1, true, &[put("a")]).is_some());
    let read = unlocked(&shard.map, &KvQuery::Get { key: "a".into() }, KvAnswer::Value { value: None });
    assert!(read.unwrap().is_some());
    assert_eq!(shard.mutate(plain_put("a")), locked());
}

#[test]
fn prepared_transaction_blocks_writers_and_readers_until_it_is_resolved() {
    let mut shard = Shard::default();
    shard.execute(&[put("a"), put("c")]);
    assert!(shard.prepare(1, false, &[put("b"), op(Action::Get, "c")]).is_some());
    assert_eq!([shard.mutate(plain_put("b")), shard.mutate(plain_put("c"))], [locked(), locked()]);
    assert_eq!(shard.prepare(2, true, &[put("c")]), None);
    let read =
        |query| unlocked(&shard.map, &query, KvMachine::default().read(&shard.map, &query).unwrap()).unwrap();
    let limit = PageLimit { pairs_max: 9, bytes_max: 99 };
    let scan = |after: Option<&'static str>| {
        read(KvQuery::Scan { prefix: "".into(), after: after.map(Into::into), limit })
    };
    assert_eq!(scan(None), Some(KvAnswer::Pairs { pairs: vec![("a".into(), "v".into())], all: false }));
    assert_eq!([scan(Some("a")), read(KvQuery::Get { key: "b".into() })], [None, None]);
    assert!(scan(Some("b")).is_some() && read(KvQuery::Get { key: "c".into() }).is_some());
    shard.step(Kind::Resolve(decide(1, Decision::Then)));
    assert!(shard.has("b") && shard.count("tp") + shard.count("tx") == 0);
}

#[test]
fn primary_keeps_its_first_decision_until_it_may_forget_it() {
    let mut shard = Shard::default();
    for (id, key, first) in [(1, "a", Decision::Abort), (2, "b", Decision::Then)] {
        shard.prepare(id, true, &[put(key)]);
        shard.step(Kind::Forget(pb::TransactionId { high: 0, low: id }));
        for asked in [first, Decision::Otherwise, Decision::Abort] {
            assert_eq!(shard.step(Kind::Decide(decide(id, asked))).decision(), first);
        }
        assert_eq!(shard.has(key), first == Decision::Then);
    }
    shard.step(Kind::Forget(pb::TransactionId { high: 0, low: 2 }));
    assert_eq!(shard.count("tx"), 0);
}

#[test]
fn prepare_forgets_earlier_decisions_even_if_it_has_to_wait() {
    let mut shard = Shard::default();
    shard.prepare(1, true, &[put("a")]);
    shard.step(Kind::Decide(decide(1, Decision::Then)));
    shard.prepare(2, true, &[put("a")]);
    let forget = [1, 2].map(|low| pb::TransactionId { high: 0, low }).to_vec();
    let waiting = pb::Prepare { part: Some(branch(&[put("a")])), forget, ..Default::default() };
    assert_eq!(shard.step(Kind::Prepare(waiting)).vote, None);
    let claims = load_pending(&shard.map).unwrap().claims;
    assert_eq!(claims.iter().map(|claim| claim.id.unwrap().low).collect::<Vec<_>>(), [2]);
}

#[test]
fn lease_clock_ignores_wall_clocks_and_the_time_between_leaders() {
    let mut shard = Shard::default();
    shard.execute(&[pb::Operation { ttl_ms: 3_000, ..put("a") }]);
    shard.tick(0);
    shard.wall_ms = u64::MAX;
    shard.tick(1_000_000);
    (shard.term, shard.monotonic_ms) = (2, 5_000_000);
    shard.tick(0);
    shard.tick(1_000);
    assert!(shard.has("a"));
    shard.tick(1);
    assert_eq!(["k/", "td", "tm"].map(|prefix| shard.count(prefix)), [0; 3]);
    let stale = pb::Step { stamp: Some(pb::Stamp::default()), idempotency: None, kind: Some(renew(&[7])) };
    let reply = shard.apply(command::Operation::Step(Box::new(stale)));
    assert!(matches!(reply, Reply::Refused { reason: RefusedReason::RefusedNotLeader, .. }));
}

#[test]
fn lease_deletes_only_its_own_keys_and_waits_for_attachments() {
    let mut shard = Shard::default();
    shard.tick(0);
    shard.step(Kind::Grant(pb::Grant { lease: 7, ttl_ms: 1_000 }));
    ["kept", "appended"].into_iter().for_each(|key| drop(shard.execute(&leased(key))));
    shard.mutate(plain_put("kept"));
    shard.mutate(Operation::Append(kv::Append { key: "appended".into(), value: "more".into() }));
    shard.tick(900);
    assert_eq!(shard.step(renew(&[6, 7, 8])).leases.len(), 1);
    assert!(shard.tick(900).leases.is_empty());
    shard.prepare(1, false, &leased("late"));
    assert!(shard.tick(900).leases.is_empty() && shard.step(renew(&[7])).leases.is_empty());
    assert_eq!(shard.try_step(Kind::Revoke(7)), locked());
    let ended = || pb::Leases { leases: vec![7] };
    assert!(shard.clone().step(Kind::Release(ended())).has_more);
    shard.step(Kind::Resolve(decide(1, Decision::Then)));
    assert_eq!(shard.tick(100).leases[0].shards, [0]);
    assert!(!shard.step(Kind::Release(ended())).has_more);
    shard.step(Kind::Remove(ended()));
    assert!(shard.has("kept"));
    assert_eq!(["k/", "td", "tl", "to"].map(|prefix| shard.count(prefix)), [1, 0, 0, 0]);
    assert_eq!((shard.state().leases, shard.state().leased_keys), (0, 0));
}

#[test]
fn tick_expires_a_bounded_number_of_leases() {
    let mut shard = Shard::default();
    shard.tick(0);
    (1..=100).for_each(|lease| drop(shard.step(Kind::Grant(pb::Grant { lease, ttl_ms: 5 }))));
    assert!(shard.tick(10).has_more);
    assert_eq!(shard.state().leases, 100 - EXPIRED_MAX as u64);
    assert!(!shard.tick(0).has_more && shard.count("tl") == 0);
}

#[test]
fn events_are_complete_or_reported_as_gone() {
    let mut shard = Shard::default();
    shard.step(watch("a", 4));
    let (start, mut recovered) = (shard.state().next_event.unwrap(), shard.clone());
    shard.execute(&[put("a1"), put("a1"), put("a2"), put("b")]);
    shard.execute(&[op(Action::Delete, "a1"), op(Action::Delete, "a9")]);
    let first = shard.events(start);
    let second = shard.events(first.next.unwrap());
    let seen: Vec<_> =
        first.events.iter().chain(&second.events).map(|it| (&it.key[..], it.value.is_some())).collect();
    assert_eq!(seen, [(&b"a1"[..], true), (b"a2", true), (b"a1", false)]);
    shard.execute(&[put("a3"), put("a4")]);
    assert_eq!((shard.events(start).next, shard.count("te")), (None, 4));
    recovered.wall_ms = 1;
    assert_eq!(recovered.events(first.next.unwrap()).next, None, "the cursor is ahead");
    recovered.execute(&[put("a1"), put("a2"), put("a3")]);
    assert_eq!(recovered.events(first.next.unwrap()).next, None, "the cursor is of another history");
}

#[test]
fn watched_prefixes_stay_covered_when_they_are_merged() {
    let (mut shard, prefixes) = (Shard::default(), (0..100).map(|number| format!("user/{}/", number * 37)));
    prefixes.clone().for_each(|prefix| drop(shard.step(watch(&prefix, 0))));
    let state = shard.state();
    assert!(prefixes.into_iter().all(|prefix| covers(&state, prefix.as_bytes())));
    assert!(state.prefixes.len() <= 16 && !covers(&state, b"other"));
}

#[test]
fn check_rejects_transactions_above_the_limits() {
    let with_keys = |count: usize| {
        let then = (0..count).map(|key| pb::Operation { key: key.to_string().into(), ..put("") }).collect();
        pb::Transaction { then, ..Default::default() }
    };
    assert_eq!(
        [KEYS_MAX, KEYS_MAX + 1].map(|count| check(&with_keys(count))),
        [Ok(()), Err(Invalid::Keys(65))]
    );
    assert_eq!(check(&branch(&vec![put("a"); 129])), Err(Invalid::Operations(129)));
    assert_eq!(check(&branch(&[pb::Operation { ttl_ms: u64::MAX, ..put("a") }])), Err(Invalid::Ttl));
}

/// Returns whether versions rise, and whether a watch ends, across a recovery that loses a watch's start and an hour of writes.
fn recover_lagging_replica(clock_ahead_ms: u64, mutants: Mutants) -> (bool, bool) {
    const NOW_MS: u64 = 1_800_000_000_000;
    let watch =
        |prefix: &'static str| Kind::Track(pb::Track { prefix: Some(prefix.into()), ..Default::default() });
    let mut survivor = Shard { wall_ms: NOW_MS + clock_ahead_ms, ..Shard::default() };
    survivor.step(watch("other"));
    let mut lost = Shard { wall_ms: survivor.wall_ms + 3_600_000, ..survivor.clone() };
    lost.step(watch("a"));
    let cursor = lost.state().next_event.unwrap();
    let write = |shard: &mut Shard| shard.execute(&[op(Action::Put, "a")]).results[0].version;

    survivor.wall_ms = NOW_MS + 3_600_000;
    let entry = Recovery { nonce: 7, time_ms: survivor.wall_ms }.encode();
    let machine = KvMachine::new(Default::default(), mutants).unwrap();
    let (batch, _) = machine.apply(&survivor.map, Position::default(), &entry).unwrap();
    survivor.map.extend(batch.writes.into_iter().map(|(key, value)| (key, value.unwrap())));
    ((write(&mut lost) + 1..1 << 53).contains(&write(&mut survivor)), survivor.events(cursor).next.is_none())
}

#[test]
fn recovery_raises_versions_and_ends_watches_whatever_the_clock_was() {
    for hours in [0, 8, 300 * 365 * 24] {
        assert_eq!(
            recover_lagging_replica(hours * 3_600_000, Mutants::default()),
            (true, true),
            "{hours} hours ahead"
        );
    }
}

#[test]
fn recovery_raises_versions_that_only_the_lost_history_has_used() {
    let mut survivor = Shard { wall_ms: 1_800_000_000_000, ..Shard::default() };
    let mut lost = Shard { wall_ms: survivor.wall_ms + 3_600_000, ..Shard::default() };
    let batch =
        Recovery { nonce: 7, time_ms: survivor.wall_ms }.apply(&survivor.map, 0, Mutants::default()).unwrap();
    survivor.map.extend(batch.writes.into_iter().map(|(key, value)| (key, value.unwrap())));
    let write = |shard: &mut Shard| shard.execute(&[op(Action::Put, "a")]).results[0].version;
    assert!(write(&mut lost) < write(&mut survivor));
}

#[cfg(feature = "mutants")]
#[test]
fn recovery_mutants_are_detected() {
    use eraft_base::mutants::MutantId::{VersionRepeatsAfterRecovery, WatchCursorSurvivesRecovery};
    assert_eq!(
        recover_lagging_replica(8 * 3_600_000, Mutants::with(VersionRepeatsAfterRecovery)),
        (false, true)
    );
    assert_eq!(recover_lagging_replica(0, Mutants::with(WatchCursorSurvivesRecovery)), (true, false));
}
