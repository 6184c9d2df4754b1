//! The size of a disk, and the changes that it writes back without a sync.

use std::collections::VecDeque;

use super::Files;
use super::contents::EVERYTHING;
use super::disk::{Disk, File, Inode, Storage};
use crate::kernel::abi::{PAGE, SECOND};
use crate::kernel::interface::{DISK_BYTES, DiskModel, Host};
use crate::kernel::waiting::Due;

/// The default of `vm.dirty_writeback_centisecs`.
pub(super) const WRITE_BACK_PERIOD: u64 = 5 * SECOND;
/// The default of `vm.dirty_expire_centisecs`, in periods.
const EXPIRY_PERIODS: usize = 6;
/// The use of a disk is counted again after this many written bytes.
const RECOUNT_BYTES: usize = 16 << 20;
/// All changes to directories are committed if the deleted files that they could bring back exceed this.
const DELETED_BYTES_MAX: usize = 32 << 20;
/// Everything is written back when this much has been written since the last time, as Linux does when memory runs short.
const DIRTY_BYTES_MAX: usize = 512 << 20;

/// The numbers of changes to the directories and to each unsynced file at one time.
type Mark = (u64, Vec<(Inode, u64)>);

pub(super) struct Space {
    pub size: usize,
    /// The number of bytes that can be written before the next count.
    allowance: usize,
    dirty: usize,
    /// The marks of the last periods, beginning with the oldest.
    marks: VecDeque<Mark>,
    periods: usize,
}

impl Default for Space {
    fn default() -> Self {
        Self { size: DISK_BYTES, allowance: 0, dirty: 0, marks: VecDeque::new(), periods: 0 }
    }
}

impl Space {
    pub fn forget_changes(&mut self) {
        (self.allowance, self.dirty) = (0, 0);
        self.marks.clear();
    }
}

impl Disk {
    fn bytes_of(&self, is_wanted: impl Fn(&File) -> bool) -> usize {
        let files = self.files.iter().filter(|file| file.storage != Storage::Generated && is_wanted(file));
        files.map(|file| file.contents.allocated_bytes()).sum()
    }

    pub fn free_bytes(&self) -> usize {
        self.space.size.saturating_sub(self.bytes_of(|file| file.links + file.holds > 0))
    }

    /// Prepares for `wanted` new bytes. Returns how many of them fit.
    pub fn take_space(&mut self, wanted: usize) -> usize {
        let charged = wanted.saturating_add(2 * PAGE);
        if let Some(rest) = self.space.allowance.checked_sub(charged) {
            self.space.allowance = rest;
            return wanted;
        }
        if self.bytes_of(|file| file.links + file.holds == 0) > DELETED_BYTES_MAX {
            self.sync_names(None, self.transactions, true);
        }
        let free = self.free_bytes();
        self.space.allowance = free.saturating_sub(charged).min(RECOUNT_BYTES);
        wanted.min(free)
    }

    /// Bounds the memory of unsynced writes.
    pub fn count_write(&mut self, bytes: usize) {
        self.space.dirty += bytes;
        if self.space.dirty > DIRTY_BYTES_MAX {
            self.space.dirty = 0;
            self.write_back(self.mark());
        }
    }

    fn mark(&self) -> Mark {
        let changes = |(inode, file): (Inode, &File)| Some((inode, file.contents.unsynced_changes()?));
        (self.transactions, self.files.iter().enumerate().filter_map(changes).collect())
    }

    fn write_back(&mut self, (transactions, files): Mark) {
        files
            .into_iter()
            .for_each(|(inode, count)| self.files[inode].contents.finish_sync(count, EVERYTHING));
        self.sync_names(None, transactions, true);
    }

    /// Turns the stores through all mappings into writes.
    pub fn collect_stores(&mut self) {
        let files = self.files.iter_mut().filter(|file| file.storage == Storage::Disk);
        files.for_each(|file| _ = file.contents.begin_sync(EVERYTHING));
    }

    /// Ends a period, and makes the changes durable that have expired.
    fn age(&mut self) {
        self.space.periods += 1;
        // This reads every mapped file, so it is done less often.
        if self.space.periods.is_multiple_of(EXPIRY_PERIODS) {
            self.collect_stores();
        }
        self.space.marks.push_back(self.mark());
        if self.space.marks.len() > EXPIRY_PERIODS
            && let Some(mark) = self.space.marks.pop_front()
        {
            self.write_back(mark);
        }
    }
}

impl Files {
    /// Handles a [`Due::WriteBack`].
    pub fn write_back(&mut self, host: Host) {
        if self.disks[host].model == DiskModel::Linux {
            self.disks[host].age();
            let next = self.now() + WRITE_BACK_PERIOD;
            self.schedule(next, Due::WriteBack(host));
        }
    }

    /// Makes all changes of a host's disk durable, without taking time.
    pub fn write_back_all(&mut self, host: Host) {
        let disk = &mut self.disks[host];
        disk.collect_stores();
        disk.write_back(disk.mark());
        disk.restore_run_at_boot();
    }
}

#[cfg(test)]
mod tests {
    use super::super::disk::Kind;
    use super::*;
    use crate::kernel::waiting::Random;

    const DATA: Inode = 2;

    fn write(disk: &mut Disk, name: &str) -> Inode {
        let file = disk.create((DATA, name.into()), Kind::Regular, 0, 0);
        disk.files[file].contents.write(0, &[1; PAGE]);
        file
    }

    #[test]
    fn write_back_saves_a_change_after_30_to_35_seconds() {
        let can_lose = |periods: usize| {
            (0..20).any(|seed| {
                let mut disk = Disk::new(0);
                write(&mut disk, "a");
                (0..periods).for_each(|_| disk.age());
                !disk.lose_power(&mut Random(seed)).is_empty()
            })
        };
        assert_eq!([6, 7].map(can_lose), [true, false]);
    }

    #[test]
    fn deleted_file_is_freed_once_it_is_closed_and_cannot_come_back() {
        let mut disk = Disk::new(0);
        let file = write(&mut disk, "a");
        disk.files[file].holds = 1;
        disk.sync_names(None, disk.transactions, true);
        disk.change_names(vec![((DATA, "a".into()), None)], 0);
        assert_eq!(disk.free_bytes(), DISK_BYTES - PAGE);
        disk.release(file);
        assert_eq!((disk.free_bytes(), disk.files[file].contents.len()), (DISK_BYTES, PAGE));
        disk.sync_names(None, disk.transactions, true);
        assert_eq!(disk.files[file].contents.len(), 0);
    }
}
