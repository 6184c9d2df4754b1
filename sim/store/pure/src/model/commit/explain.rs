//! Describes a state of the two-phase commit that violates a property.

use eraft_base::types::ShardId;

use super::{
    ANSWER, ATOMIC, BACKUP, Commits, Coordinator, Decision, LOCKS_END, READS, SHARDS, State, TRANSACTIONS,
};
use crate::diagnosis::Statement;
use crate::statement;

fn shards(is_wanted: impl Fn(usize) -> bool) -> Vec<ShardId> {
    (0..SHARDS).filter(|shard| is_wanted(*shard)).map(|shard| ShardId(shard as u64)).collect()
}

impl Commits {
    pub(super) fn explain(&self, state: &State, oracle: &str) -> Statement {
        let problem = match oracle {
            ATOMIC if state.broken == Some(ATOMIC) => {
                "a transaction is applied twice, or commits without all of its locks"
            }
            ATOMIC => "a shard has ended a transaction with another decision than its primary",
            ANSWER => "a coordinator has told its caller another decision than the primary has applied",
            READS => "the last read misses a write that was acknowledged or read before",
            BACKUP => "a backup has passed its check with only a part of a transaction",
            LOCKS_END => "a lock or a commit record would remain if both coordinators died now",
            _ if self.is_retry => {
                "t0 and t1 both commit, although they are attempts with one idempotency key"
            }
            _ => "t0 and t1 both commit, although each is ordered before the other",
        };
        let transactions = (0..TRANSACTIONS).map(|id| self.progress(state, id));
        transactions
            .fold(Statement::from(problem), |whole, part| whole.evidence([part.to_string()]).about(part))
    }

    /// A sentence about what has become of transaction `id`.
    fn progress(&self, state: &State, id: usize) -> Statement {
        let answer = match state.transactions[id].coordinator {
            Coordinator::Answered(Some(Decision::Commit)) => "commit",
            Coordinator::Answered(Some(Decision::Abort)) => "abort",
            Coordinator::Answered(None) => "unknown outcome",
            Coordinator::Preparing(_) | Coordinator::Deciding => "none yet",
        };
        let progress = statement!(
            "t{id} has the primary shard {primary}; shards that applied it: {applied}; shards that it locks: {locked}; answer: {answer}",
            primary = ShardId(self.primary(id) as u64),
            applied = shards(|shard| state.shards[shard].value.has(id)),
            locked = shards(|shard| state.is_locked_by(id, shard))
        );
        let Some(values) = self.saved(state) else { return progress };
        statement!(
            "{progress}; shards whose backup has it: {saved}",
            progress,
            saved = shards(|shard| values[shard].has(id))
        )
    }
}
