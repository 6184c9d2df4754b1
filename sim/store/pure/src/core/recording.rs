//! The hooks through which the Raft scheduler records and describes its actions. They do nothing in a campaign.

use eraft_base::types::NodeId;
use eraft_raft::{Effect, Input, Membership, Raft, Timer};

use super::replay::Recorder;
use super::steps::{Action, Event};
use super::story::{self, Label, Story};
use super::world::{Packet, RaftWorld};
use crate::words;

/// The additional state of a run that is recorded or replayed.
#[derive(Default)]
pub(super) struct Recording {
    pub recorder: Recorder<Action, Packet>,
    /// The packet that is being delivered. It becomes a step only if it reaches a core.
    arriving: Option<Packet>,
    /// The packets that are delivered after the faults end.
    pub delayed: Vec<Packet>,
}

impl RaftWorld {
    fn story(&mut self) -> Option<&mut Story> {
        self.recording.as_mut()?.recorder.story.as_mut()
    }

    /// Records an action that is about to be executed.
    pub(super) fn note(&mut self, action: Action, packet: Option<&Packet>) {
        let Some(recording) = &mut self.recording else { return };
        if let Some(story) = &mut recording.recorder.story {
            narrate(story, self.stats.steps + 1, &action, packet.map(label));
        }
        recording.recorder.actions.push((action, packet.cloned()));
    }

    pub(super) fn note_event(&mut self, node: usize, event: Event) {
        if self.recording.is_some() {
            self.note(Action::Node { id: NodeId(node as u64 + 1), event }, None);
        }
    }

    pub(super) fn note_arriving(&mut self, packet: &Packet) {
        if let Some(recording) = &mut self.recording {
            recording.arriving = Some(packet.clone());
        }
    }

    pub(super) fn note_sent(&mut self, packet: &Packet) {
        if let Some(story) = self.story() {
            story.send(label(packet));
        }
    }

    /// Records the action that gives `input` to `node`.
    pub(super) fn note_input(&mut self, node: usize, input: &Input) {
        let Some(recording) = &mut self.recording else { return };
        if self.nodes[node].raft.is_none() {
            return;
        }
        let event = match input {
            Input::Message { .. }
            | Input::SnapshotOffered { .. }
            | Input::SnapshotReceived { .. }
            | Input::SnapshotSent { .. } => {
                let packet = recording.arriving.take();
                return self.note(Action::Deliver, packet.as_ref());
            }
            Input::Timeout(Timer::Election) => Event::ElectionTimeout,
            Input::Timeout(Timer::Heartbeat) => Event::HeartbeatTimeout,
            Input::Propose(commands) => Event::Propose {
                request: commands.first().map_or(0, |(id, _)| id.0 as u32),
                commands: commands.iter().map(|(_, command)| command.to_vec()).collect(),
            },
            Input::Read(id) => Event::Read { request: id.0 as u32 },
            Input::Transfer { id, to } => Event::Transfer { request: id.0 as u32, to: *to },
            Input::Change { id, to } => Event::Change {
                request: id.0 as u32,
                voters: to.voters.clone(),
                learners: to.learners.clone(),
            },
            Input::Compact { through } => Event::Compact { through: *through },
            Input::Identify { replaced: Some(of), .. } => Event::RecordDisk { of: *of },
            // `persist` records its own action, and the scheduler produces no other inputs.
            _ => return,
        };
        self.note_event(node, event);
    }
}

impl Recording {
    /// Describes the state of a core after it has started or handled an input.
    pub fn note_state(&mut self, raft: &Raft, input: Option<&Input>, effects: &[Effect]) {
        let Some(story) = &mut self.recorder.story else { return };
        story.raft(raft.id(), input, effects, raft);
        for effect in effects {
            if let Effect::Send { to, message, after: None } = effect {
                story.send(Label::of_message(raft.id(), *to, message));
            }
        }
    }
}

fn label(packet: &Packet) -> Label {
    let (from, to, text) = match packet {
        Packet::Message { from, to, message, .. } => return Label::of_message(*from, *to, message),
        Packet::Offer { from, to, state } => {
            (from.node, *to, format!("the offer of snapshot {}", words::position(state.applied)))
        }
        Packet::State { from, to, state, .. } => {
            (from.node, *to, format!("the data of snapshot {}", words::position(state.applied)))
        }
        Packet::Ended { to, peer, installed: Some(index) } => {
            (*peer, to.node, format!("the snapshot result (installed at index {index})"))
        }
        Packet::Ended { to, peer, installed: None } => {
            (*peer, to.node, "the snapshot result (failed)".to_owned())
        }
    };
    Label { from: from.to_string(), to: to.to_string(), kind: "snapshot", text }
}

/// Adds the line for `action`. `number` is the number of the next input to a core.
fn narrate(story: &mut Story, number: u64, action: &Action, message: Option<Label>) {
    match (action, message) {
        (Action::Node { id, event }, _) => narrate_event(story, number, *id, event),
        (Action::Deliver, Some(message)) => {
            story.step_numbered(Some(number), &message.to, message.delivery());
            story.receive(&message);
        }
        (Action::Break, Some(Label { from, to, text, .. })) => {
            story.step_numbered(None, &to, format!("the stream from {from} to {to} breaks and loses {text}"));
        }
        (Action::Delay, Some(Label { from, to, text, .. })) => {
            story.step_numbered(None, &to, format!("{text} from {from} to {to} is still in flight"));
        }
        (Action::Settle { .. }, _) => {
            let text = "all faults end; the group must now elect a leader and replicate a new entry";
            story.step_numbered(None, story.lane.clone(), text.to_owned());
            story.mark("phase", Vec::new());
            story.is_settling = true;
        }
        (Action::Deliver | Action::Break | Action::Delay, None) => {}
    }
}

fn narrate_event(story: &mut Story, number: u64, id: NodeId, event: &Event) {
    let text = match event {
        Event::ElectionTimeout => format!("{id}'s election timer fires"),
        Event::HeartbeatTimeout => format!("{id}'s heartbeat timer fires"),
        Event::Suspect => format!("{id} suspects that its leader is down"),
        Event::Persist { writes } => format!("{id} completes {}", words::count(*writes, "disk write")),
        Event::Propose { commands, .. } => {
            format!("a client proposes {} to {id}", words::count(commands.len(), "command"))
        }
        Event::Read { request } => format!("a client sends read {request} to {id}"),
        Event::Transfer { to, .. } => format!("an operator asks {id} to transfer leadership to {to}"),
        Event::Change { voters, learners, .. } => {
            let to = Membership { learners: learners.clone(), ..Membership::of(voters.clone()) };
            format!("an operator asks {id} to change the membership to {}", words::members(&to))
        }
        Event::Flush => format!("{id} flushes its state machine to disk"),
        Event::Compact { through } => format!("{id} compacts its log through index {through}"),
        Event::Crash { writes_kept, loses_state } => {
            let state = if *loses_state { ", and loses its state machine" } else { "" };
            format!("{id} crashes with {} on disk{state}", words::count(*writes_kept, "pending write"))
        }
        Event::Start => format!("{id} restarts"),
        Event::ReplaceDisk => format!("{id} crashes, and its disk is replaced by an empty one"),
        Event::RecordDisk { of } => format!("{id} is asked to record the new disk of {of}"),
        Event::Rejoin { asks } => format!("{id} asks {asks} whether it may rejoin with its empty disk"),
    };
    let is_input = !matches!(
        event,
        Event::Suspect
            | Event::Flush
            | Event::Crash { .. }
            | Event::Start
            | Event::ReplaceDisk
            | Event::Rejoin { .. }
    );
    story.step_numbered(is_input.then_some(number), id, text);
    match event {
        Event::Crash { .. } | Event::ReplaceDisk => story.event(id, story::Event::Crash),
        Event::Start => story.event(id, story::Event::Start),
        Event::Suspect => story.mark("timeout", Vec::new()),
        Event::Flush => story.mark("flushed", Vec::new()),
        Event::Read { .. } => story.mark("read", Vec::new()),
        Event::Transfer { .. } | Event::Change { .. } | Event::RecordDisk { .. } | Event::Rejoin { .. } => {
            story.mark("asked", Vec::new());
        }
        // The timeline derives the other events from the core's input.
        _ => {}
    }
}
