//! Wherever the checker ignores input or gives up, a real anomaly next to it must still be a violation.

use crate::cli::{command, stderr, stdout};

const HEADER: &str = r#"{"format":"eraft-history","version":1,"model":"kv"}"#;

const PUT: &str = r#"{"process":1,"type":"invoke","f":"put","key":"a","value":"1"}
{"process":1,"type":"ok"}"#;

/// A read that returns `VALUE`.
const GET: &str = r#"{"process":2,"type":"invoke","f":"get","key":"a"}
{"process":2,"type":"ok","value":VALUE}"#;

/// Checks the exit code for `lines` with each of two replacements for `VALUE`: the first gives `excused`, and the second is an
/// anomaly.
#[track_caller]
fn assert_excused_until(args: &[&str], lines: &[&str], values: [&str; 2], excused: i32) {
    for (value, code) in values.into_iter().zip([excused, 1]) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lines.join("\n").replace("VALUE", value) + "\n").unwrap();
        let output = command().args(args).arg(file.path()).output().unwrap();
        assert_eq!(
            output.status.code(),
            Some(code),
            "{args:?}, {value}: {}{}",
            stdout(&output),
            stderr(&output)
        );
    }
}

#[test]
fn unknown_outcome_excuses_only_its_own_effect() {
    let pending = r#"{"process":3,"type":"invoke","f":"put","key":"a","value":"2"}"#;
    let info = r#"{"process":3,"type":"info"}"#;
    let saw_it = GET.replace("VALUE", "\"2\"");
    for args in [&[][..], &["--follow"]] {
        assert_excused_until(args, &[HEADER, PUT, pending, GET], ["\"2\"", "null"], 0);
        assert_excused_until(args, &[HEADER, PUT, pending, info, GET], ["\"1\"", "null"], 0);
        assert_excused_until(args, &[HEADER, PUT, pending, info, &saw_it, GET], ["\"2\"", "\"1\""], 0);
        assert_excused_until(args, &[HEADER, PUT, GET, pending, info], ["\"1\"", "\"2\""], 0);
    }
}

#[test]
fn ignored_lines_hide_no_stale_read() {
    let note = r#"{"type":"note","process":2,"text":"node 1 crashes"}"#;
    assert_excused_until(&[], &[HEADER, PUT, "", note, GET], ["\"1\"", "null"], 0);
    let edn = [
        "{:type :invoke, :process 1, :f :write, :value 1} {:type :ok, :process 1, :f :write, :value 1, :node \"n1\"}",
        "; a comment",
        "#_{:type :invoke, :process 3, :f :write, :value 2} {:type :info, :process :nemesis, :f :write, :value 2}",
        "{:type :invoke, :process 2, :f :read, :value 1} {:type :ok, :process 2, :f :read, :value VALUE}",
    ];
    assert_excused_until(&[], &edn, ["1", "2"], 0);
    let log = [
        "lein test some.system-test",
        "INFO  jepsen.util - 1\t:invoke\t:write\t1\nINFO  jepsen.util - 1\t:ok\t:write\t1",
        "INFO  jepsen.util - :nemesis\t:info\t:start\tnil\nINFO  jepsen.core - Worker 0 done",
        "INFO  jepsen.util - 2\t:invoke\t:read\tnil\nINFO  jepsen.util - 2\t:ok\t:read\tVALUE",
    ];
    assert_excused_until(&[], &log, ["1", "nil"], 0);
}

#[test]
fn index_hint_excuses_no_stale_read() {
    let put = PUT.replace(r#""ok""#, r#""ok","index":2"#);
    let earlier_get = GET.replace(r#""ok""#, r#""ok","index":1"#);
    assert_excused_until(&[], &[HEADER, &put, &earlier_get], ["\"1\"", "null"], 0);
}

#[test]
fn undecided_partition_hides_no_violation_in_another() {
    let many: Vec<String> = (0..200).map(|_| PUT.replace("\"a\"", "\"A\"")).collect();
    let concurrent = (10..30).map(|process| {
        format!(
            r#"{{"process":{process},"type":"invoke","f":"cas","key":"A","expected":"1","value":"{}"}}"#,
            process % 3
        )
    });
    let concurrent = concurrent.collect::<Vec<_>>().join("\n");
    let read = GET.replace("\"a\"", "\"A\"").replace("VALUE", "\"2\"");
    let lines = [HEADER, &concurrent, &many.join("\n"), &read, PUT, GET];
    assert_excused_until(&["--steps", "20"], &lines, ["\"1\"", "null"], 5);
    assert_excused_until(&["--steps", "20", "--follow"], &lines, ["\"1\"", "null"], 5);
    assert_excused_until(&["--steps", "20", "--verdict-only"], &lines, ["\"1\"", "null"], 5);
}

#[test]
fn malformed_input_hides_no_violation_elsewhere() {
    assert_excused_until(&["absent"], &[HEADER, PUT, GET], ["\"1\"", "null"], 2);
    assert_excused_until(&["--follow"], &[HEADER, PUT, GET, "{\"process\":"], ["\"1\"", "null"], 2);
}

#[test]
fn unproved_model_hides_no_anomaly_of_the_graph() {
    // Completions have no real-time order, so strict serializability stays unproved.
    let lines = [
        "{:type :ok, :value [[:append 1 7] [:append 2 7]]}",
        "{:type :ok, :value [[:r 1 [7]] [:r 2 VALUE]]}",
    ];
    assert_excused_until(&["--allow-unproved"], &lines, ["[7]", "[]"], 0);
    assert_excused_until(&[], &lines, ["[7]", "[]"], 5);
}

#[test]
fn allowed_anomaly_hides_no_forbidden_one() {
    let lines = [
        "{:type :ok, :value [[:r 1 []] [:append 2 7]]} {:type :ok, :value [[:r 2 []] [:append 1 7]]}",
        "{:type :ok, :value [[:append 3 7] [:append 4 7]]} {:type :ok, :value [[:r 3 [7]] [:r 4 VALUE]]}",
    ];
    assert_excused_until(&["--consistency", "snapshot-isolation"], &lines, ["[7]", "[]"], 0);
}

#[test]
fn unknown_transaction_is_checked_once_it_was_read() {
    let lines = [
        "{:type :invoke, :process 0, :value [[:append 1 7] [:append 2 7]]} {:type :info, :process 0, :value :timeout}",
        "{:type :invoke, :process 1, :value [[:r 1] [:r 2]]} {:type :ok, :process 1, :value [[:r 1 [7]] [:r 2 VALUE]]}",
    ];
    assert_excused_until(&[], &lines, ["[7]", "[]"], 0);
}

#[test]
fn untimed_info_event_hides_no_stale_read_from_order_by_time() {
    let lines = [
        HEADER,
        r#"{"process":2,"type":"invoke","f":"put","key":"a","value":"2","time":3}"#,
        r#"{"process":2,"type":"info"}"#,
        r#"{"process":2,"type":"invoke","f":"get","key":"a","time":4}"#,
        r#"{"process":2,"type":"ok","value":VALUE,"time":5}"#,
        r#"{"process":1,"type":"invoke","f":"put","key":"a","value":"1","time":1}"#,
        r#"{"process":1,"type":"ok","time":2}"#,
    ];
    assert_excused_until(&["--order-by-time"], &lines, ["\"2\"", "null"], 0);
}
