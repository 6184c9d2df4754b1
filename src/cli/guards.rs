//! Flags that protect a node's data against a full disk and silent corruption.

use std::path::Path;
use std::time::Duration;

use super::values::{byte_count, duration};
use crate::process::room::{Disk, Reserve};
use crate::replica::Options;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Guards {
    /// Storage quota for the total size of keys and values. Once it is reached, all writes except deletes are rejected.
    /// The leader's setting applies. Unlimited by default.
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    quota: Option<usize>,
    /// Minimum free disk space, such as 1GiB or 5%. Unless a majority of voters has this much, all writes except
    /// deletes are rejected [default: 256MiB, or 1% on small disks].
    #[arg(long, value_name = "BYTES|PERCENT")]
    disk_reserve: Option<Reserve>,
    /// Interval between background consistency checks of all replicas. A replica that differs from the majority is
    /// repaired from a snapshot. 0s disables the checks [default: 24h].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    compare_every: Option<Duration>,
}

/// The default interval between consistency checks.
const COMPARE_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

impl Guards {
    pub(super) fn apply(&self, options: &mut Options) {
        options.quota_bytes = self.quota.map_or(options.quota_bytes, |bytes| bytes as u64);
        let every = self.compare_every.unwrap_or(COMPARE_EVERY);
        options.compare_every_ms = u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
    }

    /// The disk of a data directory, with the free space that is to be left on it.
    pub(super) fn disk(&self, directory: &Path) -> Disk {
        Disk { directory: directory.to_owned(), reserve: self.disk_reserve.unwrap_or(Reserve::Usual) }
    }
}
