//! Checks the individual rules of the protocol on every step of every node.
//!
//! The invariants in [`crate::invariants`] detect the consequences of a bug, such as a stale read, and some of them
//! need a very rare schedule. This module checks the premises of the safety and liveness arguments instead, so a bug is
//! reported the first time that it affects a step. Rules are checked in both directions: a vote that must be rejected is
//! rejected, and a vote that must be granted is granted.
//!
//! Each node has a [`Shadow`], which is computed from the node's inputs and uses none of the core's logic. A broken rule
//! is reported under the oracle of the property that depends on it.

/// Returns a [`Broken`] rule unless the condition holds. `$rule` says what a correct node must do. The remaining
/// arguments are those of a `statement!` that says what this node does, without naming it: "sends …, but must send …".
macro_rules! require {
    ($holds:expr, $oracle:expr, $kind:expr, $rule:expr, $($deed:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err($crate::core::premises::Broken::new($oracle, $kind, $crate::statement!($($deed)+).rule($rule)));
        }
    };
}

mod context;
mod election;
mod flow;
mod follower;
mod generated;
mod leader;
mod log;
mod outputs;
mod probe;
mod reads;
mod shadow;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;

use eraft_base::types::{NodeId, Term};

use crate::diagnosis::Statement;
use crate::oracles::{Invariant, Kind, Step, Violation};
use crate::statement;
use shadow::Shadow;

const ACK_DURABLE: &str = "raft.ack_durable";
const CHECK_QUORUM: &str = "raft.check_quorum";
const COMMIT_CURRENT_TERM: &str = "raft.commit_current_term";
const ELECTION_SAFETY: &str = "raft.election_safety";
const FLOW_CONTROL: &str = "raft.flow_control";
const LEADER_COMPLETENESS: &str = "raft.leader_completeness";
const LIVENESS: &str = "raft.liveness";
const LOG_MATCHING: &str = "raft.log_matching";
const MEMBERSHIP: &str = "raft.adjacent_majorities";
const PRE_VOTE: &str = "raft.pre_vote";
const QUORUM: &str = "raft.quorum";
const READ_INDEX: &str = "raft.read_index";
const SNAPSHOT: &str = "raft.snapshot";
const STATE_MACHINE_SAFETY: &str = "raft.state_machine_safety";
const TRANSFER: &str = "raft.transfer";
const VOTE_ONCE: &str = "raft.vote_once";

/// A rule that a step broke.
#[derive(Debug)]
struct Broken {
    oracle: &'static str,
    /// The fingerprint, which stored artifacts keep, so it must not be reworded.
    kind: Cow<'static, str>,
    statement: Statement,
    /// Sentences about the state of the node.
    evidence: Vec<String>,
}

impl Broken {
    #[cold]
    fn new(oracle: &'static str, kind: impl Into<Cow<'static, str>>, statement: Statement) -> Box<Self> {
        Box::new(Self { oracle, kind: kind.into(), statement, evidence: Vec::new() })
    }

    /// Completes the statement with the node, and with the event after which the node broke the rule.
    fn after(mut self: Box<Self>, node: NodeId, event: &Statement) -> Box<Self> {
        self.statement = statement!("{event}; {node} then {deed}", node, event, deed = self.statement);
        self
    }
}

type Checked = Result<(), Box<Broken>>;

/// The shadows of all nodes.
#[derive(Default)]
pub(crate) struct Premises {
    shadows: BTreeMap<NodeId, Shadow>,
    judged: u64,
}

impl Invariant for Premises {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let checked = match step.kind {
            Kind::Opened { raft, applied, .. } => {
                let shadow = Shadow::open(raft, applied.index);
                let checked = shadow.check_opened(raft);
                self.shadows.insert(step.node, shadow);
                checked
                    .map_err(|broken| broken.after(step.node, &statement!("{node} starts", node = step.node)))
            }
            Kind::Stepped { input, effects, raft } => {
                let Some(shadow) = self.shadows.get_mut(&step.node) else { return Ok(()) };
                self.judged += 1;
                shadow.step(input, effects, raft).and_then(|()| probe::sometimes(shadow, raft))
            }
            _ => Ok(()),
        };
        checked.map_err(|broken| {
            let Broken { oracle, kind, statement, evidence } = *broken;
            let statement = statement.evidence(evidence);
            // A panic is a bug under any design, so its message must not suggest turning the check off.
            let is_panic = oracle == crate::core::seeds::PANIC;
            step.violation(oracle, &kind, if is_panic { statement } else { statement.premise() })
        })
    }

    /// The node's next step shows whether the core has drawn the same conclusion.
    fn leader_suspected(&mut self, node: NodeId, leader: NodeId, term: Term) {
        if let Some(shadow) = self.shadows.get_mut(&node) {
            shadow.suspect(leader, term);
        }
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
