//! The bytes of one file: those that programs read, those on the disk, and the changes in between.
//!
//! `docs/testbed/DISK.md` states the rules and their sources.

use std::collections::BTreeSet;
use std::ops::Range;

use super::losses::Damage;
use super::pages::{Pages, split};
use crate::kernel::abi::PAGE;
use crate::kernel::native::mirror::Mirror;

/// The range that covers any file.
pub(super) const EVERYTHING: Range<usize> = 0..isize::MAX as usize;

const FNV_PRIME: u64 = 0x100_0000_01b3;

pub(super) enum Change {
    /// A write within one page.
    Write(usize, Vec<u8>),
    Resize(usize),
}

#[derive(Default)]
pub(super) struct Contents {
    pub cached: Pages,
    pub durable: Pages,
    /// The changes that are not durable yet, each with its number.
    pub unsynced: Vec<(u64, Change)>,
    changes: u64,
    /// The numbers of the changes of the last write, one for each page.
    pub last_write: Range<u64>,
    /// The number of changes after the last write with `O_DIRECT`.
    pub direct_changes: u64,
    /// The pages that count as clean, although their sync has failed.
    dropped: BTreeSet<usize>,
    /// The number of syncs that have dropped data.
    pub failures: u64,
    /// The ranges for which `fallocate` has reserved space.
    pub reserved: Vec<Range<usize>>,
    mirror: Option<Mirror>,
    /// Whether it is only in memory, so that its changes need not be remembered.
    is_volatile: bool,
    /// A hash of the pages that stores through mappings have changed.
    pub stores: u64,
}

impl Contents {
    /// A durable file of `length` bytes that begins with `bytes`.
    pub fn durable(bytes: &[u8], length: usize) -> Self {
        let mut pages = Pages { length, ..Pages::default() };
        split(0..bytes.len(), PAGE).for_each(|part| pages.write(part.start, &bytes[part]));
        Self { cached: pages.clone(), durable: pages, ..Self::default() }
    }

    pub fn volatile() -> Self {
        Self { is_volatile: true, ..Self::default() }
    }

    /// The number of changes so far, unless all of them are durable.
    pub fn unsynced_changes(&self) -> Option<u64> {
        (!self.unsynced.is_empty()).then_some(self.changes)
    }

    pub fn len(&self) -> usize {
        self.cached.length
    }

    pub fn durable_len(&self) -> usize {
        self.durable.length
    }

    pub fn allocated_bytes(&self) -> usize {
        let reserved: usize = self.reserved.iter().map(Range::len).sum();
        (self.cached.pages.len() * PAGE).max(reserved.next_multiple_of(PAGE))
    }

    /// The length of the longest prefix of `range` that can be written without more disk space.
    pub fn allocated_prefix(&self, range: Range<usize>) -> usize {
        let has_space = |part: &Range<usize>| {
            (part.end <= self.len() && self.cached.pages.contains_key(&(part.start / PAGE)))
                || self.reserved.iter().any(|it| it.start <= part.start && part.end <= it.end)
        };
        split(range, PAGE).take_while(has_space).map(|part| part.len()).sum()
    }

    pub fn read(&mut self, range: Range<usize>) -> Vec<u8> {
        self.collect_stores(range.clone());
        self.cached.read(range)
    }

    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.collect_stores(offset..offset + bytes.len());
        if let Some(mirror) = &self.mirror {
            mirror.write(offset, bytes);
        }
        let first = self.changes;
        for part in split(offset..offset + bytes.len(), PAGE) {
            self.write_page(part.start, bytes[part.start - offset..][..part.len()].to_vec());
        }
        self.last_write = first..self.changes;
    }

    /// Overwrites the existing bytes of a range with zeros.
    pub fn zero(&mut self, range: Range<usize>) {
        self.collect_stores(range.clone());
        let pages = self.cached.pages.range(range.start / PAGE..range.end.div_ceil(PAGE));
        for start in pages.map(|(page, _)| page * PAGE).collect::<Vec<_>>() {
            let part = start.max(range.start)..(start + PAGE).min(range.end).min(self.len());
            self.write(part.start, &vec![0; part.len()]);
        }
    }

    pub fn resize(&mut self, length: usize) {
        if let Some(mirror) = &self.mirror {
            mirror.resize(length);
        }
        if length <= self.len() {
            self.reserved.iter_mut().for_each(|range| range.end = range.end.min(length));
        }
        self.dropped.split_off(&length.div_ceil(PAGE));
        self.cached.resize(length);
        self.record(Change::Resize(length));
    }

    fn write_page(&mut self, offset: usize, bytes: Vec<u8>) {
        self.cached.write(offset, &bytes);
        let start = offset / PAGE * PAGE;
        // The page is dirty again, so all of it will be written.
        let change = match self.dropped.remove(&(offset / PAGE)) {
            true => Change::Write(start, self.cached.read(start..start + PAGE)),
            false => Change::Write(offset, bytes),
        };
        self.record(change);
    }

    fn record(&mut self, change: Change) {
        self.unsynced.extend((!self.is_volatile).then_some((self.changes, change)));
        self.changes += 1;
    }

    /// Returns the real file that mappings share, and creates it under `name` if necessary.
    pub fn mirror(&mut self, name: &str) -> Option<&mut Mirror> {
        if self.mirror.is_none() {
            self.mirror = Some(Mirror::new(name)?);
            self.fill_mirror();
        }
        self.mirror.as_mut()
    }

    fn fill_mirror(&self) {
        if let Some(mirror) = &self.mirror {
            mirror.resize(0);
            self.cached.pages.iter().for_each(|(number, page)| mirror.write(number * PAGE, &page.bytes));
            mirror.resize(self.len());
        }
    }

    /// Notes whether a new mapping may change the file.
    pub fn expect_stores(&mut self, may_change: bool) {
        self.mirror.iter_mut().for_each(|mirror| mirror.is_writable |= may_change);
    }

    pub fn has_writable_mapping(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.is_writable)
    }

    /// Turns the stores through shared mappings into writes, for the pages that overlap `range`.
    fn collect_stores(&mut self, range: Range<usize>) {
        let Some(mirror) = self.mirror.as_ref().filter(|mirror| mirror.is_writable) else { return };
        let end = range.end.min(self.len()).next_multiple_of(PAGE).min(self.len());
        for (offset, bytes) in mirror.extents(range.start / PAGE * PAGE..end) {
            for (start, page) in (offset..).step_by(PAGE).zip(bytes.chunks(PAGE)) {
                if self.cached.read(start..start + PAGE) != page {
                    self.stores = page.iter().fold(self.stores ^ start as u64, |hash, byte| {
                        (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME)
                    });
                    self.write_page(start, page.to_vec());
                }
            }
        }
    }

    /// Detaches the file from the mappings of a process that has ended, unless another host may have some.
    pub fn unmap(&mut self, is_shared: bool) {
        if !self.is_volatile {
            self.collect_stores(EVERYTHING);
            self.mirror.take_if(|_| !is_shared);
        }
    }

    /// Returns the number of changes so far. A sync that begins now covers only these.
    pub fn begin_sync(&mut self, range: Range<usize>) -> u64 {
        self.collect_stores(range);
        self.changes
    }

    /// Makes the first `count` changes durable, except for writes to pages outside of `range`.
    pub fn finish_sync(&mut self, count: u64, range: Range<usize>) {
        let pages = range.start / PAGE..range.end.div_ceil(PAGE);
        for (number, change) in std::mem::take(&mut self.unsynced) {
            match change {
                Change::Write(offset, bytes) if number < count && pages.contains(&(offset / PAGE)) => {
                    self.durable.write(offset, &bytes);
                    self.durable.share(&self.cached, offset / PAGE);
                }
                Change::Resize(length) if number < count => {
                    self.durable.resize(length);
                    for (_, earlier) in &mut self.unsynced {
                        if let Change::Write(offset, bytes) = earlier {
                            bytes.truncate(length.saturating_sub(*offset));
                        }
                    }
                }
                change => self.unsynced.push((number, change)),
            }
        }
    }

    /// Marks the pages of a failed sync as clean, except for those that have been written again since it began.
    pub fn fail_sync(&mut self, count: u64, range: Range<usize>) {
        let page_of =
            |change: &Change| if let Change::Write(offset, _) = change { Some(offset / PAGE) } else { None };
        let later = self.unsynced.iter().filter(|(number, _)| *number >= count);
        let dirty: BTreeSet<usize> = later.filter_map(|(_, change)| page_of(change)).collect();
        let (pages, before) = (range.start / PAGE..range.end.div_ceil(PAGE), self.unsynced.len());
        self.unsynced.retain(|(_, change)| {
            let page = page_of(change).filter(|page| pages.contains(page) && !dirty.contains(page));
            self.dropped.extend(page);
            page.is_none()
        });
        self.failures += u64::from(self.unsynced.len() < before);
    }

    /// Discards the page cache. Returns the difference that this makes, if any.
    pub fn lose_unsynced(&mut self) -> Option<Damage> {
        let before = std::mem::replace(&mut self.cached, self.durable.clone());
        self.fill_mirror();
        let written = self.unsynced.drain(..).filter_map(|(_, change)| match change {
            Change::Write(offset, bytes) => Some(offset..offset + bytes.len()),
            Change::Resize(_) => None,
        });
        let dropped =
            std::mem::take(&mut self.dropped).into_iter().map(|page| page * PAGE..(page + 1) * PAGE);
        let is_lost = |range: &Range<usize>| before.read(range.clone()) != self.cached.read(range.clone());
        let ranges = written.chain(dropped).map(|range| range.start..range.end.min(before.length));
        let lost: Vec<_> = ranges.filter(is_lost).collect();
        // A lost truncation can clear the rest of its page.
        let tail = before.length..before.length.next_multiple_of(PAGE);
        let is_zeros = |range: &Range<usize>| self.cached.read(range.clone()).iter().max() == Some(&0);
        let has_zeros = lost.iter().any(is_zeros) || is_zeros(&tail);
        Damage::new(lost, before.length, self.cached.length, has_zeros)
    }
}

#[cfg(test)]
mod tests {
    use super::super::remains::Unsynced;
    use super::*;
    use crate::kernel::interface::DiskModel;
    use crate::kernel::waiting::Random;

    fn sync(file: &mut Contents) {
        let count = file.begin_sync(EVERYTHING);
        file.finish_sync(count, EVERYTHING);
    }

    /// All states in which a power loss can leave a file with the synced bytes `old`, after `change`.
    fn outcomes(model: DiskModel, sector: usize, old: &[u8], change: impl Fn(&mut Contents)) -> Vec<Vec<u8>> {
        let outcome = |seed| {
            let mut file = Contents::default();
            file.write(0, old);
            sync(&mut file);
            change(&mut file);
            file.durable = Unsynced::new(0, &file, model, sector).after_random_loss(&mut Random(seed));
            file.lose_unsynced();
            file.read(EVERYTHING)
        };
        (0..500).map(outcome).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The first byte of each of two pages, in all outcomes of `change`.
    fn two_pages(change: impl Fn(&mut Contents)) -> Vec<[u8; 2]> {
        let files = outcomes(DiskModel::Linux, 512, &[0; 2 * PAGE], change);
        files.iter().map(|file| [file[0], file[PAGE]]).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn power_loss_keeps_any_subset_of_overwritten_sectors() {
        let seen = outcomes(DiskModel::Linux, 2, b"aaaa", |file| file.write(0, b"bbbb"));
        assert_eq!(seen, [b"aaaa", b"aabb", b"bbaa", b"bbbb"]);
    }

    #[test]
    fn power_loss_keeps_the_writes_to_one_sector_in_order() {
        let seen = outcomes(DiskModel::Linux, 2, b"aa", |file| {
            [1, 0].into_iter().for_each(|at| file.write(at, b"b"))
        });
        assert_eq!(seen, [b"aa", b"ab", b"bb"]);
    }

    #[test]
    fn power_loss_keeps_a_prefix_of_appends_only_in_the_linux_model() {
        let append = |file: &mut Contents| file.write(1, b"bcde");
        assert_eq!(outcomes(DiskModel::Linux, 2, b"a", append), [&b"a"[..], b"ab", b"abcd", b"abcde"]);
        let seen = outcomes(DiskModel::Posix, 2, b"a", append);
        assert!(seen.contains(&b"ab\0\0e".to_vec()) && seen.iter().all(|file| file[0] == b'a'));
        assert!(seen.iter().flatten().any(|byte| !b"\0abcde".contains(byte)), "no garbage");
    }

    #[test]
    fn power_loss_does_not_mix_a_truncated_file_with_its_replacement() {
        let seen = outcomes(DiskModel::Linux, 2, b"aaaa", |file| {
            file.resize(0);
            file.write(0, b"bbb");
        });
        assert_eq!(seen, [&b""[..], b"aaaa", b"bb", b"bbb"]);
    }

    #[test]
    fn sync_covers_only_earlier_writes() {
        let seen = two_pages(|file| {
            file.write(0, &[1]);
            let count = file.begin_sync(EVERYTHING);
            file.write(PAGE, &[1]);
            file.finish_sync(count, EVERYTHING);
        });
        assert_eq!(seen, [[1, 0], [1, 1]]);
    }

    #[test]
    fn sync_of_a_range_leaves_other_pages_unsynced() {
        let seen = two_pages(|file| {
            [0, PAGE].into_iter().for_each(|offset| file.write(offset, &[1]));
            let count = file.begin_sync(PAGE..PAGE + 1);
            file.finish_sync(count, PAGE..PAGE + 1);
        });
        assert_eq!(seen, [[0, 1], [1, 1]]);
    }

    #[test]
    fn failed_sync_leaves_a_page_readable_but_unsaved_until_it_is_written_again() {
        let seen = two_pages(|file| {
            [0, PAGE].into_iter().for_each(|offset| file.write(offset, &[1]));
            let count = file.begin_sync(EVERYTHING);
            file.fail_sync(count, EVERYTHING);
            file.write(2 * PAGE - 1, &[2]);
            sync(file);
            assert_eq!(file.read(0..1), [1]);
        });
        assert_eq!(seen, [[0, 1]]);
    }
}
