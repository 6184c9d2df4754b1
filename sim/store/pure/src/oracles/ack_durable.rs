//! A follower persists entries before it acknowledges them (Raft, section 5.3). When any node is the first to
//! commit an entry, the entry is durable on a quorum; the leader counts itself only once its own write is durable
//! (dissertation, section 10.2.1). A node applies only entries that are durable on its own disk.

use eraft_base::types::{Index, NodeId};
use eraft_raft::{Body, Effect, Raft, Role};

use super::facts::members_before;
use super::{Invariant, Kind, RAFT_ACK_DURABLE, Step, Violation};
use crate::assumptions::{Decision, Quorums};
use crate::diagnosis::Statement;
use crate::statement;

/// Compares acknowledgements and commits with the disks.
#[derive(Default)]
pub struct AckDurable {
    judged: u64,
}

/// The nodes on which the log with `prefix` is durable up to `index`.
fn holders(step: &Step<'_>, index: Index, prefix: u64) -> Vec<NodeId> {
    step.facts.nodes.iter().filter(|(_, node)| node.holds(index, prefix)).map(|(id, _)| *id).collect()
}

/// Names the followers that `leader` counts for `index`, although their disks lack that entry.
fn with_false_witnesses(
    mut message: Statement,
    leader: &Raft,
    index: Index,
    holds: impl Fn(NodeId) -> bool,
) -> Statement {
    let Role::Leader(role) = leader.role() else { return message };
    for (node, progress) in &role.progress {
        if *node != leader.id() && progress.matched >= index && !holds(*node) {
            let sentence =
                format!("the leader counts {node} for entry {index}, which is not on the disk of {node}");
            message = message.about(node).evidence([sentence]);
        }
    }
    message
}

impl AckDurable {
    fn acknowledgements(&mut self, step: &Step<'_>, effects: &[Effect]) -> Result<(), Violation> {
        for effect in effects {
            let Effect::Send { to, message, after } = effect else { continue };
            let Body::AppendAccepted { matched } = message.body else { continue };
            self.judged += 1;
            let durable = step.me.last_durable_after(*after);
            if matched > durable {
                let text = statement!(
                    "{node} acknowledges the entries up to index {actual} to {to} without waiting for their fsync; its durable log ends at index {expected}",
                    node = step.node,
                    actual = matched,
                    to,
                    expected = durable
                );
                return Err(step.violation(
                    RAFT_ACK_DURABLE,
                    "an acknowledgement left before its write",
                    text,
                ));
            }
        }
        Ok(())
    }
}

impl Invariant for AckDurable {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let me = step.me;
        match step.kind {
            Kind::Opened { .. } => {
                let Some(reopened) = me.reopened else { return Ok(()) };
                self.judged += 1;
                if !reopened.log_kept {
                    let message = statement!(
                        "{node} restarts with a log that ends at {actual}, although it had persisted {expected}",
                        node = step.node,
                        actual = me.durable.last(),
                        expected = reopened.last_durable
                    );
                    return Err(step.violation(RAFT_ACK_DURABLE, "a durable entry was lost", message));
                }
            }
            Kind::Stepped { effects, raft, .. } => {
                self.acknowledgements(step, effects)?;
                let durable = me.last_durable_after(None).max(me.installing);
                if me.now.applying > durable {
                    let message = statement!(
                        "{node} applies entry {actual} before persisting it; its durable log ends at index {expected}",
                        node = step.node,
                        actual = me.now.applying,
                        expected = durable
                    );
                    return Err(step.violation(RAFT_ACK_DURABLE, "the state ran ahead of the log", message));
                }
                if step.decides_commit() {
                    self.judged += 1;
                    let commit = me.now.commit;
                    let prefix = me.memory.prefix_at(commit).unwrap_or_default();
                    let holds =
                        |node| step.facts.nodes.get(&node).is_some_and(|facts| facts.holds(commit, prefix));
                    if !Quorums::of(raft).suffice(Decision::Commit, members_before(raft, effects), holds) {
                        let message = statement!(
                            "{role} {node} commits entry {commit} in term {term} before a majority of the voters has persisted it; it is durable on {holders}",
                            node = step.node,
                            role = if me.has_counted() { "leader" } else { "follower" },
                            commit,
                            term = me.now.term,
                            holders = holders(step, commit, prefix)
                        );
                        return Err(step.violation(
                            RAFT_ACK_DURABLE,
                            "committed without a durable quorum",
                            with_false_witnesses(message, raft, commit, holds),
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
