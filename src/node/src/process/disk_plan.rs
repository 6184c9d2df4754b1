//! Fits the disk reserve, the write buffer and the log limit to each other and to the size of the disk. This module is pure.
//!
//! LevelDB writes the output of a compaction before it deletes the input, and never looks at the free space. The reserve must therefore
//! hold the largest compaction, which grows with the write buffer. A setting that has its default value gives way to the others.
//!
//! The free space plays no part, and the disk's size refuses only a new node. A node on a full disk must start so that keys can be
//! deleted, and ZFS reports a size that shrinks as its pool fills.

use bytesize::ByteSize;

use super::room::Reserve;
use crate::replica::Options;
use eraft_storage::leveldb::WRITE_BUFFER_BYTES;

const MIB: u64 = 1 << 20;

/// One compaction rewrites up to 12 tables of level 0, each of a buffer's size. Meanwhile both stores may flush a buffer.
const COMPACTION_BUFFERS: u64 = 14;

/// The tables of level 1 that such a compaction rewrites too.
const LEVEL_1_BYTES: u64 = 32 * MIB;

/// LevelDB begins to compact at this many tables, so a smaller reserve fails at the first compaction.
const FIRST_COMPACTION_BUFFERS: u64 = 4;

/// Each of the two stores has up to two write-ahead logs of a buffer's size.
const WRITE_AHEAD_BUFFERS: u64 = 4;

/// Neither the write buffer nor the log is lowered below this size. A smaller buffer would save little beside [`LEVEL_1_BYTES`].
const LOWERED_MIN: u64 = MIB;

/// The default log takes at most the space above the reserve divided by this. It may double while a snapshot is sent.
const LOG_PARTS: u64 = 4;

/// The settings that need disk space, as they were configured.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskSettings {
    pub reserve: Reserve,
    pub write_buffer_bytes: u64,
    pub log_bytes_max: u64,
}

/// The settings with which a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DiskPlan {
    pub write_buffer_bytes: u64,
    /// The part of the reserve that compactions need. A reserve that depends on the disk's size never falls below it.
    pub compaction_bytes: u64,
    /// The limit of the log, unless another one than the default is set.
    pub default_log_bytes_max: u64,
}

/// The most space that a compaction needs with this write buffer.
pub(super) fn compaction_bytes(write_buffer_bytes: u64) -> u64 {
    COMPACTION_BUFFERS * write_buffer_bytes + LEVEL_1_BYTES
}

/// The largest write buffer of which this many `buffers` fit into `space` beside level 1.
fn largest_buffer(space: u64, buffers: u64) -> u64 {
    (space.saturating_sub(LEVEL_1_BYTES) / buffers / MIB * MIB).max(LOWERED_MIN)
}

/// Formats `bytes` for a flag, rounded up.
fn flag_value(bytes: u64) -> String {
    format!("{}MiB", bytes.div_ceil(MIB))
}

impl DiskSettings {
    /// Returns the plan for a disk of `disk_bytes`, or the conflict and its remedy. `is_new` says that the node has no data yet.
    pub fn plan(self, disk_bytes: u64, is_new: bool) -> Result<DiskPlan, String> {
        let reserve = self.reserve.of(disk_bytes);
        let write_buffer_bytes = self.write_buffer(disk_bytes, is_new)?;
        let least = FIRST_COMPACTION_BUFFERS * write_buffer_bytes;
        if reserve < least && self.refuses_reserve(is_new) {
            return Err(format!(
                "a --disk-reserve of {} is too small for any compaction with a --write-buffer of {}; remove --disk-reserve, or raise it \
                 to at least {}",
                ByteSize(reserve),
                ByteSize(write_buffer_bytes),
                flag_value(least)
            ));
        }
        let needed = compaction_bytes(write_buffer_bytes);
        let compaction_bytes = match self.reserve {
            // The output of a compaction is no larger than the data, so half of a tiny disk is enough.
            Reserve::Usual if write_buffer_bytes <= LOWERED_MIN => needed.min(disk_bytes / 2),
            Reserve::Usual => needed,
            Reserve::Bytes(_) | Reserve::Percent(_) => needed.min(reserve.max(least)),
        };
        // A reserve of the whole disk only makes the node reject writes.
        let kept = if reserve < disk_bytes { reserve.max(compaction_bytes) } else { compaction_bytes };
        let log_space = disk_bytes.saturating_sub(kept);
        let default_log = Options::default().log_bytes_max as u64;
        if is_new && self.log_bytes_max != default_log && self.log_bytes_max > log_space {
            return Err(format!(
                "a --log-bytes-max of {} does not fit on a disk of {} beside a --disk-reserve of {}; remove or lower --log-bytes-max, or \
                 use a larger disk",
                ByteSize(self.log_bytes_max),
                ByteSize(disk_bytes),
                ByteSize(kept)
            ));
        }
        let default_log_bytes_max = (log_space / LOG_PARTS).clamp(LOWERED_MIN, default_log);
        Ok(DiskPlan { write_buffer_bytes, compaction_bytes, default_log_bytes_max })
    }

    /// Whether a reserve that is too small stops the start.
    fn refuses_reserve(self, is_new: bool) -> bool {
        match self.reserve {
            Reserve::Usual => false,
            Reserve::Bytes(_) => true,
            Reserve::Percent(_) => is_new,
        }
    }

    fn write_buffer(self, disk_bytes: u64, is_new: bool) -> Result<u64, String> {
        let asked = self.write_buffer_bytes.clamp(64 << 10, 1 << 30); // as LevelDB does
        let is_default = asked == WRITE_BUFFER_BYTES as u64;
        let needed = compaction_bytes(asked);
        let reserve = self.reserve.of(disk_bytes);
        let by_reserve = match self.reserve {
            Reserve::Usual if !is_default => asked,
            _ => largest_buffer(reserve, COMPACTION_BUFFERS),
        };
        if asked > by_reserve && !is_default && self.refuses_reserve(is_new) {
            return Err(format!(
                "a --disk-reserve of {} is too small for the compactions of a --write-buffer of {}; remove --disk-reserve or raise it \
                 to {}, or lower --write-buffer to {}",
                ByteSize(reserve),
                ByteSize(asked),
                flag_value(needed),
                flag_value(by_reserve)
            ));
        }
        let beside_log = disk_bytes - self.log_bytes_max.min(disk_bytes / LOG_PARTS);
        let by_disk = largest_buffer(beside_log, COMPACTION_BUFFERS + WRITE_AHEAD_BUFFERS);
        if asked > by_disk && !is_default && is_new {
            return Err(format!(
                "a --write-buffer of {} needs a --disk-reserve of {}, which leaves no space for data on a disk of {}; remove \
                 --write-buffer or lower it to {}, or use a larger disk",
                ByteSize(asked),
                ByteSize(needed),
                ByteSize(disk_bytes),
                flag_value(by_disk)
            ));
        }
        Ok(asked.min(by_reserve).min(by_disk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the write buffer, the reserve and the default log limit. All sizes are in MiB.
    fn plan(disk: u64, reserve: &str, buffer: u64, log: u64, is_new: bool) -> Result<[u64; 3], String> {
        let reserve = if reserve.is_empty() { Reserve::Usual } else { reserve.parse().unwrap() };
        let settings = DiskSettings { reserve, write_buffer_bytes: buffer * MIB, log_bytes_max: log * MIB };
        let plan = settings.plan(disk * MIB, is_new)?;
        let reserve = reserve.of(disk * MIB).max(plan.compaction_bytes);
        Ok([plan.write_buffer_bytes, reserve, plan.default_log_bytes_max].map(|bytes| bytes / MIB))
    }

    #[test]
    fn plan_lowers_the_defaults_on_a_small_disk_and_refuses_none() {
        for (disk, expected) in [
            (100_000, [16, 256, 64]),
            (2_560, [16, 256, 64]),
            (1_000, [4, 100, 64]),
            (170, [1, 46, 31]),
            (16, [1, 8, 2]),
            (1, [1, 0, 1]),
        ] {
            assert_eq!(plan(disk, "", 16, 64, true), Ok(expected), "{disk} MiB");
        }
    }

    #[test]
    fn plan_derives_the_reserve_and_the_write_buffer_from_each_other() {
        assert_eq!(plan(1_500, "", 64, 64, true), Ok([64, 928, 64]));
        assert_eq!(plan(100_000, "", 1, 64, true), Ok([1, 256, 64]));
        assert_eq!(plan(100_000, "150MiB", 16, 64, true), Ok([8, 150, 64]));
        assert_eq!(plan(100_000, "100%", 16, 64, true), Ok([16, 100_000, 64]));
        assert_eq!(plan(7, "4MiB", 1, 2, true), Ok([1, 4, 1]));
    }

    #[test]
    fn plan_refuses_explicit_settings_that_conflict_and_its_remedies_work() {
        for (refused, remedy, remedied) in [
            (plan(1_500, "256MiB", 64, 64, false), "raise it to 928MiB", plan(1_500, "928MiB", 64, 64, true)),
            (plan(10_000, "5%", 64, 64, true), "--write-buffer to 33MiB", plan(10_000, "5%", 33, 64, true)),
            (plan(170, "", 64, 64, true), "lower it to 5MiB", plan(170, "", 5, 64, true)),
            (plan(1_500, "0", 16, 64, false), "at least 4MiB", plan(1_500, "4MiB", 16, 64, true)),
            (plan(1_000, "", 16, 1_000, true), "lower --log-bytes-max", plan(1_000, "", 16, 500, true)),
        ] {
            assert!(refused.as_ref().is_err_and(|why| why.contains(remedy)), "{remedy}: {refused:?}");
            assert!(remedied.is_ok(), "{remedy}: {remedied:?}");
        }
    }

    #[test]
    fn plan_starts_an_existing_node_whatever_size_its_disk_reports() {
        assert_eq!(plan(170, "", 64, 64, false), Ok([5, 102, 17]));
        assert_eq!(plan(100, "1%", 64, 1_000, false), Ok([1, 4, 24]));
    }

    #[test]
    fn lowered_log_limit_outlasts_a_change_of_other_settings() {
        let options = Options { default_log_bytes_max: 5, ..Options::default() };
        let with = |log_bytes_max| Options { log_bytes_max, ..Options::default() }.tuning();
        assert_eq!([64 << 20, 9].map(|bytes| options.tuned(with(bytes)).log_bytes_max), [5, 9]);
    }
}
