//! Log compaction.
//!
//! When the log exceeds its size limit, its older half is deleted in batches. The store deletes entries one by one, and
//! new entries queue behind that write. Half of a typical log is about 300,000 small entries, and deleting them in one
//! write would stall all replicas for 0.4 s at the same time.

use super::Driver;
use eraft_base::mutants::planted;
use eraft_base::types::Index;
use eraft_env::buggify::Point;
use eraft_machine::StateMachine;
use eraft_raft::Input;

/// While a snapshot is sent or held, the log may grow to this many times its bound.
pub(super) const SNAPSHOT_LOG_FACTOR: usize = 2;

/// One write of the log deletes this many entries more than have come since the one before. That takes LevelDB about 3 ms.
const PART_ENTRIES_MAX: u64 = 2048;

/// A compaction that has further parts.
pub(super) struct Compaction {
    /// The last entry that is to go.
    through: Index,
    /// The end of the log when the part before was dropped.
    last: Index,
}

impl<M: StateMachine> Driver<M> {
    /// Keeps the log below its bound, but never drops entries that the durable state still needs. Entries that the
    /// receiver of a snapshot will need are kept up to [`SNAPSHOT_LOG_FACTOR`] times the bound; beyond that the
    /// receiver will get another snapshot.
    pub(super) fn compact(&mut self) {
        if self.compaction.is_some() {
            return;
        }
        let log = self.raft.log();
        let is_eager = self.surroundings.buggify.forces(Point::EagerCompaction);
        if log.bytes() <= self.options.log_bytes_max && !is_eager {
            return;
        }
        let durable = self.state.durable().base.position.index;
        let held = self.held.iter().map(|held| held.summary.base.position.index);
        let needed = self.sending.values().map(|sending| sending.index).chain(held).min();
        let bytes_left_max = if is_eager { 0 } else { self.options.log_bytes_max / 2 };
        let to_drop = log.last_to_drop(bytes_left_max);
        let mut through = to_drop.min(durable);
        planted!(self.raft.config().mutants, SnapshotLogCutTooFar => through = to_drop);
        if let Some(needed) = needed {
            if log.bytes() <= SNAPSHOT_LOG_FACTOR * self.options.log_bytes_max {
                through = through.min(needed);
            } else {
                self.held = None; // the log does not go on from it any more
            }
        }
        self.drop_part(through, PART_ENTRIES_MAX);
    }

    /// Deletes the next batch of entries of a compaction in progress. Called when a log write has completed.
    pub(super) fn go_on_compacting(&mut self) {
        let Some(Compaction { through, last }) = self.compaction.take() else { return };
        // A part takes as many more entries as have come since the one before, so the log shrinks under any load.
        let come = self.raft.log().last().index.0.saturating_sub(last.0);
        // A rebuild of the state may have started in the meantime, which needs the log again.
        self.drop_part(through.min(self.state.durable().base.position.index), PART_ENTRIES_MAX + come);
    }

    /// Drops up to `entries_max` of the entries up to `through`, and notes the rest.
    fn drop_part(&mut self, through: Index, entries_max: u64) {
        let (base, last) = (self.raft.log().base().index, self.raft.log().last().index);
        if through <= base {
            return;
        }
        let mut entries = entries_max.min(through.0 - base.0);
        if self.surroundings.buggify.forces(Point::ShortCompaction) {
            entries = entries.div_ceil(2);
        }
        let part = Index(base.0 + entries);
        self.compaction = (part < through).then_some(Compaction { through, last });
        self.step(Input::Compact { through: part });
    }

    /// Whether the log has outgrown its bound because the state is written more slowly, or waits for a snapshot. What is
    /// committed leaves the log once the durable state has it, and nothing else is waited for: the rest may need this replica
    /// to be committed.
    pub(super) fn log_is_full(&self) -> bool {
        let (log_bytes_max, uncommitted) =
            (self.options.log_bytes_max, self.raft.config().uncommitted_bytes_max);
        self.raft.log().bytes() > SNAPSHOT_LOG_FACTOR * log_bytes_max + uncommitted
            && self.state.durable().base.position.index < self.raft.commit()
    }
}

#[cfg(all(test, not(madsim)))]
#[path = "compaction_tests.rs"]
mod tests;
