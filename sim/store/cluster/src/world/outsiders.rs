//! Nodes that run on the cluster's machines but are not part of its history: members that a forced recovery has left
//! behind, and members of another cluster.
//!
//! The run's clients cannot reach an outsider, because writes that a superseded majority acknowledges are lost by design.
//! Other nodes exchange requests for keys with a superseded member once they have heard of the recovery, and none may take effect.
//! The run's invariants do not observe outsiders; the `fencing.*` oracles do.

use std::net::SocketAddr;
use std::sync::Weak;

use bytes::Bytes;
use eraft_base::types::{NodeId, ShardId, Term};
use eraft_env::frames::Joiner;
use eraft_env::link::{Channel, Frames, Hook, Party, Route};
use eraft_node::observe::{Event, Observer};
use eraft_proto::kv::{Request, request};
use eraft_proto::shardkv::Command;
use eraft_proto::shardkv::command::Operation;
use eraft_raft::{Input, Payload};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{FENCING_FOREIGN, FENCING_HANDOVER, FENCING_SUPERSEDED};
use eraft_sim_pure::statement;
use eraft_storage::BoxFuture;
use futures_util::StreamExt as _;
use prost::Message as _;

use super::World;
use crate::net::SimNet;

/// Why a node is outside the cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outsider {
    /// It belongs to another cluster with the same name and member IDs.
    Foreign,
    /// Its group was recovered without it. No member had a term above `last_term` at that time.
    Superseded { last_term: Term },
}

/// The network as an outsider sees it.
pub(crate) struct OutsiderNet {
    pub net: SimNet,
    pub world: Weak<World>,
    pub outsider: Outsider,
}

impl OutsiderNet {
    /// Ends the `frames` between a superseded member and `peer` at a request that neither side can know to be wrong.
    fn guarded(&self, route: Route, peer: Party, frames: Frames) -> Frames {
        let (Outsider::Superseded { .. }, Channel::Client, Party::Node(peer)) =
            (self.outsider, route.channel, peer)
        else {
            return frames;
        };
        let world = self.world.clone();
        frames
            .map(move |frame| {
                frame.and_then(|frame| match world.upgrade() {
                    Some(world) if is_for_keys(&frame) && !world.can_reject_old_members(peer) => {
                        Exemption::OldMembers.apply();
                        Err("this node is not reachable for gateways".to_owned())
                    }
                    _ => Ok(frame),
                })
            })
            .boxed()
    }
}

impl Hook for OutsiderNet {
    fn connect(&self, route: Route) -> BoxFuture<Result<(), String>> {
        let is_blocked = match (self.outsider, route.to) {
            // Another cluster has its own controllers and groups.
            (Outsider::Foreign, _) => route.channel == Channel::Client,
            (Outsider::Superseded { .. }, Party::Node(to)) => {
                self.world.upgrade().is_some_and(|world| world.is_hidden_from_old_members(to, route.channel))
            }
            (Outsider::Superseded { .. }, Party::Client(_)) => false,
        };
        if is_blocked {
            return Box::pin(std::future::ready(Err("no route to host".to_owned())));
        }
        self.net.connect(route)
    }

    fn outbound(&self, route: Route, frames: Frames) -> Frames {
        let frames = self.guarded(route, route.to, frames);
        // Other old members cannot know that they are outsiders until they are fenced.
        let is_rival = |id| {
            self.world.upgrade().is_some_and(|world| world.is_survivor(id) && world.superseded(id).is_some())
        };
        let (world, from) = match (route.from, route.channel) {
            (Party::Node(from), Channel::Client) if is_rival(from) => (self.world.clone(), from),
            _ => return self.net.outbound(route, frames),
        };
        let check = move |frame: &Result<Bytes, String>| {
            let operation = frame.as_ref().ok().and_then(operation_on_shard);
            if let (Some(request::Operation::Step(_)), Some(world)) = (operation, world.upgrade()) {
                let message = statement!(
                    "{from} ends transactions or leases of the cluster, although it is a second \
                     force-recovered copy of its group that the controllers have not recorded",
                    from
                );
                world.verify(FENCING_SUPERSEDED, Some(message));
            }
        };
        self.net.outbound(route, frames.inspect(check).boxed())
    }

    fn inbound(&self, route: Route, frames: Frames) -> Frames {
        if matches!(route.from, Party::Client(_)) {
            Exemption::OldMembers.applies(matches!(self.outsider, Outsider::Superseded { .. }));
            let refused = Err("this node is not reachable for clients".to_owned());
            return futures_util::stream::iter([refused]).boxed();
        }
        self.guarded(route, route.from, self.net.inbound(route, frames))
    }

    fn gate(&self, node: NodeId) -> BoxFuture<()> {
        self.net.gate(node)
    }

    fn is_paused(&self, node: NodeId) -> bool {
        self.net.is_paused(node)
    }

    fn node_at(&self, address: SocketAddr, place: u64) -> NodeId {
        self.net.node_at(address, place)
    }
}

/// Whether `frame` is a request that a node's gateway sends, for a client or to end a transaction or a lease.
fn is_for_keys(frame: &Bytes) -> bool {
    use request::Operation::{Arrived, Pull, Query, Report};
    operation_on_shard(frame).is_some_and(|it| !matches!(it, Query(_) | Report(_) | Pull(_) | Arrived(_)))
}

fn operation_on_shard(frame: &Bytes) -> Option<request::Operation> {
    let request = Request::decode(Joiner::default().join(frame.clone()).ok()??).ok()?;
    request.shard.and(request.operation)
}

/// Checks that an outsider has no effect on the cluster.
pub(crate) struct OutsiderObserver {
    pub world: Weak<World>,
    pub outsider: Outsider,
}

impl Observer for OutsiderObserver {
    fn observe(&self, node: NodeId, event: &Event<'_>) {
        let Some(world) = self.world.upgrade() else { return };
        match (self.outsider, event) {
            (Outsider::Foreign, Event::Stepped { input, .. }) => {
                // Its group has no other running member.
                let sender = if let Some(Input::Message { from, .. }) = input { Some(*from) } else { None };
                world.verify(
                    FENCING_FOREIGN,
                    sender.map(|from| {
                        statement!(
                            "{node} accepts a Raft message from {from}, although the two belong to \
                             different clusters that only share a name and node IDs",
                            node,
                            from
                        )
                    }),
                );
            }
            (Outsider::Superseded { last_term }, Event::Applied { entry, batch, .. })
                if entry.term > last_term && matches!(Place::of(node), Place::Group(_)) =>
            {
                let step = handover_step(&entry.payload, &world).filter(|_| !batch.writes.is_empty());
                world.verify(
                    FENCING_HANDOVER,
                    step.map(|step| {
                        statement!(
                            "{node} {step} with entry {index}, although the controllers record another \
                             epoch for its group since a forced recovery",
                            node,
                            step,
                            index = entry.index
                        )
                    }),
                );
            }
            _ => {}
        }
    }

    fn wants_inputs(&self) -> bool {
        true
    }
}

/// Describes the step of a shard's handover that an entry holds, if it is one that involves another group.
fn handover_step(payload: &Payload, world: &World) -> Option<Statement> {
    let Payload::Command(command) = payload else { return None };
    match Command::decode(command.clone()).ok()?.operation? {
        // After a restart, a group automatically freezes a shard whose handover has ended. No data moves to another group.
        Operation::Freeze(freeze) if world.watcher.has_handover_ended(freeze.shard, freeze.epoch) => None,
        Operation::Freeze(freeze) => {
            Some(statement!("began to hand over shard {shard}", shard = ShardId(freeze.shard)))
        }
        Operation::Track(track) => {
            Some(statement!("began to send shard {shard}", shard = ShardId(track.shard)))
        }
        Operation::Insert(insert) => {
            Some(statement!("received data of shard {shard}", shard = ShardId(insert.shard)))
        }
        Operation::Confirm(confirm) => {
            Some(statement!("confirmed the handover of shard {shard}", shard = ShardId(confirm.shard)))
        }
        _ => None,
    }
}
