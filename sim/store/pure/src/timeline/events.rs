//! Adds the events of a node to a timeline.

use eraft_events::Event;
use eraft_raft::{Body, Effect, Input, Payload, Position, Raft, Role};
use eraft_testbed_core::timeline::{STATE_NUMBERS, Scene, Span};

use super::replicas::Recorder;
use crate::diagnosis::{Diagnosis, Mention as _};
use crate::places::{self, Place};
use crate::words::command;

/// The place of the role and of the commit index among a state's numbers.
const ROLE: usize = 2;
const COMMIT: usize = 7;

/// An event of node `lane`.
pub fn event(scene: &mut Scene, at: u64, lane: &str, event: &Event<'_>) {
    if let Some(mut recorder) = recorder(scene, at, lane) {
        recorder.event(place_of(lane), event);
    }
    match event {
        Event::Opened { raft, applied, .. } => {
            let text = format!(
                "recovers {hard} from its disk, with a log up to index {last} and the state at index {applied}",
                hard = raft.hard().mention(&mut Diagnosis::default()),
                last = raft.log().last().index,
                applied = applied.index
            );
            let text = places::renamed(&text);
            scene.happened(at, lane, "opened", &text, raft.hard().term.0, (applied.index.0, applied.index.0));
            scene.state(at, lane, numbers(raft));
        }
        Event::Stepped { input, effects, raft } => step(scene, at, lane, *input, effects, raft),
        Event::Applied { entry, .. } => {
            let place = place_of(lane);
            let what = command::of_payload(&entry.payload, |bytes| command::words(place, bytes));
            let text = format!("applied {}@{} {what}", entry.index.0, entry.term.0);
            scene.happened(at, lane, "applied", &text, entry.term.0, (entry.index.0, entry.index.0));
            match &entry.payload {
                Payload::Command(bytes) => scene.is_about(command::about(place, bytes)),
                Payload::Membership(_) => {
                    let text = format!("applies the membership of entry {}: {what}", entry.index.0);
                    scene.happened(at, lane, "members", &text, entry.term.0, (0, 0));
                }
                Payload::Noop => {}
            }
        }
        Event::Flushed { applied } => {
            scene.happened(
                at,
                lane,
                "flushed",
                &format!("state durable up to {}", applied.index.0),
                0,
                (0, 0),
            );
        }
        Event::SnapshotInstalled { applied, .. } => {
            let text = format!("installed a snapshot of {}@{}", applied.index.0, applied.term.0);
            scene.happened(at, lane, "snapshot", &text, applied.term.0, (applied.index.0, applied.index.0));
        }
        Event::ReadServed { applied } => {
            scene.happened(at, lane, "read", &format!("served a read at {}", applied.index.0), 0, (0, 0));
        }
        Event::Stopped { unhealthy } => {
            scene.happened(
                at,
                lane,
                "down",
                &format!("stopped: {}", unhealthy.unwrap_or("asked to")),
                0,
                (0, 0),
            );
        }
    }
}

/// The process of `node` has exited or lost power.
pub fn process_ended(scene: &mut Scene, at: u64, node: &str, lost_power: bool) {
    let why = if lost_power { "loses power" } else { "process exits" };
    scene.happened(at, node, "down", why, 0, (0, 0));
    if !scene.is_open(&format!("{node} down")) {
        scene.begin(at, &[node], "down", &format!("{node} down"), why);
    }
    let is_pending = |span: &&Span| {
        span.end.is_none()
            && scene.kinds.word(span.kind) == "write"
            && span.lanes.iter().any(|lane| scene.lanes.word(*lane) == node)
    };
    let pending: Vec<usize> = scene.spans.iter().filter(is_pending).map(|span| span.text).collect();
    for write in pending {
        let text = format!("goes down before it has synced its {}", scene.texts.word(write));
        scene.happened(at, node, "unsynced", &text, 0, (0, 0));
    }
    scene.lose_writes(at, node);
    recorder(scene, at, node).iter_mut().for_each(Recorder::down);
}

/// The process of `node` has started.
pub fn process_started(scene: &mut Scene, at: u64, node: &str) {
    scene.happened(at, node, "up", "starts", 0, (0, 0));
    // The process may wait for a long time before it opens its replica.
    if let Some(mut state) = scene.last_state(node) {
        state[ROLE] = 0;
        scene.state(at, node, state);
    }
    recorder(scene, at, node).iter_mut().for_each(Recorder::starting);
    scene.finish(at, &format!("{node} down"), "");
}

/// The recorder of `lane`, if that is a node and the scene records replicas.
fn recorder<'a>(scene: &'a mut Scene, at: u64, lane: &str) -> Option<Recorder<'a>> {
    Recorder::new(scene.replicas.as_mut()?, at, lane)
}

fn step(scene: &mut Scene, at: u64, lane: &str, input: Option<&Input>, effects: &[Effect], raft: &Raft) {
    let before = scene.last_state(lane).unwrap_or_default();
    let now = numbers(raft);
    scene.state(at, lane, now);
    let term = raft.hard().term.0;
    match input {
        Some(Input::Timeout(timer)) if !matches!(timer, eraft_raft::Timer::Heartbeat) => {
            scene.happened(at, lane, "timeout", "its election timer fires", term, (0, 0));
        }
        Some(Input::Propose(list)) => {
            let place = place_of(lane);
            let words: Vec<String> = list.iter().map(|(_, bytes)| command::words(place, bytes)).collect();
            scene.happened(at, lane, "proposed", &format!("proposed: {}", words.join(", ")), term, (0, 0));
        }
        Some(Input::Persisted(id)) => {
            // One completion may stand for several writes, so all earlier ones are finished too.
            let mut write = id.0;
            while write > 0 && scene.is_open(&write_name(lane, write)) {
                scene.finish(at, &write_name(lane, write), "");
                write -= 1;
            }
        }
        Some(Input::Compact { through }) => {
            scene.happened(
                at,
                lane,
                "compacted",
                &format!("compacted the log up to {}", through.0),
                0,
                (0, 0),
            );
        }
        _ => {}
    }
    if now[ROLE] != before[ROLE] || (now[0] != before[0] && now[ROLE] != 0) {
        let word = match raft.role() {
            Role::Follower => "becomes follower",
            Role::PreCandidate { .. } => "starts a pre-vote",
            Role::Candidate { .. } => "becomes candidate",
            Role::Leader(_) => "becomes leader",
        };
        scene.happened(at, lane, "role", &format!("{word} in term {term}"), term, (0, 0));
    }
    if now[COMMIT] > before[COMMIT] {
        let text = format!("advances its commit index from {} to {}", before[COMMIT], now[COMMIT]);
        scene.happened(at, lane, "commit", &text, term, (before[COMMIT] + 1, now[COMMIT]));
    }
    for effect in effects {
        self::effect(scene, at, lane, effect);
    }
}

fn effect(scene: &mut Scene, at: u64, lane: &str, effect: &Effect) {
    match effect {
        Effect::Persist(write) => {
            let mut parts = vec![format!("term {}", write.hard.term.0)];
            parts.extend(write.hard.vote.map(|vote| format!("vote {}", places::name(vote))));
            if let Some(base) = &write.base {
                parts.push(format!("log starts after {}", base.position.index.0));
            }
            // A write that resets the log concerns the entries on both sides of the new base.
            let mut indexes = write.base.as_ref().map_or((u64::MAX, 0), |base| around(base.position));
            if let Some(from) = write.truncate {
                let text = format!("truncates its log from index {}", from.0);
                scene.happened(at, lane, "truncated", &text, write.hard.term.0, (from.0, u64::MAX));
                parts.push(format!("truncated from {}", from.0));
                indexes = (from.0, u64::MAX);
            }
            if let (Some(first), Some(last)) = (write.append.first(), write.append.last()) {
                parts.push(format!("entries {}..{} of term {}", first.index.0, last.index.0, last.term.0));
                indexes = (indexes.0.min(first.index.0), indexes.1.max(last.index.0));
            }
            let text = format!("write of {}", parts.join(", "));
            if indexes.0 <= indexes.1 {
                scene.happened(at, lane, "log", &format!("starts a {text}"), write.hard.term.0, indexes);
            }
            scene.begin(at, &[lane], "write", &write_name(lane, write.id.0), &text);
        }
        Effect::Send { to, message, .. } if message.body == (Body::VoteReply { granted: true }) => {
            let text = format!("votes for {} in term {}", places::name(*to), message.term.0);
            scene.happened(at, lane, "votes", &text, message.term.0, (0, 0));
        }
        Effect::InstallSnapshot { base } => {
            let Position { index, term } = base.position;
            let text = format!("received a snapshot of {}@{} and installs it", index.0, term.0);
            scene.happened(at, lane, "snapshot", &text, term.0, around(base.position));
        }
        Effect::SendSnapshot { to, .. } => {
            let text = format!("sends {} a snapshot", places::name(*to));
            scene.happened(at, lane, "snapshot", &text, 0, (0, 0));
        }
        _ => {}
    }
}

/// The last entry below a log's beginning, and the first one above it.
fn around(base: Position) -> (u64, u64) {
    (base.index.0, base.index.0 + 1)
}

/// The group that the node `lane` belongs to.
fn place_of(lane: &str) -> Place {
    places::node_of(lane).map_or(Place::Alone, Place::of)
}

fn write_name(lane: &str, id: u64) -> String {
    format!("{lane} write {id}")
}

/// The state of a Raft core, as traces and timelines have it.
pub fn numbers(raft: &Raft) -> [u64; STATE_NUMBERS] {
    let role = match raft.role() {
        Role::Follower => 0,
        Role::PreCandidate { .. } => 1,
        Role::Candidate { .. } => 2,
        Role::Leader(_) => 3,
    };
    let last = raft.log().last();
    [
        raft.hard().term.0,
        raft.hard().vote.map_or(0, |node| node.0),
        role,
        raft.leader().map_or(0, |node| node.0),
        last.index.0,
        last.term.0,
        raft.log().base().index.0,
        raft.commit().0,
        raft.applying().0,
    ]
}
