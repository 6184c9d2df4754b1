//! Tests of the rules of log version 8.

use super::*;

fn upgraded() -> Shard {
    let mut shard = Shard { log_version: LOG_VERSION_QUEUES, ..Shard::default() };
    shard.tick(0);
    shard
}

fn get(key: &'static str) -> [pb::Operation; 1] {
    [op(Action::Get, key)]
}

fn acquire(key: &'static str, lease: u64) -> Kind {
    Kind::Acquire(pb::Acquire { key: key.into(), lease, ..Default::default() })
}

impl Shard {
    fn start_watch(&mut self, prefix: &str) -> pb::Cursor {
        self.step(watch(prefix, 0));
        history_for(&self.state(), prefix.as_bytes(), self.mutants).unwrap().next_event.unwrap()
    }
}

#[test]
fn read_locks_are_shared_once_all_members_are_upgraded() {
    for (mut shard, is_shared) in [(Shard::default(), false), (upgraded(), true)] {
        assert!(shard.prepare(1, false, &get("a")).is_some());
        assert_eq!(shard.prepare(2, false, &get("a")).is_some(), is_shared);
        assert_eq!(shard.prepare(3, false, &[put("a")]), None);
        assert_eq!(shard.mutate(plain_put("a")), locked());
    }
}

fn retry_waits_for_the_first_attempt(mutants: Mutants) -> bool {
    let idempotency = Some(pb::Idempotency { key: "once".into(), ..Default::default() });
    let mut shard = Shard { idempotency, mutants, ..upgraded() };
    shard.prepare(1, true, &get("a")).is_some() && shard.prepare(2, true, &get("a")).is_none()
}

#[test]
fn attempts_with_one_idempotency_key_exclude_each_other() {
    assert!(retry_waits_for_the_first_attempt(Mutants::default()));
}

fn expires_under_overlapping_guards(mutants: Mutants, puts: &[pb::Operation]) -> bool {
    let mut shard = Shard { mutants, ..upgraded() };
    shard.step(Kind::Grant(pb::Grant { lease: 7, ttl_ms: 250 }));
    shard.execute(puts);
    for id in 1..=4 {
        assert!(shard.has("a"));
        shard.prepare(id, false, &get("a"));
        shard.step(Kind::Resolve(decide(id - 1, Decision::Then)));
        shard.tick(100);
    }
    !shard.has("a") && shard.count("tx") == 0
}

#[test]
fn shared_locks_do_not_postpone_expiry() {
    assert!(expires_under_overlapping_guards(
        Mutants::default(),
        &[pb::Operation { ttl_ms: 250, ..put("a") }]
    ));
    assert!(expires_under_overlapping_guards(Mutants::default(), &leased("a")));
}

#[test]
fn overdue_key_survives_if_its_transaction_replaces_it() {
    let mut shard = upgraded();
    shard.execute(&["a", "b"].map(|key| pb::Operation { ttl_ms: 50, ..put(key) }));
    shard.prepare(1, false, &[put("a"), op(Action::Append, "b")]);
    shard.tick(100);
    shard.step(Kind::Resolve(decide(1, Decision::Then)));
    shard.tick(0);
    assert!(shard.has("a") && !shard.has("b"));
}

#[cfg(feature = "mutants")]
#[test]
fn shared_lock_mutants_are_detected() {
    use eraft_base::mutants::MutantId::{LeaseGuardsPostponeExpiry, TxnRetrySharesLocks};
    assert!(!retry_waits_for_the_first_attempt(Mutants::with(TxnRetrySharesLocks)));
    assert!(!expires_under_overlapping_guards(Mutants::with(LeaseGuardsPostponeExpiry), &leased("a")));
}

#[test]
fn lock_goes_to_the_first_live_waiter_in_the_entry_that_frees_it() {
    let mut shard = upgraded();
    for (lease, ttl_ms) in (1..).zip([900, 900, 10, 500, 900, 900]) {
        shard.step(Kind::Grant(pb::Grant { lease, ttl_ms }));
        let tokens = [(); 2].map(|()| shard.step(acquire("a", lease)).token);
        assert_eq!((tokens[0], tokens[0] != 0), (tokens[1], lease == 1));
    }
    assert_eq!(shard.step(acquire("b", 2)).outcome.unwrap().failure(), Failure::LeaseIsWaiting);
    let mut holders = vec![shard.item("a")];
    shard.step(Kind::Revoke(2));
    shard.monotonic_ms += 20;
    shard.step(Kind::Revoke(1));
    holders.push(shard.item("a"));
    shard.tick(500);
    holders.push(shard.item("a"));
    shard.mutate(Operation::Delete(kv::Delete { key: "a".into() }));
    holders.push(shard.item("a"));
    assert_eq!(holders.iter().map(|item| item.lease).collect::<Vec<_>>(), [1, 4, 5, 6]);
    assert!(holders.is_sorted_by(|earlier, later| earlier.created < later.created));
    shard.tick(500);
    assert_eq!(["k/", "td", "tl", "to", "tv", "tw"].map(|prefix| shard.count(prefix)), [0; 6]);
}

#[test]
fn release_continues_behind_a_locked_key_and_returns_to_it() {
    let mut shard = upgraded();
    shard.step(Kind::Track(pb::Track { expired_max: 1, ..Default::default() }));
    shard.step(Kind::Grant(pb::Grant { lease: 7, ttl_ms: 1_000 }));
    ["a", "b"].into_iter().for_each(|key| drop(shard.execute(&leased(key))));
    shard.prepare(1, false, &get("a"));
    shard.step(Kind::Revoke(7));
    let release = Kind::Release(pb::Leases { leases: vec![7] });
    assert!(shard.step(release.clone()).has_more && !shard.has("b"));
    shard.step(Kind::Resolve(decide(1, Decision::Then)));
    assert!((0..5).any(|_| !shard.step(release.clone()).has_more));
    assert_eq!(["k/", "to", "tr"].map(|prefix| shard.count(prefix)), [0; 3]);
}

#[test]
fn distant_deadline_takes_few_ticks_and_is_met_exactly() {
    const DAY_MS: u64 = 24 * 3_600_000;
    let until_tick = |shard: &Shard| {
        ms_until_tick(&shard.state(), pb::Stamp { monotonic_ms: shard.monotonic_ms, ..Default::default() }, 0)
    };
    let (mut shard, mut ticks) = (upgraded(), 0);
    shard.execute(&[pb::Operation { ttl_ms: DAY_MS, ..put("a") }]);
    let mut sooner = shard.clone();
    sooner.execute(&[pb::Operation { ttl_ms: 10_000, ..put("b") }]);
    assert_eq!(until_tick(&sooner), 501);
    while shard.has("a") {
        assert!(until_tick(&shard) <= ((DAY_MS - shard.monotonic_ms) / 50).clamp(500, 300_000) + 1);
        shard.tick(until_tick(&shard));
        ticks += 1;
    }
    assert_eq!(shard.monotonic_ms, DAY_MS + 1);
    assert!(ticks < 700, "{ticks}");
}

#[test]
fn quiet_watch_survives_writes_under_other_prefixes() {
    let mut shard = upgraded();
    shard.step(watch("", 8));
    let [all, quiet, shared] = ["", "a", "b"].map(|prefix| shard.start_watch(prefix));
    shard.execute(&[put("a1"), put("b1")]);
    (0..20).for_each(|_| drop(shard.execute(&[put("c")])));
    assert_eq!([quiet, shared].map(|cursor| shard.events(cursor).events.len()), [1, 1]);
    assert_eq!(shard.events(all).next, None);
}

#[test]
fn cursor_of_log_version_7_stays_valid_and_is_filtered() {
    let mut shard = Shard::default();
    let [old, _] = ["a", "b"].map(|prefix| shard.start_watch(prefix));
    shard.execute(&[put("a1"), put("b1")]);
    shard.log_version = LOG_VERSION_QUEUES;
    let new = shard.start_watch("a");
    shard.execute(&[put("a2")]);
    assert_eq!([old, new].map(|cursor| shard.events(cursor).events.len()), [3, 1]);
    let history = history_at(&shard.map, &shard.state(), old, shard.mutants).unwrap().unwrap();
    let filtered = events_in(&shard.map, &shard.state(), &history, old.number, b"b", shard.mutants).unwrap();
    assert_eq!((filtered.events.len(), filtered.next), (1, history.next_event));
}

#[test]
fn untracked_history_rejects_its_cursors_after_it_is_tracked_again() {
    for (slot, events_max) in [(0, 2), (1, 8)] {
        let mut shard = upgraded();
        shard.step(Kind::Track(pb::Track { events_max, ..Default::default() }));
        let first = shard.start_watch("a");
        shard.execute(&[put("a1")]);
        let last = shard.start_watch("a");
        assert!(!shard.step(Kind::Untrack(slot)).has_more);
        shard.execute(&[put("a2")]);
        assert_eq!(shard.count("te"), 0);
        shard.start_watch("a");
        assert_eq!([first, last].map(|cursor| shard.events(cursor).next), [None, None]);
    }
}
