//! Checks availability.leader and availability.catch_up for one group.
//!
//! A follower is *connected* once no fault affects it, the leader or their link, and its heartbeat replies have arrived
//! regularly for long enough that neither side will reopen a stream. It is *healthy* once it has also caught up. A
//! leader is *protected* while it forms a majority with its healthy followers. A protected leader must stay leader,
//! unless an election was set in motion while it was not protected, or it has handed over its leadership.
//!
//! A connection reset makes its targets unhealthy, but it excuses no election until a timer can have expired.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_base::types::{Index, NodeId, Term};
use eraft_env::link::Party;
use eraft_raft::{Body, Effect, Flow, Input, Leader, Membership, Message, Raft, Role, Timer};
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{AVAILABILITY_CATCH_UP, AVAILABILITY_LEADER, Violation};
use eraft_sim_pure::statement;

use super::bounds::Bounds;
use super::disturbances::Disturbances;
use super::usage::Usage;
use crate::observer::wording;

/// The round trips that a follower may need besides one per entry and one per term: to be probed after a lost message,
/// and to learn the commit index.
const EXTRA_ROUNDS: u64 = 8;

/// One step of a node's Raft core.
pub(super) struct Step<'a> {
    pub now: Duration,
    pub input: &'a Input,
    pub effects: &'a [Effect],
    pub raft: &'a Raft,
    pub bounds: &'a Bounds,
    pub usage: &'a BTreeMap<NodeId, Usage>,
}

/// A follower, since it was last affected by a fault or sent a snapshot.
#[derive(Clone, Copy, Debug)]
struct Follower {
    since: Duration,
    /// The first and the last of the heartbeat replies that have arrived regularly.
    replies: Option<(Duration, Duration)>,
    is_connected: bool,
    healthy_since: Option<Duration>,
    target: Option<Target>,
}

/// A committed index that a follower must apply within `allowed` after the time `set`.
#[derive(Clone, Copy, Debug)]
struct Target {
    index: Index,
    set: Duration,
    allowed: Duration,
}

impl Follower {
    fn new(since: Duration) -> Self {
        Self { since, replies: None, is_connected: false, healthy_since: None, target: None }
    }

    fn replied(&mut self, now: Duration, bounds: &Bounds) {
        let regular = self.replies.filter(|(_, last)| now - *last <= bounds.reply_gap);
        let first = regular.map_or(now, |(first, _)| first);
        self.replies = Some((first, now));
        self.is_connected |= now - first >= bounds.settling;
    }
}

/// The nodes that were healthy before a connection reset. They must support their leader as if they still were.
#[derive(Debug)]
struct Grace {
    nodes: BTreeSet<NodeId>,
    until: Duration,
    /// Any fault after this mark of the disturbances ends the grace period.
    mark: u64,
}

/// The leader of a group's latest term.
#[derive(Debug)]
struct Tenure {
    leader: NodeId,
    term: Term,
    members: Membership,
    followers: BTreeMap<NodeId, Follower>,
    grace: Option<Grace>,
}

impl Tenure {
    /// Whether `node` has been healthy from `since` until `now`.
    fn is_healthy(&self, node: NodeId, since: Duration, now: Duration, disturbances: &Disturbances) -> bool {
        let Some(calm) = disturbances.healthy_since(Party::Node(self.leader), Party::Node(node), now) else {
            return false;
        };
        match self.followers.get(&node) {
            Some(follower) => calm <= follower.since && follower.healthy_since.is_some_and(|at| at <= since),
            None => node == self.leader && calm <= since,
        }
    }

    /// Whether the leader has been protected, by the same followers, from `since` until `now`.
    fn is_protected(&self, since: Duration, now: Duration, disturbances: &Disturbances) -> bool {
        self.has_quorum(|node| self.is_healthy(node, since, now, disturbances))
    }

    /// Whether `node` has no reason to give up on the leader.
    fn is_loyal(&self, node: NodeId, now: Duration, disturbances: &Disturbances) -> bool {
        let is_in_grace = |grace: &Grace| {
            now < grace.until && disturbances.is_quiet_since(grace.mark, now) && grace.nodes.contains(&node)
        };
        self.grace.as_ref().is_some_and(is_in_grace) || self.is_healthy(node, now, now, disturbances)
    }

    /// Whether the nodes that `counts` include the leader and a majority.
    fn has_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<NodeId>| {
            2 * voters.iter().filter(|node| counts(**node)).count() > voters.len()
        };
        let Membership { voters, outgoing, .. } = &self.members;
        voters.contains(&self.leader)
            && counts(self.leader)
            && has_majority(voters)
            && (outgoing.is_empty() || has_majority(outgoing))
    }
}

/// The leadership of one group.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    tenure: Option<Tenure>,
    highest_term: Term,
    /// The highest term that a node may reach for a legitimate reason. It may depose any leader of an earlier term.
    excused_term: Term,
    /// The unhealthy nodes that have granted a pre-vote against a protected leader, by term and candidate.
    grants: BTreeMap<(Term, NodeId), BTreeSet<NodeId>>,
    /// The leader's heartbeats in the fault phase, and those of them at which it had to stay leader.
    pub heartbeats: u64,
    pub protected_heartbeats: u64,
    /// The number of times that a follower has applied its target in time.
    pub catch_ups: u64,
}

impl Leadership {
    /// Returns the leader if it has been protected from `since` until `now`.
    pub(super) fn protected_leader(
        &self,
        since: Duration,
        now: Duration,
        disturbances: &Disturbances,
    ) -> Option<NodeId> {
        let tenure = self.tenure.as_ref()?;
        tenure.is_protected(since, now, disturbances).then_some(tenure.leader)
    }

    /// The voters that are healthy now.
    pub(super) fn healthy_voters(&self, now: Duration, disturbances: &Disturbances) -> BTreeSet<NodeId> {
        let is_healthy = |node: &NodeId| {
            self.tenure.as_ref().is_some_and(|tenure| tenure.is_healthy(*node, now, now, disturbances))
        };
        self.voters().filter(is_healthy).collect()
    }

    /// Records a connection reset, before which `nodes` were healthy. They must support the leader `until` then.
    pub(super) fn reset(&mut self, nodes: BTreeSet<NodeId>, until: Duration, disturbances: &Disturbances) {
        if let Some(tenure) = &mut self.tenure {
            tenure.grace = Some(Grace { nodes, until, mark: disturbances.mark() });
        }
    }

    /// Returns the term of `node` if it is a protected leader, its group can do without it, and all voters and the links
    /// between them have been healthy from `since` until `now`.
    pub(super) fn replaceable_leader(
        &self,
        node: NodeId,
        since: Duration,
        now: Duration,
        disturbances: &Disturbances,
    ) -> Option<Term> {
        let tenure = self.secure_tenure(now, disturbances).filter(|tenure| tenure.leader == node)?;
        let Membership { voters, outgoing, .. } = &tenure.members;
        let is_linked = |one: NodeId, other: NodeId| {
            disturbances
                .healthy_since(Party::Node(one), Party::Node(other), now)
                .is_some_and(|at| at <= since)
        };
        let is_healthy = |one: &NodeId| {
            tenure.is_healthy(*one, since, now, disturbances)
                && voters.iter().all(|other| is_linked(*one, *other))
        };
        (voters.len() > 2 && outgoing.is_empty() && voters.iter().all(is_healthy)).then_some(tenure.term)
    }

    /// The voters of the current leader.
    pub(super) fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.tenure.iter().flat_map(|tenure| &tenure.members.voters).copied()
    }

    /// Records that `node` has restarted as a follower.
    pub(super) fn restarted(&mut self, node: NodeId) {
        self.tenure.take_if(|tenure| tenure.leader == node);
    }

    /// Returns the current tenure if it must not end now.
    fn secure_tenure(&self, now: Duration, disturbances: &Disturbances) -> Option<&Tenure> {
        let is_secure = |tenure: &&Tenure| {
            self.excused_term <= tenure.term
                && tenure.has_quorum(|node| tenure.is_loyal(node, now, disturbances))
        };
        self.tenure.as_ref().filter(is_secure)
    }

    pub(super) fn stepped(
        &mut self,
        step: &Step<'_>,
        disturbances: &mut Disturbances,
    ) -> Result<(), Violation> {
        let Step { now, input, raft, bounds, .. } = *step;
        let (node, term) = (raft.id(), raft.hard().term);
        let is_heartbeat = raft.is_leader() && matches!(input, Input::Timeout(Timer::Heartbeat));
        let is_counted = is_heartbeat && disturbances.is_fault_phase();
        self.heartbeats += u64::from(is_counted);
        if !bounds.is_timely {
            return Ok(());
        }
        if let Some(tenure) = self.tenure.as_mut().filter(|tenure| tenure.leader == node) {
            let Membership { voters, outgoing, .. } = raft.membership();
            if (voters, outgoing) != (&tenure.members.voters, &tenure.members.outgoing) {
                tenure.members = raft.membership().clone();
            }
        }
        self.excuse_elections(step, disturbances);

        let ends_tenure = self.tenure.as_ref().is_some_and(|tenure| match tenure.leader == node {
            true => !raft.is_leader() || term != tenure.term,
            false => raft.is_leader() && term > tenure.term,
        });
        if ends_tenure {
            let violation =
                self.secure_tenure(now, disturbances).map(|tenure| deposed(tenure, step, disturbances));
            self.tenure = None;
            violation.map_or(Ok(()), Err)?;
        }
        let Role::Leader(leader) = raft.role() else { return Ok(()) };
        let tenure = self.tenure.get_or_insert_with(|| Tenure {
            leader: node,
            term,
            members: raft.membership().clone(),
            followers: BTreeMap::new(),
            grace: None,
        });
        if tenure.leader != node {
            return Ok(());
        }
        if matches!(input, Input::Transfer { .. }) {
            disturbances.busy(node, now, bounds.transfer);
        }
        follow_replies(tenure, step, leader, disturbances);
        if is_heartbeat {
            self.catch_ups += check_followers(tenure, step, leader, disturbances)?;
            self.protected_heartbeats +=
                u64::from(is_counted && self.secure_tenure(now, disturbances).is_some());
        }
        Ok(())
    }

    /// Raises `excused_term` if the step is part of an election that a correct group could hold.
    fn excuse_elections(&mut self, step: &Step<'_>, disturbances: &Disturbances) {
        let Step { now, effects, raft, .. } = *step;
        if raft.hard().term > self.highest_term {
            self.highest_term = raft.hard().term;
            if self.secure_tenure(now, disturbances).is_none() {
                self.excused_term = self.excused_term.max(self.highest_term);
            }
        }
        for effect in effects {
            let Effect::Send { to, message: Message { term, body }, .. } = effect else { continue };
            let excused = match body {
                Body::TimeoutNow => term.next(),
                Body::PreVoteReply { granted: true }
                    if self.excuses_grant(raft.id(), *to, *term, now, disturbances) =>
                {
                    *term
                }
                _ => continue,
            };
            self.excused_term = self.excused_term.max(excused);
        }
    }

    /// Whether `candidate` may win a pre-vote for `term` without the help of a healthy node, now that `voter` has granted it.
    fn excuses_grant(
        &mut self,
        voter: NodeId,
        candidate: NodeId,
        term: Term,
        now: Duration,
        disturbances: &Disturbances,
    ) -> bool {
        let Some(tenure) = self.secure_tenure(now, disturbances) else { return true };
        if tenure.is_loyal(voter, now, disturbances) {
            return false;
        }
        // The candidate may count its votes in an earlier membership, whose majority may be smaller.
        let Membership { voters, outgoing, removed, .. } = &tenure.members;
        let needed = if outgoing.is_empty() && removed.is_empty() { voters.len() / 2 } else { 0 };
        let granted = self.grants.entry((term, candidate)).or_default();
        granted.insert(voter);
        granted.len() >= needed
    }
}

/// Updates the followers from a step of their leader.
fn follow_replies(tenure: &mut Tenure, step: &Step<'_>, leader: &Leader, disturbances: &Disturbances) {
    let Step { now, input, effects, raft, bounds, .. } = *step;
    if let Input::Message { from, message: Message { term, body: Body::HeartbeatReply { .. } } } = input
        && *term == tenure.term
        && let Some(progress) = leader.progress.get(from)
        && let Some(follower) = undisturbed(tenure, *from, now, disturbances)
    {
        follower.replied(now, bounds);
        if follower.is_connected && progress.matched >= raft.commit().max(leader.opened_at) {
            follower.healthy_since.get_or_insert(now);
        }
    }
    for effect in effects {
        if let Effect::SendSnapshot { to, .. } = effect {
            tenure.followers.remove(to);
        }
    }
}

/// Returns the record of a follower that no fault affects. The record starts again after each disturbance.
fn undisturbed<'a>(
    tenure: &'a mut Tenure,
    node: NodeId,
    now: Duration,
    disturbances: &Disturbances,
) -> Option<&'a mut Follower> {
    let calm = disturbances.healthy_since(Party::Node(tenure.leader), Party::Node(node), now)?;
    let follower = tenure.followers.entry(node).or_insert_with(|| Follower::new(now));
    if follower.since < calm {
        *follower = Follower::new(now);
    }
    Some(follower)
}

/// Checks availability.catch_up at a heartbeat, and returns the number of followers that have reached their target.
fn check_followers(
    tenure: &mut Tenure,
    step: &Step<'_>,
    leader: &Leader,
    disturbances: &Disturbances,
) -> Result<u64, Violation> {
    let Step { now, raft, bounds, usage, .. } = *step;
    let is_replicated =
        |node: &NodeId| leader.progress.get(node).is_some_and(|peer| peer.flow != Flow::Snapshot);
    tenure.followers.retain(|node, _| is_replicated(node));
    let mut reached = 0;
    for node in leader.progress.keys().copied().filter(is_replicated) {
        let Some(follower) = undisturbed(tenure, node, now, disturbances) else { continue };
        let healthy_for = now - follower.since;
        let late = |what: Statement| {
            let message = statement!(
                "{node} {what}, although no fault has affected it or its leader {leader} for {time}",
                node,
                what,
                leader = raft.id(),
                time = wording::ms(healthy_for)
            );
            Err(Violation::new(AVAILABILITY_CATCH_UP, message))
        };
        if !follower.is_connected {
            if healthy_for > bounds.reconnect {
                return late("does not reply to every heartbeat".into());
            }
            continue;
        }
        let applied = usage.get(&node).map_or(Index(0), |usage| usage.applied);
        match follower.target {
            Some(Target { index, set, allowed }) if applied < index && now > set + allowed => {
                return late(statement!(
                    "has applied only entry {actual} of {expected}",
                    actual = applied,
                    expected = index
                ));
            }
            Some(Target { index, .. }) if applied < index => {}
            earlier => {
                if let Some(Target { set, allowed, .. }) = earlier {
                    reached += 1;
                    // A follower that had applied nothing since its last fault would be late by now.
                    Allowance { used: (now - set).min(allowed), allowed, reachable: healthy_for }
                        .record(AVAILABILITY_CATCH_UP);
                }
                let rounds =
                    raft.log().last().index.0.saturating_sub(applied.0) + raft.hard().term.0 + EXTRA_ROUNDS;
                let allowed = (bounds.round + bounds.reply_gap) * u32::try_from(rounds).unwrap_or(u32::MAX);
                // A follower that lacks the leader's first entry may not learn the commit index.
                let target = Target { index: raft.commit(), set: now, allowed };
                follower.target = (raft.commit() >= leader.opened_at).then_some(target);
            }
        }
    }
    Ok(reached)
}

fn deposed(tenure: &Tenure, step: &Step<'_>, disturbances: &Disturbances) -> Violation {
    let cause = match step.input {
        _ if step.raft.id() != tenure.leader => {
            statement!("was replaced by {successor}", successor = step.raft.id())
        }
        Input::Message { from, message } => {
            statement!("was deposed by a message of term {term} from {from}", term = message.term, from)
        }
        _ => "stepped down".into(),
    };
    let is_healthy = |node: &&NodeId| tenure.is_loyal(**node, step.now, disturbances);
    let healthy: Vec<NodeId> = tenure.members.voters.iter().filter(is_healthy).copied().collect();
    let message = statement!(
        "{leader}, the leader of term {term}, {cause}, although its majority ({healthy}) was healthy and \
         had no reason for an election",
        leader = tenure.leader,
        term = tenure.term,
        cause,
        healthy
    );
    Violation::new(AVAILABILITY_LEADER, message)
}

#[cfg(test)]
#[path = "leadership_tests.rs"]
mod tests;
