//! What nodes and clients say about a write agrees with the attempts that have reached a node, and with the log.

use std::collections::BTreeMap;

use eraft_base::types::Index;
use eraft_env::claims::Conclusion;
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::txn::is_read_only;
use eraft_proto::kv::{Execute, Refused, command, mutation};
use eraft_proto::txn::step::Kind;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::reference::{LEASES, PENDING};
use eraft_sim_pure::statement;

use super::ledger::Executed;
use super::{Ruling, broken};
use crate::observer::wording;

/// A session's ID, and a sequence number.
type WriteId = (u64, u64, u64);

fn id_of(write: &Execute) -> WriteId {
    let client = write.client.unwrap_or_default();
    (client.high, client.low, write.sequence)
}

fn name_of(write: &Execute) -> Statement {
    let operation = write.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
    statement!(
        "request {sequence} of a session, {request},",
        sequence = write.sequence,
        request = operation.map(wording::mutation).unwrap_or_default()
    )
}

/// A node takes a transaction that only reads out of its session, so no entry has its ID.
fn is_sessionless(write: &Execute) -> bool {
    let operation = write.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
    let Some(mutation::Operation::Step(step)) = operation else { return false };
    matches!(&step.kind, Some(Kind::Execute(transaction)) if is_read_only(transaction))
}

/// The attempts of one write.
#[derive(Default)]
struct Attempts {
    /// Those that have reached a node, which has not refused them.
    unrefused: u64,
    /// Whether an entry has carried the write, with or without an effect.
    is_applied: bool,
    took_effect: Option<Index>,
    /// Whether the client has told its caller that the write is not executed.
    is_denied: bool,
}

/// The writes that have been sent in sessions.
#[derive(Default)]
pub(super) struct Writes(BTreeMap<WriteId, Attempts>);

impl Writes {
    pub fn arrived(&mut self, write: &Execute) {
        self.0.entry(id_of(write)).or_default().unrefused += 1;
    }

    /// Checks a node's claim that it has not executed an attempt.
    pub fn refused(&mut self, write: &Execute, refused: &Refused) -> Ruling {
        let attempts = self.0.entry(id_of(write)).or_default();
        attempts.unrefused = attempts.unrefused.saturating_sub(1);
        let Some(index) = attempts.took_effect.filter(|_| attempts.unrefused == 0) else { return Ok(()) };
        let detail = &refused.detail;
        let what = statement!(
            "refuses {write} which has taken effect in entry {index} and has no other attempt ({detail})",
            write = name_of(write),
            index
        );
        broken("a refused write took effect", what)
    }

    pub fn applied(&mut self, executed: &Executed<'_>) -> Ruling {
        let Some(command::Operation::Execute(write)) = &executed.command.operation else { return Ok(()) };
        // A script proposes its commands without a request.
        let Some(attempts) = self.0.get_mut(&id_of(write)) else { return Ok(()) };
        attempts.is_applied = true;
        let has_effect =
            [USER_PREFIX, LEASES, PENDING].into_iter().any(|it| executed.under(it).next().is_some());
        if !has_effect {
            return Ok(());
        }
        attempts.took_effect = Some(executed.index);
        let (rule, denier) = match attempts {
            Attempts { unrefused: 0, .. } => {
                ("a refused write took effect", "nodes have refused all of its attempts")
            }
            Attempts { is_denied: true, .. } => {
                ("a failed write took effect", "its client has reported it as not executed")
            }
            _ => return Ok(()),
        };
        let what = statement!(
            "executes {write} in entry {index}, although {denier}",
            write = name_of(write),
            index = executed.index
        );
        broken(rule, what)
    }

    /// Checks the claim of a node or a client that `write` has been executed.
    pub fn check_executed(&self, write: &Execute) -> Ruling {
        if is_sessionless(write) || self.0.get(&id_of(write)).is_some_and(|attempts| attempts.is_applied) {
            return Ok(());
        }
        let what = statement!("acknowledges {write} which no replica has applied", write = name_of(write));
        broken("an acknowledged write was not applied", what)
    }

    pub fn concluded(&mut self, write: &Execute, conclusion: Conclusion) -> Ruling {
        let is_final = match conclusion {
            Conclusion::Unknown => return Ok(()),
            Conclusion::Executed => return self.check_executed(write),
            Conclusion::NotYetExecuted => false,
            Conclusion::NotExecuted => true,
        };
        let attempts = self.0.entry(id_of(write)).or_default();
        attempts.is_denied = is_final;
        if attempts.unrefused == 0 {
            return Ok(());
        }
        let what = statement!(
            "concludes that {write} is not executed, although a node has received an attempt and has not refused it",
            write = name_of(write)
        );
        broken("a client ruled out an open attempt", what)
    }
}
