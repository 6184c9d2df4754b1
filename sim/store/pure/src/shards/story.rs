//! Describes the steps of the sharding scheduler and of the shard migration models.

use eraft_base::types::ShardId;
use eraft_machine::ctrler::Config;
use eraft_machine::shardkv::{Held, Question, Task};
use eraft_messages::shardkv::command::Operation;

use super::clients::{Request, Wants};
use super::cluster::{Cluster, Served, place_of};
use super::steps::{Action, Change, Setup};
use super::words::{self, configs};
use super::world::{Mail, ShardWorld};
use crate::core::replay::Route;
use crate::core::story::{Event, Label, Story};
use crate::diagnosis::words::count;

/// The controllers' lane.
pub(crate) const CONTROLLERS: &str = "controller";

/// The lane of the group at index `place`.
pub(crate) fn lane(place: usize) -> String {
    format!("g{}", place + 1)
}

/// The lanes of the controllers, the groups and the clients.
pub(crate) fn lanes(groups: u64, clients: u64) -> Vec<String> {
    let (groups, clients) =
        ((0..groups as usize).map(lane), (1..=clients).map(|client| format!("c{client}")));
    [CONTROLLERS.to_owned()].into_iter().chain(groups).chain(clients).collect()
}

pub(super) fn begin(setup: &Setup) -> Story {
    let Setup { groups, shards, clients, pairs_max, per_source_max, history_configs, .. } = *setup;
    let text = format!(
        "{}, none of which has joined, and {}; a chunk has up to {}, a group runs up to {} per source, and the controller \
         keeps {} besides the latest",
        count(groups as usize, "group"),
        count(shards as usize, "shard"),
        count(pairs_max as usize, "record"),
        count(per_source_max as usize, "migration task"),
        count(history_configs as usize, "config"),
    );
    Story::new(text, Vec::new(), lanes(groups, clients))
}

impl ShardWorld {
    /// Calls `describe` if the run is being described.
    pub(super) fn narrate(&mut self, describe: impl FnOnce(&mut Story, &Cluster)) {
        if let Some(story) = self.recording.as_mut().and_then(|recording| recording.recorder.story.as_mut()) {
            describe(story, &self.cluster);
        }
    }
}

/// Adds the changes of configs and shard states to the current step.
pub(crate) fn observe(story: &mut Story, cluster: &Cluster) {
    let latest = cluster.controllers.latest();
    story.store(CONTROLLERS, cluster.controllers.stored());
    for (place, seen) in cluster.seen.iter().enumerate() {
        story.store(&lane(place), &seen.group.map);
    }
    let config = (latest.num.0 > 0).then(|| ("config".to_owned(), owners(latest)));
    let groups = cluster.seen.iter().enumerate().map(|(place, seen)| {
        let copy = |held: &Held| {
            let text = format!("its {} is {}", words::copy(held), held.state.name());
            (format!("its copy of shard {} from config {}", held.shard, held.born), text)
        };
        (lane(place), seen.held.iter().map(copy).collect())
    });
    for (lane, facts) in [(CONTROLLERS.to_owned(), Vec::from_iter(config))].into_iter().chain(groups) {
        for (name, text) in story.update(&lane, facts) {
            story.effect(&lane, text.clone().unwrap_or_else(|| format!("{name} is deleted")));
            story.event(&lane, Event::Condition { name, text });
        }
    }
}

fn owners(config: &Config) -> String {
    let owners = config.placements().map(|(shard, placement)| match placement.owner {
        Some(owner) => format!("shard {shard} at g{owner}"),
        None => format!("shard {shard} unassigned"),
    });
    format!("config {}: {}", config.num, owners.collect::<Vec<_>>().join(", "))
}

/// The name of a log entry's type, and the shard that it concerns.
fn entry_type(operation: &Operation) -> (&'static str, Option<u64>) {
    match operation {
        Operation::Adopt(_) => ("Adopt", None),
        Operation::VersionFloor(_) => ("VersionFloor", None),
        Operation::Client(client) => ("Client", Some(client.shard)),
        Operation::Freeze(freeze) => ("Freeze", Some(freeze.shard)),
        Operation::Track(track) => ("Track", Some(track.shard)),
        Operation::Insert(insert) => ("Insert", Some(insert.shard)),
        Operation::Confirm(confirm) => ("Confirm", Some(confirm.shard)),
        Operation::Told(told) => ("Confirmed", Some(told.shard)),
        Operation::Delete(delete) => ("Delete", Some(delete.shard)),
    }
}

/// The request of a migration task at the group with index `from`, if it makes one.
pub(crate) fn task_label(from: usize, shard: ShardId, task: &Task) -> Option<Label> {
    let (group, question) = task.question(shard)?;
    Some(Label {
        from: lane(from),
        to: lane(place_of(group)),
        kind: "request",
        text: question_text(&question),
    })
}

fn question_text(question: &Question) -> String {
    match question {
        Question::Pull { shard, epoch, by, after } => {
            let which = if after.is_empty() { "first" } else { "next" };
            format!(
                "g{}'s pull of the {which} chunk of the copy of shard {shard} from config {epoch}",
                by.group
            )
        }
        Question::Confirm(confirm) => {
            let by = confirm.by.unwrap_or_default().group;
            format!(
                "g{by}'s confirmation that it has received the copy of shard {} from config {}",
                confirm.shard, confirm.epoch
            )
        }
    }
}

pub(super) fn route(mail: &Mail) -> Route {
    let (from, to, name, shard) = match mail {
        Mail::Ask { from, shard, task } => (
            lane(*from),
            mail.receiver(),
            if task.id(*shard).tells { "Confirm" } else { "Pull" },
            Some(shard.0),
        ),
        Mail::Enter { to, operation, ends } => {
            let from = ends.map_or(CONTROLLERS.to_owned(), |id| lane(id.source.map_or(*to, place_of)));
            let (name, shard) = entry_type(operation);
            (from, *to, name, shard)
        }
        Mail::Request { to, request } => {
            let name = match request.wants {
                Wants::Open => "OpenSession",
                Wants::Append { .. } => "Append",
                Wants::Read => "Read",
            };
            (format!("c{}", request.client), *to, name, Some(request.shard.0))
        }
    };
    Route { from, to: lane(to), kind: shard.map_or(name.to_owned(), |shard| format!("{name} shard {shard}")) }
}

pub(super) fn label(mail: &Mail) -> Label {
    let Route { from, to, .. } = route(mail);
    let (kind, text) = match mail {
        Mail::Ask { from, shard, task } => {
            ("request", task_label(*from, *shard, task).map(|label| label.text).unwrap_or_default())
        }
        Mail::Enter { operation, .. } => ("append", words::entry(operation).to_string()),
        Mail::Request { request, .. } => ("request", words::request(request).to_string()),
    };
    Label { from, to, kind, text }
}

/// Begins a step and shows it in the timeline.
pub(crate) fn step(story: &mut Story, cluster: &Cluster, lane: &str, shards: Option<u64>, text: String) {
    observe(story, cluster);
    story.step(lane, text);
    story.mark("applied", Vec::from_iter(shards));
}

/// Adds the step in which the group at index `place` applies `operation`.
pub(crate) fn enter(story: &mut Story, cluster: &Cluster, place: usize, operation: &Operation) {
    let lane = lane(place);
    let (_, shard) = entry_type(operation);
    step(story, cluster, &lane, shard, format!("{lane} applies {}", words::entry(operation)));
}

/// Adds the step in which the group at index `place` handles a client's request.
pub(crate) fn serve(story: &mut Story, cluster: &Cluster, place: usize, request: &Request) {
    let lane = lane(place);
    step(story, cluster, &lane, Some(request.shard.0), format!("{lane} handles {}", words::request(request)));
}

/// Adds the outcome of a client's request to the current step.
pub(super) fn served(story: &mut Story, served: Served, is_reply_lost: bool) {
    let outcome = match served {
        Served::Done => "executed",
        Served::Again => "answered without a new write",
        Served::Redirected => "the shard is not served here",
        Served::Refused => "rejected",
    };
    let loss = if is_reply_lost { ", but the reply is lost" } else { "" };
    story.effect(&story.lane.clone(), format!("{outcome}{loss}"));
}

/// Adds the step in which the group at index `place` handles another group's request.
pub(crate) fn answer(
    story: &mut Story,
    cluster: &Cluster,
    place: usize,
    question: &Question,
    is_stale: bool,
) {
    let (shard, replica) = match question {
        Question::Pull { shard, .. } => (shard.0, if is_stale { " on its lagging replica" } else { "" }),
        Question::Confirm(confirm) => (confirm.shard, ""),
    };
    let lane = lane(place);
    step(story, cluster, &lane, Some(shard), format!("{lane} handles {}{replica}", question_text(question)));
}

/// Describes an operator's command.
pub(crate) fn change(change: &Change) -> String {
    format!("an operator asks the controller to {}", configs::change(&change.command()))
}

/// Adds the step for `action`. A delivery is described by the group that handles the message.
pub(super) fn action(story: &mut Story, cluster: &Cluster, action: &Action, mail: Option<&Mail>) {
    let controller = |stale: bool| if stale { "the lagging controller replica" } else { "the controller" };
    let at = |group: &u64, text: &str| (format!("g{group}"), format!("g{group} {text}"));
    let (lane, text) = match (action, mail.map(label)) {
        (Action::Deliver { .. }, Some(label)) => return story.receive_next(&label),
        (Action::Deliver { .. } | Action::Delay, None) => return,
        (Action::Delay, Some(Label { to, text, .. })) => {
            (to.clone(), format!("{text} is still in flight to {to}"))
        }
        (Action::Work { group }, _) => at(group, "starts its pending migration tasks"),
        (Action::Follow { group, stale, .. }, _) => {
            at(group, &format!("asks {} for its next config", controller(*stale)))
        }
        (Action::Report { group }, _) => at(group, "reports its config to the controller"),
        (Action::Lag { group }, _) => at(group, "has a replica that stops applying entries"),
        (Action::Stray { group, config, .. }, _) => {
            at(group, &format!("proposes config {config}, whether or not it is the next one"))
        }
        (Action::Request { client, shard, group, .. }, _) => {
            (format!("c{client}"), format!("c{client} sends a request for shard {shard} to g{group}"))
        }
        (Action::Change(command), _) => (CONTROLLERS.to_owned(), change(command)),
        (Action::Query { config, stale }, _) => {
            let config = config.map_or("the latest config".to_owned(), |config| format!("config {config}"));
            (CONTROLLERS.to_owned(), format!("an operator asks {} for {config}", controller(*stale)))
        }
        (Action::CatchUp { entries }, _) => {
            let commands = count(*entries as usize, "more command");
            (CONTROLLERS.to_owned(), format!("{} applies up to {commands}", controller(true)))
        }
        (Action::Settle { down }, _) => {
            let down = down.map(|group| format!(", except that g{group} stays down at first"));
            let text =
                format!("all faults end{}; every shard must now reach its owner", down.unwrap_or_default());
            (CONTROLLERS.to_owned(), text)
        }
    };
    step(story, cluster, &lane, None, text);
    story.is_settling |= matches!(action, Action::Settle { .. });
}
