//! Election Safety: at most one leader per term (Raft, figure 3), regardless of which membership each node uses.

use std::collections::BTreeMap;

use eraft_base::types::{NodeId, Term};

use super::{Invariant, Kind, RAFT_ELECTION_SAFETY, Step, Violation};
use crate::statement;

/// Remembers the leader of each term.
#[derive(Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<Term, NodeId>,
    judged: u64,
}

impl Invariant for ElectionSafety {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let me = step.me;
        if !matches!(step.kind, Kind::Stepped { .. }) || !me.now.leads || me.led_throughout() {
            return Ok(());
        }
        self.judged += 1;
        let term = me.now.term;
        let leader = *self.leaders.entry(term).or_insert(step.node);
        if leader != step.node {
            let message = statement!(
                "{actual} becomes the leader of term {term}, which already has the leader {expected}",
                actual = step.node,
                term,
                expected = leader
            );
            return Err(step.violation(RAFT_ELECTION_SAFETY, "two leaders in one term", message));
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
