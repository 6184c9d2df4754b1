//! The liveness check at the end of each run. After all faults heal, a leader must emerge and commit a new
//! entry, and every member must replicate and apply it, within a bounded number of rounds.
//!
//! Timers behave as in production: only armed timers fire, an election timer that was reset in the current
//! round does not fire, and one node times out before the others.

use eraft_base::types::{Index, NodeId};
use eraft_raft::{Flow, Progress, Raft, Role, Timer};

use super::world::RaftWorld;
use crate::diagnosis::Statement;
use crate::oracles::Violation;
use crate::statement;
use crate::words;

/// Within this many rounds a leader must have committed a new entry, and every member must have applied it.
const ROUNDS_MAX: usize = 200;
/// Packets and writes that one round may take until it is quiet.
const ACTIONS_PER_ROUND_MAX: usize = 20_000;
/// A leader checks its quorum every this many rounds.
const CHECK_QUORUM_EVERY: usize = 4;

impl RaftWorld {
    /// Heals everything and waits for the group to work again.
    pub(super) fn prove_liveness(&mut self) -> Result<(), Violation> {
        self.heal();
        for node in 0..self.nodes.len() {
            self.start(node)?;
        }
        let mut target: Option<Index> = None;
        for round in 0..ROUNDS_MAX {
            self.settle()?;
            for node in 0..self.nodes.len() {
                if self.nodes[node].is_outside {
                    self.enter(node)?;
                }
            }
            // A shell flushes all the time. A leader sends its durable state to a member that has lost its own, so that
            // state must advance.
            for node in 0..self.nodes.len() {
                self.flush(node)?;
            }
            let leader = self.a_leader();
            // The proposal may be lost with its leader: old messages can still depose one. Then it is proposed again.
            target = target.filter(|target| leader.is_some_and(|leader| self.last_index(leader) >= *target));
            if target.is_none()
                && let Some(leader) = leader
            {
                target = self.propose_one(leader)?;
                self.settle()?;
            }
            let members = self.members(leader);
            let has = |node: &NodeId, target| self.nodes[node.0 as usize - 1].state.applied.index >= target;
            if let Some(target) = target
                && members.iter().all(|node| has(node, target))
                && leader.is_some()
            {
                return Ok(());
            }
            self.fire_timers(round)?;
        }
        Err(self.no_progress(target))
    }

    /// The violation of a group that has not replicated the entry at `target`, or has not accepted one.
    fn no_progress(&mut self, target: Option<Index>) -> Violation {
        let leader = self.a_leader();
        let (kind, problem) = match (leader.and_then(|leader| self.nodes[leader].raft.as_ref()), target) {
            (None, _) => {
                let nodes = Vec::from_iter(self.cores().map(Raft::id));
                ("no leader is elected", statement!("no leader is elected among {nodes}", nodes))
            }
            (Some(raft), None) => {
                ("no proposal is taken", statement!("leader {node} accepts no proposal", node = raft.id()))
            }
            (Some(raft), Some(target)) if raft.commit() < target => {
                let problem = statement!(
                    "leader {node} does not advance its commit index from {actual} to its new entry at index {expected}",
                    node = raft.id(),
                    actual = raft.commit(),
                    expected = target
                );
                ("nothing is committed", problem)
            }
            (Some(raft), Some(target)) => {
                let mut behind = self.members(leader);
                behind.retain(|node| self.nodes[node.0 as usize - 1].state.applied.index < target);
                let problem = statement!(
                    "the entry at index {target}, which leader {node} has committed, is not applied by {behind}",
                    behind,
                    target,
                    node = raft.id()
                );
                ("a member stays behind", problem)
            }
        };
        self.stuck(
            kind,
            statement!(
                "{problem} within {ROUNDS_MAX} rounds of timeouts after all faults have ended",
                problem
            ),
        )
    }

    fn cores(&self) -> impl Iterator<Item = &Raft> {
        self.nodes.iter().filter_map(|node| node.raft.as_ref())
    }

    fn last_index(&self, node: usize) -> Index {
        self.nodes[node].raft.as_ref().map_or(Index(0), |raft| raft.log().last().index)
    }

    /// Proposes an entry at `leader`. Returns the entry's index, or `None` if the proposal was refused.
    fn propose_one(&mut self, leader: usize) -> Result<Option<Index>, Violation> {
        let before = self.last_index(leader);
        let through = self.nodes[leader].disk.state.applied.index;
        self.compact(leader, through)?;
        self.propose(leader, 1)?;
        let after = self.last_index(leader);
        Ok((after > before).then_some(after))
    }

    /// Delivers messages and completes writes until nothing is in flight.
    fn settle(&mut self) -> Result<(), Violation> {
        for _ in 0..ACTIONS_PER_ROUND_MAX {
            let mut quiet = true;
            for node in 0..self.nodes.len() {
                let writes = self.nodes[node].writes();
                if writes > 0 {
                    quiet = false;
                    self.persist(node, writes)?;
                }
            }
            if let Some(packet) = self.packets.pop_front() {
                quiet = false;
                self.deliver(packet)?;
            }
            if quiet {
                return Ok(());
            }
        }
        let nodes = Vec::from_iter(self.cores().map(Raft::id));
        let problem = statement!(
            "messages between {nodes} do not end after {ACTIONS_PER_ROUND_MAX} deliveries, although no timer fires",
            nodes
        );
        Err(self.stuck("the group never comes to rest", problem))
    }

    fn fire_timers(&mut self, round: usize) -> Result<(), Violation> {
        let count = self.nodes.len();
        let mut elected = false;
        for node in (0..count).map(|offset| (round + offset) % count) {
            let heard = std::mem::take(&mut self.nodes[node].heard);
            let leads = self.nodes[node].raft.as_ref().is_some_and(Raft::is_leader);
            if leads {
                self.timeout(node, Timer::Heartbeat)?;
                if round.is_multiple_of(CHECK_QUORUM_EVERY) {
                    self.timeout(node, Timer::Election)?;
                }
            } else if !heard && !elected {
                elected = true;
                self.timeout(node, Timer::Election)?;
            }
        }
        Ok(())
    }

    fn stuck(&self, kind: &str, problem: Statement) -> Violation {
        let rule =
            "without faults, a group must elect a leader, commit a new entry and apply it on every member";
        Violation::of_kind(
            "raft.liveness",
            kind,
            problem.rule(rule).evidence(self.cores().flat_map(describe)),
        )
    }
}

/// Sentences about the state of a node and, if it is a leader, about its view of each follower.
fn describe(raft: &Raft) -> Vec<String> {
    let node = raft.id();
    let facts: Vec<String> = words::state(raft).into_iter().map(|(_, fact)| fact).collect();
    let eligible = if raft.may_lead() { "" } else { "; may not start an election" };
    let (applied, durable) = (raft.applying(), raft.durable());
    let mut sentences = vec![format!(
        "{node}: {}; applied index {applied}; fsynced up to index {durable}{eligible}",
        facts.join("; ")
    )];
    if let Role::Leader(leader) = raft.role() {
        for (peer, Progress { matched, next, flow, .. }) in &leader.progress {
            let flow = match flow {
                Flow::Probe { .. } => "probes it",
                Flow::Replicate(_) => "pipelines entries to it",
                Flow::Snapshot => "waits for it to install a snapshot",
            };
            sentences.push(format!(
                "{node} has match index {matched} and next index {next} for {peer}, and {flow}"
            ));
        }
    }
    sentences
}
