//! A leader transfers leadership only to a member that has its whole log, and accepts no proposals meanwhile
//! (dissertation, section 3.10). Otherwise the member would lose its election and leave the group without a leader. A
//! member that has lost its state must not become leader either, because it could never apply an entry.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_raft::{Body, Effect, Input, Role};

use super::{Invariant, Kind, Step, Violation};

const ID: &str = "raft.transfer";

/// Remembers which leaders are transferring their leadership.
#[derive(Default)]
pub struct Transfer {
    transferring: BTreeSet<NodeId>,
    judged: u64,
}

impl Invariant for Transfer {
    fn id(&self) -> &'static str {
        ID
    }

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
            let message =
                format!("leads, but its log begins at {} and its state ends before", raft.log().base().index);
            return Err(step.violation(ID, "a node leads that lacks its state", message));
        }
        match input {
            Input::Propose(_) => {
                self.judged += 1;
                let taken = effects.iter().any(|effect| matches!(effect, Effect::Proposed { .. }));
                if taken && self.transferring.contains(&step.node) {
                    let message = "takes a proposal while leadership is on its way to another".to_owned();
                    return Err(step.violation(ID, "a proposal was taken during a transfer", message));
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
                        let held = matched.unwrap_or_default();
                        let message = format!("tells {to} to lead, which holds {held} of {last} entries");
                        return Err(step.violation(
                            ID,
                            "a member was told to lead that lacks entries",
                            message,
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
