//! Tests of the readers of transactions.

use eraft_checker::transactions::{Consistency, MicroOp, Verdict};
use eraft_checker::{ModelKind, Options, Recording, Source};
use serde_json::Value as Json;

use super::database::{Level, history, run};
use super::{check, edn, names, read, written};
use crate::common::Rng;

/// The same events in every format and layout.
fn spellings(native: &str) -> Vec<String> {
    let events: Vec<&str> = native.lines().skip(1).collect();
    let parsed = |text: &str| serde_json::from_str::<Json>(text).unwrap();
    let pretty = |line: &str| serde_json::to_string_pretty(&parsed(line)).unwrap();
    let edn = events.join("\n").replace("\":", " ").replace("\",", ",").replace("\"}", "}").replace('"', ":");
    let edn = edn.replace("null", "nil");
    vec![
        native.to_owned(),
        native.replace(',', ",\t").replace('\n', "\r\n"),
        native.lines().map(pretty).collect(),
        events.join("\n").replace(',', " , "),
        format!("[{}]", events.join(",")),
        events.iter().map(|line| pretty(line)).collect(),
        format!("[{}]", edn.replace('{', "#jepsen.history.Op{:node :n1 ")),
        format!("; comment\n{}", edn.replace(":f :txn,", "").replace('[', "(").replace(']', ")")),
        edn.replace(',', "\n").replace(":r\n", ":read\n").replace('}', " :error [:a \"b\"]}"),
        edn.replace(',', " "),
        edn.replace(",nil]", "]"),
        native.replace(",null]", "]"),
    ]
}

fn generated(seed: u64) -> String {
    written(&history(&run(&mut Rng(seed), Level::Stale, seed.is_multiple_of(2), 12)))
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_gives_the_same_history_for_every_spelling() {
    for native in (0..30).map(generated) {
        for text in spellings(&native) {
            assert_eq!(written(&read(&text).expect(&text)), native, "{text}");
        }
    }
}

/// A tab after the opening brace takes an event from the quick parser to the general one.
#[test]
#[ignore = "nightly, optimized"]
fn quick_and_general_parsers_agree_on_corrupted_input() {
    let mut accepted = 0;
    let samples: Vec<_> = (0..10).map(|seed| spellings(&generated(seed))).collect();
    for seed in 0..1_000 {
        let (rng, spellings) = (&mut Rng(seed), &samples[seed as usize % 10]);
        let mut text = spellings[[0, 3, 4, 6, 9, 10, 11][rng.below(7)]].clone();
        let place = text.len() / 4 + rng.below(text.len() / 2);
        let noise = [
            "",
            "0",
            "1",
            "-",
            " ",
            ",",
            ":",
            "\"",
            "[",
            "]",
            "}",
            "N",
            ".",
            "é",
            "\n",
            "nil",
            "99999999999999999999",
        ];
        text.replace_range(place..place + rng.below(2), noise[rng.below(noise.len())]);
        let outcome = |text: &str| {
            let history = read(text).map_err(|error| error.line)?;
            Ok::<_, usize>((written(&history), check(&history, Consistency::StrictSerializable)))
        };
        assert_eq!(outcome(&text), outcome(&text.replace('{', "{\t")), "{text}");
        accepted += usize::from(read(&text).is_ok());
    }
    assert!((50..750).contains(&accepted), "{accepted}");
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_keeps_keys_and_values_of_different_types_apart() {
    let short = r#"[:append :x 1] [:append "x" "1"] [:append [1 :a] 5000000000N]; [:r :x [1]] [:r "x" ["1"]] [:r [1 :a] [5000000000]]"#;
    let history = read(&edn(short)).unwrap();
    for history in [read(&written(&history)).unwrap(), history] {
        let report = check(&history, Consistency::StrictSerializable);
        assert_eq!((report.verdict, report.keys), (Verdict::Valid, 3));
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_accepts_events_without_invocation_or_process() {
    let stale = "{:type :ok, :value [[:append 1 1] [:r 2 nil]]}\n{:type :ok, :value [[:r 1 []]]}\n";
    let report = check(&read(stale).unwrap(), Consistency::StrictSerializable);
    assert!(report.is_unproved() && report.reason.contains("no invocations"), "{}", report.reason);
    assert!(!report.satisfied.contains(&Consistency::StrongSessionSerializable));
    let session = read(&stale.replace(":value", ":process 0, :value")).unwrap();
    assert_eq!(names(&check(&session, Consistency::StrictSerializable)), ["G-single-item-process"]);
    let paired = read(&edn("0 [:append 1 1] [:r 2 nil]; 0 [:r 1 []]").replace(":process 0, ", "")).unwrap();
    assert_eq!(names(&check(&paired, Consistency::StrictSerializable)), ["G-single-item-realtime"]);
}

#[test]
#[ignore = "nightly, optimized"]
fn reader_rejects_bad_input_with_its_place_and_cause() {
    let (two, header) = (
        edn("0 [:append 1 1] [:r 1 [1]]"),
        r#"{"format":"eraft-history","version":1,"model":"list-append"}"#,
    );
    let native =
        |event: &str| format!("{header}\n{{\"process\":0,\"type\":\"invoke\",\"f\":\"txn\",{event}}}");
    for (text, line, cause) in [
        (edn("[:append 1 1] [:r 1 [1]]; [:append 1 1]"), 3, "process 100 also writes it at line 1"),
        (edn("[:append 1 1] [:r 1 [1]]; [:w 2 1]"), 3, "mixes lists and registers"),
        (edn("[:append 1 1] [:inc 1 1]"), 1, "expected :append, :r or :w"),
        (edn("[:w 1 1] [:w 1 nil]"), 1, "only a read can return nil"),
        (edn("[:w 1 1] [:w 1]"), 1, "expected a transaction"),
        (edn("0 [:w 1 1] [:r 1 1] | 0 [:r 1 1]"), 2, "still pending"),
        (two.replacen("[:append 1 1]", "[:append 1 2]", 1), 2, "at line 1, which are [append 1 2] [r 1 ?]"),
        (format!("{two}{{:type :ok, :process 0, :value []}}"), 3, "no pending operation"),
        (format!("{}\n{two}", two.lines().nth(1).unwrap()), 1, "has no invocation"),
        (format!("{two}{{:type :invoke, :process 0, :f :write, :value 3}}"), 3, "expected a transaction"),
        (format!("{{:type :invoke, :process 9, :f :init, :value true}}\n{two}"), 1, "expected a transaction"),
        (two.replace(":process", ":index 4, :process"), 2, "events must be in order"),
        (two[..two.len() - 3].to_owned(), 2, "unexpected end of file"),
        (native(r#""value":[["r",1,null]],"vaule":"a""#), 2, "unknown field \"vaule\""),
        (native(r#""value":[["w",1,1]]"#), 1, "require model rw-register, but list-append was specified"),
        ("[0 :invoke :cas [1 2]]\n[0 :ok :cas [1 2]]".to_owned(), 1, "omit --consistency"),
    ] {
        let error = read(&text).expect_err(&text);
        assert!(error.line == line && error.message.contains(cause), "{text}\n{error}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn single_operations_keep_their_checker_unless_transactions_are_requested() {
    let registers = "[0 :invoke :write 1]\n[0 :ok :write 1]\n[1 :invoke :write 2]\n[1 :info :write 2]\n[1 :invoke :read nil]\n[1 :ok :read nil]";
    let lists = r#"{"format":"eraft-history","version":1,"model":"list-append"}
        {"process":0,"type":"invoke","f":"append","key":"a","value":"1"}
        {"process":0,"type":"ok"}
        {"process":1,"type":"invoke","f":"read","key":"a"}
        {"process":1,"type":"ok","list":[]}"#;
    for text in [&edn("[:append 1 1]; [:r 1 []]"), registers, lists] {
        let recording = Source::default().recognise_any(&mut text.as_bytes()).unwrap();
        assert!(matches!(recording, Recording::Operations(..)), "{text}");
        let history = read(text).unwrap();
        assert_eq!(check(&history, Consistency::Serializable).verdict, Verdict::Valid, "{text}");
        assert_eq!(check(&history, Consistency::StrictSerializable).verdict, Verdict::Violation, "{text}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn initial_value_of_registers_is_no_garbage() {
    let source = Source { model: Some(ModelKind::Register), initial: Some("0".into()), ..Source::default() };
    let read_from_zero = |short| source.read_transactions(&mut edn(short).as_bytes());
    let skew = read_from_zero("[:r 1 0] [:w 2 1] | [:r 2 0] [:w 1 1]").unwrap();
    let small = read(&written(&skew.minimize(&[], &Options::default()).unwrap())).unwrap();
    assert_eq!(names(&check(&small, Consistency::Serializable)), ["G2-item"]);
    assert!(read_from_zero("[:r 1 0] [:w 2 0]").unwrap_err().message.contains("also the initial value"));
}

#[test]
#[ignore = "nightly, optimized"]
fn micro_ops_are_arrays_in_json() {
    let json = r#"[["append",1,3],["w",1,3],["r",1,null],["r",1,3],["r",1,[2,3]]]"#;
    let ops: Vec<MicroOp> = serde_json::from_str(json).unwrap();
    assert_eq!(
        ops[2..],
        [MicroOp::Read(1, None), MicroOp::Read(1, Some(3)), MicroOp::ReadList(1, vec![2, 3])]
    );
    assert_eq!(serde_json::to_string(&ops).unwrap(), json);
    for wrong in [r#"["w",1,null]"#, r#"["inc",1,1]"#, r#"["r",1]"#] {
        assert!(serde_json::from_str::<MicroOp>(wrong).is_err(), "{wrong}");
    }
}
