//! Writes one shard to a backup: all of it, or what differs from the backups before.
//!
//! The node sends pairs, or says of a range that it is as it was before. Then an increment has nothing to write, and a
//! full backup takes the range from what there was before.

use std::iter::Peekable;

use bytes::Bytes;

use super::super::failure::Failure;
use super::before::{Before, Pairs};
use super::writer::Writer;
use crate::machine::Content;

/// Why a save cannot go on.
#[derive(Debug)]
pub(super) enum Trouble {
    /// The stream from the cluster broke. What is missing may be asked for again.
    Lost(String),
    /// An earlier backup, with which the state is compared, is damaged.
    Base(Failure),
    /// The stream broke in the middle of the only part. What has come is on the disk, and the save can go on from there.
    Halfway(String),
    /// Anything else.
    Here(Failure),
}

impl From<Failure> for Trouble {
    fn from(failure: Failure) -> Self {
        Self::Here(failure)
    }
}

/// Takes the pairs of a shard in order, next to those that the shard had before. Neither is in memory as a whole.
pub(super) struct Difference<'a> {
    writer: &'a mut Writer,
    before: Option<Peekable<Pairs>>,
    /// Only what differs from the state before is written.
    is_increment: bool,
    /// The sum of what was taken.
    pub content: Content,
    last: Option<Bytes>,
}

impl<'a> Difference<'a> {
    /// Begins the part of `shard`.
    pub(super) fn begin(writer: &'a mut Writer, shard: u64, before: &Before<'_>) -> Self {
        writer.begin(shard);
        let (is_increment, before) = (before.is_base(), before.pairs(shard).map(Iterator::peekable));
        Self { writer, before, is_increment, content: Content::default(), last: None }
    }

    pub(super) fn add(&mut self, key: Bytes, value: Bytes) -> Result<(), Trouble> {
        self.take(&key, &value)?;
        self.leave_while(|old| *old < key)?;
        let before = self.next_before(|old| *old == key)?;
        if !self.is_increment || before.is_none_or(|(_, old)| old != value) {
            self.writer.add(key, Some(value))?;
        }
        Ok(())
    }

    /// Takes the pairs after the key `after` (or from the first one) up to the key `up_to` unchanged from the state before.
    /// Earlier keys of that state that were not taken yet count as deleted.
    pub(super) fn same(&mut self, after: Option<&Bytes>, up_to: &Bytes) -> Result<(), Trouble> {
        if let Some(after) = after {
            self.leave_while(|old| old <= after)?;
        }
        while let Some((key, value)) = self.next_before(|old| old <= up_to)? {
            self.take(&key, &value)?;
            if !self.is_increment {
                self.writer.add(key, Some(value))?;
            }
        }
        Ok(())
    }

    fn take(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Trouble> {
        if self.last.as_ref().is_some_and(|last| last >= key) {
            return Err(Trouble::Lost("keys came out of order".to_owned()));
        }
        self.last = Some(key.clone());
        self.content = self.content.with(key, value);
        Ok(())
    }

    /// Completes the part. `index` is the last entry of the log of `group` that it reflects.
    pub(super) fn end(mut self, group: Option<u64>, index: u64) -> Result<(), Trouble> {
        self.leave_while(|_| true)?;
        Ok(self.writer.end(group, index, self.content)?)
    }

    /// Passes over the keys that come next in the state before, while they are `gone`. An increment says that they were
    /// deleted.
    fn leave_while(&mut self, gone: impl Fn(&Bytes) -> bool) -> Result<(), Trouble> {
        while let Some((key, _)) = self.next_before(&gone)? {
            if self.is_increment {
                self.writer.add(key, None)?;
            }
        }
        Ok(())
    }

    /// Takes the next pair of the state before, if its key is `wanted`.
    fn next_before(&mut self, wanted: impl Fn(&Bytes) -> bool) -> Result<Option<(Bytes, Bytes)>, Trouble> {
        let Some(before) = &mut self.before else { return Ok(None) };
        let next = before.next_if(|pair| pair.as_ref().map_or(true, |(key, _)| wanted(key)));
        next.transpose().map_err(Trouble::Base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_were_deleted_at_the_end_of_a_range_do_not_count_with_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let pair = |key: &'static str| (Bytes::from_static(key.as_bytes()), Bytes::from_static(b"value"));
        for is_increment in [false, true] {
            let mut writer = Writer::create(&directory.path().join("new.eraft")).unwrap();
            writer.begin(0);
            let before: Pairs = Box::new(["a", "b", "c", "d"].map(pair).into_iter().map(Ok::<_, Failure>));
            let (before, content) = (Some(before.peekable()), Content::default());
            let mut part = Difference { writer: &mut writer, before, is_increment, content, last: None };
            // The ranges end at b and d, and b was deleted.
            let (key, value) = pair("a");
            part.add(key, value).unwrap();
            part.same(Some(&pair("b").0), &pair("d").0).unwrap();
            let left = ["a", "c", "d"].map(pair);
            let sum = left.iter().fold(Content::default(), |sum, (key, value)| sum.with(key, value));
            assert_eq!(part.content, sum);
        }
    }
}
