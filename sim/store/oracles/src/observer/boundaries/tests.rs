//! Breaks the rules of boundary.premises, each next to the nearest step that keeps it.

use bytes::Bytes;
use eraft_base::types::{ShardId, Term};
use eraft_env::claims::Conclusion;
use eraft_proto::kv::command;
use eraft_proto::shardkv::{self, tenure};
use eraft_proto::txn::{self, Decision, step::Kind};
use eraft_raft::{
    Base, Body, Effect, HardState, Input, Log, Membership, Message, Payload, Persist, RequestId, WriteId,
};
use eraft_sim_pure::reference::{KEY_RECORDS, LEASES, PENDING};
use prost::Message as _;

use super::*;

const NODE: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const ID: Option<txn::TransactionId> = Some(txn::TransactionId { high: 1, low: 2 });

fn rule(ruling: Ruling) -> Option<&'static str> {
    ruling.err().map(|broken| broken.rule)
}

type Stored<'a> = &'a [(&'a [u8], Option<&'a [u8]>)];

impl Boundaries {
    /// Applies a command that writes `stored` to `shard`.
    fn execute(&mut self, shard: u64, operation: command::Operation, stored: Stored<'_>) -> Ruling {
        let index = Index(self.ledger.now() + 1);
        self.ledger.advance(Place::Alone, index);
        let command = kv::Command { operation: Some(operation), ..Default::default() };
        let stored = stored.iter().copied().collect();
        self.executed(&Executed { place: Place::Alone, index, shard, command, stored })
    }

    fn put(&mut self, key: &str, value: Option<&str>) -> Ruling {
        let stored = [(&*[b"k/", key.as_bytes()].concat(), value.map(str::as_bytes))];
        self.execute(0, command::Operation::Execute(Default::default()), &stored)
    }

    fn step(&mut self, shard: u64, kind: Kind, stored: Stored<'_>) -> Ruling {
        let step = txn::Step { kind: Some(kind), ..Default::default() };
        self.execute(shard, command::Operation::Step(Box::new(step)), stored)
    }

    /// Applies a step after which `shard` has these `claims`.
    fn commit_step(&mut self, shard: u64, kind: Kind, claims: &[txn::Claim]) -> Ruling {
        let pending = txn::Pending { claims: claims.to_vec(), ..Default::default() }.encode_to_vec();
        self.step(shard, kind, &[(PENDING, Some(&pending))])
    }

    /// Prepares a put of `key` in a transaction of the primary shard 1 and shard 0.
    fn prepare(&mut self, shard: u64, id: Option<txn::TransactionId>, key: &'static str) -> Ruling {
        let put = txn::Operation { action: txn::Action::Put.into(), key: key.into(), ..Default::default() };
        let part = Some(txn::Transaction { then: vec![put], ..Default::default() });
        let others = if shard == 1 { vec![0] } else { Vec::new() };
        let prepare = txn::Prepare { id, part, primary: 1, others, ..Default::default() };
        self.commit_step(shard, Kind::Prepare(prepare), &[txn::Claim { id, ..Default::default() }])
    }

    fn commit(&mut self) -> Ruling {
        let decided = txn::Claim { id: ID, decision: Decision::Then.into(), ..Default::default() };
        self.commit_step(1, Kind::Decide(decide(Decision::Then)), &[decided])
    }

    fn arrival(&self, operation: request::Operation) -> Arrival {
        let at = self.ledger.now();
        Arrival { node: NODE, operation, shard: Some(0), at, latest_config: ConfigNum(3), is_member: true }
    }

    fn answer(&mut self, arrival: &Arrival, result: done::Result) -> Option<&'static str> {
        rule(self.check_result(arrival, &result, Index(self.ledger.now()), &Groups::new()))
    }
}

fn decide(decision: Decision) -> txn::Decide {
    txn::Decide { id: ID, decision: decision.into(), outcome: None }
}

fn get(stale: bool) -> request::Operation {
    request::Operation::Get(kv::Get { key: "a".into(), stale })
}

fn value(value: Option<&'static str>) -> done::Result {
    done::Result::Get(kv::GetResult { value: value.map(Bytes::from) })
}

fn page(keys: &[&'static str], more: bool) -> done::Result {
    let pairs = keys.iter().map(|key| kv::Pair { key: (*key).into(), value: "1".into() }).collect();
    done::Result::Scan(kv::ScanResult { pairs, more })
}

#[test]
fn get_may_return_any_value_since_its_arrival_but_no_earlier_one() {
    let mut rules = Boundaries::default();
    ["1", "2"].into_iter().for_each(|value| rules.put("a", Some(value)).unwrap());
    let [current, stale] = [false, true].map(|stale| rules.arrival(get(stale)));
    rules.put("a", None).unwrap();
    let wrong = Some("a get returned no state of its time");
    let rulings = [Some("1"), Some("2"), None].map(|returned| rules.answer(&current, value(returned)));
    assert_eq!(rulings, [wrong, None, None]);
    assert_eq!(["1", "3"].map(|returned| rules.answer(&stale, value(Some(returned)))), [None, wrong]);
}

#[test]
fn scan_must_return_one_state_of_the_range_that_it_covers() {
    let mut rules = Boundaries::default();
    ["a", "b"].into_iter().for_each(|key| rules.put(key, Some("1")).unwrap());
    let scan = rules.arrival(request::Operation::Scan(kv::Scan::default()));
    rules.put("a", None).unwrap();
    rules.put("c", Some("1")).unwrap();
    for (keys, more) in [(&["a", "b"][..], false), (&["b", "c"], false), (&["a"], true), (&[], true)] {
        assert_eq!(rules.answer(&scan, page(keys, more)), None, "{keys:?}");
    }
    for (keys, more) in [(&["a", "b", "c"][..], false), (&["a"], false), (&["c"], true)] {
        assert_eq!(
            rules.answer(&scan, page(keys, more)),
            Some("a scan returned no state of its time"),
            "{keys:?}"
        );
    }
    assert_eq!(rules.answer(&scan, page(&["b", "a"], false)), Some("a scan returned keys out of range"));
}

#[test]
fn reads_may_pass_a_write_lock_only_at_the_primary_or_if_stale() {
    let mut rules = Boundaries::default();
    [1, 0].into_iter().for_each(|shard| rules.prepare(shard, ID, "a").unwrap());
    let scan = rules.arrival(request::Operation::Scan(kv::Scan::default()));
    let [current, stale] = [false, true].map(|stale| rules.arrival(get(stale)));
    let at_primary = Arrival { shard: Some(1), ..rules.arrival(get(false)) };
    assert_eq!(
        [&at_primary, &stale, &current].map(|get| rules.answer(get, value(None)).is_some()),
        [false, false, true]
    );
    assert!(rules.answer(&scan, page(&[], false)).is_some());
}

#[test]
fn poll_for_changes_must_name_each_key_that_was_written_since_its_cursor() {
    let mut rules = Boundaries::default();
    let next = Some(kv::Cursor { log: 7, position: 0 });
    let changes = |keys, reset| done::Result::Changes(kv::ChangesResult { next, reset, keys });
    let poll = rules.arrival(request::Operation::Changes(kv::Changes { after: next, wait_ms: 0 }));
    rules.put("a", Some("1")).unwrap();
    assert_eq!([(); 2].map(|()| rules.answer(&poll, changes(Vec::new(), false))), [None; 2]);
    rules.put("a", None).unwrap();
    assert_eq!(rules.answer(&poll, changes(vec![eraft_machine::kv::change_hash(b"a")], false)), None);
    assert_eq!(rules.answer(&poll, changes(Vec::new(), true)), None);
    assert_eq!(rules.answer(&poll, changes(Vec::new(), false)), Some("a poll missed a change"));
}

#[test]
fn query_may_miss_a_config_only_if_stale() {
    let mut rules = Boundaries::default();
    let rulings = [(false, 3), (true, 2), (false, 2)].map(|(stale, latest)| {
        let query = rules
            .arrival(request::Operation::Query(eraft_proto::ctrler::Query { stale, ..Default::default() }));
        rules.answer(
            &Arrival { node: Place::Ctrlers.node(1), ..query },
            done::Result::Query(eraft_proto::ctrler::Answer { latest, ..Default::default() }),
        )
    });
    assert_eq!(rulings, [None, None, Some("a query missed a config")]);
}

#[test]
fn write_must_not_take_effect_once_all_of_its_attempts_are_refused() {
    let write = kv::Execute::default();
    let after_refusal = |attempts| {
        let mut rules = Boundaries::default();
        (0..attempts).for_each(|_| rules.writes.arrived(&write));
        rules.writes.refused(&write, &kv::Refused::default()).unwrap();
        rules
    };
    assert_eq!(rule(after_refusal(1).put("a", None)), Some("a refused write took effect"));
    let mut rules = after_refusal(2);
    assert_eq!(rule(rules.writes.check_executed(&write)), Some("an acknowledged write was not applied"));
    rules.put("a", None).unwrap();
    rules.writes.check_executed(&write).unwrap();
    assert_eq!(
        rule(rules.writes.refused(&write, &kv::Refused::default())),
        Some("a refused write took effect")
    );
}

#[test]
fn client_may_rule_a_write_out_only_if_no_attempt_is_open_or_follows() {
    let write = kv::Execute::default();
    for (conclusion, later) in
        [(Conclusion::NotYetExecuted, None), (Conclusion::NotExecuted, Some("a failed write took effect"))]
    {
        let mut rules = Boundaries::default();
        rules.writes.concluded(&write, conclusion).unwrap();
        rules.writes.arrived(&write);
        assert_eq!(rule(rules.put("a", None)), later);
        rules.writes.concluded(&write, Conclusion::Unknown).unwrap();
        assert_eq!(
            rule(rules.writes.concluded(&write, conclusion)),
            Some("a client ruled out an open attempt")
        );
    }
}

#[test]
fn commit_needs_all_votes_and_is_kept_until_all_shards_have_applied_it() {
    let mut rules = Boundaries::default();
    rules.prepare(1, ID, "p").unwrap();
    assert_eq!(rule(rules.commit()), Some("a commit without all votes"));

    let mut rules = Boundaries::default();
    [1, 0].into_iter().for_each(|shard| rules.prepare(shard, ID, "a").unwrap());
    let resolve =
        |rules: &mut Boundaries, decision| rule(rules.commit_step(0, Kind::Resolve(decide(decision)), &[]));
    let forget = |rules: &mut Boundaries| rule(rules.commit_step(1, Kind::Forget(ID.unwrap()), &[]));
    let differs = Some("a resolution differs from the decision");
    assert_eq!(resolve(&mut rules, Decision::Abort), differs, "the primary is undecided");
    rules.commit().unwrap();
    assert_eq!(forget(&mut rules), Some("a commit was forgotten early"));
    assert_eq!(resolve(&mut rules, Decision::Abort), differs);
    assert_eq!(resolve(&mut rules, Decision::Then), None);
    assert_eq!(forget(&mut rules), None);
    assert_eq!(rule(rules.prepare(1, ID, "a")), Some("a decided attempt was prepared again"));
}

#[test]
fn locked_key_admits_no_write_and_no_second_lock() {
    let mut rules = Boundaries::default();
    rules.prepare(0, ID, "a").unwrap();
    assert_eq!(["b", "a"].map(|key| rule(rules.put(key, None))), [None, Some("a write passed a lock")]);
    let other = Some(txn::TransactionId::default());
    let rulings = ["a", "b"].map(|key| rule(rules.prepare(0, other, key)));
    assert_eq!(rulings, [Some("two transactions hold conflicting locks"), None]);
}

#[test]
fn lease_is_released_after_its_end_and_removed_after_its_keys() {
    let mut rules = Boundaries::default();
    let leases = || txn::Leases { leases: vec![7] };
    let (lease, key) = ([LEASES, &7u64.to_be_bytes()].concat(), [KEY_RECORDS, b"a"].concat());
    let [live, ended] =
        [false, true].map(|has_ended| txn::Lease { id: 7, has_ended, ..Default::default() }.encode_to_vec());
    let attached = txn::KeyRecord { lease: 7, ..Default::default() }.encode_to_vec();
    rules
        .step(0, Kind::Grant(Default::default()), &[(&lease, Some(&live)), (&key, Some(&attached))])
        .unwrap();
    assert_eq!(rule(rules.step(1, Kind::Release(leases()), &[])), Some("a live lease was released"));
    rules.step(0, Kind::Revoke(7), &[(&lease, Some(&ended))]).unwrap();
    assert_eq!(rule(rules.step(0, Kind::Remove(leases()), &[])), Some("a lease was removed before its keys"));
    rules.step(1, Kind::Release(leases()), &[(&key, None)]).unwrap();
    rules.step(0, Kind::Remove(leases()), &[]).unwrap();
}

#[test]
fn migration_messages_must_match_the_stage_of_the_shard() {
    let id = Some(shardkv::TenureId { group: 100, epoch: 1 });
    let pull = shardkv::Pull { source: id, ..Default::default() };
    let confirm = shardkv::ConfirmRequest { source: id, by: id, ..Default::default() };
    let holds = |stage| {
        let mut known = Known::default();
        known.adopted = ConfigNum(2);
        let next = Some(tenure::Next::Nobody(true));
        known.tenures.insert(
            ShardId(0),
            vec![shardkv::Tenure { epoch: 1, stage: Some(stage), next, ..Default::default() }],
        );
        let groups = Groups::from([(GroupId(100), known)]);
        let chunk = shardkv::Pulled {
            what: Some(shardkv::pulled::What::Chunk(Default::default())),
            ..Default::default()
        };
        [
            migrations::check_confirmation(&confirm, &groups).is_ok(),
            migrations::check_pulled(&pull, &done::Result::Pulled(chunk), &groups).is_ok(),
            migrations::check_confirmed(&confirm, &groups).is_ok(),
        ]
    };
    assert!(!holds(tenure::Stage::Pulling(Bytes::new()))[0]);
    assert_eq!(holds(tenure::Stage::Leaving(true)), [true, false, false]);
    assert_eq!(holds(tenure::Stage::Here(true)), [true, true, false]);
    assert_eq!(holds(tenure::Stage::Deleting(true)), [true, true, true]);
}

fn base(index: u64) -> Base {
    Base {
        position: eraft_raft::Position { index: Index(index), term: Term(1) },
        membership: Membership::of([NODE]),
    }
}

/// Returns a driver whose core has returned `effects`.
fn driver_after(effects: &[Effect]) -> Drivers {
    let mut drivers = Drivers::default();
    drivers.opened(NODE, &Log::new(base(3)));
    drivers.stepped(NODE, &Input::Removed, effects).unwrap();
    drivers
}

#[test]
fn driver_must_store_a_write_before_it_reports_it_or_sends_its_message() {
    let append = vec![Entry { index: Index(4), term: Term(1), payload: Payload::Noop }];
    let write = WriteId(1);
    let persist = Persist { id: write, hard: HardState::default(), base: None, truncate: None, append };
    let message = Message { term: Term(1), body: Body::AppendAccepted { matched: Index(4) } };
    let effects =
        [Effect::Persist(persist), Effect::Send { to: PEER, message: message.clone(), after: Some(write) }];
    let claims = |drivers: &mut Drivers| {
        [drivers.sent(NODE, PEER, &message), drivers.stepped(NODE, &Input::Persisted(write), &[])].map(rule)
    };
    let mut drivers = driver_after(&effects);
    assert_eq!(
        claims(&mut drivers),
        [Some("a message overtook its write"), Some("a write was reported early")]
    );
    let mut drivers = driver_after(&effects);
    drivers.log_written(NODE, write, Index(4)).unwrap();
    assert_eq!(claims(&mut drivers), [None; 2]);
    for stored in [0, 5] {
        let ruling = driver_after(&effects).log_written(NODE, write, Index(stored));
        assert_eq!(rule(ruling), Some("the stored log differs from its writes"));
    }
}

#[test]
fn driver_must_serve_a_read_at_or_after_its_index() {
    let ready = [Effect::ReadReady { id: RequestId(1), index: Index(5) }];
    let rulings = [(1, 5), (1, 4), (2, 5)]
        .map(|(id, applied)| rule(driver_after(&ready).served(NODE, RequestId(id), Index(applied))));
    assert_eq!(
        rulings,
        [None, Some("a read was served before its index"), Some("an unconfirmed read was served")]
    );
}

#[test]
fn driver_must_report_only_snapshots_that_were_accepted_or_installed() {
    let mut drivers = driver_after(&[
        Effect::AcceptSnapshot { from: PEER, position: base(9).position },
        Effect::InstallSnapshot { base: base(9) },
    ]);
    let received = [9, 10].map(|index| {
        rule(drivers.stepped(
            NODE,
            &Input::SnapshotReceived { from: PEER, term: Term(1), base: base(index) },
            &[],
        ))
    });
    assert_eq!(received, [None, Some("an unaccepted snapshot was staged")]);
    let sent = [9, 10].map(|index| {
        rule(drivers.stepped(PEER, &Input::SnapshotSent { to: NODE, installed: Some(Index(index)) }, &[]))
    });
    assert_eq!(sent, [None, Some("a snapshot was reported as installed")]);
}
