//! Tests of reading and writing. Invalid input must be rejected at the right position, without a panic.

use eraft_checker::models::kv::{Kv, KvOp, KvRet};
use eraft_checker::{
    AnyHistory, Format, Malformed, ModelKind, Options, Outcome, Value, Verdict, check_jsonl, read_history,
    write_jsonl,
};
use proptest::prelude::*;

use crate::common::generate::{Shape, legal};
use crate::common::{KvHistory, Rng};

const HEADER: &str = r#"{"format":"eraft-history","version":1,"model":"kv"}"#;

fn kv(text: &str) -> Result<KvHistory, Malformed> {
    match read_history(text.as_bytes(), Format::Auto, None)? {
        AnyHistory::Kv(_, history) => Ok(history),
        other => panic!("not a store: {other:?}"),
    }
}

/// Returns the error for `events` after a header. The line number is relative to the events.
fn refused(events: &str) -> (usize, usize, String) {
    let error = kv(&format!("{HEADER}\n{events}")).expect_err(events);
    (error.line - 1, error.column, error.message)
}

/// Regression: a note moved past one more event each time a history was written.
#[test]
fn jsonl_supports_every_kv_request_and_result() {
    let text = format!(
        r#"{HEADER}
{{"process":1,"type":"invoke","f":"cas","key":"a","expected":null,"value":"1","time":5}}
{{"process":1,"type":"ok","f":"cas","swapped":true,"index":7,"time":9}}
{{"process":2,"type":"invoke","f":"put","key":{{"hex":"ff00"}},"value":"2"}}
{{"process":2,"type":"fail","error":"not leader"}}
{{"process":2,"type":"invoke","f":"append","key":"a","value":"2"}}
{{"process":2,"type":"info","error":"timeout"}}

{{"type":"note","text":"node 1 crashed"}}
{{"process":2,"type":"invoke","f":"get","key":"a","value":null}}
{{"process":2,"type":"ok","f":"get","key":"a","value":"12"}}
{{"process":2,"type":"invoke","f":"delete","key":"a"}}
{{"process":2,"type":"ok","deleted":true}}
{{"process":3,"type":"invoke","f":"get","key":"b"}}
"#
    );
    let history = kv(&text).unwrap();
    assert_eq!((history.operations.len(), history.failed.len(), history.notes.len()), (5, 1, 1));
    let Outcome::Ok { ret, returned } = &history.operations[0].outcome else { panic!() };
    assert_eq!((ret, history.operations[0].index.get()), (&KvRet::Swapped(true), Some(7)));
    assert_eq!((returned.line, returned.time_ns.get()), (3, Some(9)));
    assert_eq!(history.operations[1].outcome, Outcome::Unknown);
    assert_eq!(history.operations[3].op, KvOp::Delete { key: "a".into() });
    assert_eq!(history.notes[0].line, 9);
    let mut written = Vec::new();
    write_jsonl(&Kv::default(), ModelKind::Kv, &history, &mut written).unwrap();
    let again = kv(std::str::from_utf8(&written).unwrap()).unwrap();
    assert_eq!(again.notes[0].event, history.notes[0].event, "a note stays where it was");
    let report = check_jsonl(text.as_bytes(), None, &Default::default()).unwrap();
    assert_eq!(report.verdict, Verdict::Linearizable);
    assert_eq!((report.operations, report.unknown, report.partitions), (5, 2, 2));
}

#[test]
fn log_index_orders_an_operation_of_unknown_outcome() {
    let history = |indexes: [&str; 2]| {
        format!(
            r#"{{"format":"eraft-history","version":1,"model":"kv"}}
{{"process":0,"type":"invoke","f":"put","key":"a","value":"1"}}
{{"process":0,"type":"info"{}}}
{{"process":1,"type":"invoke","f":"cas","key":"a","expected":"1","value":"2"}}
{{"process":1,"type":"info"{}}}
{{"process":2,"type":"invoke","f":"get","key":"a"}}
{{"process":2,"type":"ok","value":"2","index":9}}
"#,
            indexes[0], indexes[1]
        )
    };
    let check = |indexes| {
        let report = check_jsonl(history(indexes).as_bytes(), None, &Default::default()).unwrap();
        assert_eq!(report.verdict, Verdict::Linearizable);
        report.steps
    };
    assert_eq!(check([r#","index":3"#, r#","index":5"#]), 3, "the order is replayed, nothing is searched");
    assert!(check(["", ""]) > 3);
    assert!(check([r#","index":5"#, r#","index":3"#]) > 3, "a wrong hint costs steps and no verdict");
}

#[test]
fn parse_errors_give_position_and_cause() {
    let put = r#"{"process":1,"type":"invoke","f":"put","key":"a","value":"1"}"#;
    let cases = [
        (r#"{"process":1,"type":"invoke","f":"put","key":"a""#, 48, "EOF while parsing"),
        (r#"{"process":1,"type":"invoke","f":"put","key":"a"}"#, 1, "put requires a non-null \"value\""),
        (r#"{"process":1,"type":"invoke","f":"put","value":"1"}"#, 1, "put requires a \"key\""),
        (r#"{"process":1,"type":"invoke","f":"swap","key":"a"}"#, 30, "unknown operation \"swap\""),
        (r#"{"process":1,"type":"invoke","key":"a"}"#, 1, "requires the operation name"),
        (r#"{"process":1,"type":"begin","f":"get","key":"a"}"#, 27, "unknown variant `begin`"),
        (r#"{"process":-1,"type":"invoke","f":"get","key":"a"}"#, 13, "invalid value"),
        (r#"{"process":1,"type":"invoke","f":"get","key":"a","vaule":"1"}"#, 56, "unknown field `vaule`"),
        (r#"{"process":1,"type":"invoke","f":"put","key":"a","value":1}"#, 58, "a string or {\"hex\":\"…\"}"),
        (
            r#"{"process":1,"type":"invoke","f":"get","key":"a","swapped":true}"#,
            50,
            "does not accept \"swapped\" here",
        ),
        (r#"{"process":1,"type":"ok","value":"1"}"#, 2, "has no pending operation"),
        (r#"{"process":1,"type":"info"}"#, 2, "has no pending operation"),
        (r#"{"format":"eraft-history","version":1}"#, 2, "a header is allowed only on the first line"),
        ("[]", 1, "expected a JSON object"),
        ("nonsense", 1, "expected a JSON object"),
        ("{nonsense}", 2, "key must be a string"),
    ];
    for (event, column, message) in cases {
        let refused = refused(event);
        assert_eq!((refused.0, refused.1), (1, column), "{event}: {}", refused.2);
        assert!(refused.2.contains(message), "{event}: {}", refused.2);
    }
    let after_put = [
        (put, 2, "its operation from line 2 is still pending"),
        (
            r#"{"process":1,"type":"ok","f":"get","value":"1"}"#,
            26,
            "the pending operation of process 1 is \"put\"",
        ),
        (r#"{"process":1,"type":"ok","key":"b"}"#, 26, "is on key \"a\""),
        (r#"{"process":1,"type":"ok","value":"2"}"#, 26, "invocation, whose value is \"1\""),
        (r#"{"process":1,"type":"fail","index":3}"#, 28, "\"index\" is allowed only in ok and info events"),
        (r#"{"process":1,"type":"ok","error":"x"}"#, 26, "\"error\" is allowed only in fail and info events"),
        (r#"{"process":2,"type":"ok"}"#, 2, "process 2 completes an operation, but has no pending operation"),
    ];
    for (event, column, message) in after_put {
        let refused = refused(&format!("{put}\n{event}"));
        assert_eq!((refused.0, refused.1), (2, column), "{event}: {}", refused.2);
        assert!(refused.2.contains(message), "{event}: {}", refused.2);
    }
}

#[test]
fn read_result_without_a_value_field_is_rejected() {
    let get = r#"{"process":1,"type":"invoke","f":"get","key":"a"}"#;
    let (line, _, message) = refused(&format!("{get}\n{}", r#"{"process":1,"type":"ok","f":"get"}"#));
    assert_eq!(line, 2);
    assert!(message.contains("use null for a missing value"), "{message}");
    let answered = format!("{HEADER}\n{get}\n{}", r#"{"process":1,"type":"ok","f":"get","value":null}"#);
    assert_eq!(kv(&answered).unwrap().operations[0].ret(), Some(&KvRet::Value(None)));
}

#[test]
fn header_model_must_match_the_specified_model() {
    let read = |text: &str, model| read_history(text.as_bytes(), Format::Auto, model).map(|_| ());
    assert_eq!(read(HEADER, None), Ok(()));
    assert_eq!(read(HEADER, Some(ModelKind::Kv)), Ok(()));
    let error = read(HEADER, Some(ModelKind::Register)).unwrap_err();
    assert_eq!((error.line, error.column), (1, 39));
    assert!(error.message.contains("model kv, but register was requested"), "{error}");
    for wrong in [
        r#"{"format":"eraft-history","version":2,"model":"kv"}"#,
        r#"{"format":"other","version":1,"model":"kv"}"#,
        r#"{"format":"eraft-history","version":1}"#,
        r#"{"format":"eraft-history","version":1,"model":"stack"}"#,
        r#"{"process":1,"type":"invoke","f":"cas","key":"a","expected":"1","value":"2"}"#,
        "",
        "hello",
    ] {
        assert!(read(wrong, None).is_err(), "{wrong}");
    }
    let headless = r#"{"process":1,"type":"invoke","f":"read"}"#;
    assert_eq!(read(headless, Some(ModelKind::Register)), Ok(()));
    let cas = r#"{"process":1,"type":"invoke","f":"cas","expected":"1","value":"2"}"#;
    assert_eq!(read(cas, Some(ModelKind::CasRegister)), Ok(()));
    assert!(read(cas, Some(ModelKind::Register)).is_err());
}

/// For each remaining model, a file round-trips and gets the expected verdict.
#[test]
fn jsonl_round_trips_the_other_models() {
    let header = |model: &str| format!("{{\"format\":\"eraft-history\",\"version\":1,\"model\":{model}}}\n");
    let counter = r#"{"process":1,"type":"invoke","f":"add","amount":5}
{"process":1,"type":"ok","f":"add"}
{"process":1,"type":"invoke","f":"read"}
{"process":1,"type":"ok","f":"read","sum":5}
"#;
    let list = r#"{"process":1,"type":"invoke","f":"append","key":"a","value":"x"}
{"process":1,"type":"ok","f":"append"}
{"process":1,"type":"invoke","f":"read","key":"a"}
{"process":1,"type":"ok","f":"read","list":["x"]}
"#;
    let controller = r#"{"process":1,"type":"invoke","f":"join","groups":[1,2]}
{"process":1,"type":"ok","f":"join"}
{"process":1,"type":"invoke","f":"move","shard":7,"group":1}
{"process":1,"type":"ok","f":"move","refused":true}
{"process":1,"type":"invoke","f":"query"}
{"process":1,"type":"ok","f":"query","config":{"number":1,"groups":[1,2],"shards":[1,2]}}
"#;
    let set = r#"{"process":1,"type":"invoke","f":"add","value":"x"}
{"process":1,"type":"ok","f":"add","changed":true}
{"process":1,"type":"invoke","f":"remove","value":"y"}
{"process":1,"type":"ok","f":"remove"}
{"process":1,"type":"invoke","f":"contains","value":"x"}
{"process":1,"type":"ok","f":"contains","found":true}
"#;
    let whole_set = r#"{"process":1,"type":"invoke","f":"add","value":"x"}
{"process":1,"type":"ok","f":"add"}
{"process":1,"type":"invoke","f":"read"}
{"process":1,"type":"ok","f":"read","elements":["x"]}
"#;
    let bank = r#"{"process":1,"type":"invoke","f":"transfer","from":1,"to":2,"amount":4}
{"process":1,"type":"ok","f":"transfer","moved":true}
{"process":1,"type":"invoke","f":"transfer","from":1,"to":2,"amount":7}
{"process":1,"type":"ok","f":"transfer","moved":false}
{"process":1,"type":"invoke","f":"read"}
{"process":1,"type":"ok","f":"read","balances":{"1":6,"2":4}}
"#;
    let files = [
        (header("\"set\"") + set, "\"found\":true", "\"found\":false"),
        (header("\"whole-set\"") + whole_set, "[\"x\"]", "[]"),
        (header("\"bank\",\"accounts\":{\"1\":10,\"2\":0}") + bank, "\"2\":4}", "\"2\":5}"),
        (header("\"counter\"") + counter, "\"sum\":5", "\"sum\":6"),
        (header("\"list-append\"") + list, "[\"x\"]", "[]"),
        (header("\"ctrler\",\"shards\":2") + controller, "\"shards\":[1,2]", "\"shards\":[1,1]"),
    ];
    for (legal, right, wrong) in files {
        let read = |text: &str| read_history(text.as_bytes(), Format::Auto, None).unwrap();
        let verdict = |text: &str| read(text).check(&Options::default()).verdict;
        let mut written = Vec::new();
        read(&legal).write(&mut written).unwrap();
        assert_eq!(String::from_utf8(written).unwrap(), legal);
        assert_eq!(verdict(&legal), Verdict::Linearizable, "{legal}");
        let illegal = legal.replace(right, wrong);
        assert_eq!(verdict(&illegal), Verdict::Violation, "{illegal}");
        let small = read(&illegal).minimize(&Options::default()).unwrap();
        assert_eq!(small.check(&Options::default()).verdict, Verdict::Violation);
        // A field of another model is refused.
        let foreign = legal.replace(right, &format!("{right},\"deleted\":true"));
        assert!(read_history(foreign.as_bytes(), Format::Auto, None).is_err(), "{foreign}");
    }
}

#[test]
fn invalid_bank_request_is_rejected() {
    let bank = r#"{"format":"eraft-history","version":1,"model":"bank","accounts":{"1":10,"2":0}}
{"process":1,"type":"invoke","f":"transfer","from":1,"to":2,"amount":4}
{"process":1,"type":"ok","moved":true}
{"process":1,"type":"invoke","f":"read"}
{"process":1,"type":"ok","balances":{"1":6,"2":4}}
"#;
    let refused = |text: &str| {
        let error = read_history(text.as_bytes(), Format::Auto, None).expect_err(text);
        format!("{error}")
    };
    assert!(read_history(bank.as_bytes(), Format::Auto, None).is_ok());
    for (right, wrong, error) in [
        ("\"to\":2", "\"to\":3", "2:54: the bank has no account 3"),
        ("\"amount\":4", "\"amount\":-4", "2:61: the amount must not be negative"),
        ("{\"1\":6,", "{\"1\":6,\"1\":7,", "5:48: duplicate account 1"),
        ("\"2\":0", "\"2\":-1", "1:54: initial balances must not be negative"),
        (",\"accounts\":{\"1\":10,\"2\":0}", "", "1:1: model bank requires the initial balances"),
        ("\"bank\"", "\"set\"", "1:53: \"accounts\" is allowed only for model bank"),
    ] {
        let message = refused(&bank.replacen(right, wrong, 1));
        assert!(message.starts_with(error), "{message}");
    }
    // Without a header, the initial balances are unknown.
    let (_, events) = bank.split_once('\n').unwrap();
    let error = read_history(events.as_bytes(), Format::Auto, Some(ModelKind::Bank)).unwrap_err();
    assert!(error.to_string().contains("requires the initial balances"), "{error}");
}

#[test]
fn foreign_format_readers_reject_invalid_lines() {
    let jepsen = "INFO  jepsen.util - 0\t:invoke\t:write\t4\n";
    for (line, place) in [
        ("INFO  jepsen.util - 0\t:ok\t:write\t5", (2, 34)),
        ("INFO  jepsen.util - 0\t:ok\t:read\t4", (2, 27)),
        ("INFO  jepsen.util - 1\t:ok\t:write\t4", (2, 21)),
        ("INFO  jepsen.util - 0\t:done\t:write\t4", (2, 23)),
        ("INFO  jepsen.util - x\t:ok\t:write\t4", (2, 21)),
        ("INFO  jepsen.util - 0\t:invoke", (2, 30)),
        ("util - 0\t:ok\t:write\t4", (2, 1)),
        ("0 :ok :write 4", (2, 1)),
    ] {
        let text = format!("{jepsen}{line}\n");
        let error = read_history(text.as_bytes(), Format::Auto, None).expect_err(line);
        assert_eq!((error.line, error.column), place, "{line}: {error}");
    }
    // Errors in single-line input still have a column.
    let array = r#"[{"process":0,"type":"invoke","f":"read"}, {"process":0,"type":"OK"}]"#;
    let error = read_history(array.as_bytes(), Format::Auto, None).unwrap_err();
    assert_eq!((error.line, error.column), (1, 44), "{error}");
    assert!(error.message.ends_with("found OK"), "{error}");
    // Trailing whitespace must not change the detected format, because keys start out missing in the other formats.
    let padded = "{:process 1, :type :invoke, :f :get, :key \"a\", :value nil}  \n\
                  {:process 1, :type :ok, :f :get, :key \"a\", :value \"\"}  \n";
    let history = read_history(padded.as_bytes(), Format::Auto, None).unwrap();
    assert_eq!(history.check(&Options::default()).verdict, Verdict::Linearizable);
    let porcupine = "{:process 1, :type :invoke, :f :put, :key \"a\", :value \"1\"}\n";
    for line in [
        "{:process 1, :type :ok, :f :get, :key \"a\", :value \"1\"}",
        "{:process 1, :type :ok, :f :put, :key \"b\", :value \"1\"}",
        "{:process 2, :type :ok, :f :put, :key \"a\", :value \"1\"}",
        "{:process 1, :type :ok, :f :put, :key \"a\", :value \"1\"",
        "{:process 1, :type :ok, :f :put, :key \"a\", :value 1}",
    ] {
        let error =
            read_history(format!("{porcupine}{line}").as_bytes(), Format::Auto, None).expect_err(line);
        assert_eq!(error.line, 2, "{line}: {error}");
    }
}

/// `:read 12` and `:read 1` are both valid, so only the line break shows that the line is complete.
#[test]
fn truncated_log_is_rejected() {
    let begins = "INFO  jepsen.util - 0\t:invoke\t:write\t12\nINFO  jepsen.util - 0\t:ok\t:write\t12\n\
                  INFO  jepsen.util - 1\t:invoke\t:read\tnil\n";
    let last = "INFO  jepsen.util - 1\t:ok\t:read\t12\n";
    let read = |text: String| read_history(text.as_bytes(), Format::Auto, None);
    let verdict = read(format!("{begins}{last}")).unwrap().check(&Options::default()).verdict;
    assert_eq!(verdict, Verdict::Linearizable);
    assert!(read(begins.to_owned()).is_ok(), "cut between two lines");
    for cut in 1..last.len() {
        let error = read(format!("{begins}{}", &last[..cut])).expect_err("a cut line");
        assert_eq!(error.line, 4, "{cut}: {error}");
    }
    let error = read(format!("{begins}{}", last.trim_end())).expect_err("a cut line");
    assert_eq!((error.column, error.message.contains("may be truncated")), (last.len(), true), "{error}");
}

/// Process, request, answer, index, and the ranks of the events.
type Content = (u64, KvOp, Option<KvRet>, Option<u64>, usize, Option<usize>);

/// Returns a history's content without its file positions.
fn content(history: &KvHistory) -> Vec<Content> {
    let mut events: Vec<usize> = history.operations.iter().map(|operation| operation.invoked.event).collect();
    events.extend(history.operations.iter().filter_map(|operation| operation.returned()).map(|at| at.event));
    events.sort_unstable();
    let rank = |event: usize| events.binary_search(&event).unwrap();
    let operations = history.operations.iter().map(|operation| {
        let returned = operation.returned().map(|returned| rank(returned.event));
        (
            operation.process,
            operation.op.clone(),
            operation.ret().cloned(),
            operation.index.get(),
            rank(operation.invoked.event),
            returned,
        )
    });
    operations.collect()
}

proptest! {
    #[test]
    fn a_history_reads_back_as_it_was_written(seed: u64) {
        let mut rng = Rng(seed);
        let shape = Shape::small(&mut rng);
        let mut history = legal(&mut rng, &Shape { operations: 30, unknown: 5, ..shape });
        for (operation, index) in history.operations.iter_mut().zip(0..) {
            operation.index = (index % 3 > 0).then_some(index).into();
        }
        let mut written = Vec::new();
        write_jsonl(&Kv::new(), ModelKind::Kv, &history, &mut written).unwrap();
        let read = kv(std::str::from_utf8(&written).unwrap()).unwrap();
        prop_assert_eq!(content(&read), content(&history));
    }

    #[test]
    fn a_value_reads_back_as_it_was_written(bytes: Vec<u8>) {
        let value = Value::new(&bytes);
        let written = serde_json::to_string(&value).unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(&written).unwrap(), value);
    }

    #[test]
    fn readers_never_panic_on_arbitrary_bytes(bytes: Vec<u8>, format in 0..4_usize) {
        let format = [Format::Auto, Format::Jsonl, Format::JepsenLog, Format::PorcupineKv][format];
        let _ = read_history(&bytes[..], format, Some(ModelKind::Kv));
    }

    #[test]
    fn readers_never_panic_on_corrupted_history(seed: u64, at: usize, byte: u8, form in 0..DAMAGED.len() + 1) {
        let mut rng = Rng(seed);
        let shape = Shape::small(&mut rng);
        let mut bytes = Vec::new();
        match DAMAGED.get(form) {
            Some(text) => bytes.extend_from_slice(text.as_bytes()),
            None => write_jsonl(&Kv::new(), ModelKind::Kv, &legal(&mut rng, &shape), &mut bytes).unwrap(),
        }
        let place = at % bytes.len();
        bytes[place] = byte;
        survives(&bytes);
        bytes.truncate(place);
        survives(&bytes);
    }
}

/// Returns a history in each format, for the tests to corrupt.
const DAMAGED: [&str; 11] = [
    "INFO  jepsen.util - 0\t:invoke\t:cas\t[3 0]\nINFO  jepsen.util - 0\t:ok\t:cas\t[3 0]\n",
    "{:process 1, :type :invoke, :f :get, :key \"a\", :value nil}\n",
    "{:type :invoke, :process 0, :f :cas, :value [3 4]}\n{:type :ok, :process 0, :f :cas, :value [3 4], :time 9}\n",
    "{:type :invoke, :process 0, :f :read}\n{:type :ok, :process 0, :f :read, :value {0 10, 1 0}}\n\
     {:type :invoke, :process 0, :f :transfer, :value {:from 0, :to 1, :amount 5}}\n",
    "{:type :invoke, :process 0, :f :txn, :value [[:r 1 nil]]}\n{:type :ok, :process 0, :f :txn, :value [[:r 1 [1 2]]]}\n",
    "{:type :invoke, :process 0, :f :add, :value 1}\n{:type :ok, :process 0, :f :add, :value 1}\n\
     {:type :invoke, :process 1, :f :read}\n{:type :ok, :process 1, :f :read, :value #{1}}\n",
    r#"{"format":"eraft-history","version":1,"model":"counter"}
{"process":1,"type":"invoke","f":"add","amount":9223372036854775807,"time":18446744073709551615}
{"process":1,"type":"ok","index":18446744073709551615,"time":1}
{"process":1,"type":"invoke","f":"read"}
{"process":1,"type":"ok","sum":-9223372036854775808}
"#,
    r#"{"format":"eraft-history","version":1,"model":"list-append"}
{"process":18446744073709551615,"type":"invoke","f":"append","key":"a","value":"1"}
{"process":2,"type":"invoke","f":"read","key":"a"}
{"process":2,"type":"ok","list":["1",{"hex":"ff"}]}
{"type":"note","lane":"faults","lasts":true,"text":"<b>"}
"#,
    r#"{"format":"eraft-history","version":1,"model":"ctrler","shards":3}
{"process":1,"type":"invoke","f":"join","groups":[1,2]}
{"process":1,"type":"ok"}
{"process":1,"type":"invoke","f":"move","shard":18446744073709551615,"group":4294967295}
{"process":1,"type":"ok","refused":true}
{"process":1,"type":"invoke","f":"query","number":9}
{"process":1,"type":"ok","config":{"number":1,"groups":[1,2],"shards":[1,2,1]}}
"#,
    r#"{"format":"eraft-history","version":1,"model":"whole-set"}
{"process":1,"type":"invoke","f":"add","value":"a"}
{"process":2,"type":"invoke","f":"read"}
{"process":2,"type":"ok","elements":["a",{"hex":"ff"}]}
"#,
    r#"{"format":"eraft-history","version":1,"model":"bank","accounts":{"1":9223372036854775807,"2":9}}
{"process":1,"type":"invoke","f":"transfer","from":2,"to":1,"amount":9}
{"process":2,"type":"invoke","f":"read"}
{"process":2,"type":"ok","balances":{"1":9223372036854775807,"2":0}}
{"process":1,"type":"ok","moved":true}
"#,
];

/// Any readable history can be checked, minimized and rendered.
fn survives(bytes: &[u8]) {
    let options = Options { steps_max: 10_000, ..Options::default() };
    if let Ok(history) = read_history(bytes, Format::Auto, None) {
        let report = history.check(&options);
        let _ = history.minimize(&options);
        let _ = history.picture(&report, "damaged", &options);
        let mut written = Vec::new();
        history.write(&mut written).unwrap();
        let again = read_history(&written[..], Format::Auto, None).expect("what was written can be read");
        assert_eq!(again.check(&options).verdict, report.verdict);
        let _ = eraft_checker::follow_jsonl(&written[..], None, Default::default());
    }
}

#[test]
fn corruption_test_inputs_are_valid_before_corruption() {
    for text in DAMAGED {
        read_history(text.as_bytes(), Format::Auto, None).unwrap_or_else(|error| panic!("{text}: {error}"));
        survives(text.as_bytes());
    }
}
