//! The faults of a running disk: errors, a lack of space, and writes that a kill tears.

use std::io::ErrorKind;
use std::ops::Range;

use super::disk::Storage;
use super::{Files, Found};
use crate::kernel::abi::{PAGE, Result, errno};
use crate::kernel::interface::{DiskChange, DiskEffect, DiskFault, Event, Host, TornWrite};

/// The page boundary inside a range that has this position, counted in a cycle.
fn page_boundary(range: &Range<usize>, position: usize) -> Option<usize> {
    let first = range.start / PAGE + 1;
    Some((first + position.checked_rem(range.end.div_ceil(PAGE).saturating_sub(first))?) * PAGE)
}

impl Files {
    pub fn add_disk_fault(&mut self, fault: DiskFault) {
        self.faults.push(fault);
    }

    pub fn end_disk_faults(&mut self, is_over: impl Fn(&DiskFault) -> bool) {
        self.faults.retain(|fault| !is_over(fault));
    }

    pub fn take_torn_write(&mut self) -> Option<TornWrite> {
        self.torn.take()
    }

    /// The faults that have no operation left to skip, if the file is on the disk.
    fn due_faults(&mut self, (host, inode): Found) -> impl Iterator<Item = &mut DiskFault> {
        let is_on_disk = self.disks[host].files[inode].storage == Storage::Disk;
        self.faults.iter_mut().filter(move |it| is_on_disk && it.host == host && it.skipped == 0)
    }

    fn has_effect(&mut self, found: Found, effect: DiskEffect) -> bool {
        self.due_faults(found).any(|fault| fault.effect == effect)
    }

    pub(super) fn count_operation(&mut self, host: Host) {
        for fault in self.faults.iter_mut().filter(|fault| fault.host == host) {
            fault.skipped = fault.skipped.saturating_sub(1);
        }
    }

    /// Reports the change of a file, if it is on the disk.
    pub(super) fn note_change(&mut self, found: Found, operation: DiskChange) {
        if self.inode(found).storage == Storage::Disk {
            self.written = (operation == DiskChange::Write).then_some(found);
            self.disks[found.0].note_file_change(found.1, operation);
            self.count_operation(found.0);
            self.trace_change(found.0, operation);
        }
    }

    fn note_failure(&mut self, host: Host, code: i32) {
        self.disks[host].notes.has_failed = true;
        let kind = if code == libc::ENOSPC { ErrorKind::StorageFull } else { ErrorKind::Other };
        self.trace(Event::DiskError(host, kind));
    }

    fn fail(&mut self, host: Host, code: i32) -> Result<()> {
        self.note_failure(host, code);
        self.disks[host].notes.has_returned_error = true;
        errno(code)
    }

    /// Fails if a [`DiskEffect::Error`] is due.
    pub(super) fn check_operation(&mut self, found: Found) -> Result<()> {
        if !self.has_effect(found, DiskEffect::Error) {
            return Ok(());
        }
        self.faults.retain(|it| (it.host, it.skipped, it.effect) != (found.0, 0, DiskEffect::Error));
        self.fail(found.0, libc::EIO)
    }

    /// Fails if a [`DiskEffect::Full`] is due.
    pub(super) fn check_full(&mut self, found: Found) -> Result<()> {
        if self.has_effect(found, DiskEffect::Full) { self.fail(found.0, libc::ENOSPC) } else { Ok(()) }
    }

    /// Fails if the disk is faulty, and the file is on it. `grows` tells whether the operation needs space.
    pub(super) fn check_disk(&mut self, found: Found, grows: bool) -> Result<()> {
        if self.inode(found).storage != Storage::Disk {
            return Ok(());
        }
        self.check_operation(found)?;
        let machine = self.machine_mut(found.0);
        let is_full = machine.conditions.is_disk_full;
        match machine.random.percent(machine.conditions.disk_error_percent) {
            true => self.fail(found.0, libc::EIO),
            false if grows && is_full => self.fail(found.0, libc::ENOSPC),
            false if grows => self.check_full(found),
            false => Ok(()),
        }
    }

    /// Takes `needed` new bytes from a disk that a [`DiskEffect::Fill`] fills. Returns how many it has had left.
    fn fill(&mut self, found: Found, needed: usize) -> Option<usize> {
        let left = self.due_faults(found).filter_map(|fault| match &mut fault.effect {
            DiskEffect::Fill(bytes) if needed > 0 => Some(std::mem::take(bytes) % needed),
            _ => None,
        });
        left.min()
    }

    /// Fails unless the disk has space for all of a range.
    pub(super) fn check_allocation(&mut self, found: Found, range: Range<usize>) -> Result<()> {
        if self.fill(found, range.len()).is_some() {
            return self.fail(found.0, libc::ENOSPC);
        }
        self.check_space(found, range.clone(), range.len()).map(drop)
    }

    /// Returns how much of a range fits on the disk, unless that is less than `needed`.
    pub(super) fn check_space(&mut self, (host, inode): Found, range: Range<usize>, needed: usize) -> Result {
        let mut count = self.disks[host].take_space(range.len());
        if count < range.len() {
            count = range.len().min(count + self.inode((host, inode)).contents.allocated_prefix(range));
        }
        if count < needed {
            self.trace(Event::DiskFull(host));
            return errno(libc::ENOSPC);
        }
        Ok(count)
    }

    /// Returns the number of bytes that a write to `range` can store. The write that fills the disk is short.
    pub(super) fn check_write(&mut self, found: Found, range: Range<usize>) -> Result {
        let (host, inode) = found;
        let is_full = self.machine(host).conditions.is_disk_full || self.has_effect(found, DiskEffect::Full);
        let fills = self.due_faults(found).any(|fault| matches!(fault.effect, DiskEffect::Fill(_)));
        if !(is_full || fills) || self.inode(found).storage != Storage::Disk {
            self.check_disk(found, false)?;
            return self.check_space(found, range, 1);
        }
        let mut count = self.disks[host].files[inode].contents.allocated_prefix(range.clone());
        let needed = range.len() - count;
        if !is_full {
            count += self.fill(found, needed).unwrap_or(0);
        } else if needed > 1 && std::mem::take(&mut self.disks[host].has_space_left) {
            count += 1 + self.machine_mut(host).random.below(needed as u64 - 1) as usize;
        }
        self.check_disk(found, false)?;
        match count {
            _ if count == range.len() => {}
            0 => self.fail(host, libc::ENOSPC)?,
            _ => self.note_failure(host, libc::ENOSPC),
        }
        Ok(count)
    }

    /// Returns the number of bytes after which a [`DiskEffect::Tear`] ends a write to `range`.
    pub(super) fn tear(&mut self, found: Found, range: Range<usize>) -> Option<usize> {
        // A thread that is shared with other hosts must not be lost with this one.
        let host = self.host();
        let (id, end) = self.due_faults(found).find_map(|fault| match fault.effect {
            DiskEffect::Tear(position) if fault.host == host => {
                Some((fault.id, page_boundary(&range, position)?))
            }
            _ => None,
        })?;
        self.faults.retain(|fault| (fault.id, fault.host) != (id, host));
        let (path, stored) = (String::from_utf8_lossy(&self.path_of(found)).into_owned(), end - range.start);
        self.torn = Some(TornWrite { id, host, path, stored, wanted: range.len() });
        Some(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_boundary_lies_strictly_inside_the_write() {
        let all = |range: Range<usize>| (0..3).map(|it| page_boundary(&range, it)).collect::<Vec<_>>();
        assert_eq!(all(0..PAGE), [None; 3]);
        assert_eq!(all(PAGE + 1..PAGE + 2), [None; 3]);
        assert_eq!(all(PAGE - 1..PAGE + 1), [Some(PAGE); 3]);
        assert_eq!(all(PAGE..4 * PAGE), [Some(2 * PAGE), Some(3 * PAGE), Some(2 * PAGE)]);
    }
}
