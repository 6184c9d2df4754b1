//! Tests of `--order-by-time` and `--clock-error`.

use std::collections::BTreeMap;
use std::process::Output;
use std::time::Duration;

use eraft_checker::internal::generate::{Shape, generate, generate_model};
use eraft_checker::internal::merge::{Merge, Merged};
use eraft_checker::models::kv::{Kv, KvOp, KvRet};
use eraft_checker::{AnyHistory, Model, ModelKind, Operation, Options, Source, Verdict};
use serde_json::{Value, json};
use stateright::semantics::SequentialSpec;
use tempfile::TempDir;

use crate::cli::{command, stderr, stdout};
use crate::common::{Rng, Store, generate as random, histories};

pub const HEADER: &str = "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"register\"}\n";
pub const LISTS: &str = "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"list-append\"}\n";

pub fn operation(process: u64, request: &str, result: &str, [invoked, completed]: [u64; 2]) -> String {
    format!(
        "{{\"process\":{process},\"type\":\"invoke\",{request},\"time\":{invoked}}}\n\
         {{\"process\":{process},\"type\":\"ok\"{result},\"time\":{completed}}}\n"
    )
}

pub fn write(process: u64, value: &str, times: [u64; 2]) -> String {
    operation(process, &format!(r#""f":"write","value":"{value}""#), "", times)
}

pub fn read(process: u64, value: Option<&str>, times: [u64; 2]) -> String {
    operation(process, r#""f":"read""#, &format!(r#","value":{}"#, json!(value)), times)
}

pub fn transaction(process: u64, operations: &str, times: [u64; 2]) -> String {
    let value = format!(r#""f":"txn","value":{operations}"#);
    operation(process, &value, &format!(",{value}"), times)
}

/// A directory with the files `a`, `b` and so on.
pub struct Logs(TempDir);

impl Logs {
    pub fn new(texts: &[&str]) -> Logs {
        let logs = Logs(tempfile::tempdir().unwrap());
        for (name, text) in ('a'..).zip(texts) {
            std::fs::write(logs.0.path().join(name.to_string()), text).unwrap();
        }
        logs
    }

    /// Runs the command with the file `a` as its standard input, and checks its exit code.
    #[track_caller]
    pub fn expect(&self, code: i32, args: &str) -> Output {
        let input = std::fs::File::open(self.0.path().join("a")).unwrap();
        let output =
            command().current_dir(self.0.path()).args(args.split(' ')).stdin(input).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{args}: {}{}", stdout(&output), stderr(&output));
        output
    }

    pub fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }
}

#[track_caller]
pub fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

#[test]
fn merge_separates_equal_process_numbers_and_names_the_files() {
    let writer = write(0, "on", [10, 20]);
    let reader = format!("\n{}", read(0, None, [50, 60]));
    let logs = Logs::new(&[
        &[HEADER, &writer].concat(),
        &[HEADER, &reader].concat(),
        &reader,
        &[HEADER, &reader, HEADER, &writer].concat(),
        &writer,
        HEADER,
    ]);
    assert_has(stderr(&logs.expect(2, "d")), "--order-by-time");
    for files in ["a b", "b a", "c a", "d", "- b", "f a b", "--model register c e"] {
        logs.expect(1, &format!("--order-by-time {files}"));
    }
    let output = logs.expect(1, "--order-by-time --html page --minimize small a b");
    assert_has(stdout(&output), "a + b: violation");
    assert_has(stdout(&output), "process 1, read -> nil at b:3, where it is process 0 (lines 3-4)");
    assert_has(stdout(&output), " at a:2 (lines 2-3)");
    assert_has(&logs.text("page"), "process 1 is process 0 in b");
    logs.expect(1, "small");
    assert_has(stdout(&logs.expect(1, "--order-by-time -o github a b")), "::error file=b,line=3,");
    let result: Value =
        serde_json::from_slice(&logs.expect(1, "--order-by-time -o json a b").stdout).unwrap();
    let first = &result["core"][0];
    assert_eq!(json!([first["file"], first["invoked_line"], first["process_in_file"]]), json!(["b", 3, 0]));
    assert_eq!(json!([result["files"], result["clock_error_ns"]]), json!([["a", "b"], 0]));
}

#[test]
fn merge_reads_every_format_and_spelling_of_times() {
    let edn = |process: &str, f: &str, value: &str, [invoked, completed]: [&str; 2]| {
        format!(
            "{{:index 0, :type :invoke, :process {process}, :f :{f}, :value {value}, :time {invoked}}}\n\
             {{:type :info, :process :nemesis, :f :start, :index 1}}\n\
             #jepsen.history.Op{{:type :ok ; done\n  :process {process}, :f :{f}, :value {value}\n :time {completed} :index 2}}\n"
        )
    };
    let json = |process: &str, f: &str, value: &str, [invoked, completed]: [&str; 2]| {
        format!(
            "[{{\"type\":\"invoke\",\"process\":{process},\"f\":\"{f}\",\"value\":{value},\"time\":{invoked},\"index\":0}},\n\
             {{\n\"type\":\"ok\",\"process\":{process},\"f\":\"{f}\",\"value\":{value},\"time\":{completed},\"index\":1}}]"
        )
    };
    // The last times are equal as 64-bit floats.
    let late = ["1800000000000000001", "1800000000000000002", "1800000000000000003", "1800000000000000004"];
    for times in [
        ["9", "10", "11", "12"],
        ["1e3", "1.5e3", "1501", "2E3"],
        ["0.1", "0.2", "0.3", "0.4"],
        ["-9", "-8", "-7", "0"],
        late,
    ] {
        let [writing, reading] = [[times[0], times[1]], [times[2], times[3]]];
        let logs = Logs::new(&[
            &edn("0N", "read", "nil", reading),
            &format!("[{}]", edn("0", "write", "1", writing)),
            &json("\"0\"", "read", "null", reading),
            &json("0", "write", "1", writing),
            &edn("0", "read", "1", reading),
        ]);
        assert_has(
            stdout(&logs.expect(1, "--order-by-time b a")),
            " at a:1, where it is process 0 (lines 1-3",
        );
        logs.expect(1, "--order-by-time d c");
        logs.expect(0, "--order-by-time e b");
    }
    let joined = edn("1", "read", "nil", ["5e3", "6000N"]) + &edn("2", "write", "1", ["1.0e3", "2e3"]);
    let logs = Logs::new(&[&joined, &joined.replace(":index", ":number")]);
    assert_has(stderr(&logs.expect(2, "a")), "--order-by-time");
    logs.expect(1, "--order-by-time a");
    assert_has(stdout(&logs.expect(5, "b")), "from 5000 at line 1 to 2000 at line 8");
}

#[test]
fn merge_rejects_ambiguous_input_with_its_file_and_line() {
    let writer = [HEADER, &write(0, "on", [10, 20])].concat();
    let reader = read(0, Some("on"), [50, 60]);
    let (invocation, completion) = reader.split_once('\n').unwrap();
    for (text, error) in [
        (reader.replace(",\"time\":60", ""), "b:2:1: the event has no time"),
        (reader.replace(":50", ":-1"), "b:1:1: the event has no time"),
        (reader.replace(":50", ":\"noon\""), "b:1:1: the event has no time"),
        (reader.replace(":50", ":1e400"), "b:1:1: the event has no time"),
        (
            reader.clone() + &read(0, None, [1, 2]),
            "b:3:1: the time of process 0 is 59ns earlier than at line 2",
        ),
        (
            format!("{invocation}\n{reader}"),
            "b:2:1: process 0 invokes an operation while its operation from line 1",
        ),
        (completion.to_owned(), "b:1:1: process 0 completes an operation, but has no pending operation"),
        (format!("\n\n{}", reader.replace("read", "reed")), "b:3:30: "),
        (reader.replace("invoke", "call"), "b:1:1: expected an event whose type"),
        (reader[..reader.len() - 5].to_owned(), "b:2:"),
        (LISTS.to_owned(), "b:1:1: the header has another model or initial state than the one at a:1"),
        (HEADER.replace('}', ",\"initial\":\"0\"}"), "b:1:1: the header has another model or initial state"),
        ("{:type :invoke, :process 0, :f :read, :time 1}".to_owned(), "b:1:1: cannot merge JSON with EDN"),
        ("[0 :invoke :read nil]".to_owned(), "b:1:1: expected a map with a :time"),
        ("INFO  jepsen.util - 0 :invoke :read nil\n".to_owned(), "b:1:1: this format has no times"),
    ] {
        let output = Logs::new(&[&writer, &text]).expect(2, "--order-by-time a b");
        assert_has(stderr(&output), error);
        assert_eq!(stdout(&output), "");
    }
    let logs = Logs::new(&[&writer]);
    assert_has(stderr(&logs.expect(2, "--order-by-time a ./a")), "given twice");
    for args in ["--order-by-time --follow a", "--clock-error 1ms a", "--order-by-time --clock-error 5 a"] {
        logs.expect(2, args);
    }
}

#[test]
fn merge_asks_for_the_balances_if_clock_error_hides_the_first_read() {
    let logs = Logs::new(&["{:type :invoke, :process 0, :f :read, :time 1}\n\
                            {:type :ok, :process 0, :f :read, :value {0 5, 1 5}, :time 2}\n"]);
    logs.expect(0, "--order-by-time a");
    assert_has(stderr(&logs.expect(2, "--order-by-time --clock-error 1ms a")), "--initial");
    logs.expect(0, r#"--order-by-time --clock-error 1ms --initial {"0":5,"1":5} a"#);
    logs.expect(1, r#"--order-by-time --clock-error 1ms --initial {"0":4,"1":6} a"#);
}

#[test]
fn clock_error_hides_no_stale_read_beyond_it() {
    let logs = Logs::new(&[&[HEADER, &write(0, "on", [0, 1_000])].concat(), &read(0, None, [6_000, 7_000])]);
    logs.expect(1, "--order-by-time a b");
    logs.expect(1, "--order-by-time --clock-error 4999ns --minimize small a b");
    logs.expect(1, "--order-by-time --clock-error 4999ns small");
    let pass = "--order-by-time --clock-error 5us a b";
    let allowance = "an allowance of 5µs for clock error, which can hide reads";
    for format in ["plain", "table", "junit", "github"] {
        assert_has(stdout(&logs.expect(0, &format!("-o {format} --html page {pass}"))), allowance);
    }
    assert_has(&logs.text("page"), allowance);
    assert_has(stdout(&logs.expect(0, &format!("-o json {pass}"))), "\"clock_error_ns\":5000");
}

#[test]
fn clock_error_that_covers_the_whole_history_excuses_no_stale_read() {
    // These times are in milliseconds, and the read is a minute late.
    let late = |value| read(0, value, [60_000, 60_010]);
    let logs = Logs::new(&[&[HEADER, &write(0, "on", [0, 10])].concat(), &late(None), &late(Some("on"))]);
    for writer in ["a", "-"] {
        let output = logs.expect(5, &format!("--order-by-time --clock-error 2ms {writer} b"));
        assert_has(stdout(&output), "not in nanoseconds");
        logs.expect(0, &format!("--order-by-time --clock-error 2ms {writer} c"));
    }
    logs.expect(0, "--order-by-time --clock-error 60us a b");
    assert!(!stdout(&logs.expect(1, "--order-by-time a b")).contains("--clock-error"));
}

#[test]
fn merge_accepts_a_byte_order_mark_where_files_were_joined() {
    let joined = [HEADER, &write(0, "on", [0, 10]), "\u{feff}", HEADER, &read(0, None, [20, 30])].concat();
    Logs::new(&[&joined]).expect(1, "--order-by-time a");
}

#[test]
fn clock_error_hides_no_stale_read_within_a_process() {
    let equal = [HEADER, &write(0, "on", [5, 5]), &read(0, None, [5, 5])].concat();
    let set_back = [HEADER, &write(0, "on", [50, 60]), &read(0, None, [10, 20])].concat();
    let lists = transaction(0, r#"[["append",1,7]]"#, [5, 5]) + &transaction(0, r#"[["r",1,[]]]"#, [5, 5]);
    let logs = Logs::new(&[&equal, &set_back, &[LISTS, &lists].concat()]);
    assert_has(stdout(&logs.expect(1, "--order-by-time a")), "keeps each process's own order");
    logs.expect(1, "--order-by-time --clock-error 1h --html page a");
    assert_has(stderr(&logs.expect(2, "--order-by-time --clock-error 49ns b")), "--clock-error 50ns");
    logs.expect(1, "--order-by-time --clock-error 50ns b");
    logs.expect(1, "--order-by-time --clock-error 1h --minimize small c");
    logs.expect(1, "--order-by-time --clock-error 1h small");
}

#[test]
fn merge_invents_no_order_for_equal_times() {
    // Only one interleaving is linearizable, and it alternates between the processes in an irregular way.
    let first =
        [write(0, "1", [5, 5]), write(0, "2", [5, 5]), write(0, "3", [5, 5]), read(0, Some("4"), [5, 5])];
    let second = [read(0, Some("3"), [5, 5]), write(0, "4", [5, 5])];
    let logs = Logs::new(&[&[HEADER, &first.concat()].concat(), &second.concat()]);
    logs.expect(0, "--order-by-time a b");
    logs.expect(0, "--order-by-time b a");
}

#[test]
fn merge_orders_transactions_in_real_time() {
    let writer = transaction(0, r#"[["append",1,7],["append",2,7]]"#, [10, 20]);
    let reader = transaction(1, r#"[["r",1,[]],["r",2,[]]]"#, [50, 60]);
    let logs = Logs::new(&[
        &[LISTS, &reader, &writer].concat(),
        &[LISTS, &writer].concat(),
        &reader.replace("\"process\":1", "\"process\":0"),
        &format!("\n\n\n\n{}", transaction(5, r#"[["append",1,7]]"#, [1, 2])),
    ]);
    logs.expect(5, "a");
    logs.expect(5, "--allow-unproved a");
    logs.expect(0, "--consistency serializable a");
    logs.expect(0, "--consistency strong-session-serializable a");
    logs.expect(1, "--order-by-time a");
    assert_has(stdout(&logs.expect(1, "--order-by-time --html page b c")), " at c:1, where it is process 0");
    assert_has(stdout(&logs.expect(1, "--order-by-time -o json b c")), "\"file\":\"c\"");
    logs.expect(0, "--order-by-time --consistency strong-session-serializable b c");
    logs.expect(1, "--order-by-time --clock-error 29ns b c");
    logs.expect(0, "--order-by-time --clock-error 30ns b c");
    let repeated = logs.expect(2, "--order-by-time b d");
    assert_has(stderr(&repeated), "b:2:1: 7 is written to key 1, but process 5 also writes it at line 5");
}

/// Gives each event of `text` the time `time(process, its position)`, and merges one log per process, in which the process has
/// the number 0.
pub fn split_and_merge(text: &str, clock_error: u64, time: impl Fn(u64, u64) -> u64) -> Merged {
    let (header, events) = text.split_once('\n').unwrap();
    let mut logs = BTreeMap::new();
    for (position, line) in (0..).zip(events.lines()) {
        let mut event: Value = serde_json::from_str(line).unwrap();
        let process = event["process"].as_u64().unwrap();
        event["process"] = json!(0);
        event["time"] = json!(time(process, position));
        *logs.entry(process).or_insert_with(|| format!("{header}\n")) += &format!("{event}\n");
    }
    let mut merge = Merge::new(Source::default(), Duration::from_nanos(clock_error));
    for (process, log) in logs.iter().rev() {
        merge.add(&process.to_string(), &mut log.as_bytes()).unwrap();
    }
    merge.finish(false).unwrap()
}

fn written(history: &AnyHistory) -> String {
    let mut bytes = Vec::new();
    history.write(&mut bytes).unwrap();
    String::from_utf8(bytes).unwrap()
}

fn verdict(mut merged: Merged) -> Verdict {
    merged.check(&Options { confirm: false, ..Options::default() }).unwrap().verdict
}

#[test]
fn merge_restores_the_verdict_of_a_split_history_of_every_model() {
    use ModelKind::*;
    for kind in [Kv, Register, CasRegister, Counter, ListAppend, Set, WholeSet, Queue, Bank, Ctrler] {
        let mut violations = 0;
        for seed in 0..histories(8) {
            let shape = Shape {
                operations: 30,
                clients: 3,
                keys: 2,
                unknown_permille: 50,
                values: seed / 2 % 2 * 3,
                stale: seed % 2 == 0,
                ..Shape::default()
            };
            let history = generate_model(kind, &shape, seed);
            let expected = history.check(&Options::default()).verdict;
            let text = written(&history);
            assert_eq!(
                verdict(split_and_merge(&text, 0, |_, position| position)),
                expected,
                "{kind:?}, seed {seed}"
            );
            if expected == Verdict::Violation {
                violations += 1;
                continue;
            }
            // Coarse clocks that differ by no more than the allowance cause no violation.
            let skewed = split_and_merge(&text, 4, |process, position| position / 4 + process % 3 * 2);
            assert_eq!(verdict(skewed), Verdict::Linearizable, "{kind:?}, seed {seed}");
        }
        assert!(violations > 0, "{kind:?}");
    }
}

type KvOperation = Operation<KvOp, KvRet>;

/// Tries every order of `remaining` in which no operation is placed before one that `precedes` it.
fn has_order(
    remaining: &[&KvOperation],
    store: &Store,
    precedes: &dyn Fn(&KvOperation, &KvOperation) -> bool,
) -> bool {
    remaining.iter().all(|operation| operation.ret().is_none())
        || remaining.iter().enumerate().any(|(number, operation)| {
            let mut store = store.clone();
            let result = store.invoke(&operation.op);
            let mut rest = remaining.to_vec();
            rest.remove(number);
            operation.ret().is_none_or(|expected| *expected == result)
                && !rest.iter().any(|other| precedes(other, operation))
                && has_order(&rest, &store, precedes)
        })
}

#[test]
fn merge_matches_brute_force_and_clock_error_only_removes_violations() {
    let mut removed = 0;
    let mut remaining = 0;
    for seed in 0..histories(400) {
        let rng = &mut Rng(seed);
        let mut shape = random::Shape::small(rng);
        if rng.percent(50) {
            shape = random::Shape { values: 0, appends: 0, deletes: 0, gets: 50, ..shape };
        }
        let mut history = random::legal(rng, &shape);
        if rng.percent(60) {
            random::corrupt(rng, &mut history);
        }
        let text = written(&AnyHistory::Kv(Kv::default(), history));
        let AnyHistory::Kv(model, history) = Source::default().read(&mut text.as_bytes()).unwrap() else {
            panic!("seed {seed}: not a history of a store");
        };
        let tick = 1 + rng.below(6) as u64;
        let skew = rng.below(4) as u64;
        let time = |process: u64, position: u64| position / tick + process % 3 * skew;
        let time_at = |operation: &KvOperation, line: usize| time(operation.process, line as u64 - 2);
        let mut keys: BTreeMap<_, Vec<&KvOperation>> = BTreeMap::new();
        for operation in &history.operations {
            keys.entry(model.key(&operation.op)).or_default().push(operation);
        }
        let passes = [0, 1, 3, 100].map(|error| {
            let precedes = |one: &KvOperation, other: &KvOperation| {
                one.returned().is_some_and(|returned| {
                    let is_own = one.process == other.process && returned.line < other.invoked.line;
                    is_own || time_at(one, returned.line) + error < time_at(other, other.invoked.line)
                })
            };
            let holds = keys.values().all(|operations| has_order(operations, &Store::default(), &precedes));
            let expected = if holds { Verdict::Linearizable } else { Verdict::Violation };
            assert_eq!(
                verdict(split_and_merge(&text, error, time)),
                expected,
                "seed {seed}, error {error}\n{text}"
            );
            holds
        });
        assert!(passes.is_sorted(), "seed {seed}: {passes:?}");
        removed += usize::from(passes[0] != passes[3]);
        remaining += usize::from(!passes[3]);
    }
    assert!(removed > 5 && remaining > 5, "{removed} violations were removed, and {remaining} remain");
}

#[test]
fn merge_decides_a_long_history_whose_clocks_differ_by_many_operations() {
    for (stale, expected) in [(false, Verdict::Linearizable), (true, Verdict::Violation)] {
        let text = written(&generate(
            &Shape { operations: 4_000, clients: 8, keys: 4, stale, ..Shape::default() },
            1,
        ));
        let error = if stale { 14 } else { 280 };
        let merged = split_and_merge(&text, error, |process, position| position + process % 8 * error / 7);
        assert_eq!(verdict(merged), expected);
    }
}

#[test]
fn clock_error_hides_no_lost_initial_value() {
    let start = r#"{"format":"eraft-history","version":1,"model":"kv","initial_from_reads":true}
{"process":1,"type":"invoke","f":"get","key":"a"}
{"process":2,"type":"invoke","f":"get","key":"a"}
{"process":2,"type":"ok","value":"old"}
{"process":3,"type":"invoke","f":"get","key":"a"}"#;
    for (process, clock_error) in [(1, 0), (1, 50), (3, 0), (3, 50)] {
        for (value, expected) in [(json!("old"), Verdict::Linearizable), (Value::Null, Verdict::Violation)] {
            let text = format!("{start}\n{}", json!({"process": process, "type": "ok", "value": value}));
            let merged = split_and_merge(&text, clock_error, |_, position| 100 + position);
            assert_eq!(verdict(merged), expected, "{clock_error}: {text}");
        }
    }
}
