//! Applies availability.clients to a whole call, which may use several shards and wait for the locks of transactions.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{NodeId, ShardId};
use eraft_client::Outcome;
use eraft_env::link::Party;
use eraft_machine::kv::change_hash;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::configs::Configs;
use eraft_sim_pure::oracles::shards::{Shards, is_here};
use eraft_sim_pure::oracles::{AVAILABILITY_CLIENTS, Violation};
use eraft_sim_pure::statement;

use super::availability::Availability;
use super::clients::{Group, Route, Ticket, Via};
use crate::observer::transactions::Applied;
use crate::observer::{State, Watcher, wording};

/// The time in which a lock ends whose transaction is not in doubt: the wait for its coordinator, and two attempts that time out.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(4_500);

/// Determines for which locks a call may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Of one key. It waits only for a write lock outside the primary.
    Read,
    /// Of one key. It waits for any lock on that key.
    Write,
    /// It may wait for as long as any transaction has locks in one of its shards.
    Transaction,
}

/// A call in flight.
#[derive(Clone, Debug)]
pub struct TimedCall {
    /// The first key.
    key: Bytes,
    access: Access,
    /// One for each shard.
    tickets: Vec<Ticket>,
}

/// Returns what was wrong with a call to which the oracle applies, as the predicate of a sentence.
pub(super) fn check<T>(outcome: &Outcome<T>, took: Duration, bound: Duration) -> Result<(), &'static str> {
    match outcome {
        _ if took > bound => Err("was too slow"),
        Outcome::Unknown(_) => Err("had an unknown outcome"),
        Outcome::Refused(refused) if refused.unavailable => Err("was rejected"),
        Outcome::Ok(_) | Outcome::Refused(_) => Ok(()),
    }
}

impl State {
    /// Returns the shard of `key`, and its route unless the shard is migrating.
    fn route_of(&self, key: &[u8]) -> (Option<ShardId>, Option<Route>) {
        let shard = self
            .monitor::<Configs>()
            .latest()
            .filter(|_| !self.places.contains(&Place::Alone))
            .map(|it| it.shard_of(key));
        (shard, self.route_to(shard))
    }

    fn route_to(&self, shard: Option<ShardId>) -> Option<Route> {
        if self.places.contains(&Place::Alone) {
            return Some(Route { place: Place::Alone, epoch: 0 });
        }
        let shard = shard?;
        let placement = self.monitor::<Configs>().latest()?.placement(shard)?;
        let owner = placement.owner?;
        let epoch = placement.epoch.0;
        let tenure = self.monitor::<Shards>().groups().get(&owner)?.of(shard).last()?;
        let is_at_rest = tenure.epoch == epoch && tenure.next.is_none();
        (is_at_rest && is_here(tenure)).then_some(Route { place: Place::Group(owner), epoch })
    }

    /// Returns the time for which `call` may have waited for locks at one `leader`, or `None` if a transaction was in doubt.
    fn lock_allowance(
        &self,
        call: &TimedCall,
        ticket: &Ticket,
        leader: NodeId,
        now: Duration,
    ) -> Option<Duration> {
        let health = self.monitor::<Availability>();
        let hash = change_hash(&call.key);
        let mut allowance = Duration::ZERO;
        let all = self.monitors.get::<Applied>().into_iter().flat_map(|applied| &applied.held);
        for held in
            all.filter(|held| Some(ShardId(held.shard)) == ticket.shard && held.until >= ticket.started)
        {
            let (writes, is_primary) = (held.claim.written.contains(&hash), held.claim.primary == held.shard);
            match call.access {
                Access::Transaction => {
                    Exemption::LockWait.apply();
                    allowance += held.until.min(now) - held.since.max(ticket.started);
                }
                Access::Read if is_primary || !writes => {}
                Access::Write if !writes && !held.claim.read.contains(&hash) => {}
                Access::Read | Access::Write => {
                    Exemption::LockWait.apply();
                    let group =
                        health.groups.get(&self.route_to(Some(ShardId(held.claim.primary)))?.place)?;
                    let primary = group.protected_leader(ticket.started, now, &health.disturbances)?;
                    let connected =
                        health.disturbances.healthy_since(Party::Node(leader), Party::Node(primary), now)?;
                    allowance = (connected <= ticket.started).then_some(LOCK_WAIT_MAX)?;
                }
            }
        }
        Some(allowance)
    }

    /// Ends `call`. Returns one of its leaders and the time that it may take, if the oracle applies.
    fn end_call(
        &mut self,
        call: &TimedCall,
        is_ok: bool,
        timeout: Duration,
        now: Duration,
    ) -> Option<(NodeId, Duration)> {
        self.monitor_mut::<Availability>().clients.operations += 1;
        let mut end = |ticket: &Ticket| {
            let route = self.route_to(ticket.shard);
            let health = self.monitor_mut::<Availability>();
            let group = route.and_then(|route| {
                let is_former_owner = health.former_owners.contains(&route.place);
                Some(Group { route, leadership: health.groups.get(&route.place)?, is_former_owner })
            });
            let (leader, bound) =
                health.clients.end(now, *ticket, is_ok, group, &health.disturbances, &health.bounds)?;
            Some((leader, bound + self.lock_allowance(call, ticket, leader, now)?))
        };
        let parts: Vec<_> = call.tickets.iter().map(&mut end).collect();
        let bound = parts.iter().map(|part| part.map(|(_, bound)| bound)).sum::<Option<Duration>>()?;
        let health = self.monitor_mut::<Availability>();
        let patience = health.bounds.deadline.min(timeout);
        let used = now - call.tickets.first()?.started;
        Allowance { used, allowed: bound, reachable: patience }.record(AVAILABILITY_CLIENTS);
        if bound >= patience {
            return None;
        }
        health.clients.judged += 1;
        Some((parts.first()?.as_ref()?.0, bound))
    }
}

impl Watcher {
    /// Records that `client` starts a call on `keys`. Returns `None` after the fault phase.
    pub fn call_started(&self, client: u64, via: Via, access: Access, keys: &[Bytes]) -> Option<TimedCall> {
        let state = &mut *self.lock();
        let routes: std::collections::BTreeMap<_, _> = keys.iter().map(|key| state.route_of(key)).collect();
        let health = Some(state.monitor_mut::<Availability>())
            .filter(|health| health.disturbances.is_fault_phase())?;
        let start = |(shard, route)| {
            health.clients.start(self.time.elapsed(), (client, via), shard, route, &health.bounds)
        };
        Some(TimedCall {
            key: keys.first()?.clone(),
            access,
            tickets: routes.into_iter().map(start).collect(),
        })
    }

    /// Checks a call that has ended. It was given up after the workload's deadline, or after a shorter `timeout`.
    pub fn call_ended<T>(&self, call: Option<TimedCall>, timeout: Duration, outcome: &Outcome<T>) {
        let (Some(call), now) = (call, self.time.elapsed()) else { return };
        let allowed = self.lock().end_call(&call, matches!(outcome, Outcome::Ok(_)), timeout, now);
        let Some((leader, bound)) = allowed.filter(|_| self.checks(AVAILABILITY_CLIENTS)) else { return };
        let Ticket { client, started, .. } = call.tickets[0];
        let Err(what) = check(outcome, now - started, bound) else { return };
        let message = statement!(
            "the call of {client} on {key} {what} although the leader {leader} and its majority were \
             healthy; it took {actual}, and the settings allow {expected}",
            client = wording::client(client),
            key = Key(&call.key),
            leader,
            actual = wording::ms(now - started),
            expected = wording::ms(bound)
        );
        self.report(Violation::new(AVAILABILITY_CLIENTS, message));
    }

    /// Like [`Self::call_started`], for a write to one key.
    pub fn operation_started(&self, client: u64, key: &[u8]) -> Option<Ticket> {
        self.call_started(client, Via::Client, Access::Write, &[Bytes::copy_from_slice(key)])?.tickets.pop()
    }

    /// Like [`Self::call_ended`], for a write to one key.
    pub fn operation_ended<T>(&self, ticket: Option<Ticket>, key: &[u8], outcome: &Outcome<T>) {
        let call = |ticket| TimedCall {
            key: Bytes::copy_from_slice(key),
            access: Access::Write,
            tickets: vec![ticket],
        };
        self.call_ended(ticket.map(call), Duration::MAX, outcome);
    }
}

impl From<&eraft_client::history::Operation> for Access {
    fn from(operation: &eraft_client::history::Operation) -> Self {
        if matches!(operation, eraft_client::history::Operation::Get { .. }) {
            Self::Read
        } else {
            Self::Write
        }
    }
}
