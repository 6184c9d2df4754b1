//! Renders the replay of a scheduler's or model's counterexample as a list of steps and as a timeline.

use std::path::Path;

use eraft_base::types::Index;
use eraft_raft::Effect;
use eraft_sim_pure::counterexample::{Event, Line, Replay, Story};
use eraft_sim_pure::invocation::{replay_command, shrink_command};
use eraft_sim_pure::timeline::events;
use eraft_sim_pure::timeline::page::Content;
use eraft_sim_pure::timeline::replicas::{Recorder, replicas_of};
use eraft_testbed_core::timeline::{About, IN_FLIGHT, Replicas, Scene};

use crate::artifact::StepArtifact;

/// The number of steps that are listed from each end of the fault-free final phase, which may have thousands.
const SETTLING_SHOWN: usize = 12;
/// The time after which a message that never arrives is drawn as lost, in microseconds.
const LOST_AFTER: u64 = 500;

/// The setup, the steps and the violation, one per line.
pub fn listing(replay: &Replay) -> Vec<String> {
    sentences(replay, |number| {
        format!("{:>4}  ", number.map(|number| number.to_string()).unwrap_or_default())
    })
}

/// Like [`listing`], with each step preceded by the `prefix` for its number.
fn sentences(replay: &Replay, prefix: fn(Option<u64>) -> String) -> Vec<String> {
    let Story { setup, lines, .. } = &replay.story;
    let text = |line: &Line| {
        let arrow = if line.effects.is_empty() { "" } else { " -> " };
        format!("{}{}{arrow}{}", prefix(line.number), line.text, line.effects.join("; "))
    };
    let mut listing: Vec<String> = lines.iter().map(text).collect();
    let settling = lines.iter().filter(|line| line.is_settling).count();
    if settling > 2 * SETTLING_SHOWN + 1 {
        let omitted = lines.len() - settling + SETTLING_SHOWN..lines.len() - SETTLING_SHOWN;
        listing.splice(
            omitted.clone(),
            [format!("{}({} more steps without faults)", prefix(None), omitted.len())],
        );
    }
    listing.insert(0, format!("Start: {setup}"));
    listing.push(match &replay.violation {
        Some(violation) => format!("{} is violated: {}", violation.oracle, violation.message),
        None => "No oracle is violated.".to_owned(),
    });
    listing
}

/// Returns the HTML page and the number of messages on it. `file` is the artifact's path.
pub fn timeline(finding: &StepArtifact, replay: &Replay, file: &Path) -> (String, usize) {
    let scene = scene(replay);
    let mut story =
        sentences(replay, |number| number.map(|number| format!("Step {number}: ")).unwrap_or_default());
    story.insert(1, "This run has no clock, so step N is drawn at N milliseconds.".to_owned());
    let shrink = finding.shrunk_from.is_none().then(|| shrink_command(file));
    let content = Content {
        title: finding.title(),
        violation: replay.violation.as_ref(),
        story,
        again: [replay_command(file)].into_iter().chain(shrink).collect(),
        nodes: replay.story.nodes.clone(),
        trials: Vec::new(),
    };
    (content.page(&scene, &[]), scene.flights.len())
}

fn scene(replay: &Replay) -> Scene {
    let story = &replay.story;
    let mut scene = Scene::new(story.nodes.iter().chain(&story.parties).cloned());
    for (at, lane, event) in &story.events {
        add_event(&mut scene, *at, lane, event);
    }
    for message in story.messages.iter().filter(|message| message.label.from != message.label.to) {
        let (label, sent) = (&message.label, message.sent);
        let mut draw = |ended, fate| {
            scene.message((sent, ended), &label.from, &label.to, label.kind, fate, &label.text);
        };
        message.delivered.iter().for_each(|ended| draw(*ended, "delivered"));
        if message.delivered.is_empty() {
            draw(sent + LOST_AFTER, if sent == story.now { IN_FLIGHT } else { "lost" });
        }
    }
    scene.flights.sort_by_key(|flight| flight.ended);
    if let Some(violation) = &replay.violation {
        let groups = violation.diagnosis.groups.iter().map(|group| format!("g{group}"));
        let named: Vec<String> = violation.diagnosis.parties().map(str::to_owned).chain(groups).collect();
        let has_lane = |name: &&String| story.nodes.contains(name) || story.parties.contains(name);
        let lane = named.iter().find(has_lane).or(named.first());
        scene.happened(story.now, lane.unwrap_or(&story.lane), "violation", &violation.message, 0, (0, 0));
    }
    scene.replicas = Some(replicas(story));
    scene.close(story.now + LOST_AFTER);
    scene.trim(None);
    scene
}

/// The logs of the Raft nodes, and the shards and keys of the groups.
fn replicas(story: &Story) -> Replicas {
    let has_store = |lane: &&String| {
        story.events.iter().any(|(_, other, event)| other == *lane && matches!(event, Event::Stored(_)))
    };
    let names: Vec<String> =
        story.nodes.iter().chain(story.parties.iter().filter(has_store)).cloned().collect();
    let mut replicas = replicas_of(&names);
    for (at, lane, event) in &story.events {
        let Some(mut recorder) = Recorder::new(&mut replicas, *at, lane) else { continue };
        match event {
            Event::Raft { raft, .. } => {
                // These commands are arbitrary bytes.
                recorder.raft(raft, Index(0), |bytes| {
                    format!("command {}", data_encoding::HEXLOWER.encode(bytes))
                });
                recorder.applied(raft.applying());
            }
            Event::Stored(batch) => recorder.write(batch),
            Event::Crash => recorder.down(),
            Event::Start => recorder.starting(),
            Event::Condition { .. } | Event::Note { .. } => {}
        }
    }
    replicas
}

fn add_event(scene: &mut Scene, at: u64, lane: &str, event: &Event) {
    match event {
        Event::Raft { input, effects, raft } => {
            let stepped = eraft_events::Event::Stepped { input: input.as_ref(), effects, raft };
            events::event(scene, at, lane, &stepped);
            let applied = effects.iter().filter_map(|effect| match effect {
                Effect::Apply(entries) => Some(entries),
                _ => None,
            });
            for entry in applied.flatten() {
                let (index, term) = (entry.index.0, entry.term.0);
                scene.happened(at, lane, "applied", &format!("applied {index}@{term}"), term, (index, index));
            }
        }
        Event::Stored(_) => {}
        Event::Crash => events::process_ended(scene, at, lane, true),
        Event::Start => events::process_started(scene, at, lane),
        Event::Condition { name, text } => {
            let name = format!("{lane} {name}");
            scene.finish(at, &name, "");
            text.iter().for_each(|text| scene.begin(at, &[lane], "operation", &name, text));
        }
        Event::Note { kind, text, shards } => {
            // The evidence lists an applied entry only once per index, so each event gets an index of its own.
            let index = u64::MAX - scene.happenings.len() as u64;
            scene.happened(at, lane, kind, text, 0, (index, index));
            scene.is_about(About { shards: shards.clone(), config: None });
        }
    }
}
