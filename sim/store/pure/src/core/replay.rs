//! Executes an explicit list of steps in place of a scheduler's random choices.
//!
//! During a replay the network keeps every message that was sent. A step delivers a message by name, so a message
//! that no step names is lost, and one that two steps name is duplicated. Partitions need no steps of their own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::quiet;
use super::seeds::panic_violation;
use super::story::Story;
use crate::oracles::Violation;

/// One step of a counterexample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step<A> {
    /// The step's position in the original recording, from 1. It stays the same when other steps are removed.
    pub(crate) id: u32,
    pub(crate) action: A,
    /// The message that the action applies to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<MessageName>,
}

impl<A> Step<A> {
    /// Checks that the step names a message if and only if its action needs one.
    pub(crate) fn check_message(&self, is_needed: bool) -> Result<(), String> {
        match (is_needed, &self.message) {
            (true, None) => Err("this action needs a `message`".to_owned()),
            (false, Some(_)) => Err("this action takes no `message`".to_owned()),
            _ => Ok(()),
        }
    }
}

/// The sender, receiver and type of a message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Route {
    pub from: String,
    pub to: String,
    pub kind: String,
}

/// Identifies a message by the step that sent it. The name contains no term, log index or queue position, because
/// those change when earlier steps are removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageName {
    #[serde(flatten)]
    pub route: Route,
    /// The ID of the step that sent the message.
    pub sent_by: u32,
    /// The number of earlier messages that the same step sent on this route.
    #[serde(default)]
    pub nth: u32,
}

/// How a replay treats a step whose message was never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Matching {
    /// The step is skipped.
    Exact,
    /// The step takes the latest message on the same route, if there is one.
    Similar,
}

/// Collects the actions that a scheduler executes, each with its message. Campaigns run without a recorder.
pub(crate) struct Recorder<A, P> {
    pub actions: Vec<(A, Option<P>)>,
    pub story: Option<Story>,
}

impl<A, P> Default for Recorder<A, P> {
    fn default() -> Self {
        Self { actions: Vec::new(), story: None }
    }
}

/// A scheduler's world, driven by explicit steps.
pub(crate) trait Driven {
    type Action;
    type Packet: Clone + PartialEq;

    /// The recorder, to which [`Self::perform`] adds the action as it was executed.
    fn recorder(&mut self) -> &mut Recorder<Self::Action, Self::Packet>;

    /// Does everything that precedes the first step.
    fn begin(&mut self) -> Result<(), Violation>;

    /// Executes `action`, or records nothing if the action is not applicable in the current state.
    fn perform(
        &mut self,
        action: &Self::Action,
        packet: Option<Self::Packet>,
        network: &Network<Self::Packet>,
    ) -> Result<(), Violation>;

    /// Ends a step, even one that failed, and returns the messages that it sent.
    fn end_step(&mut self) -> Vec<Self::Packet>;

    fn route(packet: &Self::Packet) -> Route;

    /// Whether the network can duplicate `packet`.
    fn is_repeatable(packet: &Self::Packet) -> bool;
}

struct Sent<P> {
    packet: P,
    sent_by: u32,
    nth: u32,
}

/// All messages that can still be delivered, oldest first on each route.
pub(crate) struct Network<P>(BTreeMap<Route, Vec<Sent<P>>>);

/// The message that a step asks for.
enum Wanted<'a, P> {
    Named(&'a MessageName, Matching),
    Equal(&'a P),
}

impl<P: Clone + PartialEq> Network<P> {
    pub fn packets(&self) -> impl Iterator<Item = &P> {
        self.0.values().flatten().map(|sent| &sent.packet)
    }

    fn add<W: Driven<Packet = P>>(&mut self, sent_by: u32, packets: Vec<P>) {
        for packet in packets {
            let sent = self.0.entry(W::route(&packet)).or_default();
            let nth = sent.last().filter(|last| last.sent_by == sent_by).map_or(0, |last| last.nth + 1);
            sent.push(Sent { packet, sent_by, nth });
        }
    }

    fn take<W: Driven<Packet = P>>(&mut self, wanted: &Wanted<'_, P>) -> Option<(MessageName, P)> {
        let route = match wanted {
            Wanted::Named(name, _) => name.route.clone(),
            Wanted::Equal(packet) => W::route(packet),
        };
        let sent = self.0.get_mut(&route)?;
        let at = match wanted {
            Wanted::Named(name, matching) => sent
                .iter()
                .rposition(|sent| (sent.sent_by, sent.nth) == (name.sent_by, name.nth))
                .or(sent.len().checked_sub(1).filter(|_| *matching == Matching::Similar)),
            Wanted::Equal(packet) => sent.iter().rposition(|sent| sent.packet == **packet),
        }?;
        let name = MessageName { route, sent_by: sent[at].sent_by, nth: sent[at].nth };
        let is_kept = W::is_repeatable(&sent[at].packet);
        Some((name, if is_kept { sent[at].packet.clone() } else { sent.remove(at).packet }))
    }
}

/// The result of a replay.
#[derive(Debug)]
pub(crate) struct Replayed<A> {
    /// The steps as they were executed, up to the violation.
    pub steps: Vec<Step<A>>,
    /// The IDs of the steps that were not applicable.
    pub skipped: Vec<u32>,
    pub violation: Option<Violation>,
    pub story: Option<Story>,
}

/// Replays `steps` in the world that `build` creates, and adds what happens to `story`.
pub(crate) fn replay<W: Driven>(
    build: impl FnOnce() -> W,
    steps: &[Step<W::Action>],
    matching: Matching,
    story: Option<Story>,
) -> Replayed<W::Action> {
    let steps = steps
        .iter()
        .map(|step| (step.id, &step.action, step.message.as_ref().map(|name| Wanted::Named(name, matching))));
    drive(build, steps, story)
}

/// Replays the actions of a [`Recorder`] to give their messages names.
pub(crate) fn name_messages<W: Driven>(
    build: impl FnOnce() -> W,
    recorded: &[(W::Action, Option<W::Packet>)],
) -> Replayed<W::Action> {
    let steps =
        (1..).zip(recorded).map(|(id, (action, packet))| (id, action, packet.as_ref().map(Wanted::Equal)));
    drive(build, steps, None)
}

fn drive<'a, W: Driven<Action: 'a, Packet: 'a>>(
    build: impl FnOnce() -> W,
    steps: impl Iterator<Item = (u32, &'a W::Action, Option<Wanted<'a, W::Packet>>)>,
    story: Option<Story>,
) -> Replayed<W::Action> {
    let mut replayed = Replayed { steps: Vec::new(), skipped: Vec::new(), violation: None, story };
    let mut world = match quiet::catch(build) {
        Ok(world) => world,
        Err(message) => return Replayed { violation: Some(panic_violation(message)), ..replayed },
    };
    let mut network = Network(BTreeMap::new());
    replayed.violation = violation_of(|| world.begin());
    network.add::<W>(0, world.end_step());
    world.recorder().story = replayed.story.take();
    for (id, action, wanted) in steps {
        if replayed.violation.is_some() {
            break;
        }
        let (message, packet) = match wanted.map(|wanted| network.take::<W>(&wanted)) {
            Some(None) => {
                replayed.skipped.push(id);
                continue;
            }
            found => found.flatten().unzip(),
        };
        world.recorder().actions.clear();
        replayed.violation = violation_of(|| world.perform(action, packet, &network));
        // An action may cause further actions, which it will cause again in the next replay.
        match world.recorder().actions.drain(..).next() {
            Some((action, _)) => replayed.steps.push(Step { id, action, message }),
            None => replayed.skipped.push(id),
        }
        network.add::<W>(id, world.end_step());
    }
    replayed.story = world.recorder().story.take();
    replayed
}

/// Runs `work` and returns its violation. A panic is a violation too.
pub(crate) fn violation_of(work: impl FnOnce() -> Result<(), Violation>) -> Option<Violation> {
    quiet::catch(work).map_or_else(|message| Some(panic_violation(message)), Result::err)
}
