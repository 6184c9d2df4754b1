//! Log compaction.
//!
//! When the log exceeds its size limit, its older half is deleted in batches. The store deletes entries one by one, and
//! new entries queue behind that write. Half of a typical log is about 300,000 small entries, and deleting them in one
//! write would stall all replicas for 0.4 s at the same time.

use super::context::Context;
use super::snapshot_sender::{SnapshotSender, log_bytes_max_with_snapshot};
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::Index;
use eraft_env::buggify::Point;
use eraft_raft::{Input, Log};

/// The number of entries by which one batch shrinks the log. LevelDB deletes this many in about 3 ms.
const BATCH_ENTRIES_MAX: u64 = 2048;

/// A compaction that needs further batches.
struct Compaction {
    /// The last entry to delete.
    through: Index,
    /// The last index of the log at the time of the previous batch.
    last: Index,
}

/// Decides which log entries are deleted, and when. Entries that are not in the flushed state are never deleted.
#[derive(Default)]
pub(super) struct Compactor {
    in_progress: Option<Compaction>,
    /// Whether [`Self::start`] was called during that compaction. An idle node flushes nothing more that would call it again.
    is_start_deferred: bool,
}

impl Compactor {
    /// Starts a compaction if the log exceeds its size limit, and returns the first batch.
    ///
    /// Entries that follow an outgoing snapshot are kept up to a higher limit. Beyond that limit the snapshot is
    /// released, and its receiver will need another one.
    pub fn start(
        &mut self,
        log: &Log,
        flushed: Index,
        snapshots: &mut SnapshotSender,
        context: &Context,
    ) -> Option<Input> {
        self.is_start_deferred = self.in_progress.is_some();
        if self.is_start_deferred {
            return None;
        }
        let is_eager = context.forces(Point::EagerCompaction);
        let is_too_large = mutate!(context.mutants, log.bytes() > context.options.log_bytes_max,
            SnapshotLogNeverCompacted => false);
        if !is_too_large && !is_eager {
            return None;
        }
        let target = log.last_to_drop(if is_eager { 0 } else { context.options.log_bytes_max / 2 });
        let mut through = mutate!(context.mutants, target.min(flushed), SnapshotLogCutTooFar => target);
        if let Some(snapshot_index) =
            mutate!(context.mutants, snapshots.oldest_index(), SnapshotLogNotKept => None)
        {
            if log.bytes() <= log_bytes_max_with_snapshot(&context.options) {
                through = through.min(snapshot_index);
            } else {
                snapshots.release();
            }
        }
        self.batch(log, through, Limit::LogCompaction.of(BATCH_ENTRIES_MAX), context)
    }

    /// Whether a compaction has ended that kept another one from starting.
    pub fn is_start_due(&self) -> bool {
        self.is_start_deferred && self.in_progress.is_none()
    }

    /// Returns the next batch of the compaction in progress. Called after each log write.
    pub fn resume(&mut self, log: &Log, flushed: Index, context: &Context) -> Option<Input> {
        let Compaction { through, last } = self.in_progress.take()?;
        // The batch grows by the number of entries appended since the previous one, so the log shrinks under any load.
        let appended = log.last().index.0.saturating_sub(last.0);
        // The flushed index has moved back if the state has been discarded since, and the rebuild needs the log.
        self.batch(log, through.min(flushed), Limit::LogCompaction.of(BATCH_ENTRIES_MAX) + appended, context)
    }

    /// Returns a batch of at most `entries_max` entries up to `through`, and remembers the remainder.
    fn batch(&mut self, log: &Log, through: Index, entries_max: u64, context: &Context) -> Option<Input> {
        let base = log.base().index;
        if through <= base {
            return None;
        }
        let mut entries = entries_max.min(through.0 - base.0);
        if context.forces(Point::ShortCompaction) {
            entries = entries.div_ceil(2);
        }
        let batch_end = Index(base.0 + entries);
        self.in_progress = (batch_end < through).then_some(Compaction { through, last: log.last().index });
        Some(Input::Compact { through: batch_end })
    }
}

#[cfg(all(test, not(madsim)))]
#[path = "compaction_tests.rs"]
mod tests;
