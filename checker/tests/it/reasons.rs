//! Checks the reasons in reports, for every model and for both offline and online checks. The operations that a reason
//! names must form a violation on their own, and none may be superfluous.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use eraft_checker::internal::generate::{Shape, generate_model};
use eraft_checker::{
    Evidence, ModelKind, OnlineOptions, Options, Report, Role, Verdict, check_jsonl, follow_jsonl,
};

const HISTORIES: u64 = 150;

/// Disables the confirming search, which would mask bugs in the first.
fn options() -> Options {
    Options { confirm: false, ..Options::default() }
}

/// Generates a small history in the native format, with one line per event and one stale read.
fn sample(kind: ModelKind, seed: u64) -> String {
    let shape = Shape {
        operations: 5 + seed as usize % 12,
        clients: 1 + seed % 4,
        keys: 1 + seed / 4 % 2,
        values: [0, 2, 4][seed as usize % 3],
        appends: 15,
        deletes: 15,
        cas: 10,
        unknown_permille: 80,
        stale: true,
        ..Shape::default()
    };
    let mut text = Vec::new();
    generate_model(kind, &shape, seed).write(&mut text).unwrap();
    String::from_utf8(text).unwrap()
}

/// Whether the report's core is a conflicting set, as opposed to a list of concurrent operations.
fn is_proof(report: &Report) -> bool {
    let is_told = |evidence: &Evidence| matches!(evidence.role, Role::Unplaceable | Role::Conflict);
    report.verdict == Verdict::Violation && report.core.iter().all(is_told)
}

/// Returns the header and the lines of the operations in `core`.
fn only(text: &str, core: &[Evidence]) -> String {
    let events: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut lines = BTreeSet::from([1]);
    for Evidence { process, invoked_line, returned_line, .. } in core {
        lines.insert(*invoked_line);
        // An operation with unknown outcome may have an `info` line.
        let is_next = |event: &serde_json::Value| event["process"] == *process;
        let next = events[*invoked_line..].iter().position(is_next).map(|next| invoked_line + next);
        let gave_up = next.filter(|next| events[*next]["type"] == "info").map(|next| next + 1);
        lines.extend(returned_line.or(gave_up));
    }
    let kept = (1..).zip(text.lines()).filter(|(number, _)| lines.contains(number));
    kept.map(|(_, line)| format!("{line}\n")).collect()
}

/// Returns the invocation and completion lines of each operation that has both.
fn operations(events: &[serde_json::Value]) -> Vec<[usize; 2]> {
    let (mut open, mut ended) = (BTreeMap::new(), Vec::new());
    for (line, event) in (1..).zip(events).filter(|(_, event)| event["process"].is_u64()) {
        let process = event["process"].as_u64();
        if event["type"] == "invoke" {
            open.insert(process, line);
        } else {
            ended.extend(open.remove(&process).map(|invoked| [invoked, line]));
        }
    }
    ended
}

/// Whether an operation with this result left the state unchanged.
fn is_read(request: &serde_json::Value, answer: &serde_json::Value) -> bool {
    let is_refused = ["swapped", "deleted", "changed", "moved"].iter().any(|field| answer[field] == false);
    let took_nothing =
        request["f"] == "dequeue" && answer.get("value").is_some_and(serde_json::Value::is_null);
    let reads = ["read", "get", "contains", "query"];
    is_refused || took_nothing || answer["refused"] == true || reads.iter().any(|read| request["f"] == *read)
}

/// Keeps the results of only the operations at `lines`. Other reads are removed, and other writes get an unknown
/// outcome. A dequeue with unknown outcome could remove any element, so `others_took` keeps the results of dequeues.
fn answered(text: &str, lines: &BTreeSet<usize>, others_took: bool) -> String {
    let mut events: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for [invoked, ended] in operations(&events) {
        let (request, answer) = (&events[invoked - 1], &events[ended - 1]);
        let takes = request["f"] == "dequeue" && answer["type"] == "ok";
        let is_read = is_read(request, answer);
        if lines.contains(&invoked) || takes && others_took && !is_read {
            continue;
        }
        if is_read && (others_took || !takes) {
            (events[invoked - 1], events[ended - 1]) = (serde_json::Value::Null, serde_json::Value::Null);
        } else {
            events[ended - 1] =
                serde_json::json!({"process": events[invoked - 1]["process"], "type": "info"});
        }
    }
    events.iter().filter(|event| !event.is_null()).map(|event| format!("{event}\n")).collect()
}

fn verdict(text: &str) -> Verdict {
    check_jsonl(text.as_bytes(), None, &options()).unwrap().verdict
}

fn assert_reason(name: &str, text: &str, report: &Report) {
    let reason = report.reason.as_deref().unwrap_or_default();
    let alone = verdict(&only(text, &report.core));
    assert_eq!(alone, Verdict::Violation, "{name}: {}\n{text}", report.explanation());
    // The other invoked operations cannot explain the core either.
    let lines: BTreeSet<usize> = report.core.iter().map(|evidence| evidence.invoked_line).collect();
    let all_told = verdict(&answered(text, &lines, true));
    assert_eq!(all_told, Verdict::Violation, "{name}: needs more{}\n{text}", report.explanation());
    if reason.contains("operations listed") {
        return;
    }
    for Evidence { process, operation, invoked_line, .. } in &report.core {
        let in_words = operation.replacen(" -> ", " returned ", 1);
        let operation = if reason.contains(&format!("{in_words} (process {process}, lines {invoked_line}-")) {
            &in_words
        } else {
            operation
        };
        let is_named = [format!("lines {invoked_line}-"), format!("line {invoked_line})")]
            .iter()
            .any(|place| reason.contains(&format!("{operation} (process {process}, {place}")));
        assert!(is_named, "{name}: {operation} is not in the reason{}\n{text}", report.explanation());
    }
    let named = reason.matches("(process ").count();
    assert_eq!(named, report.core.len(), "{name}: more is named{}\n{text}", report.explanation());
}

/// Asserts that removing any one read from the core makes the rest linearizable.
fn assert_no_read_is_too_much(name: &str, text: &str, report: &Report) {
    let events: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let lines: BTreeSet<usize> = report.core.iter().map(|evidence| evidence.invoked_line).collect();
    for [invoked, ended] in operations(&events) {
        if lines.contains(&invoked) && is_read(&events[invoked - 1], &events[ended - 1]) {
            let others = lines.iter().copied().filter(|line| *line != invoked).collect();
            let left = verdict(&answered(text, &others, false));
            assert_eq!(left, Verdict::Linearizable, "{name}, line {invoked}{}\n{text}", report.explanation());
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn operations_in_a_reason_form_a_violation() {
    for kind in ModelKind::value_variants() {
        let (mut violations, mut proofs) = (0, 0);
        for seed in 0..HISTORIES {
            let text = sample(*kind, seed);
            let name = format!("{}, seed {seed}", kind.name());
            let whole = check_jsonl(text.as_bytes(), None, &options()).unwrap();
            let online = OnlineOptions { confirm: false, ..OnlineOptions::default() };
            let followed = follow_jsonl(text.as_bytes(), None, online).unwrap();
            assert_eq!(whole.verdict, followed.verdict, "{name}: {text}");
            violations += usize::from(whole.verdict == Verdict::Violation);
            proofs += usize::from(is_proof(&whole));
            for report in [&whole, &followed].into_iter().filter(|report| is_proof(report)) {
                assert_reason(&name, &text, report);
            }
            if is_proof(&whole) {
                assert_no_read_is_too_much(&name, &text, &whole);
            }
        }
        println!("{}: {proofs} of {violations} violations are proven by a few operations", kind.name());
        assert!(
            violations >= 20 && proofs * 10 >= violations * 9,
            "{}: {proofs} of {violations}",
            kind.name()
        );
    }
}

/// An element is dequeued twice before its enqueue returns.
#[test]
#[ignore = "nightly, optimized"]
fn reason_names_the_enqueue_of_an_element_dequeued_twice() {
    let text = r#"{"format":"eraft-history","version":1,"model":"queue"}
{"process":0,"type":"invoke","f":"enqueue","value":"a"}
{"process":1,"type":"invoke","f":"dequeue"}
{"process":1,"type":"ok","value":"a"}
{"process":1,"type":"invoke","f":"dequeue"}
{"process":1,"type":"ok","value":"a"}
{"process":0,"type":"ok"}
"#;
    let report = check_jsonl(text.as_bytes(), None, &options()).unwrap();
    let lines: BTreeSet<usize> = report.core.iter().map(|evidence| evidence.invoked_line).collect();
    assert_eq!(lines, BTreeSet::from([2, 3, 5]), "{}", report.explanation());
}
