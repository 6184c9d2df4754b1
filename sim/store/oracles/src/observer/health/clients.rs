//! Checks availability.clients: a client that has found a protected leader is served within a bound.
//!
//! A client may need several timeouts to find the leader. The oracle therefore applies from the client's first success
//! under a protected leader, for as long as no fault affects the client, the leader or its majority. In a sharded
//! cluster it applies to each shard separately, and only while that shard is not migrating. `calls.rs` adds the time
//! for which a call may wait for locks.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::types::{NodeId, ShardId};
use eraft_env::link::Party;
use eraft_sim_plan::scenario::places::Place;

use super::bounds::{Bounds, GATEWAY_DETOUR};
use super::disturbances::Disturbances;
use super::leadership::Leadership;

/// The group that serves a key, and the config that has assigned the key's shard to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub place: Place,
    pub epoch: u64,
}

/// The group that serves an operation's key when the operation ends.
pub(super) struct Group<'a> {
    pub route: Route,
    pub leadership: &'a Leadership,
    /// Whether the group has given a shard away. Requests for such a shard make a client forget the group's leader.
    pub is_former_owner: bool,
}

/// The library client that sends an operation to the leader. Each has to find that leader for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Via {
    Client,
    Store,
    Gateway(NodeId),
}

/// An operation in flight.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    pub(super) client: u64,
    via: Via,
    pub(super) shard: Option<ShardId>,
    pub(super) started: Duration,
    route: Option<Route>,
    /// The start of the client's oldest operation on the same shard that was in flight at that time.
    oldest_started: Duration,
}

/// An operation that has succeeded under a protected leader.
#[derive(Clone, Copy, Debug)]
struct Success {
    route: Route,
    started: Duration,
    ended: Duration,
}

/// The state of one client for one shard.
#[derive(Debug, Default)]
struct Lane {
    in_flight: Vec<Duration>,
    first_success: Option<Success>,
}

/// The operations of all clients in the fault phase.
#[derive(Debug, Default)]
pub(super) struct Clients {
    lanes: BTreeMap<(u64, Via, Option<ShardId>), Lane>,
    /// The operations that have ended, and those of them to which the oracle applied.
    pub operations: u64,
    pub judged: u64,
}

impl Clients {
    pub(super) fn start(
        &mut self,
        now: Duration,
        (client, via): (u64, Via),
        shard: Option<ShardId>,
        route: Option<Route>,
        bounds: &Bounds,
    ) -> Ticket {
        let in_flight = &mut self.lanes.entry((client, via, shard)).or_default().in_flight;
        // The operations of a crashed client never end.
        in_flight.retain(|started| now - *started <= bounds.deadline);
        in_flight.push(now);
        Ticket { client, via, shard, started: now, route, oldest_started: in_flight[0] }
    }

    /// Returns the leader and the time in which it serves one request, if the oracle applies to the operation.
    pub(super) fn end(
        &mut self,
        now: Duration,
        ticket: Ticket,
        is_ok: bool,
        group: Option<Group<'_>>,
        disturbances: &Disturbances,
        bounds: &Bounds,
    ) -> Option<(NodeId, Duration)> {
        let lane = self.lanes.entry((ticket.client, ticket.via, ticket.shard)).or_default();
        if let Some(position) = lane.in_flight.iter().position(|started| *started == ticket.started) {
            lane.in_flight.remove(position);
        }
        let group = group.filter(|group| ticket.route == Some(group.route));
        let (Group { route, leadership, is_former_owner }, bound) = (group?, bounds.operation?);
        let caller = Party::Client(ticket.client);
        let (client, bound, detour) = match ticket.via {
            Via::Gateway(node) => (Party::Node(node), bound + 2 * bounds.round, GATEWAY_DETOUR),
            Via::Client | Via::Store => (caller, bound, bounds.detour),
        };
        let leader_since = |since: Duration| {
            let leader = leadership.protected_leader(since, now, disturbances)?;
            let healthy = disturbances.healthy_since(client, Party::Node(leader), now)?;
            (healthy.max(disturbances.healthy_since(caller, client, now)?) <= since).then_some(leader)
        };
        let first = lane.first_success.filter(|first| first.route == route);
        let Some((first, leader)) = first.and_then(|first| Some((first, leader_since(first.started)?)))
        else {
            let is_first = is_ok && leader_since(ticket.started).is_some();
            lane.first_success = is_first.then_some(Success { route, started: ticket.started, ended: now });
            return None;
        };
        // A client that has forgotten the leader asks another node, which redirects it or does not respond.
        let faulty = leadership.voters().filter(|node| disturbances.was_ever_faulty(client, *node)).count();
        let detours = if is_former_owner { u32::try_from(2 * faulty + 1).unwrap_or(u32::MAX) } else { 0 };
        // An older operation that is still searching for the leader may hold up the session.
        (ticket.oldest_started >= first.ended).then_some((leader, bound + detour * detours))
    }
}
