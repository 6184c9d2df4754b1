//! Writes one shard to a backup, either in full or as the difference from earlier backups.
//!
//! For each key range, the node either sends the pairs or reports that the range is unchanged. An incremental backup
//! writes nothing for an unchanged range, and a full backup copies the range from the local data.

use std::iter::Peekable;

use bytes::Bytes;

use super::before::{Before, Pairs};
use super::writer::Writer;
use crate::error::Error;
use eraft_machine::Content;

/// The reason why a save attempt failed.
#[derive(Debug)]
pub(super) enum Trouble {
    /// The stream from the cluster failed. The missing shards can be requested again.
    Lost(String),
    /// The local data that the cluster is compared against is corrupt.
    Base(Error),
    /// A snapshot has other transactions than the snapshots before it. The save has to start again.
    Split,
    /// The stream of an unsharded cluster, or of a cluster with transactions, failed partway.
    /// The save can resume from the data that is already on disk.
    Halfway(String),
    /// Any other error.
    Here(Error),
}

impl From<Error> for Trouble {
    fn from(failure: Error) -> Self {
        Self::Here(failure)
    }
}

/// Merges the incoming pairs of a shard with its previous pairs in key order, without holding either set in memory.
pub(super) struct Difference<'a> {
    writer: &'a mut Writer,
    before: Option<Peekable<Pairs>>,
    /// Whether only differences from the previous state are written.
    is_increment: bool,
    /// The digest of the pairs processed so far.
    pub content: Content,
    last: Option<Bytes>,
}

impl<'a> Difference<'a> {
    /// Starts the part for `shard`.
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

    /// Carries over the previous pairs with keys greater than `after` (if given) and up to `up_to`. Earlier keys of the
    /// previous state that have not been seen are treated as deleted.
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
            return Err(Trouble::Lost("the node sent keys out of order".to_owned()));
        }
        self.last = Some(key.clone());
        self.content = self.content.with(key, value);
        Ok(())
    }

    /// Completes the part. `index` is the last log entry of `group` that the data reflects.
    pub(super) fn end(mut self, group: Option<u64>, index: u64) -> Result<(), Trouble> {
        self.leave_while(|_| true)?;
        Ok(self.writer.end(group, index, self.content)?)
    }

    /// Skips keys of the previous state while `gone` is true for them. An incremental backup records them as deleted.
    fn leave_while(&mut self, gone: impl Fn(&Bytes) -> bool) -> Result<(), Trouble> {
        while let Some((key, _)) = self.next_before(&gone)? {
            if self.is_increment {
                self.writer.add(key, None)?;
            }
        }
        Ok(())
    }

    /// Consumes the next pair of the previous state if `wanted` is true for its key.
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
            let before: Pairs = Box::new(["a", "b", "c", "d"].map(pair).into_iter().map(Ok::<_, Error>));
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
