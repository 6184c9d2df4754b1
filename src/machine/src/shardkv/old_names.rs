//! Aliases for methods that had other names in earlier releases.

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, ShardId};

use super::{Task, TaskId, Tenures};

impl Tenures {
    /// The same as [`Tenures::tasks`].
    #[doc(hidden)]
    pub fn chores(&self, me: GroupId, mutants: Mutants) -> Vec<Task> {
        self.tasks(me, mutants)
    }

    /// The same as [`Tenures::confirmed`].
    #[doc(hidden)]
    pub fn told(&mut self, born: ConfigNum) {
        self.confirmed(born);
    }
}

impl Task {
    /// The same as [`Task::id`].
    #[doc(hidden)]
    pub fn errand(&self, shard: ShardId) -> TaskId {
        self.id(shard)
    }
}
