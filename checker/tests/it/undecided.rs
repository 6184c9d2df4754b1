//! `eraft-check` exits with 0 only if everything was checked and held. Each test has inputs that must not pass, and similar ones
//! that must keep their verdict.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Stdio;

use eraft_checker::Recorder;
use eraft_checker::models::register::{Register, RegisterOp, RegisterRet};
use serde_json::{Value, json};

use crate::cli::{command, stderr, stdout};
use crate::order_by_time::{HEADER, LISTS, Logs, assert_has, operation, read, transaction, write};

/// A date in nanoseconds since 1970.
const NOW: u64 = 1_799_431_234_000_000_000;
const SECOND: u64 = 1_000_000_000;

/// The ways to check the file `a` in the order of its lines.
const MODES: [&str; 5] = ["a", "-", "--follow a", "--follow -", "--verdict-only a"];

/// Expands operations such as `add 1 ok; read nil ok #{1}` to EDN. The result defaults to the argument.
fn edn(short: &str) -> String {
    let expand = |(process, operation): (usize, &str)| {
        let words: Vec<&str> = operation.split_whitespace().collect();
        let event = |kind, value| {
            format!("{{:process {process}, :type :{kind}, :f :{}, :value {value}}}\n", words[0])
        };
        event("invoke", words[1]) + &event(words[2], words.get(3).unwrap_or(&words[1]))
    };
    short.split(';').enumerate().map(expand).collect()
}

#[test]
fn history_that_observes_no_write_is_undecided() {
    for (short, code, reason) in [
        ("add 1 ok; read nil fail", 5, "retry the read at line 3"),
        ("add 1 ok", 5, "end the test with a read"),
        ("read nil ok #{}; add 1 ok", 5, "no read succeeded after a write"),
        ("add [1,1] ok; add [2,1] ok; read [1,nil] ok [1,#{1}]", 5, "no read of \"2\" succeeded"),
        ("read nil ok 0; add 1 ok; read nil info", 5, "retry the read at line 5"),
        ("write 1 ok; cas [1,2] ok; read nil info", 5, "retry the read"),
        ("dequeue nil ok; enqueue 1 ok; dequeue nil fail", 5, "retry the read"),
        ("read nil ok {0,5,1,0}; transfer {:from,0,:to,1,:amount,1} ok; read nil fail", 5, "retry the read"),
        ("put [1,1] ok; get [2,nil] ok; get [1,nil] fail", 5, "retry the read"),
        ("write 1 fail; write 2 info; read nil ok", 5, "no write succeeded or was observed"),
        ("write 1 fail; read nil info", 5, "no operation succeeded (1 failed, 1 with unknown outcome)"),
        ("add 1 ok; read nil fail; read nil ok #{1}; add 2 ok", 0, ""),
        ("put [1,1] ok; put [2,1] ok; get [2,nil] fail; get [1,nil] ok [1,1]", 0, ""),
        ("write 1 info; read nil ok 1", 0, ""),
        ("write 1 ok; cas [1,2] ok", 0, ""),
        ("acquire nil ok; release nil ok", 0, ""),
        ("read nil ok", 0, ""),
        ("write 1 fail; read nil ok 1", 1, ""),
        ("acquire nil ok; acquire nil ok", 1, ""),
    ] {
        let logs = Logs::new(&[&edn(short)]);
        let output = logs.expect(code, "a");
        assert_has(stdout(&output), reason);
        assert!(!stdout(&output).contains("--allow"), "{short}");
        logs.expect(code, "--format jepsen-edn a");
        logs.expect(if code == 1 { 1 } else { 0 }, "--allow-empty a");
    }
}

#[test]
fn unchecked_history_is_undecided_in_every_mode() {
    let written = [HEADER, &write(1, "on", [1, 2])].concat();
    let unanswered = read(2, None, [3, 4]).replace("\"ok\",\"value\":null", "\"info\"");
    let first_reads = HEADER.replace("\"register\"", "\"kv\",\"initial_from_reads\":true");
    let get =
        |value: &str, times| operation(1, r#""f":"get","key":"k""#, &format!(",\"value\":{value}"), times);
    let put = operation(1, r#""f":"put","key":"k","value":"new""#, "", [3, 4]);
    for (text, code) in [
        (HEADER.to_owned(), 5),
        (written.clone(), 5),
        (written.clone() + &unanswered, 5),
        (written.clone() + &unanswered + &read(2, Some("on"), [5, 6]), 0),
        (first_reads.clone() + &get("\"old\"", [1, 2]), 5),
        (first_reads.clone() + &get("null", [1, 2]) + &put, 5),
        (first_reads.clone() + &get("null", [1, 2]) + &put + &get("\"new\"", [5, 6]), 0),
    ] {
        let logs = Logs::new(&[&text]);
        for mode in MODES.into_iter().chain(["--format jsonl a", "--order-by-time a", "--order-by-line a"]) {
            assert_eq!(stderr(&logs.expect(code, mode)), "");
            logs.expect(0, &format!("--allow-empty {mode}"));
        }
    }
    let logs = Logs::new(&["", &written, "{\"format\":\"eraft-witness\",\"version\":1}\n[0]\n"]);
    for mode in MODES.into_iter().chain(["--format jepsen-log a", "--format jsonl a", "--verify c b"]) {
        assert_has(stdout(&logs.expect(5, mode)), "undecided");
        logs.expect(0, &format!("--allow-empty {mode}"));
    }
}

#[test]
fn remedy_names_only_a_limit_that_was_reached() {
    let header = HEADER.replace("\"register\"", "\"kv\",\"calls\":true");
    let call = |step: &str, result: &str, times| {
        let request = format!(r#""f":"transact","then":[{{"key":"the memory limit",{step}}}]"#);
        operation(1, &request, &format!(r#","succeeded":true,"results":[{result}]"#), times)
    };
    let get = |times| call(r#""op":"get""#, "null", times);
    let put = call(r#""op":"put","value":"v","lease":"a""#, "{}", [3, 4]);
    let logs = Logs::new(&[&[header, get([1, 2]), put, get([5, 6])].concat()]);
    for mode in ["a", "--follow a"] {
        assert_has(stdout(&logs.expect(5, mode)), "also record the client that keeps the lease\n");
    }
    assert_has(stdout(&logs.expect(5, "--steps 1 a")), "higher limit: --steps 100");
}

#[test]
fn recorder_fails_a_test_that_reads_nothing() {
    let recorder = Recorder::new();
    recorder.invoke(RegisterOp::Write { key: None, value: "1".into() }).ok(RegisterRet::Done);
    recorder.invoke(RegisterOp::Read { key: None }).unknown();
    let failure = catch_unwind(AssertUnwindSafe(|| recorder.assert(&Register::plain())));
    assert_has(&failure.unwrap_err().downcast::<String>().unwrap(), "nothing was checked");
}

#[test]
fn unproved_history_is_undecided_in_every_output_format() {
    let long_fork = "{:type :ok, :value [[:append :x 1]]} {:type :ok, :value [[:append :y 1]]}
                     {:type :ok, :value [[:r :x [1]] [:r :y []]]} {:type :ok, :value [[:r :x []] [:r :y [1]]]}";
    let logs = Logs::new(&[long_fork, &long_fork.replace("[:r :x []]", "[:r :x [1]]")]);
    for (format, undecided, accepted) in [
        ("plain", "a: undecided", "accepted because of --allow-unproved"),
        ("table", "a: undecided", "accepted because of --allow-unproved"),
        ("json", r#""verdict":"undecided""#, r#""allowed_by":"--allow-unproved""#),
        ("junit", "<error ", "<skipped "),
        ("github", "::error ", "::notice "),
    ] {
        let args = format!("-o {format} --consistency prefix a");
        let output = logs.expect(5, &args);
        assert_has(stdout(&output), undecided);
        assert_has(stdout(&output), "pass --consistency snapshot-isolation");
        assert!(!stdout(&output).contains("--allow"));
        assert_has(stdout(&logs.expect(0, &format!("--allow-unproved {args}"))), accepted);
    }
    logs.expect(1, "--consistency snapshot-isolation --allow-unproved a");
    logs.expect(5, "--consistency prefix --allow-empty a");
    logs.expect(5, "--consistency prefix --allow-unproved --require-proof a");
    logs.expect(0, "--consistency prefix --require-proof b");
    assert_has(stdout(&logs.expect(5, "b")), "pass --consistency serializable");
    logs.expect(0, "--consistency serializable b");
}

#[test]
fn joined_logs_are_undecided_if_the_two_orders_disagree() {
    for writer in [1, 2] {
        let joined =
            |value| [HEADER, &read(1, value, [5000, 5001]), &write(writer, "on", [1000, 1001])].concat();
        for (text, by_line, by_time) in [(joined(None), 0, 1), (joined(Some("on")), 1, 0)] {
            let logs = Logs::new(&[&text]);
            for mode in MODES {
                let output = logs.expect(5, mode);
                for part in ["the time goes from 500", "pass --order-by-time", "pass --order-by-line"] {
                    assert_has(stdout(&output), part);
                }
                logs.expect(by_line, &format!("--order-by-line {mode}"));
            }
            // Logs that share a process number must be passed as separate files.
            logs.expect(if writer == 1 { 2 } else { by_time }, "--order-by-time a");
            let result: Value =
                serde_json::from_slice(&logs.expect(5, "-o json --html page a").stdout).unwrap();
            assert_eq!(json!([result["verdict"], result["core"]]), json!(["undecided", []]));
            assert_has(&logs.text("page"), "--order-by-line");
        }
    }
    let logs = Logs::new(&[&[HEADER, &read(1, None, [50, 51]), &write(2, "on", [10, 11])].concat()]);
    logs.expect(0, "--order-by-line --witness order a");
    logs.expect(0, "--order-by-line --verify order a");
    logs.expect(5, "--verify order a");
    logs.expect(5, "--allow-empty --allow-unproved a");
}

#[test]
fn harmless_step_back_changes_no_verdict() {
    let untimed = read(3, Some("1"), [7, 7]).replace(",\"time\":7", "");
    for (process, more) in [(1, ""), (2, ""), (2, &untimed)] {
        // The first step lets two operations overlap, and the second orders two that overlap.
        let steps = write(1, "1", [1000, 2000]) + &read(process, Some("1"), [1890, 2500]) + more;
        let one = read(1, Some("1"), [3000, 3100]);
        let other = read(2, Some("1"), [3210, 3300]);
        let [(invoked, completed), (next_invoked, next_completed)] =
            [&one, &other].map(|operation| operation.split_once('\n').unwrap());
        let steps = format!("{HEADER}{steps}{invoked}\n{next_invoked}\n{completed}{next_completed}");
        for (value, code) in [(Some("1"), 0), (None, 1)] {
            let logs = Logs::new(&[&(steps.clone() + &read(1, value, [5000, 5100]))]);
            for mode in MODES {
                assert_eq!(stderr(&logs.expect(code, mode)), "");
            }
        }
    }
    // Without a step back, the lines order events whose times are equal.
    let equal = [HEADER, &write(1, "on", [7, 7]), &read(2, None, [7, 7])].concat();
    Logs::new(&[&equal]).expect(1, "a");
}

#[test]
fn follow_looks_past_a_violation_for_earlier_times() {
    // The writer's log starts after the first buffer, and the copy of the pipe does not fit in memory.
    let reads: String = (0..9000).map(|n| read(1, Some("on"), [5000 + 2 * n, 5001 + 2 * n])).collect();
    for (time, code) in [(1000, 5), (90_000, 1)] {
        let text = [HEADER, &reads, &write(2, "on", [time, time + 1])].concat();
        Logs::new(&[&text]).expect(code, "--follow a");
    }
    let mut child =
        command().args(["-o", "json", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let text = [HEADER, &reads, &write(2, "on", [1, 2])].concat();
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    assert_has(stdout(&child.wait_with_output().unwrap()), r#"the times gives \"linearizable\""#);
}

#[test]
fn follow_reports_a_timed_violation_while_its_pipe_is_open() {
    let mut child =
        command().args(["--follow", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut recorder = child.stdin.take().unwrap();
    let steps = write(1, "on", [10, 20]) + &read(2, Some("on"), [19, 30]);
    recorder.write_all([HEADER, &steps, &read(2, None, [40, 50]), "{\"proc"].concat().as_bytes()).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

#[test]
fn fractional_and_negative_times_count_like_others() {
    for times in
        [["1799431234.101", "1799431234.102", "1799431234.801", "1799431234.802"], ["-9", "-8", "-7", "-6"]]
    {
        let pair = |process, f: &str, value: &str, times: &[&str]| {
            let event = |kind, time| {
                format!(r#"{{"process":{process},"type":"{kind}","f":"{f}","value":{value},"time":{time}}}"#)
            };
            event("invoke", times[0]) + &event("ok", times[1])
        };
        for (writer, reader) in [
            (pair(0, "write", "1", &times[..2]), pair(1, "read", "null", &times[2..])),
            (
                pair(0, "txn", r#"[["append",1,7],["append",2,7]]"#, &times[..2]),
                pair(1, "txn", r#"[["r",1,[]],["r",2,[]]]"#, &times[2..]),
            ),
        ] {
            let logs = Logs::new(&[&format!("{reader}\n{writer}"), &format!("{writer}\n{reader}")]);
            for file in ["a", "-"] {
                assert_has(
                    stdout(&logs.expect(5, file)),
                    &format!("from {} at line 1 to {}", times[2], times[1]),
                );
            }
            logs.expect(1, "b");
        }
    }
}

#[test]
fn logs_in_different_units_are_undecided() {
    let writer = [HEADER, &write(1, "on", [NOW, NOW + SECOND])].concat();
    let late = |unit: u64, value| read(2, value, [(NOW + 5 * SECOND) / unit, (NOW + 6 * SECOND) / unit]);
    for unit in [1000, 1_000_000, SECOND] {
        let joined = [HEADER, &late(unit, None), &writer[HEADER.len()..]].concat();
        let logs = Logs::new(&[&writer, &late(unit, None), &late(unit, Some("on")), &joined]);
        assert_has(stdout(&logs.expect(5, "--order-by-time a b")), &format!("a has {NOW} to "));
        for args in ["--order-by-time a c", "--order-by-time d", "d", "--follow d"] {
            assert_has(stdout(&logs.expect(5, args)), "convert them to nanoseconds");
        }
        logs.expect(0, "--order-by-time --same-clock a b");
    }
    let year_later = NOW + 365 * 86_400 * SECOND;
    let logs = Logs::new(&[&writer, &late(1, None), &read(2, Some("on"), [year_later, year_later + 1])]);
    logs.expect(1, "--order-by-time a b");
    logs.expect(0, "--order-by-time a c");
    // Both logs count from the start of the test, in nanoseconds and in milliseconds.
    let writer = [HEADER, &write(1, "on", [SECOND, SECOND + 9])].concat();
    Logs::new(&[&writer, &read(2, None, [5000, 5001])]).expect(5, "--order-by-time a b");
}

#[test]
fn files_of_one_run_are_undecided_if_they_differ_as_one_history() {
    let writer = |start| {
        [HEADER, &write(1, "on", [start, start + 1]), &read(1, Some("on"), [start + 8, start + 9])].concat()
    };
    let reader = |process, value, start| [HEADER, &read(process, value, [start + 5, start + 6])].concat();
    let lists = LISTS.to_owned()
        + &transaction(1, r#"[["append",1,7]]"#, [NOW, NOW + 1])
        + &transaction(1, r#"[["r",1,[7]]]"#, [NOW + 8, NOW + 9]);
    for (start, other, code) in [
        (NOW, reader(1, None, NOW), 5),
        (NOW, reader(1, Some("on"), NOW), 5),
        (0, reader(2, None, 0), 5),
        (NOW, reader(1, Some("garbage"), NOW), 1),
        (NOW, reader(1, None, NOW + SECOND), 0),
        (NOW, reader(1, None, NOW).replace("\"read\"", "\"read\",\"key\":\"other\""), 0),
        (0, reader(1, None, 0), 0),
    ] {
        let logs = Logs::new(&[&writer(start), &other, &lists]);
        for args in ["a b", "b -", "--follow a b", "c a b"] {
            let output = logs.expect(code, args);
            assert_eq!(stdout(&output).contains("pass --order-by-time"), code == 5, "{args}: {other}");
        }
    }
    let logs = Logs::new(&[&writer(NOW), &reader(1, None, NOW)]);
    logs.expect(1, "--order-by-time a b");
    logs.expect(0, "--order-by-line a b");
    logs.expect(0, "a a");
}

#[test]
#[ignore = "nightly, optimized"]
fn overlapping_files_that_are_too_large_to_merge_are_undecided() {
    let padding = format!("{}}}", " ".repeat(32 << 20));
    let own_read = |time| read(1, Some("on"), [time, time + 1]).replace('}', &padding);
    let mut large = HEADER.to_owned() + &write(1, "on", [NOW, NOW + 1]);
    large.extend((1..=33).map(|number| own_read(NOW + 10 * number)));
    let logs = Logs::new(&[&large, &[HEADER, &read(2, None, [NOW + 5, NOW + 6])].concat()]);
    assert_has(stdout(&logs.expect(5, "a b")), "a is too large to be merged");
    logs.expect(0, "--order-by-line a b");
}

#[test]
fn named_client_is_rejected_and_the_nemesis_is_not() {
    let single = edn("write 1 ok; read nil ok 1");
    let lists = "{:type :ok, :process 0, :value [[:append 1 7] [:append 2 7]]} {:type :ok, :process 1, :value [[:r 1 [7]]]}";
    for (history, args) in [(&single[..], "a"), (lists, "--consistency serializable a")] {
        for (event, code) in [
            (":process :final-reader, :type :invoke, :f :read", 2),
            (":process :final-reader, :type :ok, :f :scan, :value 7", 2),
            (":process \"final-reader\", :type :ok, :f :read, :value 7", 2),
            (":process :nemesis, :type :ok, :f :read, :value 7", 2),
            (":process :writer, :type :info, :f :txn, :value [[:append 1 8]]", 2),
            (":process :nemesis, :type :invoke, :f :partition", 0),
            (":process :nemesis, :type :info, :f :add, :value \"n4\"", 0),
            (":process :watchdog, :type :info, :f :restart", 0),
        ] {
            let output = Logs::new(&[&format!("{history}\n{{{event}}}")]).expect(code, args);
            assert_eq!(stderr(&output).contains("give every client a number"), code == 2, "{event}");
        }
    }
    let log = "INFO  jepsen.util - 1\t:invoke\t:read\tnil\nINFO  jepsen.util - 1\t:ok\t:read\tnil\n";
    let other_logger = log.replace("util", "client").replace(":ok\t:read\tnil", ":ok\t:read\t7");
    Logs::new(&[&[log, &other_logger].concat()]).expect(1, "a");
}
