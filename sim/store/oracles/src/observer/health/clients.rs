//! Checks availability.clients: a client that has found a protected leader is served within a bound.
//!
//! A client may need several timeouts to find the leader. The oracle therefore applies from the client's first success
//! under a protected leader, for as long as no fault affects the client, the leader or its majority. In a sharded
//! cluster it applies to each shard separately, and only while that shard is not migrating.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::types::ShardId;
use eraft_client::Outcome;
use eraft_env::link::Party;

use super::bounds::Bounds;
use super::disturbances::Disturbances;
use super::leadership::Leadership;
use crate::scenario::places::{self, Place};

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

/// An operation in flight.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Ticket {
    pub(super) client: u64,
    shard: Option<ShardId>,
    started: Duration,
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
    lanes: BTreeMap<(u64, Option<ShardId>), Lane>,
    /// The operations that have ended, and those of them to which the oracle applied.
    pub operations: u64,
    pub judged: u64,
}

impl Clients {
    pub(super) fn start(
        &mut self,
        now: Duration,
        client: u64,
        shard: Option<ShardId>,
        route: Option<Route>,
        bounds: &Bounds,
    ) -> Ticket {
        let in_flight = &mut self.lanes.entry((client, shard)).or_default().in_flight;
        // The operations of a crashed client never end.
        in_flight.retain(|started| now - *started <= bounds.deadline);
        in_flight.push(now);
        Ticket { client, shard, started: now, route, oldest_started: in_flight[0] }
    }

    /// Returns what was wrong with the operation, as the predicate of a sentence.
    pub(super) fn end<T>(
        &mut self,
        now: Duration,
        ticket: Ticket,
        outcome: &Outcome<T>,
        group: Option<Group<'_>>,
        disturbances: &Disturbances,
        bounds: &Bounds,
    ) -> Result<(), String> {
        self.operations += 1;
        let lane = self.lanes.entry((ticket.client, ticket.shard)).or_default();
        if let Some(position) = lane.in_flight.iter().position(|started| *started == ticket.started) {
            lane.in_flight.remove(position);
        }
        let group = group.filter(|group| ticket.route == Some(group.route));
        let (Some(Group { route, leadership, is_former_owner }), Some(bound)) = (group, bounds.operation)
        else {
            return Ok(());
        };
        let client = Party::Client(ticket.client);
        let leader_since = |since: Duration| {
            let leader = leadership.protected_leader(since, now, disturbances)?;
            (disturbances.healthy_since(client, Party::Node(leader), now)? <= since).then_some(leader)
        };
        let first = lane.first_success.filter(|first| first.route == route);
        let Some((first, leader)) = first.and_then(|first| Some((first, leader_since(first.started)?)))
        else {
            let is_first = matches!(outcome, Outcome::Ok(_)) && leader_since(ticket.started).is_some();
            lane.first_success = is_first.then_some(Success { route, started: ticket.started, ended: now });
            return Ok(());
        };
        // A client that has forgotten the leader asks another node, which redirects it or does not respond.
        let faulty = leadership.voters().filter(|node| disturbances.was_ever_faulty(client, *node)).count();
        let detours = if is_former_owner { u32::try_from(2 * faulty + 1).unwrap_or(u32::MAX) } else { 0 };
        let bound = bound + bounds.detour * detours;
        // An older operation that is still searching for the leader may hold up the session.
        if ticket.oldest_started < first.ended || bound >= bounds.deadline {
            return Ok(());
        }
        self.judged += 1;
        let took = now - ticket.started;
        let what = match outcome {
            _ if took > bound => "was too slow",
            Outcome::Unknown(_) => "had an unknown outcome",
            Outcome::Refused(refused) if refused.unavailable => "was rejected",
            Outcome::Ok(_) | Outcome::Refused(_) => return Ok(()),
        };
        Err(format!(
            "{what} although the leader {} and its majority were healthy; it took {} ms, and the settings allow {} ms",
            places::name(leader),
            took.as_millis(),
            bound.as_millis()
        ))
    }
}
