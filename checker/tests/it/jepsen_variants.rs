//! Tests of the variants in which Jepsen histories are stored.

use eraft_checker::{AnyHistory, Format, Malformed, ModelKind, Options, Source, Verdict, read_history};

fn read(text: &str) -> Result<AnyHistory, Malformed> {
    read_history(text.as_bytes(), Format::Auto, None)
}

fn verdict(text: &str) -> Verdict {
    read(text).unwrap().check(&Options::default()).verdict
}

/// A sample history, its verdict, its inferred model, and a change to one result that makes it a violation.
const FORMS: [(&str, &str, &str, (&str, &str)); 17] = [
    (
        "values with versions, by key",
        r#"{:type :invoke, :process 0, :f :write, :value ["x" [nil 5]]}
{:type :ok, :process 0, :f :write, :value ["x" [1 5]]}
{:type :invoke, :process 1, :f :cas, :value ["x" [nil [5 6]]]}
{:type :ok, :process 1, :f :cas, :value ["x" [2 [5 6]]]}
{:type :invoke, :process 0, :f :read, :value ["x" [nil nil]]}
{:type :ok, :process 0, :f :read, :value ["x" [2 6]]}
{:type :invoke, :process 0, :f :read, :value ["y" [nil nil]]}
{:type :ok, :process 0, :f :read, :value ["y" [nil nil]]}"#,
        "cas-register",
        ("[2 6]", "[1 5]"),
    ),
    (
        "values with versions",
        "{:type :invoke, :process 0, :f :write, :value [nil 5]}\n{:type :ok, :process 0, :f :write, :value [1 5]}
{:type :invoke, :process 0, :f :read, :value [nil nil]}\n{:type :ok, :process 0, :f :read, :value [1 5]}",
        "cas-register",
        ("read, :value [1 5]", "read, :value [1 4]"),
    ),
    (
        "a cas of three",
        "{:type :invoke, :process 0, :f :cas, :value [7 nil 1]}\n{:type :ok, :process 0, :f :cas, :value [7 nil 1]}
{:type :invoke, :process 0, :f :read, :value [7 nil]}\n{:type :ok, :process 0, :f :read, :value [7 1]}",
        "cas-register",
        ("[7 1]}", "[7 2]}"),
    ),
    (
        "a read that was filled in",
        "{:type :invoke, :process 0, :f :write, :value 3}\n{:type :invoke, :process 1, :f :read, :value 3}
{:type :ok, :process 1, :f :read, :value 3}\n{:type :ok, :process 0, :f :write, :value 3}",
        "cas-register",
        (":ok, :process 1, :f :read, :value 3", ":ok, :process 1, :f :read, :value 4"),
    ),
    (
        "sets by key",
        "{:type :invoke, :process 0, :f :add, :value [:a 1]}\n{:type :ok, :process 0, :f :add, :value [:a 1]}
{:type :invoke, :process 0, :f :add, :value [:b 2]}\n{:type :ok, :process 0, :f :add, :value [:b 2]}
{:type :invoke, :process 0, :f :read, :value [:a nil]}\n{:type :ok, :process 0, :f :read, :value [:a #{1}]}",
        "whole-set",
        ("#{1}", "#{1 2}"),
    ),
    (
        "counters by key",
        "{:type :invoke, :process 0, :f :add, :value [1 10]}\n{:type :ok, :process 0, :f :add, :value [1 10]}
{:type :invoke, :process 0, :f :add, :value [2 5]}\n{:type :ok, :process 0, :f :add, :value [2 5]}
{:type :invoke, :process 0, :f :read, :value [2 nil]}\n{:type :ok, :process 0, :f :read, :value [2 5]}",
        "counter",
        ("read, :value [2 5]", "read, :value [2 15]"),
    ),
    (
        "queues by key",
        "{:type :invoke, :process 0, :f :enqueue, :value [:a 1]}\n{:type :ok, :process 0, :f :enqueue, :value [:a 1]}
{:type :invoke, :process 0, :f :enqueue, :value [:a 2]}\n{:type :ok, :process 0, :f :enqueue, :value [:a 2]}
{:type :invoke, :process 1, :f :dequeue, :value [:b nil]}\n{:type :fail, :process 1, :f :dequeue, :value [:b nil]}
{:type :invoke, :process 1, :f :dequeue, :value [:a nil]}\n{:type :ok, :process 1, :f :dequeue, :value [:a 1]}",
        "queue",
        ("[:a 1]}", "[:a 2]}"),
    ),
    (
        "a queue",
        "{:type :invoke, :process 0, :f :enqueue, :value 7}\n{:type :info, :process 0, :f :enqueue, :value 7}
{:type :invoke, :process 1, :f :dequeue, :value nil}\n{:type :ok, :process 1, :f :dequeue, :value 7}",
        "queue",
        ("dequeue, :value 7", "dequeue, :value 8"),
    ),
    (
        "a bank that was only read",
        "{:type :invoke, :process 0, :f :read}\n{:type :ok, :process 0, :f :read, :value {3 1}}",
        "bank",
        ("", ""),
    ),
    (
        "tuples of Knossos",
        "[0 :invoke :write 5]\n[:nemesis :info :start nil]\n[0 :ok :write 5]\n[1 :invoke :read nil]\n[1 :ok :read 5]",
        "cas-register",
        (":read 5", ":read 6"),
    ),
    (
        "a vector of tuples",
        "[[0 :invoke :read nil]\n [1 :invoke :write 5]\n [1 :info :write 5]\n [0 :ok :read 5]]",
        "cas-register",
        (":read 5", ":read 6"),
    ),
    (
        "a log with what surrounds it",
        "\nlein test some.system-test\nReflection warning, some/file.clj:5:1\nINFO  jepsen.util - 4\t:invoke\t:write\t5
INFO  jepsen.util - 4\t:ok\t:write\t5\nINFO  jepsen.util - 4\t:invoke\t:read\tnil\nINFO  jepsen.util - 4\t:ok\t:read\t5
{:valid? true,\n :op {:type :ok, :f :read}}\n\nRan 2 tests containing 2 assertions.\n0 failures, 0 errors.",
        "cas-register",
        (":ok\t:read\t5", ":ok\t:read\t6"),
    ),
    (
        "a log with indexes",
        "INFO  jepsen.util - 4 \t:invoke :write \t5 \t:hint 0\nINFO  jepsen.util - 4 \t:ok :write \t5 \t:hint 2
INFO  jepsen.util - 3 \t:invoke :read \tnil \t:hint 0\nINFO  jepsen.util - 3 \t:ok :read \t5 \t:hint 2\n",
        "cas-register",
        (":ok :read \t5", ":ok :read \t6"),
    ),
    (
        "a lock",
        "{:type :invoke, :process 0, :f :acquire}\n{:type :ok, :process 0, :f :acquire}
{:type :invoke, :process 1, :f :acquire}\n{:type :invoke, :process 0, :f :release}
{:type :ok, :process 0, :f :release}\n{:type :ok, :process 1, :f :acquire}",
        "cas-register",
        (":ok, :process 0, :f :release", ":fail, :process 0, :f :release"),
    ),
    (
        "locks by key",
        "{:type :invoke, :process 0, :f :acquire, :value [:a nil]}\n{:type :ok, :process 0, :f :acquire, :value [:a nil]}
{:type :invoke, :process 1, :f :acquire, :value [:b nil]}\n{:type :ok, :process 1, :f :acquire, :value [:b 17]}",
        "cas-register",
        ("", ""),
    ),
    (
        "an array of JSON",
        r#"[{"type":"invoke","process":0,"f":"add","value":5,"index":0}, {"type":"ok","process":0,"f":"add","value":5,"index":1},
 {"type":"info","process":"nemesis","f":"kill","value":["n1"]},
 {"type":"invoke","process":0,"f":"read","value":null}, {"type":"ok","process":0,"f":"read","value":5}]"#,
        "counter",
        (r#""read","value":5"#, r#""read","value":6"#),
    ),
    (
        "objects of JSON over several lines",
        "{\n  \"type\": \"invoke\",\n  \"process\": 0, \"f\": \"txn\", \"value\": [[\"append\", 1, 2]]\n}
{\"type\": \"ok\", \"process\": 0, \"f\": \"txn\", \"value\": [[\"append\", 1, 2]]}
{\"type\": \"invoke\", \"process\": 0, \"f\": \"txn\", \"value\": [[\"r\", 1, null]]}
{\"type\": \"ok\", \"process\": 0, \"f\": \"txn\",\n \"value\": [[\"r\", 1, [2]]]}",
        "list-append",
        ("[2]", "[3]"),
    ),
];

#[test]
fn reader_accepts_common_jepsen_variants() {
    for (form, text, model, (right, wrong)) in FORMS {
        let recognised = Source::default().recognise(&mut text.as_bytes());
        let (history, guess) = recognised.unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(guess.unwrap().model.name(), model, "{form}");
        let report = history.check(&Options::default());
        assert_eq!(report.verdict, Verdict::Linearizable, "{form}: {report:?}");
        if !right.is_empty() {
            let at = text.rfind(right).expect(form);
            let text = format!("{}{wrong}{}", &text[..at], &text[at + right.len()..]);
            assert_eq!(verdict(&text), Verdict::Violation, "{form}");
        }
        let mut written = Vec::new();
        history.write(&mut written).unwrap();
        let again =
            read(std::str::from_utf8(&written).unwrap()).unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(again.check(&Options::default()).operations, report.operations, "{form}");
    }
}

/// The native format parses the same in any JSON layout, and keeps the file's line numbers.
#[test]
fn jsonl_reader_accepts_pretty_printed_json() {
    let text = r#"{"format":"eraft-history","version":1,"model":"register"}
{"process":1,"type":"invoke","f":"write","value":"1"}
{"process":1,"type":"ok"}
{"process":1,"type":"invoke","f":"read"}
{"process":1,"type":"ok","value":"2"}"#;
    let printed = text.replace(",\"", ",\n  \"");
    let array = format!("[{}]", printed.replace("\n{", ",\n{"));
    for (text, line) in [(text, 4), (&printed, 10), (&array, 10)] {
        let report = read(text).unwrap_or_else(|error| panic!("{error}: {text}")).check(&Options::default());
        assert_eq!((report.verdict, report.core[0].invoked_line), (Verdict::Violation, line), "{text}");
    }
    // Without a header, the input could be native or Jepsen JSON. The specified model and the fields decide.
    let (_, events) = text.split_once('\n').unwrap();
    let named = read_history(events.as_bytes(), Format::Auto, Some(ModelKind::Register)).unwrap();
    assert_eq!(named.check(&Options::default()).verdict, Verdict::Violation);
    let numbers = r#"{"type":"invoke","process":0,"f":"read"}{"type":"ok","process":0,"f":"read","value":7}"#;
    let named = read_history(numbers.as_bytes(), Format::Auto, Some(ModelKind::Register)).unwrap();
    assert_eq!(named.check(&Options::default()).verdict, Verdict::Violation);
    let own = r#"{"process":1,"type":"invoke","f":"delete","key":"a"}{"process":1,"type":"ok","f":"delete","deleted":true}"#;
    assert!(read(own).unwrap_err().message.contains("--model"));
}

/// The error for an unsupported file names its type and the fix.
#[test]
fn unsupported_file_error_names_its_type() {
    for (text, message) in [
        ("{:valid? true}", "check history.edn"),
        (r#"{"valid?": true}"#, "check history.edn"),
        ("JEPSEN\u{0}\u{0}", "pass a history such as history.edn"),
        (r#"[{"type":"invoke","process":0,"f":"txn","value":[["r",1,null],["r",2,null]]}]"#, "--consistency"),
        (r#"{"type":"invoke","process":"client a","f":"read"}"#, "expected a process number"),
        ("{:type :invoke, :process 0, :f :drain, :value nil}", "record one :dequeue for each"),
        (
            "{:type :invoke, :process 0, :f :write, :value [nil 5]}\n{:type :ok, :process 0, :f :write, :value 5}",
            "[version value]",
        ),
        ("time,process,f\n1,2,read\n", "unrecognized format"),
    ] {
        let error = read(text).expect_err(text);
        assert!(error.message.contains(message), "{text}: {error}");
    }
}

/// No operation can have written the value that is read last, even if all timeouts took effect. A search would try all
/// orders of the 42 swaps first.
#[test]
fn read_of_unwritten_value_is_a_violation_despite_timeouts() {
    let history = |read: &str| {
        let mut text = String::from(
            "{:type :invoke, :process 0, :f :write, :value 0}\n{:type :ok, :process 0, :f :write, :value 0}\n",
        );
        let pairs = (0..7).flat_map(|old| (0..7).filter(move |new| *new != old).map(move |new| (old, new)));
        for (process, (old, new)) in (1..).zip(pairs) {
            for kind in ["invoke", "info"] {
                text += &format!("{{:type :{kind}, :process {process}, :f :cas, :value [{old} {new}]}}\n");
            }
        }
        text + &format!(
            "{{:type :invoke, :process 0, :f :read, :value nil}}\n{{:type :ok, :process 0, :f :read, :value {read}}}\n"
        )
    };
    let report = read(&history("70")).unwrap().check(&Options { confirm: false, ..Options::default() });
    assert_eq!(report.verdict, Verdict::Violation, "{report}{}", report.explanation());
    assert_eq!(report.core.len(), 1, "{}", report.explanation());
    assert_eq!(verdict(&history("6")), Verdict::Linearizable);
}
