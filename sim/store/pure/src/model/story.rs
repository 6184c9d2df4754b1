//! Describes the executions of the Raft group models and the bootstrap models.

use eraft_base::types::NodeId;
use stateright::Model;

use super::founding::{self, Beginning};
use super::group::Group;
use super::state::{Action, Event, Fate, Packet, State};
use super::steps::Narrate;
use crate::core::story::{self, Label, Story};
use crate::diagnosis::words::count;
use crate::words;

fn node_lanes(nodes: u64) -> Vec<String> {
    (1..=nodes).map(|node| NodeId(node).to_string()).collect()
}

fn label(packet: &Packet) -> Label {
    Label::of_message(packet.from, packet.to, &packet.message)
}

impl Narrate for Group {
    fn begin_story(&self, first: &State) -> Story {
        let mut story = Story::new(String::new(), node_lanes(first.nodes.len() as u64), Vec::new());
        first.cores().for_each(|raft| story.raft(raft.id(), None, &[], raft));
        story
    }

    fn narrate(&self, story: &mut Story, before: &State, action: &Action, after: &State) {
        let node = action.node;
        let delivered = if let Event::Deliver(packet) = &action.event { Some(label(packet)) } else { None };
        let event = match &delivered {
            Some(label) => label.delivery(),
            None if action.event == Event::Change => {
                let to = words::members(&self.wanted());
                format!("an operator asks {node} to change the membership to {to}")
            }
            None => self.format_action(&Action { fate: Fate::Lives, ..action.clone() }),
        };
        let text = match action.fate {
            Fate::Lives => event,
            Fate::Dies(kept) => {
                let subject =
                    if action.event == Event::Nothing { event } else { format!("{event}; then {node}") };
                format!("{subject} crashes with {} on disk, and restarts", count(kept, "pending write"))
            }
        };
        story.step(node, text);
        match &delivered {
            Some(label) => story.receive(label),
            None => story.mark("step", Vec::new()),
        }
        if action.fate != Fate::Lives {
            story.event(node, story::Event::Crash);
            story.event(node, story::Event::Start);
        }
        let changed = after.nodes.iter().zip(&before.nodes).filter(|(now, then)| now != then);
        for raft in changed.filter_map(|(now, _)| now.raft.as_ref()) {
            story.raft(raft.id(), None, &[], raft);
        }
        for packet in after.network.iter().filter(|packet| !before.network.contains(packet)) {
            story.send(label(packet));
        }
    }
}

impl Narrate for Beginning {
    fn begin_story(&self, _: &founding::State) -> Story {
        Story::new(String::new(), Vec::new(), node_lanes(self.nodes))
    }

    fn narrate(
        &self,
        story: &mut Story,
        _: &founding::State,
        action: &founding::Action,
        _: &founding::State,
    ) {
        use founding::Action::{Ask, Found, Hear, Lose, Replace, Restart};
        let reply = |asker: NodeId, asked: NodeId| Label {
            from: asked.to_string(),
            to: asker.to_string(),
            kind: "reply",
            text: "the reply to its poll".to_owned(),
        };
        let (node, text) = match *action {
            Ask(asker, asked) => (asker, format!("{asker} polls {asked} for its group, and {asked} replies")),
            Hear(asker, asked) => (asker, reply(asker, asked).delivery()),
            Lose(asker, asked) => (asker, format!("the reply from {asked} to {asker} is lost")),
            Found(node) => (node, format!("{node} bootstraps a new group")),
            Restart(node) => (node, format!("{node} restarts")),
            Replace(node) => (node, format!("{node} restarts with an empty disk")),
        };
        story.step(node, text);
        story.mark("step", Vec::new());
        match *action {
            Ask(asker, asked) => story.send(reply(asker, asked)),
            Hear(asker, asked) => story.receive(&reply(asker, asked)),
            _ => {}
        }
    }
}
