//! CheckQuorum: a leader steps down if it does not hear from a quorum within an election timeout (dissertation, section
//! 6.2). Such a leader cannot commit, and would keep its clients from finding a leader that can.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{NodeId, Term};
use eraft_raft::{Body, Input, Timer};

use super::{Invariant, Kind, RAFT_CHECK_QUORUM, Step, Violation};
use crate::assumptions::{Decision, Quorums};
use crate::statement;

const RULE: &str = "a leader must step down if no majority replies within an election timeout (CheckQuorum)";

/// What is known of the term that a node leads.
#[derive(Default)]
struct Leading {
    term: Term,
    /// Members that answered since the last timeout. Members that joined since then count as heard.
    heard: BTreeSet<NodeId>,
    members: BTreeSet<NodeId>,
}

/// Remembers which members answered each leader.
#[derive(Default)]
pub struct CheckQuorum {
    leaders: BTreeMap<NodeId, Leading>,
    judged: u64,
}

impl Invariant for CheckQuorum {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let Kind::Stepped { input, raft, .. } = step.kind else { return Ok(()) };
        let (before, now) = (step.me.before, step.me.now);
        if !before.leads {
            return Ok(());
        }
        match input {
            Input::Message { from, message } if message.term == before.term => {
                let answer = matches!(
                    message.body,
                    Body::AppendAccepted { .. } | Body::AppendRejected { .. } | Body::HeartbeatReply { .. }
                );
                if let Some(leading) = self.leaders.get_mut(&step.node).filter(|_| answer) {
                    leading.heard.insert(*from);
                }
            }
            Input::Timeout(Timer::Election) => {
                let members = raft.membership().members();
                let leading = self.leaders.entry(step.node).or_default();
                if leading.term != before.term {
                    *leading = Leading { term: before.term, ..Leading::default() };
                }
                self.judged += 1;
                let heard = |node| {
                    node == step.node || leading.heard.contains(&node) || !leading.members.contains(&node)
                };
                let quorum = Quorums::of(raft).suffice(Decision::Commit, raft.membership(), heard);
                if !quorum && now.leads && now.term == before.term {
                    let message = statement!(
                        "{node} remains the leader of term {term} after an election timeout without replies from a majority; the followers that replied: {heard}",
                        node = step.node,
                        term = now.term,
                        heard = leading.heard
                    );
                    return Err(step.violation(
                        RAFT_CHECK_QUORUM,
                        "a leader without a quorum leads on",
                        message.rule(RULE).premise(),
                    ));
                }
                leading.heard.clear();
                leading.members = members;
            }
            _ => {}
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
