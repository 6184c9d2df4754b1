//! Tests of `kv` histories whose values may expire.

use eraft_checker::{Format, Options, Verdict, read_history};
use serde_json::{Value as Json, json};

use crate::calls::merged;
use crate::common::{Rng, histories};
use crate::header::report_in_every_mode;

const HEADER: &str = r#"{"format":"eraft-history","version":1,"model":"kv","expiry":true}"#;

/// The request `f` on one key, with a value if it needs one. `-` is a missing key.
fn request(f: &str, value: &str, expected: &str) -> Json {
    match f {
        "get" | "delete" => json!({"f": f}),
        "cas" | "cas-expiring" => json!({"f": f, "value": value, "expected": present(expected)}),
        _ => json!({"f": f, "value": value}),
    }
}

fn present(value: &str) -> Option<&str> {
    (value != "-").then_some(value)
}

fn line(process: usize, kind: &str, fields: &Json) -> String {
    let mut event = fields.clone();
    (event["process"], event["type"], event["key"]) = (process.into(), kind.into(), "k".into());
    format!("\n{event}")
}

/// A history of consecutive steps `F VALUE [EXPECTED]`. A get returns VALUE, a cas succeeds, and a step with `?` stays pending.
fn consecutive(steps: &str) -> String {
    let mut text = HEADER.to_owned();
    for (process, step) in steps.split(", ").enumerate() {
        let words: Vec<_> = step.trim_end_matches('?').split(' ').chain(["-", "-"]).collect();
        text += &line(process, "invoke", &request(words[0], words[1], words[2]));
        let result = match words[0] {
            "get" => json!({"value": present(words[1])}),
            "cas" | "cas-expiring" => json!({"swapped": true}),
            _ => json!({}),
        };
        if !step.ends_with('?') {
            text += &line(process, "ok", &result);
        }
    }
    text
}

#[test]
fn expiry_explains_only_the_loss_of_an_expiring_value() {
    for steps in [
        "put-expiring a, get a, get -",
        "put a, cas-expiring b a, append c, get bc, get -",
        "put-expiring a, append b, append c, get bc",
        "put-expiring a, cas-expiring b -, get b",
        "put a, put-expiring b?, get -",
    ] {
        assert_eq!(report_in_every_mode(&consecutive(steps)).verdict, Verdict::Linearizable, "{steps}");
    }
    for steps in [
        "put-expiring a, put b, get -",
        "put-expiring a, put a, get -",
        "put-expiring a, cas b a, get -",
        "put-expiring a, delete, append b, get -",
        "put-expiring a, append b, get b, get -",
        "put-expiring a, get -, get a",
        "cas-expiring a -?, put b, get -",
        "put a, cas-expiring b -",
    ] {
        let text = consecutive(steps);
        assert_eq!(report_in_every_mode(&text).verdict, Verdict::Violation, "{steps}");
        let history = read_history(text.as_bytes(), Format::Auto, None).unwrap();
        let mut small = Vec::new();
        history.minimize(&Options::default()).unwrap().write(&mut small).unwrap();
        assert_eq!(report_in_every_mode(str::from_utf8(&small).unwrap()).verdict, Verdict::Violation);
    }
}

#[test]
fn evidence_leaves_out_the_values_that_were_replaced() {
    let steps = "put-expiring s, get s, get -, ".repeat(8) + "put kept, get -";
    let history = read_history(consecutive(&steps).as_bytes(), Format::Auto, None).unwrap();
    let core: Vec<_> = history.check(&Options::default()).core.into_iter().map(|it| it.operation).collect();
    assert_eq!(core, [r#"get "k" -> missing"#, r#"put "k" "kept" -> ok"#]);
}

#[test]
fn recording_without_deadlines_is_undecided_if_they_would_matter() {
    let recorded = |steps| consecutive(steps).replacen('}', r#","initial_from_reads":true}"#, 1);
    // The clients completed an acknowledged write with the application's idempotency key in this way.
    let keyed = |steps| recorded(steps).replace(r#""process":1,"type":"ok""#, r#""process":1,"type":"info""#);
    for (text, verdict) in [
        (recorded("get -, put-expiring a, get a, put b, get b"), Verdict::Linearizable),
        (recorded("get -, put-expiring a, get -"), Verdict::Undecided),
        (recorded("get -, cas-expiring a -, cas-expiring b -"), Verdict::Undecided),
        (recorded("get -, put-expiring a, get -, put b, get -"), Verdict::Violation),
        (keyed("get -, put a, get a"), Verdict::Linearizable),
        (keyed("get -, put a, get -"), Verdict::Undecided),
        (
            keyed("get -, put a, get -").replace(r#""info""#, r#""info","error":"timeout""#),
            Verdict::Linearizable,
        ),
    ] {
        let report = read_history(text.as_bytes(), Format::Auto, None).unwrap().check(&Options::default());
        assert_eq!(report.verdict, verdict, "{text}");
        assert_eq!(report.explanation().contains("record again"), verdict == Verdict::Undecided);
    }
}

#[test]
fn any_read_within_the_clock_error_may_be_the_first() {
    let log = |events: &[(u64, &str, Json)]| {
        let header = HEADER.replace("expiry", "initial_from_reads");
        events.iter().fold(header, |text, (milliseconds, kind, fields)| {
            let mut fields = fields.clone();
            fields["time"] = (milliseconds * 1_000_000).into();
            text + &line(1, kind, &fields)
        })
    };
    let get = |time, value| {
        [(time, "invoke", json!({"f": "get"})), (time + 1, "ok", json!({"value": present(value)}))]
    };
    let put = [(1_002, "invoke", request("put", "on", "-")), (1_003, "ok", json!({}))];
    let writer = log(&[get(1_000, "-"), put, get(1_600, "on")].concat());
    for (time, value, verdict) in [
        (905, "on", Verdict::Linearizable),
        (500, "on", Verdict::Violation),
        (905, "off", Verdict::Violation),
    ] {
        assert_eq!(merged(&[writer.clone(), log(&get(time, value))], 250).verdict, verdict, "{time} {value}");
    }
}

#[test]
fn first_read_says_whether_the_initial_value_may_expire() {
    let header = HEADER.replace('}', r#","initial_from_reads":true}"#);
    let [first, second] = [0, 1].map(|process| line(process, "invoke", &json!({"f": "get"})));
    let missing = line(1, "ok", &json!({"value": null}));
    for (f, verdict) in [("get-expiring", Verdict::Linearizable), ("get", Verdict::Violation)] {
        let found = line(0, "ok", &json!({"f": f, "value": "a"}));
        for (events, verdict) in [
            ([&first, &found, &second, &missing], verdict),
            ([&first, &second, &missing, &found], verdict),
            ([&second, &missing, &first, &found], Verdict::Violation),
        ] {
            let text = header.clone() + &events.map(String::as_str).concat();
            assert_eq!(report_in_every_mode(&text).verdict, verdict, "{text}");
        }
    }
}

#[test]
fn expiry_needs_its_header_field_and_the_kv_model() {
    for (right, wrong, message) in [
        (r#","expiry":true"#, "", r#"unknown operation "put-expiring""#),
        ("kv", "register", "allowed only for model kv"),
        ("put-expiring", "append-expiring", "expected one of get, put, put-expiring"),
    ] {
        let text = consecutive("put-expiring a").replace(right, wrong);
        let error = read_history(text.as_bytes(), Format::Auto, None).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    }
}

/// A key's value, and whether it may expire.
type Stored = Option<(String, bool)>;

/// Executes a request independently of the model.
fn execute(stored: &mut Stored, request: &Json) -> Json {
    let f = request["f"].as_str().unwrap();
    let value = request["value"].as_str().unwrap_or_default();
    let current = json!(stored.as_ref().map(|it| &it.0));
    let written = (value.to_owned(), f.ends_with("-expiring"));
    match f {
        "get" => return json!({"value": current}),
        "delete" => return json!({"deleted": stored.take().is_some()}),
        "append" => stored.get_or_insert_default().0 += value,
        "put" | "put-expiring" => *stored = Some(written),
        _ if current != request["expected"] => return json!({"swapped": false}),
        _ => {
            *stored = Some(written);
            return json!({"swapped": true});
        }
    }
    json!({})
}

struct Call {
    request: Json,
    invoked: usize,
    completion: Option<(usize, Json)>,
}

/// Tries every order of `calls`, with and without an expiry before each.
fn has_order(stored: &Stored, calls: &[&Call]) -> bool {
    let Some(deadline) = calls.iter().filter_map(|call| Some(call.completion.as_ref()?.0)).min() else {
        return true;
    };
    let can_be_next = |next: usize| {
        let mut stored = stored.clone();
        let mut rest = calls.to_vec();
        let call = rest.remove(next);
        let result = execute(&mut stored, &call.request);
        call.invoked < deadline
            && call.completion.as_ref().is_none_or(|it| it.1 == result)
            && has_order(&stored, &rest)
    };
    (0..calls.len()).any(can_be_next) || matches!(stored, Some((_, true))) && has_order(&None, calls)
}

#[test]
fn expiry_verdicts_agree_with_brute_force() {
    const NAMES: [&str; 9] =
        ["get", "get", "get", "put", "put-expiring", "cas", "cas-expiring", "delete", "append"];
    let mut violations = 0;
    for seed in 0..histories(600) {
        let mut rng = Rng(seed);
        let mut stored = None;
        let mut calls = Vec::new();
        let mut events = Vec::new();
        for process in 0..8 {
            // This store also loses permanent values.
            if rng.percent(30) {
                stored = None;
            }
            let request =
                request(NAMES[rng.below(9)], ["a", "b"][rng.below(2)], ["a", "b", "-"][rng.below(3)]);
            let result = execute(&mut stored, &request);
            let invoked = 100 + 10 * process - rng.below(12);
            let returned = 100 + 10 * process + 1 + rng.below(12);
            // Invocations have even times, so that none coincides with a completion.
            let invoked = 2 * invoked;
            let completion = rng.percent(88).then_some((2 * returned + 1, result));
            events.push((invoked, line(process, "invoke", &request)));
            events.extend(completion.iter().map(|(time, result)| (*time, line(process, "ok", result))));
            calls.push(Call { request, invoked, completion });
        }
        events.sort();
        let text = events.iter().fold(HEADER.to_owned(), |text, (_, event)| text + event);
        let is_valid = has_order(&None, &calls.iter().collect::<Vec<_>>());
        let verdict = if is_valid { Verdict::Linearizable } else { Verdict::Violation };
        assert_eq!(report_in_every_mode(&text).verdict, verdict, "{text}");
        violations += usize::from(!is_valid);
    }
    assert!(violations > 30, "{violations}");
}

/// Generates a history whose key has an initial value. The first three calls are overlapping reads, of which some are wrong.
fn calls_after_first_reads(rng: &mut Rng, expires: bool, has_expiry: bool) -> Vec<Call> {
    let names = ["get", "get", "put", "cas", "delete", "append", "put-expiring"];
    let mut stored = present(["a", "b", "-"][rng.below(3)]).map(|value| (value.to_owned(), expires));
    let mut calls = Vec::new();
    for process in 0..3 + rng.below(4) {
        if rng.percent(if expires { 30 } else { 5 }) {
            stored = None;
        }
        let f = if process < 3 { "get" } else { names[rng.below(6 + usize::from(has_expiry))] };
        let request = request(f, ["a", "b"][rng.below(2)], ["a", "b", "-"][rng.below(3)]);
        let mut result = execute(&mut stored, &request);
        if f == "get" && rng.percent(20) {
            result = json!({"value": present(["a", "b", "ab", "-"][rng.below(4)])});
        }
        let (invoked, returned) = match process {
            0..3 => (process, 10 + rng.below(if process == 1 { 10 } else { 50 })),
            _ => (10 * process - rng.below(10), 10 * process + 1 + rng.below(12)),
        };
        // The last digit makes all times distinct.
        let completion = (process == 1 || rng.percent(88)).then_some((10 * returned + process, result));
        calls.push(Call { request, invoked: 10 * invoked + process, completion });
    }
    calls
}

#[test]
fn first_read_verdicts_agree_with_brute_force() {
    let mut counts = [0, 0];
    for seed in 0..histories(1500) {
        let has_expiry = seed % 3 > 0;
        let expires = seed % 3 > 1;
        let calls = calls_after_first_reads(&mut Rng(seed), expires, has_expiry);
        let mut events = Vec::new();
        for (process, call) in calls.iter().enumerate() {
            events.push((call.invoked, line(process, "invoke", &call.request)));
            let Some((time, mut result)) = call.completion.clone() else { continue };
            if expires && process < 3 {
                result["f"] = "get-expiring".into();
            }
            events.push((time, line(process, "ok", &result)));
        }
        events.sort();
        let header = HEADER.replace("true", &format!(r#"{has_expiry},"initial_from_reads":true"#));
        let text = events.iter().fold(header, |text, (_, event)| text + event);
        let is_valid = [None, Some("a"), Some("b"), Some("ab")].iter().any(|initial| {
            has_order(&initial.map(|value| (value.to_owned(), expires)), &calls.iter().collect::<Vec<_>>())
        });
        // A value that the history writes has no deadline, so its expiry is undecided.
        let verdict = report_in_every_mode(&text).verdict;
        assert_eq!(verdict != Verdict::Violation, is_valid, "{text}");
        assert!(verdict != Verdict::Undecided || text.contains("put-expiring"), "{text}");
        counts[usize::from(is_valid)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
}
