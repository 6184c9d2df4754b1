//! Reads and writes the histories of the [`Store`] model, which are `kv` histories whose header has `calls` or `initial_from_reads`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::check::Options;
use crate::history::{Failed, HistoryBuilder, Operation, Outcome, Position};
use crate::models::ModelKind;
use crate::models::event::{Event, EventType};
use crate::models::expiring::{ExpiringKv, ExpiringOp};
use crate::models::kv::{Kv, KvRet};
use crate::models::store::call::{
    Calls, Executed, Item, Reply, Request, UNNAMED_LEASE, Verb, optional_lease_id, read_by,
};
use crate::models::store::resolve::resolve;
use crate::models::store::{Origin, Store, StoreHistory, plain};
use crate::online::OnlineOptions;
use crate::read::header::Subject;
use crate::read::lines::{Line, Lines, Malformed};
use crate::read::{AnyHistory, jsonl};
use crate::report::{Report, Verdict};
use crate::survey::{Coverage, NANOSECOND, Survey, Time, Times};

/// The error code with which the store rejects a request whose lease has ended.
const LEASE_NOT_FOUND: &str = "lease_not_found";

/// `--follow` checks a history of up to this many lines whenever its input pauses, and a longer one once it has grown by a tenth.
const EAGER_LINES_MAX: usize = 2_000;

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum CallEvent {
    Invoke(Invocation),
    Ok(Completion),
    Fail(Failure),
    Info(Failure),
}

#[derive(Serialize, Deserialize)]
struct Invocation {
    process: u64,
    #[serde(flatten)]
    request: Request,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Completion {
    process: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    succeeded: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    results: Vec<Option<Item>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    #[serde(default, deserialize_with = "optional_lease_id", skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Failure {
    process: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<u64>,
}

/// Reads the events after the header.
pub(super) fn read<R: BufRead>(
    subject: &Subject,
    lines: &mut Lines<R>,
) -> Result<(Store, StoreHistory), Malformed> {
    let (calls, origin) = match (subject.calls, subject.expiry) {
        (true, _) => (read_calls(lines)?, Origin::Calls { has_fresh_keys: subject.fresh_idempotency_keys }),
        (false, true) => (read_expiring(lines)?, Origin::FirstReads),
        (false, false) => {
            let history = jsonl::read_events(&Kv::new(), lines)?;
            let request = |op, _| Request::Transact(plain::transaction(op));
            (converted(history, request, |ret, _| plain::executed(ret)), Origin::FirstReads)
        }
    };
    require_first_reads(&calls, if subject.calls { "calls" } else { "initial_from_reads" })?;
    Ok(resolve(Arc::new(calls), origin, None))
}

fn read_calls<R: BufRead>(lines: &mut Lines<R>) -> Result<Calls, Malformed> {
    let mut builder = HistoryBuilder::new();
    while let Some(line) = lines.next()? {
        let number = line.number;
        let added = match jsonl::parse(line) {
            Ok(CallEvent::Invoke(Invocation { process, request, time })) => {
                builder.invoke(process, Arc::new(request), number, time)
            }
            Ok(CallEvent::Ok(completion)) => {
                let Completion { process, time, .. } = completion;
                let request =
                    builder.open(process).map_err(|misfit| line.malformed(1, misfit.to_string()))?;
                let reply = reply(request, completion).map_err(|message| line.malformed(1, message))?;
                builder.ok(process, reply, None, number, time)
            }
            Ok(CallEvent::Fail(Failure { process, code, time, .. })) => {
                // An earlier poll of a waiter may have had an effect, so its rejection is no result.
                let is_lock = builder.open(process).is_ok_and(|it| matches!(**it, Request::Lock { .. }));
                match code.as_deref() {
                    _ if is_lock => builder.info(process),
                    Some(LEASE_NOT_FOUND) => builder.ok(process, Reply::LeaseNotFound, None, number, time),
                    _ => builder.fail(process, number, time),
                }
            }
            Ok(CallEvent::Info(failure)) => builder.info(failure.process),
            Err(no_event) => {
                builder.note(number, jsonl::note(line, no_event)?);
                Ok(())
            }
        };
        added
            .map_err(|misfit| line.malformed(jsonl::column_of(&line.text, "process"), misfit.to_string()))?;
    }
    Ok(builder.finish())
}

fn reply(request: &Request, completion: Completion) -> Result<Reply, &'static str> {
    let Completion { succeeded, mut results, token, lease, ttl_ms, .. } = completion;
    match (request, succeeded, token, lease.zip(ttl_ms)) {
        (Request::Transact(transaction), Some(succeeded), None, None) => {
            let steps = transaction.branch(succeeded);
            let may_be_silent = results.is_empty() && steps.iter().all(|step| step.op != Verb::Get);
            if results.len() != steps.len() && !may_be_silent {
                return Err("\"results\" must have one element for each operation of the executed branch");
            }
            for (step, result) in steps.iter().zip(&mut results) {
                match result {
                    Some(Item { value: None, .. }) if step.op == Verb::Get => {
                        return Err("the result of a get requires a \"value\"; use null for a missing key");
                    }
                    Some(item) if step.op != Verb::Get => item.value = None,
                    _ => {}
                }
            }
            Ok(Reply::Executed(Executed { succeeded, results }))
        }
        (Request::Lock { .. }, None, Some(token @ 1..), None) => Ok(Reply::Token(token)),
        (Request::Grant {} | Request::Renew { .. }, None, None, Some((lease, ttl_ms))) => {
            Ok(Reply::Lasts { lease, ttl_ms })
        }
        (Request::Revoke { .. }, None, None, None) => Ok(Reply::Revoked),
        (Request::Transact(_), ..) => {
            Err("the result of a transaction has the fields \"succeeded\" and \"results\"")
        }
        (Request::Lock { .. }, ..) => {
            Err("the result of a lock has only the field \"token\", which is above 0")
        }
        (Request::Revoke { .. }, ..) => Err("the result of a revocation has no fields"),
        _ => Err("the result of a grant or a renewal has the fields \"lease\" and \"ttl_ms\""),
    }
}

/// Reads what the clients of release 0.1.8 record. They mark expiring values without their deadlines. They complete an acknowledged
/// write with the application's idempotency key, and a lock that was not acquired, by an `info` without an `error`.
fn read_expiring<R: BufRead>(lines: &mut Lines<R>) -> Result<Calls, Malformed> {
    let mut pending: BTreeMap<u64, (usize, Option<std::borrow::Cow<'static, str>>)> = BTreeMap::new();
    let mut expiring_reads = BTreeSet::new();
    let mut keyed_writes = BTreeSet::new();
    let mut parse = |line: &Line| {
        let mut event = jsonl::parse_event(line)?;
        if event.kind == EventType::Invoke {
            pending.insert(event.process, (line.number, event.f.clone()));
            return Ok(event);
        }
        let Some((invoked, f)) = pending.remove(&event.process) else { return Ok(event) };
        match (event.kind, f.as_deref()) {
            (EventType::Ok, Some("get")) if event.f.as_deref() == Some("get-expiring") => {
                expiring_reads.insert(line.number);
                event.f = f;
            }
            (EventType::Info, Some(f)) if event.error.is_none() && !matches!(f, "get" | "cas-expiring") => {
                keyed_writes.insert(invoked);
                event = Event { kind: EventType::Ok, swapped: (f == "cas").then_some(true), ..event };
            }
            _ => {}
        }
        Ok(event)
    };
    let history = jsonl::read_events_with(&ExpiringKv::new(Kv::new()), lines, &mut parse)?;
    let request = |ExpiringOp { op, expires }, line| {
        let mut transaction = plain::transaction(op);
        transaction.then[0].lease = expires.then(|| UNNAMED_LEASE.to_owned());
        transaction.idempotency_key = keyed_writes.contains(&line).then(|| format!("unrecorded-{line}"));
        Request::Transact(transaction)
    };
    let result = |ret, line| {
        let mut executed = plain::executed(ret);
        if let [Some(item)] = &mut executed.results[..] {
            item.lease = expiring_reads.contains(&line).then(|| UNNAMED_LEASE.to_owned());
        }
        executed
    };
    Ok(converted(history, request, result))
}

/// Converts operations of a `kv` model. Both functions also get the line of the event.
fn converted<O>(
    history: crate::history::History<O, KvRet>,
    request: impl Fn(O, usize) -> Request,
    result: impl Fn(KvRet, usize) -> Executed,
) -> Calls {
    let operations =
        history.operations.into_iter().map(|Operation { process, op, invoked, outcome, index }| {
            let outcome = match outcome {
                Outcome::Ok { ret, returned } => {
                    Outcome::Ok { ret: Reply::Executed(result(ret, returned.line)), returned }
                }
                Outcome::Unknown => Outcome::Unknown,
            };
            Operation { process, op: Arc::new(request(op, invoked.line)), invoked, outcome, index }
        });
    let failed = history.failed.into_iter().map(|Failed { process, op, invoked, returned }| Failed {
        process,
        op: Arc::new(request(op, invoked.line)),
        invoked,
        returned,
    });
    Calls { operations: operations.collect(), failed: failed.collect(), notes: history.notes }
}

/// Rejects a call that completes before any read of one of its keys is invoked.
fn require_first_reads(calls: &Calls, field: &str) -> Result<(), Malformed> {
    let mut first_read = BTreeMap::new();
    for call in calls.operations.iter().filter(|call| read_by(call).is_some()) {
        first_read.entry(call.op.keys()[0]).or_insert(call.invoked.event);
    }
    for call in calls.operations.iter().filter(|call| call.ret() != Some(&Reply::LeaseNotFound)) {
        let Some(returned) = call.returned() else { continue };
        let is_unread = |key: &&_| first_read.get(key).is_none_or(|read| *read > returned.event);
        if let Some(key) = call.op.keys().into_iter().find(is_unread) {
            let message = format!(
                "key {key} is used before a get of it has completed, so its initial value is unknown; with {field:?}, each \
                 process must get a key before it first uses it"
            );
            return Err(Malformed::new(call.invoked.line, 1, message));
        }
    }
    Ok(())
}

/// Checks the events after the header as they arrive, and stops at the first violation.
///
/// A later call can extend a deadline or join two partitions, so this keeps all lines, and checks them again from the start.
pub(super) fn follow<R: Read>(
    subject: &Subject,
    lines: &mut Lines<BufReader<R>>,
    options: OnlineOptions,
) -> Result<(Report, Survey), Malformed> {
    #[derive(Deserialize)]
    struct Timed {
        #[serde(rename = "type")]
        kind: EventType,
        process: u64,
        time: Option<u64>,
    }
    let OnlineOptions { steps_max, memory_bytes_max, timeout, confirm, .. } = options;
    let options = Options { steps_max, memory_bytes_max, timeout, confirm, ..Options::default() };
    let check = |seen: &[Line]| {
        let (model, history) = read(subject, &mut Lines::given(seen.to_vec()))?;
        let unchecked = Coverage::of_calls(&model, &history);
        Ok::<_, Malformed>((AnyHistory::Store(model, history).check(&options), unchecked))
    };
    let mut seen = Vec::new();
    let mut checked = 0;
    let mut times = Times::default();
    while let Some(line) = lines.next()? {
        if let Ok(Timed { kind: kind @ (EventType::Invoke | EventType::Ok), process, time }) =
            jsonl::parse(line)
        {
            times.add(line.number, time.map(|time| Time::from(time) * NANOSECOND), kind == EventType::Ok);
            times.add_process(process);
        }
        seen.push(line.clone());
        if !lines.has_line() && (seen.len() <= EAGER_LINES_MAX || seen.len() >= checked + checked / 10) {
            let (report, unchecked) = check(&seen)?;
            if report.verdict == Verdict::Violation {
                return Ok((report, Survey { times, unchecked }));
            }
            checked = seen.len();
        }
    }
    check(&seen).map(|(report, unchecked)| (report, Survey { times, unchecked }))
}

/// Writes `history`, with the other calls of the recording on which its verdict depends.
pub(super) fn write(model: &Store, history: &StoreHistory, mut out: &mut dyn Write) -> io::Result<()> {
    let (calls, origin) = model.calls_of(history);
    let has_fresh_keys = origin == Origin::Calls { has_fresh_keys: true };
    let fields =
        if has_fresh_keys { ",\"calls\":true,\"fresh_idempotency_keys\":true" } else { ",\"calls\":true" };
    jsonl::write_header(ModelKind::Kv, fields, &mut out)?;
    let failure = |process, at: Position, code: Option<&str>| {
        CallEvent::Fail(Failure {
            process,
            code: code.map(str::to_owned),
            error: None,
            time: at.time_ns.get(),
        })
    };
    let invocation = |process, request: &Request, at: Position| {
        CallEvent::Invoke(Invocation { process, request: request.clone(), time: at.time_ns.get() })
    };
    let mut events = Vec::new();
    for call in &calls.operations {
        let process = call.process;
        events.push((call.invoked.event, invocation(process, &call.op, call.invoked)));
        let Outcome::Ok { ret, returned } = &call.outcome else {
            events.push((call.invoked.event, CallEvent::Info(Failure { process, ..Failure::default() })));
            continue;
        };
        let empty = Completion { process, time: returned.time_ns.get(), ..Completion::default() };
        let completion = match ret.clone() {
            Reply::Executed(Executed { succeeded, results }) => {
                CallEvent::Ok(Completion { succeeded: Some(succeeded), results, ..empty })
            }
            Reply::Token(token) => CallEvent::Ok(Completion { token: Some(token), ..empty }),
            Reply::Lasts { lease, ttl_ms } => {
                CallEvent::Ok(Completion { lease: Some(lease), ttl_ms: Some(ttl_ms), ..empty })
            }
            Reply::Revoked => CallEvent::Ok(empty),
            Reply::LeaseNotFound => failure(process, *returned, Some(LEASE_NOT_FOUND)),
        };
        events.push((returned.event, completion));
    }
    for Failed { process, op, invoked, returned } in &calls.failed {
        events.push((invoked.event, invocation(*process, op, *invoked)));
        events.push((returned.event, failure(*process, *returned, None)));
    }
    let mut lines: Vec<_> = calls.notes.iter().map(|note| (note.event, note.content.to_string())).collect();
    for (event, content) in events {
        lines.push((event, serde_json::to_string(&content)?));
    }
    lines.sort_by_key(|(event, _)| *event);
    lines.iter().try_for_each(|(_, line)| writeln!(out, "{line}"))
}
