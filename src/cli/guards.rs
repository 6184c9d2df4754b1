//! The flags by which a node guards its data: against a full disk, and against damage that no read would notice.

use std::path::Path;
use std::time::Duration;

use super::values::{byte_count, duration};
use crate::process::room::{Disk, Reserve};
use crate::replica::Options;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Guards {
    /// Take only deletes once all keys and values have this size. What the leader is given counts; without it there is
    /// no limit.
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    quota: Option<usize>,
    /// Take only deletes while a majority of the nodes does not have this much free on the disk, as 1GiB or 5%
    /// [default: 256MiB, on small disks 1%].
    #[arg(long, value_name = "BYTES|PERCENT")]
    disk_reserve: Option<Reserve>,
    /// Compare the states of all replicas this often, in the background; one that differs from a majority gets its state
    /// anew. 0s: never [default: 24h].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    compare_every: Option<Duration>,
}

/// The replicas are compared this often if the user says nothing.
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
