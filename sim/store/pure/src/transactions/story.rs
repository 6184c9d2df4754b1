//! Describes the steps of the transaction scheduler, and what each of them changes in the shard.

use eraft_messages::txn::{self as pb, Decision};

use super::stored::Stored;
use super::words;
use super::workload::{KEYS, REMOTE_LEASES, Setup, Step};
use crate::core::story::{Event, Label, Story};
use crate::diagnosis::Value;
use crate::shards::group::Map;
use crate::statement;

/// The lane of the shard.
pub(super) const SHARD: &str = "shard";
const CLIENTS: &str = "clients";
const COORDINATORS: &str = "coordinators";
const OTHER_SHARDS: &str = "other shards";

pub(super) fn begin(setup: &Setup) -> Story {
    let lanes = [SHARD, CLIENTS, COORDINATORS, OTHER_SHARDS];
    Story::new(setup.to_string(), Vec::new(), lanes.map(str::to_owned).to_vec())
}

/// Begins `step`. One that comes from outside of the shard is also drawn as a request.
pub(super) fn step(story: &mut Story, step: &Step) {
    let sender = match step {
        Step::Revoke(REMOTE_LEASES..) | Step::Release(REMOTE_LEASES..) => Some(OTHER_SHARDS),
        Step::Prepare { .. } | Step::Decide { .. } | Step::Forget(_) => Some(COORDINATORS),
        Step::Execute(_) | Step::Grant { .. } | Step::Renew(_) | Step::Revoke(_) => Some(CLIENTS),
        Step::Acquire { .. } | Step::Watch(_) | Step::Poll => Some(CLIENTS),
        Step::Release(_) | Step::Wait(_) | Step::Tick | Step::Failover | Step::Untrack(_) | Step::Settle => {
            None
        }
    };
    if let Some(from) = sender {
        let label =
            Label { from: from.to_owned(), to: SHARD.to_owned(), kind: "request", text: step.to_string() };
        story.send(label.clone());
        story.receive_next(&label);
    }
    story.step(SHARD, step.to_string());
    story.mark("step", Vec::new());
    story.is_settling |= *step == Step::Settle;
}

/// Adds the result of an entry, and the changes of keys, leases and locks.
pub(super) fn applied(story: &mut Story, result: &pb::StepResult, map: &Map, stored: &Stored) {
    let failure = result.outcome.as_ref().map(pb::Outcome::failure).filter(|it| *it != pb::Failure::None);
    let failure = failure.map(|failure| format!("it fails with {}", words::outcome(failure)));
    let decision = Some(result.decision()).filter(|decision| *decision != Decision::None);
    let decision = decision.map(|decision| format!("the answer is {}", words::decision(decision)));
    let rest = result.has_more.then(|| "work is left for another entry".to_owned());
    [failure, decision, rest].into_iter().flatten().for_each(|text| story.effect(SHARD, text));
    story.store(SHARD, map);
    for (name, text) in story.update(SHARD, facts(stored)) {
        let text = text.unwrap_or_else(|| format!("{name} is removed"));
        story.effect(SHARD, text.clone());
        story.event(SHARD, Event::Note { kind: "log", text, shards: Vec::new() });
    }
}

/// Adds the page of events that a watch of `prefix` has read.
pub(super) fn polled(story: &mut Story, prefix: &str, page: &pb::Events) {
    let events = page.events.iter().map(|event| {
        statement!("{key} = {value}", key = Value(Some(&event.key)), value = Value(event.value.as_ref()))
    });
    let text = match page.next {
        Some(next) => {
            format!(
                "the watch of {prefix:?} gets {} and continues at event {}",
                words::list(events, "nothing"),
                next.number
            )
        }
        None => format!("the watch of {prefix:?} is told that its events are gone"),
    };
    story.effect(SHARD, text);
}

/// The state of a shard as sentences, each with the name of its subject.
fn facts(stored: &Stored) -> Vec<(String, String)> {
    let mut facts = Vec::new();
    let mut state =
        |name: String, predicate: String| facts.push((name.clone(), format!("{name} {predicate}")));
    if stored.state.clock_ms != 0 {
        state("the lease clock".to_owned(), format!("is at {} ms", stored.state.clock_ms));
    }
    for name in KEYS {
        let key = stored.key(name.as_bytes());
        let waiting = stored.waiting(name.as_bytes());
        if key.state.value.is_some() {
            state(format!("key {name:?}"), format!("has {}", words::stored_key(&key)));
        }
        if !waiting.is_empty() {
            state(format!("the queue of lock {name:?}"), format!("has {}", words::leases(&waiting)));
        }
    }
    for (id, lease) in &stored.leases {
        let life = if lease.has_ended {
            "has ended".to_owned()
        } else {
            format!("lasts until {} ms", lease.deadline_ms)
        };
        state(format!("lease {id}"), life);
    }
    for claim in &stored.pending.claims {
        let stage = match claim.decision() {
            Decision::None => "is prepared and holds its locks".to_owned(),
            decision => format!("is recorded as {}", words::decision(decision)),
        };
        state(format!("transaction {}", claim.id.unwrap_or_default().low), stage);
    }
    for (slot, history) in eraft_machine::txn::histories(&stored.state).enumerate() {
        let Some(next) = history.next_event else { continue };
        state(
            format!("event history {slot}"),
            format!("holds the events {}..{}", history.first_event, next.number),
        );
    }
    facts
}
