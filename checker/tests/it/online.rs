//! Tests of the online checker. It reports exactly the first impossible return, and a clone is an independent fork.

use eraft_checker::internal::generate::{Shape as Family, generate, generate_model};
use eraft_checker::models::kv::{Kv, KvOp, KvRet};
use eraft_checker::models::list::{ListAppend, ListOp};
use eraft_checker::models::register::{Register, RegisterOp, RegisterRet};
use eraft_checker::models::set::{WholeSet, WholeSetOp, WholeSetRet};
use eraft_checker::{
    AnyHistory, Format, History, Model, ModelKind, Online, OnlineOptions, Operation, Options, Outcome,
    Report, Value, Verdict, check, follow_jsonl, read_history,
};

use crate::common::generate::{Shape, corrupt, legal};
use crate::common::oracle::brute_force;
use crate::common::{KvHistory, Rng, histories};

/// The default number of histories. `ERAFT_CROSSCHECK` can raise it.
const HISTORIES: u64 = 3_000;

/// An event of the operation with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Invoke(usize),
    Ok(usize),
    Fail(usize),
    Info(usize),
}

/// Returns the events in order. An operation with unknown outcome ends just before its process continues, and those in
/// `failed` fail at the given event.
fn events<O, R>(history: &History<O, R>, failed: &[(usize, usize)]) -> Vec<Event> {
    let mut events = Vec::new();
    let mut left_open = std::collections::BTreeMap::new();
    for (number, operation) in history.operations.iter().enumerate() {
        if let Some(before) = left_open.remove(&operation.process) {
            events.push((operation.invoked.event, 0, Event::Info(before)));
        }
        events.push((operation.invoked.event, 1, Event::Invoke(number)));
        match (failed.iter().find(|(failed, _)| *failed == number), operation.returned()) {
            (Some((_, event)), _) => events.push((*event, 0, Event::Fail(number))),
            (None, Some(returned)) => events.push((returned.event, 1, Event::Ok(number))),
            (None, None) => {
                left_open.insert(operation.process, number);
            }
        }
    }
    events.sort_by_key(|(event, order, _)| (*event, *order));
    events.into_iter().map(|(.., event)| event).collect()
}

/// Feeds one event. Returns whether a violation is known afterwards.
fn feed<M: Model>(online: &mut Online<M>, history: &History<M::Op, M::Ret>, event: Event) -> bool {
    let (Event::Invoke(number) | Event::Ok(number) | Event::Fail(number) | Event::Info(number)) = event;
    let operation = &history.operations[number];
    let process = operation.process;
    match event {
        Event::Invoke(_) => {
            online.invoke(process, operation.op.clone(), operation.invoked.line, None).unwrap()
        }
        Event::Ok(_) => {
            let (ret, line) = (operation.ret().unwrap().clone(), operation.returned().unwrap().line);
            online.ok(process, ret, line, None).unwrap();
        }
        Event::Fail(_) => online.fail(process).unwrap(),
        Event::Info(_) => online.info(process).unwrap(),
    }
    online.violation().is_some()
}

/// Returns the history after the first `count` events.
fn known(history: &KvHistory, events: &[Event]) -> KvHistory {
    let mut known = history.clone();
    let seen = |event: Event| events.contains(&event);
    for (number, operation) in known.operations.iter_mut().enumerate() {
        if !seen(Event::Ok(number)) {
            operation.outcome = Outcome::Unknown;
        }
    }
    let mut number = 0;
    known.operations.retain(|_| {
        number += 1;
        seen(Event::Invoke(number - 1)) && !seen(Event::Fail(number - 1))
    });
    known
}

fn sample(seed: u64) -> (KvHistory, Vec<Event>) {
    let mut rng = Rng(seed);
    let shape = Shape { keys: 1, values: rng.below(4), ..Shape::small(&mut rng) };
    let mut history = legal(&mut rng, &shape);
    for _ in 0..[0, 1, 1, 2][rng.below(4)] {
        corrupt(&mut rng, &mut history);
    }
    // Mark some operations as failed, correctly or not.
    let mut failed = Vec::new();
    for (number, operation) in history.operations.iter().enumerate() {
        if let Some(returned) = operation.returned().filter(|_| rng.percent(8)) {
            failed.push((number, returned.event));
        }
    }
    let events = events(&history, &failed);
    (history, events)
}

fn exact() -> OnlineOptions {
    OnlineOptions { probe_every: 1, ..unconfirmed() }
}

/// Use the options of release builds, which mask no bugs.
fn unconfirmed() -> OnlineOptions {
    OnlineOptions { confirm: false, ..OnlineOptions::default() }
}

/// Returns the number of events after which a violation is detected, and its report.
fn first_violation(history: &KvHistory, events: &[Event], options: OnlineOptions) -> Option<(usize, Report)> {
    let mut online = Online::new(Kv::new(), options);
    for (number, event) in events.iter().enumerate() {
        if feed(&mut online, history, *event) {
            return Some((number + 1, online.violation().unwrap().clone()));
        }
    }
    let report = online.report();
    assert_ne!(report.verdict, Verdict::Undecided, "{report:#?}");
    (report.verdict == Verdict::Violation).then(|| (events.len(), report.clone()))
}

/// Returns whether the `events` of one key are linearizable, and the number of returns before the first impossible one.
/// An event is a process, a request and, for a completion, its result.
fn told(events: &[(u64, &str, Option<&str>)]) -> (Verdict, Option<usize>) {
    let mut text = "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}\n".to_owned();
    for (process, request, answer) in events {
        let (f, value) = request.split_once(' ').unwrap_or((request, ""));
        let value = if value.is_empty() { String::new() } else { format!(",\"value\":\"{value}\"") };
        text += &match answer {
            None => {
                format!("{{\"process\":{process},\"type\":\"invoke\",\"f\":\"{f}\",\"key\":\"a\"{value}}}\n")
            }
            Some(answer) => format!("{{\"process\":{process},\"type\":\"ok\",\"f\":\"{f}\"{answer}}}\n"),
        };
    }
    let history = read_history(text.as_bytes(), Format::Auto, None).expect("it is a history");
    let report = history.check(&Options::default());
    let followed = follow_jsonl(&mut text.as_bytes(), None, exact()).expect("it is a history");
    assert_eq!(followed.verdict, report.verdict, "{text}{}", followed.explanation());
    (report.verdict, report.prefix)
}

/// While the delete is pending, it can explain the read. The violation is its result, which says that it deleted
/// nothing.
#[test]
#[ignore = "nightly, optimized"]
fn pending_delete_can_explain_a_read() {
    let events = |read| {
        [
            (0, "put 0", None),
            (0, "put", Some("")),
            (0, "append x", None),
            (0, "append", Some("")),
            (1, "delete", None),
            (0, "get", None),
            (0, "get", Some(read)),
            (1, "delete", Some(",\"deleted\":false")),
        ]
    };
    assert_eq!(told(&events(",\"value\":null")), (Verdict::Violation, Some(3)));
    // No operation has written this value.
    assert_eq!(told(&events(",\"value\":\"zz\"")), (Verdict::Violation, Some(2)));
    assert_eq!(told(&events(",\"value\":\"0x\"")), (Verdict::Violation, Some(3)));
}

/// The initial value is written again after pruning has made another value the starting state.
#[test]
#[ignore = "nightly, optimized"]
fn initial_value_can_be_rewritten_after_pruning() {
    let mut events = vec![(0, "append 1", None), (0, "append", Some(""))];
    events.extend([(0, "append 2", None), (0, "append", Some(""))]);
    events.extend([(0, "get", None), (0, "get", Some(",\"value\":\"12\"")), (1, "append x", None)]);
    events.extend([(0, "put 1", None), (0, "put", Some("")), (0, "put 12", None), (0, "put", Some(""))]);
    events.extend([(0, "get", None), (0, "get", Some(",\"value\":\"12\""))]);
    assert_eq!(told(&events).0, Verdict::Linearizable);
}

#[test]
#[ignore = "nightly, optimized"]
fn violation_is_reported_at_the_first_impossible_return() {
    let mut seen = [0; 2];
    for seed in 0..histories(HISTORIES) {
        let (history, events) = sample(seed);
        let impossible = (1..=events.len()).find(|count| !brute_force(&known(&history, &events[..*count])));
        let found = first_violation(&history, &events, exact());
        let at = found.as_ref().map(|(at, _)| *at);
        assert_eq!(at, impossible, "seed {seed}: {events:?} {history:#?}");
        seen[usize::from(impossible.is_none())] += 1;
        // A later check gives the same result.
        let later = first_violation(&history, &events, unconfirmed());
        let told = |found: Option<(usize, Report)>| {
            found.map(|(_, report)| (report.prefix, report.core.into_iter().next()))
        };
        let returns =
            |count: usize| events[..count].iter().filter(|event| matches!(event, Event::Ok(_))).count();
        if let Some((at, report)) = found.as_ref().filter(|(at, _)| matches!(events[at - 1], Event::Ok(_))) {
            assert_eq!(report.prefix, Some(returns(*at) - 1), "seed {seed}: {report:#?}");
        }
        // An operation that failed later might have explained the answer. The later check knows of the failure, the
        // earlier one does not.
        if !events.iter().any(|event| matches!(event, Event::Fail(_))) {
            assert_eq!(told(later), told(found), "seed {seed}: {events:?} {history:#?}");
        }
    }
    println!("illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 500), "{seen:?}");
}

/// Uses histories that are long enough to be mostly pruned, with both unique and repeated values.
#[test]
#[ignore = "nightly, optimized"]
fn verdict_unchanged_by_pruning() {
    let options = Options { confirm: false, verdict_only: true, ..Options::default() };
    let verdict = |history: &KvHistory| check(&Kv::new(), history, &options).verdict;
    let mut seen = [0; 2];
    for seed in 0..histories(HISTORIES) / 2 {
        let mut rng = Rng(seed);
        let gets = 30 + rng.below(50);
        let appends = [0, 10, 100 - gets][rng.below(3)];
        // Adding appends would make the search too expensive.
        let (deletes, cas) = if appends == 0 && rng.percent(40) { (3, 3) } else { (0, 0) };
        let shape = Shape {
            operations: 20 + rng.below(100),
            clients: 2 + rng.below(5),
            keys: 1,
            values: 0,
            unknown: rng.below(4),
            gets: gets.min(100 - appends - deletes - cas),
            appends,
            deletes,
            cas,
        };
        let mut history = legal(&mut rng, &shape);
        for _ in 0..rng.below(3) {
            corrupt(&mut rng, &mut history);
        }
        let events = events(&history, &[]);
        let found = first_violation(&history, &events, exact()).map(|(at, _)| at);
        let expected = if found.is_some() { Verdict::Violation } else { Verdict::Linearizable };
        assert_eq!(verdict(&history), expected, "seed {seed}, {shape:?}, {found:?}: {history:#?}");
        if let Some(at) = found {
            let first = [at - 1, at].map(|count| verdict(&known(&history, &events[..count])));
            assert_eq!(first, [Verdict::Linearizable, Verdict::Violation], "seed {seed}: {history:#?}");
        }
        seen[usize::from(found.is_none())] += 1;
    }
    println!("illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 200), "{seen:?}");
}

/// The same appends and reads as operations on a list.
fn as_lists(history: &KvHistory) -> History<ListOp, Option<Vec<Value>>> {
    let list = |value: &Value| {
        let text = std::str::from_utf8(value.as_bytes()).unwrap();
        text.split_inclusive([';', ' ']).map(Value::from).collect()
    };
    let operations = history.operations.iter().map(|operation| {
        let op = match &operation.op {
            KvOp::Get { key } => ListOp::Read { key: key.clone() },
            KvOp::Append { key, value } => ListOp::Append { key: key.clone(), element: value.clone() },
            other => panic!("{other:?} is not of a list"),
        };
        let outcome = match &operation.outcome {
            Outcome::Unknown => Outcome::Unknown,
            Outcome::Ok { ret, returned } => {
                let ret = match ret {
                    KvRet::Value(value) => Some(value.as_ref().map(list).unwrap_or_default()),
                    _ => None,
                };
                Outcome::Ok { ret, returned: *returned }
            }
        };
        let Operation { process, invoked, index, .. } = *operation;
        Operation { process, op, invoked, outcome, index }
    });
    History { operations: operations.collect(), failed: Vec::new(), notes: Vec::new() }
}

/// An append-only history is pruned after each read, even with pending or timed-out operations.
#[test]
#[ignore = "nightly, optimized"]
fn append_verdict_unchanged_by_pruning() {
    let options = Options { confirm: false, verdict_only: true, ..Options::default() };
    let mut seen = [0; 2];
    for seed in 0..histories(HISTORIES) / 2 {
        let mut rng = Rng(seed);
        let gets = 20 + rng.below(60);
        let shape = Shape {
            operations: 5 + rng.below(45),
            clients: 2 + rng.below(5),
            keys: 1,
            values: 0,
            unknown: rng.below(4),
            gets,
            appends: 100 - gets,
            deletes: 0,
            cas: 0,
        };
        let mut history = legal(&mut rng, &shape);
        for _ in 0..rng.below(3) {
            corrupt(&mut rng, &mut history);
        }
        let history = as_lists(&history);
        let verdict = |count: usize, events: &[Event]| {
            let mut online = Online::new(ListAppend::new(), OnlineOptions { probe_every: 1_000, ..exact() });
            events[..count].iter().for_each(|event| {
                feed(&mut online, &history, *event);
            });
            online.report().verdict
        };
        let events = events(&history, &[]);
        let mut online = Online::new(ListAppend::new(), exact());
        let found = events.iter().position(|event| feed(&mut online, &history, *event));
        let expected = check(&ListAppend::new(), &history, &options).verdict;
        assert_eq!(online.report().verdict, expected, "seed {seed}, {shape:?}: {history:#?}");
        if let Some(at) = found {
            let first = [at, at + 1].map(|count| verdict(count, &events));
            assert_eq!(first, [Verdict::Linearizable, Verdict::Violation], "seed {seed}: {history:#?}");
        }
        seen[usize::from(found.is_none())] += 1;
    }
    println!("illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 200), "{seen:?}");
}

/// The cost of an incremental check does not grow with the length of the appended value.
#[test]
#[ignore = "nightly, optimized"]
fn append_history_is_checked_in_linear_time() {
    let family =
        Family { operations: 2_000, keys: 1, appends: 95, reads: 5, clients: 10, ..Family::default() };
    for stale in [false, true] {
        let AnyHistory::Kv(model, history) = generate(&Family { stale, ..family }, 7) else {
            panic!("keys: 1")
        };
        let expected = if stale { Verdict::Violation } else { Verdict::Linearizable };
        for report in [follow(model, &history), follow(ListAppend::new(), &as_lists(&history))] {
            assert_eq!(report.verdict, expected, "{report:#?}");
            assert!(report.steps < 5 * family.operations as u64, "{report:#?}");
            let reason = report.reason.as_deref().unwrap_or_default();
            assert_eq!(reason.contains("had returned a newer value"), stale, "{report:#?}");
        }
    }
}

fn sets(family: &Family, seed: u64) -> History<WholeSetOp, WholeSetRet> {
    match generate_model(ModelKind::WholeSet, family, seed) {
        AnyHistory::WholeSet(_, history) => history,
        other => panic!("{other:?} is not of a set"),
    }
}

/// Elements are added repeatedly, and all but one addition of each are pruned.
#[test]
#[ignore = "nightly, optimized"]
fn set_verdict_unchanged_by_pruning() {
    let options = Options { confirm: false, verdict_only: true, ..Options::default() };
    let mut seen = [0; 2];
    for seed in 0..histories(HISTORIES) / 2 {
        let mut rng = Rng(seed);
        let family = Family {
            operations: 5 + rng.below(45),
            clients: 2 + rng.below(5) as u64,
            values: 1 + rng.below(6) as u64,
            reads: 20 + rng.below(60) as u64,
            unknown_permille: 10 * rng.below(5) as u64,
            ..Family::default()
        };
        let mut history = sets(&family, seed);
        for operation in &mut history.operations {
            if let Outcome::Ok { ret: WholeSetRet::Elements(elements), .. } = &mut operation.outcome
                && rng.percent(3)
            {
                let element = Value::from(rng.below(6).to_string().as_str());
                if !elements.remove(&element) {
                    elements.insert(element);
                }
            }
        }
        let mut online = Online::new(WholeSet, exact());
        for event in events(&history, &[]) {
            if feed(&mut online, &history, event) {
                break;
            }
        }
        let expected = check(&WholeSet, &history, &options).verdict;
        assert_eq!(online.report().verdict, expected, "seed {seed}, {family:?}: {history:#?}");
        seen[usize::from(expected == Verdict::Linearizable)] += 1;
    }
    println!("illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 200), "{seen:?}");
}

/// The cost of an incremental check grows with the size of a set, but not with the number of repeated or failed
/// additions.
#[test]
#[ignore = "nightly, optimized"]
fn set_history_is_checked_in_linear_time() {
    let family = Family { operations: 2_000, values: 10, reads: 20, clients: 10, ..Family::default() };
    let history = sets(&family, 7);
    let report = follow(WholeSet, &history);
    assert_eq!(report.verdict, Verdict::Linearizable, "{report:#?}");
    assert!(report.steps < 5 * family.operations as u64, "{report:#?}");

    let mut online = Online::new(WholeSet, unconfirmed());
    for number in 0..2_000_u32 {
        online.invoke(0, WholeSetOp::Add(Value::from(number.to_string().as_str())), 0, None).unwrap();
        match number % 2 {
            0 => assert_eq!(online.ok(0, WholeSetRet::Done, 0, None), Ok(None)),
            _ => online.fail(0).unwrap(),
        }
    }
    let report = online.report();
    assert_eq!((report.verdict, report.operations), (Verdict::Linearizable, 1_000));
    assert!(report.steps < 5_000, "{report:#?}");
}

#[test]
#[ignore = "nightly, optimized"]
fn cloned_checker_continues_independently() {
    for seed in 0..histories(HISTORIES) / 10 {
        let (history, events) = sample(seed);
        let (first, second) = events.split_at(events.len() / 2);
        let mut online = Online::new(Kv::new(), exact());
        first.iter().for_each(|event| {
            feed(&mut online, &history, *event);
        });
        let snapshot = online.clone();
        let finish = |mut online: Online<Kv>| {
            let known: Vec<bool> = second.iter().map(|event| feed(&mut online, &history, *event)).collect();
            (known, online.report().clone())
        };
        let once = finish(snapshot.clone());
        assert_eq!(finish(online), once, "seed {seed}");
        assert_eq!(finish(snapshot), once, "seed {seed}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn long_histories_of_all_kinds_are_decided() {
    let family = Family { operations: 20_000, ..Family::default() };
    let families = [
        Family { keys: 0, ..family },
        Family { keys: 0, values: 5, ..family },
        Family { keys: 0, values: 5, cas: 20, unknown_permille: 1, ..family },
        Family { keys: 20, appends: 30, clients: 10, ..family },
        Family { keys: 0, clients: 100, values: 3, operations: 3_000, ..family },
    ];
    for (family, stale) in families.into_iter().flat_map(|family| [(family, false), (family, true)]) {
        let family = Family { stale: stale && family.values == 0, ..family };
        let expected = if family.stale { Verdict::Violation } else { Verdict::Linearizable };
        let report = match generate(&family, 7) {
            AnyHistory::Register(model, history) => follow(model, &history),
            AnyHistory::Kv(model, history) => follow(model, &history),
            other => panic!("{other:?} is not generated"),
        };
        assert_eq!(report.verdict, expected, "{family:?}: {report:#?}");
        assert!(expected == Verdict::Violation || report.operations == family.operations);
    }
}

fn follow<M: Model>(model: M, history: &History<M::Op, M::Ret>) -> Report {
    let mut online = Online::new(model, unconfirmed());
    for event in events(history, &[]) {
        if feed(&mut online, history, event) {
            break;
        }
    }
    online.report().clone()
}

#[test]
#[ignore = "nightly, optimized"]
fn operation_pending_beyond_the_event_limit_is_undecided() {
    let options = OnlineOptions { waiting_events_max: 100, probe_every: 10, ..unconfirmed() };
    let mut online = Online::new(Register::plain(), options);
    online.invoke(0, RegisterOp::Read { key: None }, 1, None).unwrap();
    for _ in 0..100 {
        online.invoke(1, RegisterOp::Read { key: None }, 0, None).unwrap();
        online.ok(1, RegisterRet::Value(None), 0, None).unwrap();
    }
    let report = online.report();
    assert_eq!(report.verdict, Verdict::Undecided);
    assert!(report.reason.as_ref().is_some_and(|reason| reason.contains("has not completed")), "{report:#?}");
}

#[test]
#[ignore = "nightly, optimized"]
fn invalid_event_sequences_are_rejected() {
    let mut online = Online::new(Kv::new(), unconfirmed());
    let get = || KvOp::Get { key: "a".into() };
    online.invoke(1, get(), 5, None).unwrap();
    assert_eq!(
        online.invoke(1, get(), 6, None),
        Err(eraft_checker::Misfit::StillOpen { process: 1, line: 5 })
    );
    assert_eq!(online.open(1), Ok(&get()));
    online.ok(1, KvRet::Value(None), 7, None).unwrap();
    assert!(online.fail(1).is_err() && online.info(1).is_err() && online.open(1).is_err());
}
