//! Tests of the Jepsen EDN reader: accepted input, and the positions of errors.

use eraft_checker::models::kv::{KvOp, KvRet};
use eraft_checker::models::register::{RegisterOp, RegisterRet};
use eraft_checker::{
    AnyHistory, Format, Malformed, ModelKind, OnlineOptions, Options, Report, Source, Verdict, read_history,
};
use proptest::prelude::*;

fn read(text: &str) -> Result<AnyHistory, Malformed> {
    read_history(text.as_bytes(), Format::Auto, None)
}

fn verdict(text: &str) -> Verdict {
    read(text).unwrap().check(&Options::default()).verdict
}

const STALE: &str = r#"
{:type :invoke, :f :write, :process 0, :value 1, :time 10, :index 0}
{:type :ok, :f :write, :process 0, :value 1, :time 20, :index 1}
{:type :info, :f :start-partition, :process :nemesis, :value {"n1" #{"n2" "n3"}}, :time 25, :index 2}
{:type :invoke, :f :cas, :process 1, :value [1 2], :time 30, :index 3}
{:type :ok, :f :cas, :process 1, :value [1 2], :time 40, :index 4}
{:type :invoke, :f :read, :process 0, :value nil, :time 50, :index 5}
{:type :ok, :f :read, :process 0, :value 1, :time 60, :index 6}
"#;

#[test]
#[ignore = "nightly, optimized"]
fn reader_parses_one_map_per_line() {
    let AnyHistory::Register(_, history) = read(STALE).unwrap() else { panic!("not a register") };
    assert_eq!(history.operations.len(), 3);
    let cas = RegisterOp::Cas { key: None, expected: Some("1".into()), new: "2".into() };
    assert_eq!(
        (&history.operations[1].op, history.operations[1].ret()),
        (&cas, Some(&RegisterRet::Swapped(true)))
    );
    assert_eq!(
        (history.operations[2].invoked.line, history.operations[2].invoked.time_ns.get()),
        (7, Some(50))
    );
    assert_eq!(history.notes[0].content["lane"], "nemesis");
    assert_eq!(history.notes[0].content["text"], "start-partition {n1 #{n2 n3}}");
    assert_eq!(verdict(STALE), Verdict::Violation);
    assert_eq!(
        verdict(&STALE.replace(":process 0, :value 1, :time 60", ":process 0, :value 2, :time 60")),
        Verdict::Linearizable
    );
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_parses_a_vector_of_records() {
    let records = STALE.trim().replace("{:type", "#jepsen.history.Op{:type");
    for text in [
        format!("[{}]", STALE.trim()),
        format!("[\n{records}\n]\n"),
        format!("({records})"),
        format!("\u{feff}{records}"),
        STALE.replace('{', "{\n"),
        records.clone(),
    ] {
        let history = read(&text).expect(&text);
        assert_eq!(history.check(&Options::default()).verdict, Verdict::Violation, "{text}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_takes_keys_from_tuples_or_fields() {
    let tuples = r#"
{:process 0, :type :invoke, :f :write, :value [7 1]}
{:process 0, :type :ok, :f :write, :value [7 1]}
{:process 0, :type :invoke, :f :cas, :value [7 [1 2]]}
{:process 0, :type :ok, :f :cas, :value [7 [1 2]]}
{:process 1, :type :invoke, :f :read, :value [8 nil]}
{:process 1, :type :ok, :f :read, :value [8 nil]}
{:process 1, :type :invoke, :f :read, :value [7 nil]}
{:process 1, :type :ok, :f :read, :value [7 2]}
"#;
    let AnyHistory::Register(_, history) = read(tuples).unwrap() else { panic!("not a register") };
    assert_eq!(history.operations[0].op, RegisterOp::Write { key: Some("7".into()), value: "1".into() });
    assert_eq!(verdict(tuples), Verdict::Linearizable);
    let store = r#"
{:process 0 :type :invoke :f :put :key "a" :value "x"}
{:process 0 :type :ok :f :put :key "a" :value "x"}
{:process 0 :type :invoke :f :append :value ["a" "y"]}
{:process 0 :type :ok :f :append :value ["a" "y"]}
{:process 0 :type :invoke :f :get :value ["a" nil]}
{:process 0 :type :ok :f :get :value ["a" "xy"]}
{:process 0 :type :invoke :f :delete :key "a"}
{:process 0 :type :ok :f :delete :key "a"}
{:process 0 :type :invoke :f :read :key "a" :value nil}
{:process 0 :type :ok :f :read :key "a" :value nil}
"#;
    let AnyHistory::Kv(_, history) = read(store).unwrap() else { panic!("not a store") };
    assert_eq!(history.operations[1].op, KvOp::Append { key: "a".into(), value: "y".into() });
    assert_eq!(history.operations[4].ret(), Some(&KvRet::Value(None)));
    assert_eq!(verdict(store), Verdict::Linearizable);
}

#[test]
#[ignore = "nightly, optimized"]
fn failed_operation_has_no_effect_but_unknown_one_may() {
    let text = |kind: &str, value: &str| {
        format!(
            "{{:process 0, :type :invoke, :f :cas, :value [nil 2]}}\n{{:process 0, :type {kind}, :f :cas, :value :timed-out}}\n\
             {{:process 1, :type :invoke, :f :read}}\n{{:process 1, :type :ok, :f :read, :value {value}}}\n"
        )
    };
    assert_eq!(verdict(&text(":fail", "nil")), Verdict::Linearizable);
    assert_eq!(verdict(&text(":fail", "2")), Verdict::Violation);
    assert_eq!(verdict(&text(":info", "nil")), Verdict::Linearizable);
    assert_eq!(verdict(&text(":info", "2")), Verdict::Linearizable);
    assert_eq!(verdict(&text(":info", "3")), Verdict::Violation);
}

#[test]
#[ignore = "nightly, optimized"]
fn invalid_event_is_rejected_with_its_position() {
    let write = "{:process 0, :type :invoke, :f :write, :value 1}";
    for (line, column, message) in [
        ("{:process 0, :type :ok, :f :write, :value 2}", 43, "invocation, whose value is \"1\""),
        ("{:process 0, :type :ok, :f :read, :value 1}", 28, "the pending operation of process 0 is :write"),
        ("{:process 0, :type :ok, :f :write, :value [5 1]}", 43, "process 0 is without a key"),
        ("{:process 0, :type :ok, :f :write, :value \"1\"}", 43, "mixes string and non-string values"),
        ("{:process 1, :type :ok, :f :write, :value 1}", 11, "no pending operation"),
        ("{:process 0, :type :invoke, :f :read, :value nil}", 11, "still pending"),
        ("{:process x, :type :ok, :f :write}", 11, "a process number"),
        ("{:process 0, :type :done, :f :write}", 20, "expected :invoke, :ok, :fail or :info, found done"),
        ("{:process 0, :type :ok}", 1, "no :f"),
        ("{:process 0, :f :write}", 1, "no :type"),
        ("{:type :ok, :f :write}", 1, "no :process"),
        ("{:process 0, :process 0, :type :ok, :f :write}", 14, "duplicate key :process"),
        ("{:process 0, :type :ok, :f :write, :value [1 2 3]}", 43, "expected nil, a number"),
        ("{:process 0, :type :ok, :f :write, :time x}", 42, "expected a time in nanoseconds"),
        ("{:process 1, :type :invoke, :f :push, :value 1}", 32, "unsupported operation :push"),
        ("{:process 1, :type :invoke, :f :write, :value nil}", 47, "non-null"),
        ("{:process 1, :type :invoke, :f :write, :value [1 2]}", 47, "has a key, but"),
        ("{:process 1, :type :invoke, :f :cas, :value 1}", 45, "requires \"expected\""),
        ("{:process 0, :type :ok, :f :write", 34, "unexpected end of file"),
        ("[1 2]", 1, "expected a map"),
        ("12", 1, "expected a map"),
    ] {
        let error = read(&format!("{write}\n{line}")).expect_err(line);
        assert_eq!((error.line, error.column), (2, column), "{line}: {error}");
        assert!(error.message.contains(message), "{line}: {error}");
    }
    for (text, place, message) in [
        (
            "[\n{:process 0, :type :invoke, :f :read}\n",
            (2, 38),
            "expected ']' to close the collection at line 1",
        ),
        ("[{:process 0, :type :invoke, :f :read}] 1", (1, 41), "after the end of the history"),
        (
            "{:type :invoke, :process 0, :f :read, :index 5}\n{:type :ok, :process 0, :f :read, :value 1, :index 4}",
            (2, 52),
            "must be in order",
        ),
        (
            "{:type :invoke, :process 0, :f :read}\n{:type :ok, :process 0, :f :read}",
            (2, 1),
            "requires a \"value\"",
        ),
    ] {
        let error = read(text).expect_err(text);
        assert_eq!((error.line, error.column), place, "{text}: {error}");
        assert!(error.message.contains(message), "{text}: {error}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_uses_the_specified_model() {
    let cas = "{:process 0, :type :invoke, :f :cas, :value [1 2]}";
    let with = |model| read_history(cas.as_bytes(), Format::JepsenEdn, Some(model)).map(|_| ());
    assert_eq!(with(ModelKind::CasRegister), Ok(()));
    assert!(with(ModelKind::Register).unwrap_err().message.contains("unknown operation"));
    assert!(with(ModelKind::Kv).unwrap_err().message.contains("requires a \"key\""));
}

fn check_with(initial: &str, text: &str) -> Result<Report, Malformed> {
    let source = Source { initial: Some(initial.into()), ..Source::default() };
    source.read(&mut text.as_bytes()).map(|history| history.check(&Options::default()))
}

/// Jepsen's ZooKeeper register test starts with the value 0.
const BEGINS_AT_ZERO: &str = r#"
{:type :invoke, :f :read, :value nil, :process 0, :time 1000, :index 0}
{:type :invoke, :f :write, :value 3, :process 1, :time 1500, :index 1}
{:type :ok, :f :write, :value 3, :process 1, :time 1800, :index 2}
{:type :ok, :f :read, :value 0, :process 0, :time 2000, :index 3}
{:type :invoke, :f :read, :value nil, :process 1, :time 3000, :index 4}
{:type :ok, :f :read, :value 3, :process 1, :time 4000, :index 5}
"#;

#[test]
#[ignore = "nightly, optimized"]
fn register_accepts_an_initial_value() {
    let hint = "if this is the initial value, specify it with --initial";
    let report = read(BEGINS_AT_ZERO).unwrap().check(&Options::default());
    assert_eq!(report.verdict, Verdict::Violation);
    assert!(report.reason.as_ref().unwrap().ends_with(hint), "{report:?}");
    assert_eq!(check_with("0", BEGINS_AT_ZERO).unwrap().verdict, Verdict::Linearizable);
    let wrong = check_with("1", BEGINS_AT_ZERO).unwrap();
    assert_eq!(wrong.verdict, Verdict::Violation);
    assert!(!wrong.reason.unwrap().contains(hint));
    // A value that is read after another operation completed gets no `--initial` hint.
    let stale = read(STALE).unwrap().check(&Options::default());
    assert!(!stale.reason.unwrap().contains(hint));
    let error = check_with("0", "{:type :invoke, :process 0, :f :add, :value 1}").unwrap_err();
    assert!(error.message.contains("always starts empty"), "{error}");
}

/// Events that occur in any test: a nemesis event, a failure and a timeout.
fn disturbed(request: &str, unknown: &str, rest: &str) -> String {
    format!(
        r#"
{{:type :info, :f :start, :value nil, :process :nemesis, :time 1, :index 0}}
{{:type :invoke, :f {request}, :value {unknown}, :process 7, :time 2, :index 1}}
{{:type :fail, :f {request}, :value {unknown}, :process 7, :time 3, :index 2, :error :aborted}}
{rest}
{{:type :invoke, :f {request}, :value {unknown}, :process 8, :time 90, :index 90}}
{{:type :info, :f {request}, :value {unknown}, :process 8, :time 91, :index 91, :error [:timeout "a"], :exception {{:via []}}}}
{{:type :info, :f :stop, :value {{"n1" #{{"n2"}}}}, :process :nemesis, :time 92, :index 92}}
"#
    )
}

/// Builds a sequential history from requests, their values and their results.
fn sequence(steps: &[(&str, &str, &str)]) -> String {
    let step = |(number, (request, asked, answered)): (usize, &(&str, &str, &str))| {
        let (index, process) = (10 + 2 * number, number % 3);
        format!(
            "{{:type :invoke, :f {request}, :value {asked}, :process {process}, :time {index}, :index {index}}}\n\
             {{:type :ok, :f {request}, :value {answered}, :process {process}, :time {next}, :index {next}}}\n",
            next = index + 1
        )
    };
    steps.iter().enumerate().map(step).collect()
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_recognizes_standard_jepsen_workloads() {
    let set = sequence(&[
        (":add", "1", "1"),
        (":read", "nil", "#{1}"),
        (":add", "2", "2"),
        (":read", "nil", "[2 1]"),
    ]);
    let counter = sequence(&[(":add", "5", "5"), (":add", "-2", "-2"), (":read", "nil", "3")]);
    let transfer = "{:from 0, :to 1, :amount 5}";
    let bank = sequence(&[
        (":read", "nil", "{0 10, 1 0}"),
        (":transfer", transfer, transfer),
        (":read", "nil", "{0 5, 1 5}"),
    ]);
    let lists = sequence(&[
        (":txn", "[[:r 9 nil]]", "[[:r 9 nil]]"),
        (":txn", "[[:append 9 1]]", "[[:append 9 1]]"),
        (":txn", "[[:append 9 2]]", "[[:append 9 2]]"),
        (":txn", "[[:r 9 nil]]", "[[:r 9 [1 2]]]"),
    ]);
    let registers = sequence(&[
        (":txn", "[[:w 9 1]]", "[[:w 9 1]]"),
        (":txn", "[[:r 9 nil]]", "[[:r 9 1]]"),
        (":txn", "[[:r 8 nil]]", "[[:r 8 nil]]"),
    ]);
    let initial = sequence(&[(":txn", "[[:r 8 nil]]", "[[:r 8 5]]")]);
    assert!(matches!(read(&initial), Ok(AnyHistory::Register(..))), "lists are not numbers");
    for (model, text, right, wrong) in [
        ("whole-set", disturbed(":add", "7", &set), "[2 1]", "[2]"),
        ("counter", disturbed(":add", "7", &counter), ":value 3", ":value 4"),
        ("bank", disturbed(":transfer", "{:from 1, :to 0, :amount 5}", &bank), "{0 5, 1 5}", "{0 5, 1 10}"),
        ("list-append", disturbed(":txn", "[[:append 9 7]]", &lists), "[1 2]", "[2 1]"),
        ("register", disturbed(":txn", "[[:w 9 7]]", &registers), "[[:r 9 1]]", "[[:r 9 nil]]"),
    ] {
        let history = read(&text).unwrap_or_else(|error| panic!("{model}: {error}\n{text}"));
        let mut written = Vec::new();
        history.write(&mut written).unwrap();
        let header = String::from_utf8(written).unwrap();
        assert!(header.contains(&format!("\"model\":\"{model}\"")), "{model}: {header}");
        let report = history.check(&Options::default());
        assert_eq!((report.verdict, report.unknown, report.failed), (Verdict::Linearizable, 1, 1), "{model}");
        assert!(text.contains(right));
        // Use the last match, because the first may be in the invocation.
        let at = text.rfind(right).unwrap();
        let text = format!("{}{wrong}{}", &text[..at], &text[at + right.len()..]);
        assert_eq!(verdict(&text), Verdict::Violation, "{model}");
    }
}

/// A result that no bank or set can return is a violation, not a parse error.
#[test]
#[ignore = "nightly, optimized"]
fn impossible_answers_are_violations() {
    let transfer = "{:from 0, :to 1, :amount 5}";
    let bank = [
        (":read", "nil", "{0 10, 1 10}"),
        (":transfer", transfer, transfer),
        (":read", "nil", "{0 -5, 1 25}"),
    ];
    let set = [(":add", "1", "1"), (":add", "2", "2"), (":read", "nil", "[1 2 1]")];
    for (steps, answer) in [(bank, "-5"), (set, r#"["1", "2", "1"]"#)] {
        let history = read(&sequence(&steps)).unwrap();
        let report = history.check(&Options::default());
        assert_eq!(report.verdict, Verdict::Violation, "{answer}");
        assert!(report.reason.as_ref().unwrap().contains(answer), "{report:?}");
        let mut small = Vec::new();
        history.minimize(&Options::default()).unwrap().write(&mut small).unwrap();
        assert_eq!(verdict(std::str::from_utf8(&small).unwrap()), Verdict::Violation, "{answer}");
        let followed = Source::default().follow(&mut &small[..], OnlineOptions::default()).unwrap();
        assert_eq!(followed.verdict, Verdict::Violation, "{answer}");
    }
    let owing = sequence(&[(":read", "nil", "{0 -5, 1 25}"), (":transfer", transfer, transfer)]);
    assert!(read(&owing).unwrap_err().message.contains("--initial"));
}

#[test]
#[ignore = "nightly, optimized"]
fn follow_rejects_edn_input() {
    let error = Source::default().follow(&mut STALE.as_bytes(), OnlineOptions::default()).unwrap_err();
    assert_eq!(
        (error.line, error.message.contains("--follow supports only the JSON Lines format")),
        (2, true),
        "{error}"
    );
}

/// Porcupine's format requires an exact line layout. Lines with more fields are EDN.
#[test]
#[ignore = "nightly, optimized"]
fn kv_history_with_extra_fields_is_not_parsed_as_porcupine() {
    let text = r#"{:process 0, :type :invoke, :f :put, :key "x", :value "1", :node "n1"}
{:process 0, :type :ok, :f :put, :key "x", :value "1", :node "n1"}
{:process 1, :type :invoke, :f :get, :key "x", :value nil}
{:process 1, :type :ok, :f :get, :key "x", :value "1", :node "n2"}
"#;
    assert_eq!(verdict(text), Verdict::Linearizable);
    let first_is_short = text.replacen(", :node \"n1\"", "", 1);
    let error = read(&first_is_short).unwrap_err();
    assert_eq!((error.line, error.message.contains("--format jepsen-edn")), (2, true), "{error}");
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_ignores_diagnostic_fields() {
    let text = r##"{:type :invoke, :process 0, :f :write, :value 1, :time -1}
{:type :info, :process 0, :f :write, :value 1, :error #object[java.lang.Object 0x12ab "x"], :load ##Inf, :match #"a\"b"}
"##;
    assert_eq!(verdict(text), Verdict::Linearizable);
}

#[test]
#[ignore = "nightly, optimized"]
fn bank_history_requires_initial_balances() {
    let transfer = "{:from 0, :to 1, :amount 5}";
    let bank = sequence(&[(":transfer", transfer, transfer), (":read", "nil", "{0 5, 1 15}")]);
    let error = read(&bank).unwrap_err();
    assert_eq!((error.line, error.column), (1, 1), "{error}");
    assert!(error.message.contains("--initial"), "{error}");
    assert_eq!(check_with("{\"0\":10,\"1\":10}", &bank).unwrap().verdict, Verdict::Linearizable);
    assert_eq!(check_with("{\"0\":10,\"1\":11}", &bank).unwrap().verdict, Verdict::Violation);
    assert!(check_with("{\"0\":10}", &bank).unwrap_err().message.contains("no account 1"));
    assert!(check_with("10", &bank).unwrap_err().message.contains("every account"));
}

#[test]
#[ignore = "nightly, optimized"]
fn unsupported_workload_is_rejected_with_its_position() {
    let add = "{:process 0, :type :invoke, :f :add, :value 1}\n{:process 0, :type :ok, :f :read";
    for (text, place, message) in [
        (
            "{:process 0, :type :invoke, :f :txn, :value [[:append 1 2] [:r 1 nil]]}",
            (1, 45),
            "of 2 operations, which cannot be checked for linearizability",
        ),
        ("{:process 0, :type :invoke, :f :txn, :value [[:inc 1 2]]}", (1, 47), "expected :append, :r or :w"),
        ("{:process 0, :type :invoke, :f :txn, :value 5}", (1, 45), "expected a transaction"),
        ("{:process 0, :type :invoke, :f :push, :value 5}", (1, 32), "unsupported operation :push"),
        ("{:process 0, :type :invoke, :f :add, :value [1 [2 3]]}", (1, 48), "expected nil, a number"),
        ("{:valid? false, :count 5}", (1, 1), "contains checker results"),
        (
            r#"[{"ClientId":0,"Input":{"Op":1},"Call":1,"Output":{},"Return":2}]"#,
            (1, 2),
            "a Porcupine Operation",
        ),
        ("{:process 0, :type :invoke, :f :transfer, :value {:from 0}}", (1, 1), "--initial"),
        (
            "{:process 0, :type :invoke, :f :add, :value 1}\n{:process 0, :type :ok, :f :add, :value 2}\n\
             {:process 0, :type :invoke, :f :read}\n{:process 0, :type :ok, :f :read, :value 2}",
            (2, 41),
            "which is `add 1`",
        ),
        (&format!("{add}, :value 1}}"), (2, 28), "the pending operation of process 0 is :add"),
        (&format!("{add}, :value 1.5}}"), (2, 42), "expected an integer"),
    ] {
        let error = read(text).expect_err(text);
        assert_eq!((error.line, error.column), place, "{text}: {error}");
        assert!(error.message.contains(message), "{text}: {error}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn jepsen_text_log_error_points_to_the_history_file() {
    for text in [
        "0\t:invoke\t:read\tnil\n0\t:ok\t:read\t3\n",
        ":nemesis\t:info\t:start\tnil\n",
        "2025-01-20 12:08:03,850{GMT}\tINFO\t[jepsen worker 0] jepsen.util: 0\t:invoke\t:read\tnil\n",
        "2025-01-20 12:08:03,839{GMT}\tINFO\t[main] jepsen.cli: Test options:\n",
        "INFO [2018-02-02 04:32:00,111] jepsen worker 2 - jepsen.util 2\t:invoke\t:read\tnil\n",
    ] {
        let error = read(text).expect_err(text);
        assert!(error.message.contains("history.edn"), "{text}: {error}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn deep_nesting_does_not_overflow_the_stack() {
    for text in ["[", "[[{", "#_[", "{:a [", "#a{:b "] {
        let deep = text.repeat(1_000_000);
        assert!(read_history(deep.as_bytes(), Format::Auto, None).is_err(), "{text}…");
        assert!(read_history(deep.as_bytes(), Format::JepsenEdn, None).is_err(), "{text}…");
    }
    let note = format!("{{\"type\":\"note\",\"text\":{}1{}}}", "[".repeat(1_000_000), "]".repeat(1_000_000));
    let header = "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}";
    assert!(read_history(format!("{header}\n{note}").as_bytes(), Format::Auto, None).is_err());
}

proptest! {
    #[test]
    #[ignore = "nightly, optimized"]
    fn reader_never_panics_on_arbitrary_text(text in "[\\[\\]{}()#_:;\\\\\"a-z0-9 \n,ä]{0,60}") {
        let _ = read_history(text.as_bytes(), Format::JepsenEdn, None);
    }

    #[test]
    #[ignore = "nightly, optimized"]
    fn reader_never_panics_on_corrupted_history(at: usize, byte: u8) {
        let mut bytes = STALE.as_bytes().to_vec();
        let place = at % bytes.len();
        bytes[place] = byte;
        let _ = read_history(&bytes[..], Format::Auto, None);
        bytes.truncate(place);
        let _ = read_history(&bytes[..], Format::Auto, None);
    }

    /// Losing a whole line may leave a valid history, but a truncated line is always an error.
    #[test]
    #[ignore = "nightly, optimized"]
    fn truncated_line_is_rejected(at: usize) {
        let text = STALE.trim();
        let last = text.rfind('\n').unwrap() + 1;
        let cut = last + 1 + at % (text.len() - last - 1);
        prop_assert!(read(&text[..cut]).is_err());
    }
}

/// A map with Porcupine's fields plus others is not in Porcupine's format.
#[test]
#[ignore = "nightly, optimized"]
fn other_fields_do_not_become_part_of_a_key() {
    let event = |process: u64, kind: &str, request: &str, node: &str, value: &str| {
        format!(
            "{{:process {process}, :type {kind}, :f {request}, :key \"x\", :node \"{node}\", :value {value}}}\n"
        )
    };
    let put = |process: u64, value: &str, node: &str| {
        [event(process, ":invoke", ":put", node, value), event(process, ":ok", ":put", node, value)].concat()
    };
    let get = |value: &str, node: &str| {
        [event(0, ":invoke", ":get", node, "nil"), event(0, ":ok", ":get", node, value)].concat()
    };
    let stale = [put(0, "\"1\"", "n1"), put(1, "\"2\"", "n2"), get("\"1\"", "n1")].concat();
    assert_eq!(verdict(&stale), Verdict::Violation);
    let legal = [put(0, "\"1\"", "n1"), get("\"1\"", "n2")].concat();
    assert_eq!(verdict(&legal), Verdict::Linearizable);
    assert_eq!(verdict(&legal.replace(", :f ", ", :time 5, :f ")), Verdict::Linearizable);
    // The first line determines the format, and later lines must not be misparsed to fit it.
    let plain = legal.replacen(", :node \"n1\"", "", 1);
    let error = read(&plain).unwrap_err();
    assert_eq!((error.line, error.message.contains("--format jepsen-edn")), (2, true), "{error}");
}

#[test]
#[ignore = "nightly, optimized"]
fn counter_read_of_nil_is_zero() {
    let read = |value: &str| format!("[0 :invoke :read [3 nil]]\n[0 :ok :read [3 {value}]]\n");
    let add = "[1 :invoke :add [3 2]]\n[1 :ok :add [3 2]]\n";
    assert_eq!(verdict(&[&read("nil"), add, &read("2")].concat()), Verdict::Linearizable);
    assert_eq!(verdict(&[add, &read("2"), &read("nil")].concat()), Verdict::Violation);
}

#[test]
#[ignore = "nightly, optimized"]
fn set_read_of_nil_is_empty() {
    let (read, add) = ("[0 :invoke :read nil]\n[0 :ok :read nil]\n", "[1 :invoke :add 2]\n[1 :ok :add 2]\n");
    assert_eq!(verdict(&[read, add].concat()), Verdict::Linearizable);
    assert_eq!(verdict(&[add, read].concat()), Verdict::Violation);
}

#[test]
#[ignore = "nightly, optimized"]
fn elle_history_is_recognized_without_f() {
    let history = "{:type :invoke, :process 0, :value [[:append 5 1]]}
                   {:type :ok, :process 0, :value [[:append 5 1]]}
                   {:type :info, :process :nemesis, :value :kill}
                   {:type :invoke, :process 2, :value [[:append 5 2]]}
                   {:type :info, :process 2}
                   {:type :invoke, :process 1, :f nil, :value [[:r 5 nil]]}
                   {:type :ok, :process 1, :f nil, :value [[:r 5 [1]]]}";
    assert_eq!(verdict(history), Verdict::Linearizable);
    assert_eq!(verdict(&history.replace("[1]", "[2]")), Verdict::Violation);
    let error = read(&history.replace("[:append 5 1]", "[:append 5 1] [:r 6 nil]")).unwrap_err();
    assert!(error.message.contains("--consistency"), "{error}");
}

#[test]
#[ignore = "nightly, optimized"]
fn violation_mentions_knossos_only_for_a_read_of_nil() {
    let reason = |text: &str| read(text).unwrap().check(&Options::default()).reason.unwrap();
    let lost = "[0 :invoke :write 1]\n[0 :ok :write 1]\n[0 :invoke :read nil]\n[0 :ok :read nil]\n";
    assert!(reason(lost).contains("Knossos treats nil as an unknown result"));
    assert!(reason(&STALE.replace(":value 1, :time 60", ":value nil, :time 60")).contains("Knossos"));
    assert!(!reason(STALE).contains("Knossos"));
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_errors_quote_an_excerpt() {
    let long = "x".repeat(100_000);
    for text in [format!("{{:type :{long}}}"), format!("{{:type 1{long}}}"), format!("[0 :invoke :{long} 1]")]
    {
        let message = read(&text).unwrap_err().message;
        assert!(message.contains("xxx") && message.len() < 1000, "{message:.300}");
    }
}
