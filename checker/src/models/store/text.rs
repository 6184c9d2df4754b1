//! Formats calls and states for reports.

use std::time::Duration;

use super::call::{Compare, Executed, Request, Step, Transaction, UNNAMED_LEASE, Verb};
use super::deadlines::NEVER;
use super::state::{Cell, Version};
use super::{Action, Group, Store, StoreOp, StoreRet, StoreState};
use crate::model::Model;
use crate::models::kv::KvState;
use crate::value::shown_list;

/// The maximum number of keys that a state lists.
const SHOWN_KEYS_MAX: usize = 8;

pub(super) fn call(model: &Store, op: &StoreOp, ret: Option<&StoreRet>) -> String {
    let executed = ret.map(|ret| &ret.executed);
    let mut request = match (&*op.request, &op.plain) {
        (_, Some(plain)) if op.request.transaction().is_some_and(|it| it.compare.len() < 2) => {
            let text = model.kv.describe(plain, None);
            text.strip_suffix(" -> unknown").unwrap_or(&text).to_owned()
        }
        (Request::Transact(it), _) => transaction(it),
        (Request::Lock { key, value, .. }, _) => format!("lock {key} {value}"),
        (Request::Grant {}, _) => "grant".to_owned(),
        (Request::Renew { .. }, _) => "renew".to_owned(),
        (Request::Revoke { .. }, _) => "revoke".to_owned(),
    };
    let mut remarks = Vec::new();
    if let Some(key) =
        op.request.transaction().filter(|it| !it.fresh).and_then(|it| it.idempotency_key.as_ref())
    {
        remarks.push(format!("idempotency key {key:?}"));
    }
    let leases = op.request.leases();
    remarks.extend(leases.first().filter(|lease| **lease != UNNAMED_LEASE).map(|it| format!("lease {it}")));
    let deadlines = op.action.deadlines().filter(|it| it.at != NEVER || it.doubt.is_some());
    remarks.extend(deadlines.map(|it| it.at).min().map(|at| match at {
        0 | NEVER => "expiring".to_owned(),
        _ => format!("valid until {}", time(at)),
    }));
    if !remarks.is_empty() {
        request += &format!(" ({})", remarks.join(", "));
    }
    let answer = match (executed, &op.action, &*op.request) {
        (None, ..) => "unknown".to_owned(),
        (_, Action::FindsEnded(..), _) => "the lease has ended".to_owned(),
        (_, _, Request::Renew { .. }) => "ok".to_owned(),
        (Some(executed), Action::Contradicts, Request::Transact(it)) => {
            format!(
                "{}, unlike the result of an earlier call with this idempotency key",
                results(it, executed)
            )
        }
        (Some(executed), _, Request::Transact(it)) => results(it, executed),
        (Some(executed), ..) => {
            format!("token {}", executed.results.iter().flatten().next().map_or(0, |item| item.created))
        }
    };
    format!("{request} -> {answer}")
}

fn transaction(transaction: &Transaction) -> String {
    let steps = |steps: &[Step]| shown_list(steps.iter().map(step));
    let mut text = "transact".to_owned();
    if !transaction.compare.is_empty() {
        text += &format!(" if {} then", shown_list(transaction.compare.iter().map(comparison)));
    }
    text += &format!(" {}", steps(&transaction.then));
    if !transaction.otherwise.is_empty() {
        text += &format!(" else {}", steps(&transaction.otherwise));
    }
    text
}

fn comparison(Compare { key, value, exists, version, created }: &Compare) -> String {
    match (value, version, created) {
        (Some(value), ..) => format!("{key} is {value}"),
        (_, Some(version), _) => format!("{key} has version {version}"),
        (_, _, Some(created)) => format!("{key} was created at {created}"),
        _ if *exists == Some(false) => format!("{key} is missing"),
        _ => format!("{key} exists"),
    }
}

fn step(step: &Step) -> String {
    match step.op {
        Verb::Get => format!("get {}", step.key),
        Verb::Put => format!("put {} {}", step.key, step.written()),
        Verb::Append => format!("append {} {}", step.key, step.written()),
        Verb::Delete => format!("delete {}", step.key),
    }
}

fn results(transaction: &Transaction, executed: &Executed) -> String {
    let steps = transaction.branch(executed.succeeded).iter().zip(&executed.results);
    let results: Vec<_> = steps
        .map(|(step, item)| {
            let Some(item) = item else { return "missing".to_owned() };
            let text = match (step.op, &item.value) {
                (Verb::Get, Some(value)) => value.to_string(),
                (Verb::Delete, _) => return "deleted".to_owned(),
                _ => "ok".to_owned(),
            };
            if item.version == 0 { text } else { format!("{text} at version {}", item.version) }
        })
        .collect();
    match (&results[..], executed.succeeded) {
        ([], true) => "ok".to_owned(),
        ([], false) => "a comparison failed".to_owned(),
        ([only], true) => only.clone(),
        (_, true) => shown_list(results.iter()),
        (_, false) => format!("a comparison failed, {}", shown_list(results.iter())),
    }
}

pub(super) fn state(model: &Store, state: &StoreState) -> String {
    let cell = |cell: &Cell| {
        let mut text = model.kv.describe_state(&cell.value);
        match cell.version {
            Version::Exactly(version) => text += &format!(" at version {version}"),
            Version::Above(version @ 1..) if cell.value == KvState::Missing => {
                text += &format!(" after version {version}");
            }
            Version::Above(_) => {}
        }
        if !matches!(cell.expiry, 0 | NEVER) {
            text += &format!(" (valid until {})", time(cell.expiry));
        }
        text
    };
    let worlds = state.0.iter().map(|world| match world.cells.len() {
        0 => "the initial state".to_owned(),
        1 => world.cells.values().map(cell).collect(),
        count => {
            let cells =
                world.cells.iter().take(SHOWN_KEYS_MAX).map(|(key, it)| format!("{key}: {}", cell(it)));
            let more = (count > SHOWN_KEYS_MAX).then(|| "…".to_owned());
            format!("{{{}}}", cells.chain(more).collect::<Vec<_>>().join(", "))
        }
    });
    worlds.collect::<Vec<_>>().join(" or ")
}

pub(super) fn group(group: &Group) -> String {
    let name = group.name.as_ref().map(ToString::to_string).unwrap_or_default();
    match group.other_keys {
        _ if group.is_lease => format!("lease {name}"),
        0 => name,
        others => format!("{name} and {}", crate::report::counted(others, "other key")),
    }
}

/// Formats a time since the start of the history.
pub(super) fn time(nanoseconds: u64) -> String {
    format!("{:.3} s", Duration::from_nanos(nanoseconds).as_secs_f64())
}
