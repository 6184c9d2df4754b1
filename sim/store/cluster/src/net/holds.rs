//! Holds selected control messages, until `world/stale.rs` finds that they are out of date.
//!
//! A reply or a vote is taken out of its stream. A request is delivered, and a copy of it is held. That copy stands for a delayed
//! first attempt whose retry has succeeded: the real first attempt would be lost when its sender times out and closes the stream.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{NodeId, ShardId};
use eraft_env::link::{Channel, Party, Route};
use eraft_env::random::Draw;
use eraft_proto::kv::{self, RefusedReason, done, reply, request};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::scene::label;

use super::SimNet;
use super::decisions::{decode, decode_request};
use super::event::Outcome;
use super::state::State;
use super::wire::Flying;
use super::wires::WireId;

/// The state that a control message describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// An answer with a config, or with the groups' epochs.
    Config,
    /// A group's report of its progress to the controllers.
    Report,
    /// A refusal because the node's group does not serve a shard.
    Ownership(NodeId),
    /// A request to the node for a shard's data, or for its deletion.
    Handover(NodeId, ShardId),
    /// A redirect to the leader of the node's group.
    Leader(NodeId),
    /// A vote of the node, or its request for one.
    Vote(NodeId),
    /// The members of the node's group, with the groups' epochs.
    Members(NodeId),
}

impl Topic {
    pub(super) fn is_request(self) -> bool {
        matches!(self, Self::Report | Self::Handover(..))
    }
}

struct Held {
    fault: String,
    wire: WireId,
    route: Route,
    topic: Topic,
    message: Flying,
}

/// The active faults, each with its targets and its rate, and the messages that they hold.
#[derive(Default)]
pub(super) struct Holds {
    faults: BTreeMap<String, (Vec<Party>, f64)>,
    held: BTreeMap<u64, Held>,
    count: u64,
}

impl Holds {
    /// Returns the topic of a control message, while a fault is active. The first message of a peer stream is its handshake.
    pub(super) fn topic_of(&self, route: Route, is_first: bool, frame: &Bytes) -> Option<Topic> {
        if self.faults.is_empty() {
            return None;
        }
        let node = |party| if let Party::Node(node) = party { Some(node) } else { None };
        if route.channel != Channel::Client {
            let is_vote = !is_first && label::frame(Place::Alone, route.channel, false, frame).0 == "vote";
            return node(route.from).filter(|_| is_vote).map(Topic::Vote);
        }
        if let Some(request) = decode_request(frame) {
            return match request.operation? {
                request::Operation::Report(_) | request::Operation::Advertise(_) => Some(Topic::Report),
                request::Operation::Pull(pull) => Some(Topic::Handover(node(route.to)?, ShardId(pull.shard))),
                request::Operation::Arrived(it) => Some(Topic::Handover(node(route.to)?, ShardId(it.shard))),
                _ => None,
            };
        }
        let from = node(route.from)?;
        match decode::<kv::Reply>(frame)?.outcome? {
            reply::Outcome::Done(done) => match done.result? {
                done::Result::Query(_) => Some(Topic::Config),
                done::Result::Members(_) => Some(Topic::Members(from)),
                _ => None,
            },
            reply::Outcome::Refused(refused) => match refused.reason() {
                RefusedReason::RefusedNotLeader => Some(Topic::Leader(from)),
                RefusedReason::RefusedElsewhere | RefusedReason::RefusedNotArrived => {
                    Some(Topic::Ownership(from))
                }
                _ => None,
            },
            reply::Outcome::Unknown(_) => None,
        }
    }

    /// Returns whether a fault holds `message`. Copies of requests delay nothing, so all of them are held.
    pub(super) fn keep(
        &mut self,
        wire: WireId,
        route: Route,
        topic: Topic,
        message: Flying,
        mut draw: Draw,
    ) -> bool {
        let selects = |(_, (targets, rate)): &(&String, &(Vec<Party>, f64))| {
            (targets.contains(&route.from) || targets.contains(&route.to))
                && (message.copy || draw.chance(*rate))
        };
        let Some((fault, _)) = self.faults.iter().find(selects) else { return false };
        self.count += 1;
        self.held.insert(self.count, Held { fault: fault.clone(), wire, route, topic, message });
        true
    }

    pub(super) fn in_flight(&self) -> usize {
        self.held.values().filter(|held| !held.message.copy).count()
    }
}

impl State {
    fn release(&mut self, number: u64) {
        let Some(Held { wire, route, mut message, .. }) = self.holds.held.remove(&number) else { return };
        let (now, is_dead) = (self.time.elapsed(), self.death(route.to).is_some());
        if message.copy {
            self.ledger.record(now, route, message.name(), &message.bytes, Outcome::Duplicated);
        }
        // A message of a sender that has crashed still arrives, until the receiver has noticed the crash.
        match self.wires.get_mut(wire).filter(|wire| !is_dead && !wire.receiver.gone && !wire.receiver.told) {
            Some(wire) if !wire.cut => {
                message.due = now;
                wire.launch(message);
                wire.receiver.wake();
            }
            wire => {
                let outcome = if wire.is_some() { Outcome::Cut } else { Outcome::Broken };
                self.ledger.record(now, route, message.name(), &message.bytes, outcome);
            }
        }
    }
}

impl SimNet {
    /// Starts to hold the share `rate` of the control messages to and from `targets`.
    pub(crate) fn start_holding(&self, fault: &str, targets: &[Party], rate: f64) {
        self.shared.lock().holds.faults.insert(fault.to_owned(), (targets.to_vec(), rate));
    }

    /// Returns the number, the topic and the time of each message that `fault` holds, or `None` if it has ended.
    pub(crate) fn held_by(&self, fault: &str) -> Option<Vec<(u64, Topic, Duration)>> {
        let holds = &self.shared.lock().holds;
        let held = holds.held.iter().filter(|(_, held)| held.fault == fault);
        let held = held.map(|(number, held)| (*number, held.topic, held.message.sent_at));
        holds.faults.contains_key(fault).then(|| held.collect())
    }

    /// Delivers the held message with this `number`.
    pub(crate) fn release(&self, number: u64) {
        self.shared.lock().release(number);
    }

    /// Ends `fault`, and delivers the messages that it holds.
    pub fn stop_holding(&self, fault: &str) {
        for (number, ..) in self.held_by(fault).unwrap_or_default() {
            self.release(number);
        }
        self.shared.lock().holds.faults.remove(fault);
    }
}
