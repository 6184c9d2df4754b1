//! Checks availability.failover: after a leader's process is killed, a successor commits an entry well before an election
//! timeout could expire.
//!
//! The oracle applies if the whole group was healthy before the kill, and until the next fault starts. It no longer
//! applies after a silent fault, which may leave a dead connection between two followers that neither has noticed.

use std::time::Duration;

use eraft_base::types::{NodeId, Term};
use eraft_env::link::Party;
use eraft_raft::{Raft, Role};
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::oracles::{AVAILABILITY_FAILOVER, Violation};
use eraft_sim_pure::statement;

use super::bounds::Bounds;
use super::disturbances::Disturbances;
use crate::observer::wording;

/// The exit of a leader that its group could replace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exit {
    pub leader: NodeId,
    pub term: Term,
    pub at: Duration,
}

/// A failover that must complete within `allowed`, unless there is a disturbance after `mark`.
#[derive(Clone, Copy, Debug)]
struct Expected {
    exit: Exit,
    allowed: Duration,
    mark: u64,
    /// The duration of the failover, once it is complete.
    took: Option<Duration>,
}

/// The failovers of a run.
#[derive(Debug, Default)]
pub(super) struct Failovers {
    /// The latest exit of a node. The fault that has caused it is reported next.
    pub exit: Option<Exit>,
    expected: Option<Expected>,
    has_silent_fault: bool,
    /// The number of failovers that have completed in time.
    pub judged: u64,
}

impl Failovers {
    /// Records a fault, which `disturbances` already includes.
    pub(super) fn fault_started(
        &mut self,
        now: Duration,
        kind: ActionKind,
        hit: &[Party],
        disturbances: &Disturbances,
        bounds: &Bounds,
    ) {
        let kills = matches!(kind, ActionKind::NodeKill | ActionKind::NodeRestart);
        self.has_silent_fault |= !kills && !matches!(kind, ActionKind::NetReset | ActionKind::NetRefuse);
        let is_killed = |exit: &Exit| kills && exit.at == now && hit == [Party::Node(exit.leader)];
        let exit = self.exit.take().filter(is_killed).filter(|_| !self.has_silent_fault);
        self.end_watch(now);
        self.expected = exit.zip(bounds.failover).map(|(exit, allowed)| Expected {
            exit,
            allowed,
            mark: disturbances.mark(),
            took: None,
        });
    }

    /// Stops watching a failover. A slower one would have been noticed only if the watch has outlasted its bound.
    fn end_watch(&mut self, now: Duration) {
        if let Some(Expected { exit, allowed, took, .. }) = self.expected.take() {
            let reachable = now - exit.at;
            let used = took.unwrap_or(reachable.min(allowed));
            Allowance { used, allowed, reachable }.record(AVAILABILITY_FAILOVER);
        }
    }

    /// Checks the state of a node after a step.
    pub(super) fn stepped(
        &mut self,
        now: Duration,
        raft: &Raft,
        disturbances: &Disturbances,
    ) -> Result<(), Violation> {
        let Some(Expected { exit, allowed, mark, took }) = self.expected else { return Ok(()) };
        let (is_quiet, is_due) = (disturbances.is_quiet_since(mark, now), now > exit.at + allowed);
        if !is_quiet || is_due {
            self.end_watch(now);
        }
        if !is_quiet || took.is_some() {
            return Ok(());
        }
        if is_due {
            let message = statement!(
                "{leader}, the leader of term {term}, was killed in a healthy group, and no successor has \
                 committed an entry within {expected}; followers whose connections are refused must not \
                 wait for an election timeout",
                leader = exit.leader,
                term = exit.term,
                expected = wording::ms(allowed)
            );
            return Err(Violation::new(AVAILABILITY_FAILOVER, message));
        }
        let has_committed = matches!(raft.role(), Role::Leader(leader) if raft.commit() >= leader.opened_at);
        if has_committed && raft.hard().term > exit.term && Place::of(raft.id()) == Place::of(exit.leader) {
            self.expected = Some(Expected { exit, allowed, mark, took: Some(now - exit.at) });
            self.judged += 1;
        }
        Ok(())
    }
}
