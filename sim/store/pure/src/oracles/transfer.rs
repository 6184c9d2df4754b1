//! A leader transfers leadership only to a member that has its whole log, and accepts no proposals meanwhile
//! (dissertation, section 3.10). Otherwise the member would lose its election and leave the group without a leader. A
//! member that has lost its state must not become leader either, because it could never apply an entry.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_raft::{Body, Effect, Input, Role};

use super::{Invariant, Kind, RAFT_TRANSFER, Step, Violation};
use crate::statement;

/// Remembers which leaders are transferring their leadership.
#[derive(Default)]
pub struct Transfer {
    transferring: BTreeSet<NodeId>,
    judged: u64,
}

impl Invariant for Transfer {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (input, effects, raft) = match step.kind {
            Kind::Stepped { input, effects, raft } => (input, effects, raft),
            Kind::Opened { .. } => {
                self.transferring.remove(&step.node);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if raft.is_leader() && raft.lacks_state() {
            let message = statement!(
                "{node} is the leader of term {term}, although it has lost the state up to index {base} and needs a snapshot",
                node = step.node,
                term = raft.hard().term,
                base = raft.log().base().index
            );
            let rule = "a node that has lost its state machine must not become the leader";
            return Err(step.violation(
                RAFT_TRANSFER,
                "a node leads that lacks its state",
                message.rule(rule).premise(),
            ));
        }
        match input {
            Input::Propose(_) => {
                self.judged += 1;
                let taken = effects.iter().any(|effect| matches!(effect, Effect::Proposed { .. }));
                if taken && self.transferring.contains(&step.node) {
                    let message = statement!(
                        "leader {node} accepts a proposal during a leadership transfer in term {term}",
                        node = step.node,
                        term = raft.hard().term
                    );
                    let rule = "a leader must reject proposals during a leadership transfer";
                    return Err(step.violation(
                        RAFT_TRANSFER,
                        "a proposal was taken during a transfer",
                        message.rule(rule).premise(),
                    ));
                }
            }
            Input::Transfer { .. } if matches!(raft.role(), Role::Leader(leader) if leader.transfer.is_some()) =>
            {
                self.transferring.insert(step.node);
            }
            _ => {}
        }
        for effect in effects {
            match effect {
                Effect::TransferEnded { .. } => {
                    self.transferring.remove(&step.node);
                }
                Effect::Send { to, message, .. } if message.body == Body::TimeoutNow => {
                    self.judged += 1;
                    let Role::Leader(leader) = raft.role() else { continue };
                    let matched = leader.progress.get(to).map(|progress| progress.matched);
                    let last = raft.log().last().index;
                    if matched != Some(last) || !raft.membership().is_voter(*to) {
                        let role = if raft.membership().is_voter(*to) { "voter" } else { "non-voter" };
                        let message = statement!(
                            "leader {node} sends TimeoutNow to the {role} {to}, which has acknowledged index {actual} of {expected}. Only a voter with the whole log may take over",
                            node = step.node,
                            to,
                            actual = matched.unwrap_or_default(),
                            expected = last
                        );
                        let rule = "a leader must send TimeoutNow only to a voter that has acknowledged its whole log";
                        return Err(step.violation(
                            RAFT_TRANSFER,
                            "a member was told to lead that lacks entries",
                            message.rule(rule).premise(),
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
