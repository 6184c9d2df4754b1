//! Tells a replica the reserve for its disk's current size, and when the disk runs out of inodes. The replica measures the free
//! bytes itself, because only it knows what it has yet to write.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use rustix::fs::{StatVfs, statvfs};

use crate::replica::{Handle, is_low};
use eraft_machine::StateMachine;

/// The pause between two looks at the disk.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The files (inodes) that stay free on a disk that can have a bounded number of them: 1%, and this many at most. A store
/// makes some dozens at a time.
const FILES_RESERVE_MAX: u64 = 256;

/// The disk space that a node keeps free, so that its log, its store and deletes can still make progress.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reserve {
    /// 10% of the disk and 256 MiB at most, or else the space that a compaction needs with the node's write buffer, if that is more.
    Usual,
    /// This many bytes.
    Bytes(u64),
    /// This percentage of the disk's size.
    Percent(f64),
}

impl Reserve {
    /// The reserve on a disk of this size, without regard to the write buffer.
    pub fn of(self, disk_bytes: u64) -> u64 {
        match self {
            Reserve::Usual => (disk_bytes / 10).min(256 << 20),
            Reserve::Bytes(bytes) => bytes,
            Reserve::Percent(percent) => (disk_bytes as f64 * percent / 100.0) as u64,
        }
    }
}

impl FromStr for Reserve {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let how = || "expected a size or a percentage, such as 1GiB or 5%".to_owned();
        match text.strip_suffix('%') {
            Some(percent) => match percent.trim().parse() {
                Ok(percent) if (0.0..=100.0).contains(&percent) => Ok(Reserve::Percent(percent)),
                _ => Err(how()),
            },
            None => ByteSize::from_str(text).map(|size| Reserve::Bytes(size.as_u64())).map_err(|_| how()),
        }
    }
}

/// The size of the disk that holds `directory` or will hold it. A disk that does not report one counts as unlimited.
pub(super) fn disk_bytes(directory: &Path) -> u64 {
    // The last ancestor of a relative path is empty.
    let disk = directory.ancestors().find_map(|path| statvfs(Path::new(".").join(path)).ok());
    disk.filter(|disk| disk.f_blocks > 0).map_or(u64::MAX, |disk| disk.f_blocks.saturating_mul(disk.f_frsize))
}

/// The inodes that stay free on `disk`. A file system that makes inodes as it needs them has none at all.
fn files_reserve(disk: &StatVfs) -> u64 {
    (disk.f_files / 100).min(FILES_RESERVE_MAX)
}

/// Describes the free inodes of `disk`, if they are fewer than its reserve.
fn shortage(disk: &StatVfs, was_short: bool) -> Option<String> {
    let files = files_reserve(disk);
    is_low(disk.f_favail, files, was_short)
        .then(|| format!("fewer than {files} files (inodes) free on its disk"))
}

/// The disk that holds a node's data directory.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    /// The data directory.
    pub directory: PathBuf,
    /// The minimum free space on the disk.
    pub reserve: Reserve,
    /// The space that compactions need, below which the reserve never falls.
    pub compaction_bytes: u64,
}

impl Disk {
    /// Monitors the disk for the replica behind `handle`. Runs until it is dropped.
    pub async fn watch<M: StateMachine>(self, handle: Handle<M>) {
        let Self { directory, reserve, compaction_bytes } = self;
        let mut told = None;
        loop {
            // A disk whose free space cannot be queried is not treated as low on space; the next write reveals any
            // problem.
            if let Ok(disk) = statvfs(&directory) {
                let disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
                handle.set_disk_reserve(reserve.of(disk_bytes).max(compaction_bytes));
                handle.set_disk_needs(compaction_bytes, disk.f_favail < files_reserve(&disk) / 2);
                let why = shortage(&disk, told.is_some());
                if why != told {
                    told.clone_from(&why);
                    match &why {
                        Some(why) => {
                            tracing::warn!(target: "eraft::node", "low on disk space: this node has {why} (--disk-reserve)")
                        }
                        None => {
                            tracing::info!(target: "eraft::node", "the disk has enough free inodes again")
                        }
                    }
                    handle.set_no_room(why);
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_is_bytes_or_a_part_of_the_disk() {
        assert_eq!("1GiB".parse(), Ok(Reserve::Bytes(1 << 30)));
        assert_eq!("2.5%".parse::<Reserve>().unwrap().of(1000), 25);
        for wrong in ["", "%", "101%", "-1%", "NaN%", "much"] {
            assert!(wrong.parse::<Reserve>().is_err(), "{wrong:?}");
        }
        let usual_mib = [100, 1_000, 1 << 20].map(|mib| Reserve::Usual.of(mib << 20) >> 20);
        assert_eq!(usual_mib, [10, 100, 256]);
    }

    #[test]
    fn a_disk_that_can_have_few_more_files_is_short_of_room() {
        let mut disk = statvfs(".").expect("there is a disk");
        for (files, free, is_short) in
            [(0, 0, false), (1_000_000, 255, true), (1_000_000, 256, false), (60, 0, false)]
        {
            (disk.f_files, disk.f_favail) = (files, free);
            assert_eq!(shortage(&disk, false).is_some(), is_short, "{free} of {files}");
        }
    }
}
