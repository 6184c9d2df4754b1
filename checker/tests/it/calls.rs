//! Tests of the histories that eraft's clients record, whose header has `calls`.

use std::time::Duration;

use eraft_checker::Verdict::{Linearizable, Undecided, Violation};
use eraft_checker::internal::merge::Merge;
use eraft_checker::{Format, Options, Report, Source, Verdict, read_history};
use serde_json::{Value as Json, json};

use crate::header::report_in_every_mode;

pub const HEADER: &str = r#"{"format":"eraft-history","version":1,"model":"kv","calls":true}"#;

const MILLISECOND: u64 = 1_000_000;

/// Events with their times in milliseconds. Each call has its own process.
#[derive(Clone, Default)]
struct Log(Vec<(u64, Json)>);

impl Log {
    /// Starts with a read that finds each of `keys` missing.
    fn of(keys: &[&str]) -> Log {
        keys.iter().fold(Log::default(), |log, key| log.get(0, key, Json::Null))
    }

    /// Adds a call. If `result` is null, it stays pending.
    fn call(mut self, [invoked, returned]: [u64; 2], mut request: Json, mut result: Json) -> Log {
        let process = self.0.len();
        (request["process"], request["type"]) = (process.into(), "invoke".into());
        self.0.push((invoked, request));
        if !result.is_null() {
            result["process"] = process.into();
            result["type"] = if result["code"].is_null() { "ok" } else { "fail" }.into();
            self.0.push((returned, result));
        }
        self
    }

    fn transact(self, time: u64, mut request: Json, succeeded: bool, results: Json) -> Log {
        request["f"] = "transact".into();
        self.call([time, time + 1], request, json!({"succeeded": succeeded, "results": results}))
    }

    /// `found` is null, a value or an item.
    fn get(self, time: u64, key: &str, found: Json) -> Log {
        let item = if found.is_string() { json!({"value": found}) } else { found };
        self.transact(time, json!({"then": [{"op": "get", "key": key}]}), true, json!([item]))
    }

    /// Executes `step` on the key "k".
    fn write(self, time: u64, mut step: Json, idempotency_key: Option<&str>, version: u64) -> Log {
        step["key"] = "k".into();
        let request = json!({"then": [step], "idempotency_key": idempotency_key});
        self.transact(time, request, true, json!([{"version": version}]))
    }

    fn grant(self, time: u64, lease: &str, ttl_ms: u64) -> Log {
        self.call([time, time + 1], json!({"f": "grant"}), json!({"lease": lease, "ttl_ms": ttl_ms}))
    }

    fn renew(self, time: u64, lease: &str, result: Json) -> Log {
        self.call([time, time + 1], json!({"f": "renew", "lease": lease}), result)
    }

    fn revoke(self, time: u64, lease: &str) -> Log {
        self.call([time, time + 1], json!({"f": "revoke", "lease": lease}), json!({}))
    }

    /// Locks "k" with the lease's name as the value. With the token 0, the call stays pending.
    fn lock(self, times: [u64; 2], lease: &str, token: u64) -> Log {
        let result = if token == 0 { Json::Null } else { json!({"token": token}) };
        self.call(times, json!({"f": "lock", "key": "k", "value": lease, "lease": lease}), result)
    }

    fn text(&self) -> String {
        let mut events = self.0.clone();
        events.sort_by_key(|(time, _)| *time);
        events.into_iter().fold(HEADER.to_owned(), |text, (time, mut event)| {
            event["time"] = (time * MILLISECOND).into();
            format!("{text}\n{event}")
        })
    }

    #[track_caller]
    fn expect(&self, verdict: Verdict) -> Report {
        expect(&self.text(), verdict)
    }
}

/// Also checks that a violation survives its minimization.
#[track_caller]
fn expect(text: &str, verdict: Verdict) -> Report {
    let report = report_in_every_mode(text);
    assert_eq!(report.verdict, verdict, "{text}{}", report.explanation());
    let history = read_history(text.as_bytes(), Format::Auto, None).unwrap();
    assert!(history.picture(&report, "calls", &Options::default()).contains("calls"));
    if verdict == Violation {
        let mut small = Vec::new();
        history.minimize(&Options::default()).unwrap().write(&mut small).unwrap();
        let small = String::from_utf8(small).unwrap();
        assert_eq!(report_in_every_mode(&small).verdict, Violation, "{small}");
    }
    report
}

pub fn merged(logs: &[String], clock_error_ms: u64) -> Report {
    let mut merge = Merge::new(Source::default(), Duration::from_millis(clock_error_ms));
    for (number, log) in logs.iter().enumerate() {
        merge.add(&number.to_string(), &mut log.as_bytes()).unwrap();
    }
    merge.finish(false).unwrap().check(&Options::default()).unwrap()
}

#[track_caller]
fn assert_explains(report: &Report, part: &str) {
    assert!(report.explanation().contains(part), "{}", report.explanation());
}

fn put(value: &str) -> Json {
    json!({"op": "put", "value": value})
}

fn append(value: &str) -> Json {
    json!({"op": "append", "value": value})
}

fn put_for(ttl_ms: u64) -> Json {
    json!({"op": "put", "value": "v", "ttl_ms": ttl_ms})
}

/// Adds each kind of call that succeeds only if the lease "a" is alive. The call starts at `time`.
fn uses_of_lease(log: &Log, time: u64) -> [Log; 3] {
    let log = || log.clone().get(0, "other", Json::Null);
    let put = json!({"then": [{"op": "put", "key": "other", "value": "v", "lease": "a"}]});
    let lock = json!({"f": "lock", "key": "other", "value": "v", "lease": "a"});
    [
        log().renew(time, "a", json!({"lease": "a", "ttl_ms": 10_000})),
        log().transact(time, put, true, json!([])),
        log().call([time, time + 1], lock, json!({"token": 50})),
    ]
}

/// The lease "a" holds the lock with the token 10 until at least 9 s. The lease "b" lasts a minute.
fn held() -> Log {
    Log::of(&["k"]).grant(0, "a", 10_000).grant(0, "b", 60_000).lock([10, 11], "a", 10)
}

#[test]
fn lock_has_one_holder_until_its_lease_is_revoked_or_may_have_expired() {
    let report = held().lock([20, 8_999], "b", 11).expect(Violation);
    assert_explains(&report, r#"lock "k" "a" (lease a, valid until 9.000 s) -> token 10"#);
    held().lock([20, 9_000], "b", 11).expect(Linearizable);
    held().revoke(30, "a").lock([20, 31], "b", 11).expect(Linearizable);
    held().revoke(30, "a").lock([20, 29], "b", 11).expect(Violation);
}

#[test]
fn only_an_acknowledged_renewal_extends_a_lease() {
    let taken_over = held().lock([20, 12_000], "b", 11);
    taken_over.clone().renew(5_000, "a", json!({"lease": "a", "ttl_ms": 10_000})).expect(Violation);
    taken_over.clone().renew(5_000, "a", Json::Null).expect(Linearizable);
    // The holder is paused, and reads the reply much later.
    let renewal = json!({"f": "renew", "lease": "a"});
    taken_over.call([2_000, 20_000], renewal, json!({"lease": "a", "ttl_ms": 10_000})).expect(Linearizable);
}

#[test]
fn lease_must_not_be_reported_as_ended_before_its_deadline() {
    let ended = || json!({"code": "lease_not_found"});
    assert_explains(&held().renew(100, "a", ended()).expect(Violation), "the lease has ended");
    held().renew(9_500, "a", ended()).renew(100, "unknown", ended()).expect(Linearizable);
}

#[test]
fn rejected_revocation_is_not_shown_as_a_renewal() {
    let log = held().call([20, 21], json!({"f": "revoke", "lease": "a"}), json!({"code": "lease_not_found"}));
    let history = read_history(log.text().as_bytes(), Format::Auto, None).unwrap();
    let intervals = history.intervals(&log.expect(Linearizable), &Options::default());
    assert!(intervals.iter().any(|interval| interval.text.starts_with("revoke (lease a")), "{intervals:?}");
}

#[test]
fn fencing_tokens_must_rise() {
    for (token, verdict) in [(9, Violation), (10, Violation), (11, Linearizable)] {
        held().revoke(20, "a").lock([30, 31], "b", token).expect(verdict);
        let overwritten = held().write(20, put("x"), None, 0).write(22, json!({"op": "delete"}), None, 0);
        overwritten.lock([30, 31], "b", token + u64::from(verdict == Linearizable)).expect(verdict);
    }
}

#[test]
fn waiter_without_a_result_may_hold_the_lock_but_excuses_no_second_holder() {
    let waiting = held().grant(0, "c", 1_000).lock([15, 0], "c", 0);
    waiting.clone().revoke(20, "a").get(30, "k", json!("c")).lock([40, 950], "b", 12).expect(Linearizable);
    waiting.clone().revoke(20, "a").get(30, "k", json!("c")).lock([40, 50], "b", 12).expect(Violation);
    waiting.lock([20, 2_000], "b", 12).expect(Violation);
}

#[test]
fn deleting_a_locks_key_raises_no_alarm() {
    let delete = || json!({"op": "delete"});
    // The second deletion hits the waiter before it has learned of its turn, so its call creates the key twice.
    let deleted = held().write(20, delete(), None, 0).get(25, "k", json!("b")).write(30, delete(), None, 0);
    deleted.clone().get(35, "k", Json::Null).lock([15, 40], "b", 13).expect(Linearizable);
    deleted.lock([15, 40], "b", 13).get(45, "k", json!("b")).get(50, "k", Json::Null).expect(Violation);
}

#[test]
fn guard_of_a_former_holder_must_fail() {
    let guarded = |token: u64| json!({"compare": [{"key": "k", "created": token}], "then": [{"op": "put", "key": "plan", "value": "x"}]});
    let log = held().get(0, "plan", Json::Null).revoke(20, "a").lock([30, 31], "b", 11);
    for (token, succeeded, verdict) in
        [(10, true, Violation), (10, false, Linearizable), (11, true, Linearizable), (11, false, Violation)]
    {
        log.clone().transact(40, guarded(token), succeeded, json!([])).expect(verdict);
    }
}

#[test]
fn evidence_for_two_holders_leaves_out_the_earlier_ones() {
    [12, 100].into_iter().for_each(assert_two_holders_after);
}

fn assert_two_holders_after(turns: u64) {
    let mut log = Log::of(&["k"]);
    for turn in 1..=turns {
        let lease = format!("l{turn}");
        log = log.grant(10 * turn, &lease, 60_000).lock([10 * turn + 2, 10 * turn + 3], &lease, turn);
        if turn != turns - 1 {
            log = log.revoke(10 * turn + 5, &lease);
        }
    }
    let report = read_history(log.text().as_bytes(), Format::Auto, None).unwrap().check(&Options::default());
    assert_eq!(report.core.len(), 2, "{}", report.explanation());
    assert_explains(&report, &format!("-> token {} ", turns - 1));
}

#[test]
fn value_must_last_for_its_time_to_live() {
    let written = Log::of(&["k"]).write(1_000, put_for(10_000), None, 5);
    written.clone().get(9_900, "k", Json::Null).expect(Violation);
    written.clone().get(10_000, "k", Json::Null).expect(Linearizable);
    written.clone().get(99_000, "k", json!("v")).expect(Linearizable);
    for step in [append("w"), json!({"op": "put", "value": "vw", "keep_ttl": true})] {
        let extended = written.clone().write(2_000, step, None, 0).get(2_100, "k", json!("vw"));
        extended.clone().get(3_000, "k", Json::Null).expect(Violation);
        extended.get(10_000, "k", Json::Null).expect(Linearizable);
    }
    written.clone().write(2_000, append("w"), None, 0).get(2_100, "k", json!("w")).expect(Violation);
    written.clone().write(10_000, append("w"), None, 0).get(10_100, "k", json!("w")).expect(Linearizable);
    written.write(2_000, put("w"), None, 0).get(99_000, "k", Json::Null).expect(Violation);
}

#[test]
fn value_from_before_the_recording_keeps_only_its_known_deadline() {
    for (item, verdict) in [
        (json!({"value": "v", "version": 3, "ttl_ms": 60_000}), Violation),
        (json!({"value": "v", "version": 3, "ttl_ms": 2_000}), Linearizable),
        (json!({"value": "v", "version": 3, "lease": "earlier"}), Linearizable),
        (json!({"value": "v", "version": 3}), Violation),
    ] {
        Log::default().get(0, "k", item).get(100, "k", Json::Null).expect(verdict);
    }
}

#[test]
fn expiry_without_a_known_deadline_is_undecided() {
    let leased = Log::of(&["k"]).write(10, json!({"op": "put", "value": "v", "lease": "a"}), None, 5);
    leased.clone().get(20, "k", json!("v")).expect(Linearizable);
    leased.clone().revoke(15, "a").get(20, "k", Json::Null).expect(Linearizable);
    assert_explains(&leased.clone().get(20, "k", Json::Null).expect(Undecided), "no grant or renewal");
    leased.get(20, "k", Json::Null).get(30, "k", json!("v")).expect(Violation);

    let text = Log::of(&["k"]).write(5_000, put_for(1_000), None, 5).get(5_100, "k", Json::Null).text();
    expect(&text, Violation);
    assert_explains(&expect(&text.replace(":510", ":310"), Undecided), "clock was set back");
    assert_explains(
        &expect(&text.replace(r#""time":5101000000,"#, ""), Undecided),
        "not all events have times",
    );
}

#[test]
fn idempotency_key_has_one_effect() {
    let repeated = Log::of(&["k"]).write(10, append("x"), Some("i"), 0).write(20, append("x"), Some("i"), 0);
    repeated.clone().get(30, "k", json!("x")).expect(Linearizable);
    repeated.get(30, "k", json!("xx")).expect(Violation);

    let overwritten = Log::of(&["k"]).write(10, put("1"), Some("i"), 5).write(20, put("2"), None, 0);
    overwritten.clone().write(30, put("1"), Some("i"), 5).get(40, "k", json!("2")).expect(Linearizable);
    overwritten.clone().write(30, put("1"), Some("i"), 5).get(40, "k", json!("1")).expect(Violation);
    assert_explains(&overwritten.write(30, put("1"), Some("i"), 7).expect(Violation), "unlike the result");

    let request = json!({"f": "transact", "then": [{"op": "append", "key": "k", "value": "x"}], "idempotency_key": "i"});
    let crashed = Log::of(&["k"]).call([10, 0], request, Json::Null).get(20, "k", json!("x"));
    let resumed = crashed.write(30, append("x"), Some("i"), 0);
    resumed.clone().get(40, "k", json!("x")).expect(Linearizable);
    resumed.get(40, "k", json!("xx")).expect(Violation);
}

#[test]
fn lost_write_with_an_idempotency_key_never_passes() {
    let lost = Log::of(&["k"]).write(10, put("paid"), Some("i"), 5).get(20, "k", Json::Null);
    assert_explains(&lost.expect(Undecided), r#"add "fresh_idempotency_keys":true"#);
    expect(&lost.text().replacen('}', r#","fresh_idempotency_keys":true}"#, 1), Violation);
    expect(
        &lost.text().replace(r#""idempotency_key":"i""#, r#""idempotency_key":"i","fresh":true"#),
        Violation,
    );
    // The version shows whether the write was executed before the recording.
    for (version, verdict) in [(5, Violation), (3, Linearizable), (2, Linearizable), (0, Undecided)] {
        let log = Log::default().get(0, "k", json!({"value": "old", "version": 3}));
        log.write(10, put("paid"), Some("i"), version).get(20, "k", json!("old")).expect(verdict);
    }
}

#[test]
fn write_after_a_first_read_without_a_version_is_not_taken_for_a_replay() {
    let written = Log::default().get(0, "k", json!("old")).write(10, put("new"), Some("i"), 5);
    written.clone().get(20, "k", json!({"value": "new", "version": 5})).expect(Linearizable);
    written.clone().get(20, "k", json!({"value": "old", "version": 5})).expect(Linearizable);
    written.get(20, "k", json!({"value": "old", "version": 3})).expect(Violation);
}

#[test]
fn idempotency_key_may_be_forgotten_after_ten_minutes() {
    let late = Log::of(&["k"]).write(10, append("x"), Some("i"), 0).write(700_000, append("x"), Some("i"), 0);
    late.clone().get(700_010, "k", json!("xx")).expect(Linearizable);
    assert_explains(&late.get(700_010, "k", json!("x")).expect(Undecided), "more than 9 minutes");
}

#[test]
fn transaction_is_atomic() {
    let both = |op: &str| json!({"then": [{"op": op, "key": "a", "value": "1"}, {"op": op, "key": "b", "value": "1"}]});
    let mut write = both("put");
    write["f"] = "transact".into();
    for result in [json!({"succeeded": true}), Json::Null] {
        let log = Log::of(&["a", "b"]).call([10, 100], write.clone(), result);
        log.clone().get(20, "a", Json::Null).get(30, "b", json!("1")).expect(Linearizable);
        log.clone().get(20, "a", json!("1")).get(30, "b", Json::Null).expect(Violation);
        let report = log.transact(20, both("get"), true, json!([{"value": "1"}, null])).expect(Violation);
        assert_eq!(report.partition.unwrap(), r#""a" and 1 other key"#);
    }
}

#[test]
fn comparison_of_versions_allows_one_winner() {
    let swap = |value: &str| json!({"compare": [{"key": "k", "version": 3}], "then": [{"op": "put", "key": "k", "value": value}]});
    let read = Log::default().get(0, "k", json!({"value": "old", "version": 3}));
    let won = read.clone().transact(10, swap("1"), true, json!([{"version": 4}]));
    won.clone().transact(10, swap("2"), false, json!([])).expect(Linearizable);
    won.transact(10, swap("2"), true, json!([{"version": 5}])).expect(Violation);
    read.clone().transact(10, swap("1"), false, json!([])).expect(Violation);
    read.write(5, put("new"), None, 0)
        .transact(10, swap("1"), true, json!([{"version": 5}]))
        .expect(Violation);
}

#[test]
fn clock_error_within_the_allowance_raises_no_alarm() {
    // The second log's clock is 100 ms slow.
    let writer = Log::default().get(1_000, "k", Json::Null).write(1_002, put_for(1_000), None, 5).text();
    let reader = |missing_at| {
        Log::default()
            .get(905, "k", json!({"value": "v", "version": 5}))
            .get(missing_at, "k", Json::Null)
            .text()
    };
    assert_eq!(merged(&[writer.clone(), reader(1_850)], 250).verdict, Linearizable);
    assert_eq!(merged(&[writer.clone(), reader(1_850)], 0).verdict, Violation);
    assert_eq!(merged(&[writer, reader(1_500)], 250).verdict, Violation);

    let holder = held().revoke(1_000, "a").text();
    let rival =
        |acquired_at| Log::default().get(500, "k", json!("a")).lock([510, acquired_at], "b", 11).text();
    assert_eq!(merged(&[holder.clone(), rival(902)], 250).verdict, Linearizable);
    assert_eq!(merged(&[holder, rival(700)], 250).verdict, Violation);
}

#[test]
fn failed_call_may_precede_all_other_calls() {
    let request = json!({"f": "transact", "then": [{"op": "put", "key": "k", "value": "v", "ttl_ms": 5}]});
    let failed = Log::default().call([0, 1], request, json!({"code": "overloaded"}));
    failed.get(10, "k", Json::Null).expect(Linearizable);
}

#[test]
fn doubt_about_another_key_excuses_no_violation_of_the_process_order() {
    let mut log = Log::of(&["k"])
        .get(2, "a", Json::Null)
        .write(10, json!({"op": "put", "value": "v", "lease": "unrecorded"}), None, 5)
        .transact(1_000, json!({"then": [{"op": "put", "key": "a", "value": "1"}]}), true, json!([]))
        .get(1_002, "a", Json::Null);
    assert_eq!(merged(&[log.text()], 250).verdict, Linearizable);
    log.0.iter_mut().for_each(|(_, event)| event["process"] = 0.into());
    assert_eq!(merged(&[log.text()], 250).verdict, Violation);
}

#[test]
fn command_exits_with_0_only_if_a_result_follows_a_write() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("calls.jsonl");
    let written = || Log::of(&["k"]).write(10, put("v"), None, 0);
    let attempted = |before: Json, result: Json, after: Json| {
        let request = json!({"f": "transact", "then": [{"op": "put", "key": "k", "value": "v"}]});
        Log::default().get(0, "k", before).call([10, 11], request, result).get(20, "k", after)
    };
    for (log, code) in [
        (held(), 5),
        (held().get(20, "k", json!("a")), 0),
        (held().revoke(20, "a").lock([30, 31], "b", 11), 0),
        (Log::of(&["k"]).get(10, "k", Json::Null), 5),
        (Log::default().get(0, "k", json!("old")).get(10, "k", json!("old")), 5),
        (written().get(20, "k", json!("v")), 0),
        (written(), 5),
        (attempted(Json::Null, json!({"code": "overloaded"}), Json::Null), 5),
        (attempted(json!("old"), json!({"code": "overloaded"}), json!("old")), 5),
        (attempted(json!("old"), Json::Null, json!("old")), 5),
        (attempted(json!("old"), Json::Null, json!("v")), 0),
    ] {
        std::fs::write(&file, log.text() + "\n").unwrap();
        for options in [&[][..], &["--follow"], &["--order-by-time"]] {
            let output = crate::cli::command().args(options).arg(&file).output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{options:?} {output:?}");
        }
    }
}

#[test]
fn lease_stays_ended_after_an_acknowledged_revocation() {
    let revoked =
        |returned, result| held().call([20, returned], json!({"f": "revoke", "lease": "a"}), result);
    for log in uses_of_lease(&revoked(21, json!({})), 30) {
        assert_explains(&log.expect(Violation), "lease a was alive again");
        assert_eq!(merged(&[log.text()], 5).verdict, Violation);
        assert_eq!(merged(&[log.text()], 9).verdict, Linearizable);
    }
    for earlier in [revoked(40, json!({})), revoked(0, Json::Null)] {
        uses_of_lease(&earlier, 30).iter().for_each(|log| _ = log.expect(Linearizable));
    }
}

#[test]
fn revoked_lease_may_appear_in_a_repeated_call_or_an_unused_branch() {
    let leased = || json!({"op": "put", "key": "k", "value": "v", "lease": "a"});
    let revoked = held().write(15, leased(), Some("i"), 12).revoke(20, "a");
    revoked.clone().write(30, leased(), Some("i"), 12).expect(Linearizable);
    let unused = json!({"compare": [{"key": "k", "exists": true}], "then": [leased()]});
    revoked.transact(30, unused, false, json!([])).expect(Linearizable);
}

#[test]
fn revocation_excuses_no_second_holder_while_the_lease_is_proved_alive() {
    for result in [Json::Null, json!({})] {
        let revoking = held().call([20, 100], json!({"f": "revoke", "lease": "a"}), result);
        let taken_over = revoking.lock([30, 40], "b", 11);
        taken_over.clone().renew(50, "a", Json::Null).expect(Linearizable);
        uses_of_lease(&taken_over, 35).iter().for_each(|log| _ = log.expect(Linearizable));
        for log in uses_of_lease(&taken_over, 50) {
            log.expect(Violation);
            assert_eq!(merged(&[log.text()], 10).verdict, Linearizable);
        }
    }
}

#[test]
fn versions_must_rise_across_writes_that_return_none() {
    let item = |value: &str, version: u64| json!({"value": value, "version": version});
    let seen = Log::of(&["k"]).write(10, put("1"), None, 0).get(20, "k", item("1", 50));
    assert_explains(&seen.clone().get(30, "k", item("1", 40)).expect(Violation), "fell from 50 to 40");
    seen.clone().get(30, "k", item("1", 50)).expect(Linearizable);
    for (step, value) in [(put("2"), "2"), (put("1"), "1"), (append("2"), "12")] {
        let written = seen.clone().write(30, step, None, 0);
        for (version, verdict) in [(40, Violation), (50, Violation), (51, Linearizable)] {
            written.clone().get(40, "k", item(value, version)).expect(verdict);
            written.clone().write(40, put("3"), None, version + 1).expect(verdict);
            let compare = json!({"compare": [{"key": "k", "version": version}]});
            written.clone().transact(40, compare, true, json!([])).expect(verdict);
        }
        // A concurrent read may precede the write, and so may a read within the clock error.
        written.clone().get(30, "k", item("1", 50)).expect(Linearizable);
        assert_eq!(merged(&[written.get(35, "k", item("1", 50)).text()], 5).verdict, Linearizable);
    }
}

#[test]
fn lease_ids_are_compared_as_numbers() {
    for (spelling, verdict) in [("A", Linearizable), ("000a", Linearizable), ("a0", Violation)] {
        held().revoke(20, spelling).get(30, "k", Json::Null).expect(verdict);
    }
    let leased =
        Log::of(&["k"]).grant(0, "0A", 10_000).write(10, json!({"op": "put", "lease": "A"}), None, 5);
    leased.get(20, "k", Json::Null).expect(Violation);
}

#[test]
fn plain_write_does_not_repeat_the_equivalent_transaction() {
    let request = |plain| json!({"then": [{"op": "append", "key": "k", "value": "x"}], "idempotency_key": "i", "plain": plain});
    for (is_plain, right) in [(false, "xx"), (true, "x")] {
        let log = Log::of(&["k"]).transact(10, request(true), true, json!([])).transact(
            20,
            request(is_plain),
            true,
            json!([]),
        );
        log.clone().get(30, "k", json!(right)).expect(Linearizable);
        log.get(30, "k", json!(format!("{right}x"))).expect(Violation);
    }
}

#[test]
fn evidence_names_the_broken_promise() {
    assert_explains(&held().lock([20, 30], "b", 11).expect(Violation), r#"lock "k" has two holders"#);
    let report = held().revoke(20, "a").lock([30, 31], "b", 9).expect(Violation);
    assert_explains(&report, r#"the fencing token of "k" fell from 10 to 9"#);
    // These calls overlap, so the tokens say that "b" came first. It has never released the lock.
    let report = held().revoke(20, "a").lock([5, 31], "b", 9).expect(Violation);
    assert_explains(&report, "two holders, with the fencing tokens 9 and 10");
    assert_explains(&report, r#"lock "k" "b" (lease b, valid until 54.000 s) -> token 9"#);
    let released = held().revoke(20, "a").lock([30, 31], "b", 11);
    let report = released.renew(40, "a", json!({"lease": "a", "ttl_ms": 10_000})).expect(Violation);
    assert_explains(&report, "lease a was alive again after its revocation");
    let repeated = Log::of(&["k"]).write(10, append("x"), Some("i"), 0).write(20, append("x"), Some("i"), 0);
    let report = repeated.clone().get(30, "k", json!("xx")).expect(Violation);
    assert_explains(&report, r#"sent 2 times with the idempotency key "i""#);
    assert!(report.core.iter().any(|it| it.operation.starts_with("append")), "{}", report.explanation());
    assert!(!repeated.get(30, "k", json!("y")).expect(Violation).explanation().contains("twice"));
}

#[test]
fn calls_and_deadlines_count_from_the_same_start() {
    let granted =
        Log::default().grant(5_000, "a", 10_000).get(6_000, "k", Json::Null).lock([6_010, 6_011], "a", 10);
    let report = granted.get(7_000, "k", Json::Null).expect(Violation);
    assert_explains(&report, "valid until 9.000 s");
    assert_explains(&report, "2000.000-2001.000 ms");
}

#[test]
fn empty_log_is_undecided_when_ordered_by_time() {
    let directory = tempfile::tempdir().unwrap();
    let read = |found| Log::of(&["k"]).write(10, put("v"), None, 0).get(20, "k", found).text();
    for (name, text) in [("empty", String::new()), ("good", read(json!("v"))), ("bad", read(Json::Null))] {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    for (arguments, code) in
        [("empty", 5), ("empty good", 5), ("empty bad", 1), ("empty good --allow-empty", 0)]
    {
        let mut command = crate::cli::command();
        let output = command
            .current_dir(&directory)
            .arg("--order-by-time")
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments} {output:?}");
    }
}

#[test]
fn malformed_calls_are_rejected() {
    let text = held().get(20, "k", json!("a")).text();
    for (right, wrong, message) in [
        (r#""token":10"#, r#""tocen":10"#, "unknown field `tocen`"),
        (r#""f":"lock""#, r#""f":"lock","ttl":1"#, "unknown field `ttl`"),
        (r#""token":10"#, r#""succeeded":true"#, "the result of a lock"),
        (r#"[{"value":"a"}]"#, "[]", "one element for each operation"),
        (r#"{"value":"a"}"#, "{}", r#"requires a "value""#),
        (r#""f":"lock","key":"k""#, r#""f":"lock","key":"unread""#, "initial value is unknown"),
        (r#""calls":true"#, r#""calls":true,"expiry":true"#, r#""calls" is allowed only"#),
    ] {
        let error = read_history(text.replace(right, wrong).as_bytes(), Format::Auto, None).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    }
}
