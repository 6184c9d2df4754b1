//! The migration tasks of a group's leader: the next step for each shard, the command to propose after another group
//! responds, and the order in which tasks start. This module is pure, so the worker and the models share it.
//!
//! Invariants:
//! - every task results in at most one command, which names its shard and config, so it is safe to lose it, repeat it
//!   or run it under another leader;
//! - each tenure has at most one task of each kind in flight, and each source a bounded number, so an unresponsive
//!   source delays only its own shards.

use std::collections::{BTreeMap, BTreeSet};

use super::live::clearing;
use super::migrate::{Stage, TenureId, Tenures};
use eraft_base::addresses::Addresses;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_messages::shardkv::{self as pb, command::Operation};

/// A migration task for the leader of a group. Tasks are idempotent, and safe even if two leaders run them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Task {
    /// Pull the data after the key `after` from the source, and insert it.
    Pull {
        /// The tenure that pulls.
        by: TenureId,
        /// The tenure that has the data.
        source: TenureId,
        /// The last key that was inserted.
        after: Vec<u8>,
    },
    /// Ask the source to confirm that `by` has the shard.
    Tell {
        /// The tenure that now has the shard.
        by: TenureId,
        /// The tenure that the data came from.
        source: TenureId,
    },
    /// Delete part of the data of epoch `born`.
    Delete {
        /// The data epoch.
        born: ConfigNum,
    },
}

impl Tenures {
    /// The tasks for the leader of group `me`.
    pub fn tasks(&self, me: GroupId, mutants: Mutants) -> Vec<Task> {
        let mut tasks = Vec::new();
        for (born, tenure) in &self.0 {
            // The source knows this tenure by the config that first gave it the shard: `born`, which may not be `epoch`.
            let by = TenureId { group: me, epoch: *born };
            let is_here = mutate!(mutants, !matches!(tenure.stage, Stage::Pulling(_)),
                ShardkvDeleteBeforeCommit => true);
            if let Some(source) = tenure.source {
                if let Stage::Pulling(after) = &tenure.stage {
                    tasks.push(match clearing(after) {
                        Some(_) => Task::Delete { born: *born },
                        None => Task::Pull { by, source, after: after.clone() },
                    });
                }
                if is_here && !tenure.source_told {
                    tasks.push(Task::Tell { by, source });
                }
            }
            if tenure.stage == Stage::Deleting && tenure.content.keys > 0 {
                tasks.push(Task::Delete { born: *born });
            }
        }
        tasks
    }
}

/// All tasks of a group, and the addresses of the sources that they need.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tasks {
    /// The tasks, by shard.
    pub todo: Vec<(ShardId, Task)>,
    /// The addresses of the sources in `todo`.
    pub addresses: BTreeMap<GroupId, Addresses>,
}

/// A request to another group.
#[derive(Clone, Debug, PartialEq)]
pub enum Question {
    /// Asks for a part of a shard.
    Pull {
        /// The shard.
        shard: ShardId,
        /// The config that gave the shard to the group that is asked.
        epoch: ConfigNum,
        /// The tenure that pulls.
        by: TenureId,
        /// The last key that the new owner has inserted.
        after: Vec<u8>,
    },
    /// Asks the source to confirm the handover through its log.
    Confirm(pb::Confirm),
}

/// A successful response to a [`Question`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answered {
    /// The answer to [`Question::Pull`].
    Chunk(pb::Chunk),
    /// The answer to [`Question::Confirm`]: the other group has confirmed.
    Confirmed,
}

impl Task {
    /// The task's first request and the group to send it to; `None` if the task needs no other group. Only the models
    /// use this method; the worker sends the same requests through its client.
    pub fn question(&self, shard: ShardId) -> Option<(GroupId, Question)> {
        match self {
            Task::Pull { by, source, after } => {
                let pull = Question::Pull { shard, epoch: source.epoch, by: *by, after: after.clone() };
                Some((source.group, pull))
            }
            Task::Tell { by, source } => {
                let by = Some((*by).into());
                Some((
                    source.group,
                    Question::Confirm(pb::Confirm { shard: shard.0, epoch: source.epoch.0, by }),
                ))
            }
            Task::Delete { .. } => None,
        }
    }

    /// The command to propose after `answer`. `None` if the answer does not match the task, in which case the task must
    /// be retried.
    pub fn command(&self, shard: ShardId, answer: Option<Answered>) -> Option<Operation> {
        match (self, answer) {
            (Task::Pull { by, .. }, Some(Answered::Chunk(chunk))) => {
                Some(Operation::Insert(pb::Insert { shard: shard.0, born: by.epoch.0, chunk: Some(chunk) }))
            }
            (Task::Tell { by, .. }, Some(Answered::Confirmed)) => {
                Some(Operation::Told(pb::Confirmed { shard: shard.0, born: by.epoch.0 }))
            }
            (Task::Delete { born }, None) => {
                Some(Operation::Delete(pb::Delete { shard: shard.0, born: born.0 }))
            }
            _ => None,
        }
    }

    /// The id of the task. The task to pull a shard changes with each chunk, but its id stays the same.
    pub fn id(&self, shard: ShardId) -> TaskId {
        match self {
            Task::Pull { by, source, .. } => {
                TaskId { source: Some(source.group), born: by.epoch, shard, tells: false }
            }
            Task::Tell { by, source } => {
                TaskId { source: Some(source.group), born: by.epoch, shard, tells: true }
            }
            Task::Delete { born } => TaskId { source: None, born: *born, shard, tells: false },
        }
    }
}

/// Identifies a task independently of its progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// The group that is asked; `None` if the task needs no other group.
    pub source: Option<GroupId>,
    /// The config that brought the shard here.
    pub born: ConfigNum,
    /// The shard.
    pub shard: ShardId,
    /// True if the source is to confirm, false if it is asked for data.
    pub tells: bool,
}

/// Returns the tasks of `todo` to start in addition to those in flight (`under_way`), oldest tenures first. At most
/// `per_source_max` tasks run concurrently per source, and the same limit applies to tasks that need no other group.
///
/// The caller must omit a failed task from `todo` for a while. Otherwise the oldest tasks could hold their slots
/// indefinitely, because a responsive source may itself be waiting for an unresponsive one.
pub fn due(
    todo: &[(ShardId, Task)],
    under_way: &BTreeSet<TaskId>,
    per_source_max: usize,
) -> Vec<(ShardId, Task)> {
    let mut busy: BTreeMap<Option<GroupId>, usize> = BTreeMap::new();
    for id in under_way {
        *busy.entry(id.source).or_default() += 1;
    }
    let mut waiting: Vec<_> = todo.iter().map(|(shard, task)| (task.id(*shard), task)).collect();
    waiting.sort();
    let mut due = Vec::new();
    for (id, task) in waiting {
        let busy = busy.entry(id.source).or_default();
        if *busy < per_source_max && !under_way.contains(&id) {
            *busy += 1;
            due.push((id.shard, task.clone()));
        }
    }
    due
}

/// Like [`due`], but partially completed pulls get `per_source_max` additional slots. Their shards may be unavailable, and
/// the tasks in the regular slots may be waiting for a long pull to finish.
pub fn due_or_begun(
    todo: &[(ShardId, Task)],
    under_way: &BTreeSet<TaskId>,
    per_source_max: usize,
) -> Vec<(ShardId, Task)> {
    let has_begun =
        |(_, task): &&(ShardId, Task)| matches!(task, Task::Pull { after, .. } if !after.is_empty());
    let begun: Vec<_> = todo.iter().filter(has_begun).cloned().collect();
    let mut starts = due(todo, under_way, per_source_max);
    let ids = starts.iter().map(|(shard, task)| task.id(*shard));
    let under_way = under_way.iter().copied().chain(ids).collect();
    starts.extend(due(&begun, &under_way, per_source_max.saturating_mul(2)));
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenure(group: u64, epoch: u64) -> TenureId {
        TenureId { group: GroupId(group), epoch: ConfigNum(epoch) }
    }

    fn pull(from: u64, born: u64, after: &[u8]) -> Task {
        Task::Pull { by: tenure(9, born), source: tenure(from, 1), after: after.to_vec() }
    }

    fn confirm(from: u64, born: u64) -> Task {
        Task::Tell { by: tenure(9, born), source: tenure(from, 1) }
    }

    fn of(tasks: &[(u64, Task)]) -> Vec<(ShardId, Task)> {
        tasks.iter().map(|(shard, task)| (ShardId(*shard), task.clone())).collect()
    }

    #[test]
    fn a_task_asks_and_what_is_answered_becomes_a_command() {
        let shard = ShardId(3);
        let (group, question) = pull(2, 5, b"k").question(shard).unwrap();
        let asked = Question::Pull { shard, epoch: ConfigNum(1), by: tenure(9, 5), after: b"k".to_vec() };
        assert_eq!((group, question), (GroupId(2), asked));
        let chunk = pb::Chunk { checksum: 7, ..pb::Chunk::default() };
        let insert = pb::Insert { shard: 3, born: 5, chunk: Some(chunk.clone()) };
        let answer = Some(Answered::Chunk(chunk));
        assert_eq!(pull(2, 5, b"k").command(shard, answer.clone()), Some(Operation::Insert(insert)));

        let asked = pb::Confirm { shard: 3, epoch: 1, by: Some(pb::TenureId { group: 9, epoch: 5 }) };
        assert_eq!(confirm(2, 5).question(shard), Some((GroupId(2), Question::Confirm(asked))));
        let confirmed = Operation::Told(pb::Confirmed { shard: 3, born: 5 });
        assert_eq!(confirm(2, 5).command(shard, Some(Answered::Confirmed)), Some(confirmed));

        let delete = Task::Delete { born: ConfigNum(5) };
        assert_eq!(delete.question(shard), None);
        let deletes = Operation::Delete(pb::Delete { shard: 3, born: 5 });
        assert_eq!(delete.command(shard, None), Some(deletes));

        for (task, answer) in [
            (pull(2, 5, b""), None),
            (pull(2, 5, b""), Some(Answered::Confirmed)),
            (confirm(2, 5), None),
            (confirm(2, 5), answer),
            (delete, Some(Answered::Confirmed)),
        ] {
            assert_eq!(task.command(shard, answer), None, "{task:?}");
        }
    }

    #[test]
    fn eraft_b27_a_source_that_does_not_answer_takes_no_place_of_another() {
        let todo =
            of(&[(0, pull(1, 4, b"")), (1, pull(1, 4, b"")), (2, pull(1, 4, b"")), (3, pull(2, 5, b""))]);
        let under_way: BTreeSet<TaskId> = [0, 1].map(|shard| pull(1, 4, b"").id(ShardId(shard))).into();
        assert_eq!(due(&todo, &under_way, 2), of(&[(3, pull(2, 5, b""))]));
        assert_eq!(due(&todo, &BTreeSet::new(), 2), [&todo[..2], &todo[3..]].concat());
    }

    #[test]
    fn what_is_under_way_is_not_started_again_when_its_cursor_moves() {
        let under_way = BTreeSet::from([pull(1, 4, b"").id(ShardId(0))]);
        assert_eq!(due(&of(&[(0, pull(1, 4, b"further"))]), &under_way, 2), []);
        let another = of(&[(0, confirm(1, 4))]);
        assert_eq!(due(&another, &under_way, 2), another, "confirming is another task");
    }

    #[test]
    fn what_came_to_nothing_leaves_its_place_when_it_is_left_out() {
        let todo = of(&[(0, pull(1, 3, b"")), (1, pull(1, 4, b""))]);
        assert_eq!(due(&todo, &BTreeSet::new(), 1), todo[..1]);
        assert_eq!(due(&todo[1..], &BTreeSet::new(), 1), todo[1..]);
    }

    /// Guards against an interrupted pull waiting for the end of the pulls that have taken its place.
    #[test]
    fn a_shard_of_which_a_part_has_arrived_waits_for_no_place() {
        let todo =
            of(&[(0, pull(1, 4, b"k")), (1, pull(1, 4, b"")), (2, pull(1, 4, b"")), (3, pull(1, 4, b""))]);
        let under_way: BTreeSet<TaskId> = [1, 2].map(|shard| pull(1, 4, b"").id(ShardId(shard))).into();
        assert_eq!(due(&todo, &under_way, 2), []);
        assert_eq!(due_or_begun(&todo, &under_way, 2), todo[..1]);
        assert_eq!(due_or_begun(&todo, &BTreeSet::new(), 2), todo[..2], "it is started once");
        let many: BTreeSet<TaskId> = (1..5).map(|shard| pull(1, 4, b"").id(ShardId(shard))).collect();
        assert_eq!(due_or_begun(&todo, &many, 2), [], "each takes memory");
    }

    #[test]
    fn the_oldest_tenure_goes_first() {
        let todo = of(&[(0, pull(1, 7, b"")), (5, pull(1, 3, b""))]);
        assert_eq!(due(&todo, &BTreeSet::new(), 1), todo[1..]);
    }
}
