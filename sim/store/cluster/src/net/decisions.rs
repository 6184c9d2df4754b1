//! Applies decisions, which lose, duplicate or reorder one particular message, and logs messages for the shrinker.
//!
//! Messages are decoded only while a decision waits for its message or the log is enabled.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::frames::Joiner;
use eraft_env::link::{Channel, Party, Route};
use eraft_proto::kv;
use eraft_sim_plan::scenario::fault::{Decision, Effect};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::scenario::{Direction, MessageKind};
use eraft_sim_plan::scene::traffic::{Log, Message, Numbering, Sent};
use eraft_sim_plan::scene::{Stage, label};
use prost::Message as _;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A decision that waits for its message.
struct Pending {
    decision: Decision,
    numbering: Numbering,
    applied: oneshot::Sender<()>,
}

/// The pending decisions of a network.
#[derive(Default)]
pub(super) struct Decisions {
    pending: Vec<Pending>,
    /// The writes that await a reply, by client, node and request ID.
    writes: BTreeMap<(Party, Party, u64), u64>,
    /// The log of messages, if it is enabled.
    log: Option<Arc<Log>>,
}

impl Decisions {
    pub(super) fn add(
        &mut self,
        decision: Decision,
        parties: Vec<Party>,
        direction: Direction,
    ) -> oneshot::Receiver<()> {
        let (applied, receiver) = oneshot::channel();
        let numbering = Numbering::new(decision.message, parties, direction);
        self.pending.push(Pending { decision, numbering, applied });
        receiver
    }

    pub(super) fn log_to(&mut self, stage: Option<&Stage>) {
        self.log = stage.and_then(Stage::attachment);
    }

    /// Counts a message that enters the network, and returns the effects of the decisions that name it. `is_first` is
    /// set for the first message of a stream.
    pub(super) fn apply(&mut self, at: Duration, route: Route, is_first: bool, frame: &Bytes) -> Vec<Effect> {
        let is_client = route.channel == Channel::Client;
        let is_reliable = route.channel == Channel::Snapshot || (is_first && !is_client);
        if is_reliable || (self.pending.is_empty() && self.log.is_none()) {
            return Vec::new();
        }
        let message = self.classify(route, frame);
        if let Some(log) = &self.log {
            log.lock().push(Sent { at, message, effects: Vec::new() });
        }
        let mut effects: Vec<Effect> = Vec::new();
        for mut pending in std::mem::take(&mut self.pending) {
            let Decision { effect, message: kind, number } = pending.decision;
            // A decision that cannot be applied to its message moves on to the next one, or to the retry of its write.
            let is_due = pending.numbering.count(&message).is_some_and(|counted| {
                counted == number || (counted > number && !kind.is_numbered_by_write())
            });
            let is_possible = match effect {
                Effect::Lose => true,
                Effect::Duplicate { .. } => !is_client,
                Effect::Reorder { .. } => !is_first,
            };
            let is_taken = effects.iter().any(|other| discriminant(other) == discriminant(&effect));
            if is_due && is_possible && !is_taken {
                effects.extend(pending.applied.send(()).ok().map(|()| effect));
            } else if !pending.applied.is_closed() {
                self.pending.push(pending);
            }
        }
        effects
    }

    /// Adds `effect` to the log entry of the latest message on `route`.
    pub(super) fn log_effect(&self, route: Route, effect: Effect) {
        let Some(log) = &self.log else { return };
        let is_on_route = |sent: &&mut Sent| (sent.message.from, sent.message.to) == (route.from, route.to);
        if let Some(sent) = log.lock().iter_mut().rev().find(is_on_route) {
            sent.effects.push(effect);
        }
    }

    fn classify(&mut self, route: Route, frame: &Bytes) -> Message {
        let Route { from, to, channel } = route;
        let (kind, write) = match (from, to) {
            (Party::Client(_), _) => match decode(frame) {
                Some(kv::Request {
                    id, operation: Some(kv::request::Operation::Execute(execute)), ..
                }) => {
                    let session = execute.client.unwrap_or_default().encode_to_vec();
                    let write = xxh3_64_with_seed(&session, execute.sequence);
                    self.writes.insert((from, to, id), write);
                    (MessageKind::Write, Some(write))
                }
                _ => (MessageKind::Request, None),
            },
            (_, Party::Client(_)) => match decode(frame) {
                Some(kv::Reply { id, outcome: Some(kv::reply::Outcome::Done(done)), .. })
                    if matches!(done.result, Some(kv::done::Result::Mutation(_))) =>
                {
                    (MessageKind::WriteReply, self.writes.remove(&(to, from, id)))
                }
                _ => (MessageKind::Reply, None),
            },
            _ => match label::frame(Place::Alone, channel, false, frame).0 {
                "vote" | "pre-vote" => (MessageKind::Vote, None),
                "append" => (MessageKind::Append, None),
                "heartbeat" => (MessageKind::Heartbeat, None),
                _ => (MessageKind::Any, None),
            },
        };
        Message { from, to, kind, write }
    }
}

/// Decodes a request. Nodes call each other too, so a route does not say whether its frames are requests or replies.
pub(super) fn decode_request(frame: &Bytes) -> Option<kv::Request> {
    decode::<kv::Request>(frame).filter(|request| request.deadline_ms != 0)
}

/// Decodes a frame of a session's stream, or the bare message of a unary call.
pub(super) fn decode<M: prost::Message + Default>(frame: &Bytes) -> Option<M> {
    let joined = Joiner::default().join(frame.clone()).ok().flatten();
    M::decode(joined.unwrap_or_else(|| frame.clone())).ok()
}
