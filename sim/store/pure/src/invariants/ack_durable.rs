//! A follower persists entries before it acknowledges them (Raft, section 5.3). When a leader commits an entry by
//! counting replicas, the entry is durable on a quorum; the leader counts itself only once its own write is durable
//! (dissertation, section 10.2.1). A node applies only entries that are durable on its own disk.

use eraft_raft::{Body, Effect};

use super::facts::{members_before, quorum_holds};
use super::{Invariant, Kind, Step, Violation};

const ID: &str = "raft.ack_durable";

/// Compares acknowledgements and commits with the disks.
#[derive(Default)]
pub struct AckDurable {
    judged: u64,
}

impl AckDurable {
    fn acknowledgements(&mut self, step: &Step<'_>, effects: &[Effect]) -> Result<(), Violation> {
        for effect in effects {
            let Effect::Send { to, message, after } = effect else { continue };
            let Body::AppendAccepted { matched } = message.body else { continue };
            self.judged += 1;
            let durable = step.me.last_durable_after(*after);
            if matched > durable {
                let text = format!("may acknowledge {matched} to {to} while its disk ends at {durable}");
                return Err(step.violation(ID, "an acknowledgement left before its write", text));
            }
        }
        Ok(())
    }
}

impl Invariant for AckDurable {
    fn id(&self) -> &'static str {
        ID
    }

    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let me = step.me;
        match step.kind {
            Kind::Opened { .. } => {
                let Some(reopened) = me.reopened else { return Ok(()) };
                self.judged += 1;
                if !reopened.log_kept {
                    let (found, durable) = (me.durable.last(), reopened.last_durable);
                    let message = format!("came back with a log up to {found}; {durable} was durable");
                    return Err(step.violation(ID, "a durable entry was lost", message));
                }
            }
            Kind::Stepped { effects, raft, .. } => {
                self.acknowledgements(step, effects)?;
                let durable = me.last_durable_after(None).max(me.installing);
                if me.now.applying > durable {
                    let message = format!("applies {} while its disk ends at {durable}", me.now.applying);
                    return Err(step.violation(ID, "the state ran ahead of the log", message));
                }
                if me.has_counted() {
                    self.judged += 1;
                    let commit = me.now.commit;
                    let prefix = me.memory.prefix_at(commit).unwrap_or_default();
                    if !quorum_holds(step.facts, members_before(raft, effects), commit, prefix) {
                        let message = format!("commits {commit}, which is not durable at a quorum");
                        return Err(step.violation(ID, "committed without a durable quorum", message));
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
