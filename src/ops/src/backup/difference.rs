//! Writes one shard to a backup, either in full or as the difference from earlier backups.
//!
//! For each key range, the node either sends the pairs or reports that the range is unchanged. An incremental backup
//! writes nothing for an unchanged range, and a full backup copies the range from the local data.

use std::iter::Peekable;

use bytes::Bytes;

use super::before::{Before, Pairs};
use super::writer::Writer;
use crate::error::Error;
use eraft_machine::StateDigest;
use eraft_proto::backup::Pair;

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
    pub content: StateDigest,
    last: Option<Bytes>,
}

impl<'a> Difference<'a> {
    /// Starts the part for `shard`.
    pub(super) fn begin(writer: &'a mut Writer, shard: u64, before: &Before<'_>) -> Self {
        writer.begin(shard);
        let (is_increment, before) = (before.is_base(), before.pairs(shard).map(Iterator::peekable));
        Self { writer, before, is_increment, content: StateDigest::default(), last: None }
    }

    pub(super) fn add(&mut self, pair: Pair) -> Result<(), Trouble> {
        self.take(&pair)?;
        self.leave_while(|old| *old < pair.key)?;
        let before = self.next_before(|old| *old == pair.key)?;
        if !self.is_increment || before.is_none_or(|old| old != pair) {
            self.writer.add(pair)?;
        }
        Ok(())
    }

    /// Carries over the previous pairs with keys greater than `after` (if given) and up to `up_to`. Earlier keys of the
    /// previous state that have not been seen are treated as deleted.
    pub(super) fn same(&mut self, after: Option<&Bytes>, up_to: &Bytes) -> Result<(), Trouble> {
        if let Some(after) = after {
            self.leave_while(|old| old <= after)?;
        }
        while let Some(pair) = self.next_before(|old| old <= up_to)? {
            self.take(&pair)?;
            if !self.is_increment {
                self.writer.add(pair)?;
            }
        }
        Ok(())
    }

    fn take(&mut self, pair: &Pair) -> Result<(), Trouble> {
        if self.last.as_ref().is_some_and(|last| *last >= pair.key) {
            return Err(Trouble::Lost("the node sent keys out of order".to_owned()));
        }
        self.last = Some(pair.key.clone());
        self.content = self.content.with_saved(pair);
        Ok(())
    }

    /// Completes the part. `index` is the last log entry of `group` that the data reflects, and `clocks` are the
    /// lease clock and the wall clock at that time.
    pub(super) fn end(mut self, group: Option<u64>, index: u64, clocks: (u64, u64)) -> Result<(), Trouble> {
        self.leave_while(|_| true)?;
        Ok(self.writer.end(group, index, clocks, self.content)?)
    }

    /// Skips keys of the previous state while `gone` is true for them. An incremental backup records them as deleted.
    fn leave_while(&mut self, gone: impl Fn(&Bytes) -> bool) -> Result<(), Trouble> {
        while let Some(Pair { key, .. }) = self.next_before(&gone)? {
            if self.is_increment {
                self.writer.add(Pair { key, ..Pair::default() })?;
            }
        }
        Ok(())
    }

    /// Consumes the next pair of the previous state if `wanted` is true for its key.
    fn next_before(&mut self, wanted: impl Fn(&Bytes) -> bool) -> Result<Option<Pair>, Trouble> {
        let Some(before) = &mut self.before else { return Ok(None) };
        let next = before.next_if(|pair| pair.as_ref().map_or(true, |pair| wanted(&pair.key)));
        next.transpose().map_err(Trouble::Base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_were_deleted_at_the_end_of_a_range_do_not_count_with_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let pair = |key: &'static str| Pair { key: key.into(), value: Some("value".into()), deadline_ms: 0 };
        for is_increment in [false, true] {
            let mut writer = Writer::create(&directory.path().join("new.eraft")).unwrap();
            writer.begin(0);
            let before: Pairs = Box::new(["a", "b", "c", "d"].map(pair).into_iter().map(Ok::<_, Error>));
            let (before, content) = (Some(before.peekable()), StateDigest::default());
            let mut part = Difference { writer: &mut writer, before, is_increment, content, last: None };
            // The ranges end at b and d, and b was deleted.
            part.add(pair("a")).unwrap();
            part.same(Some(&pair("b").key), &pair("d").key).unwrap();
            let left = ["a", "c", "d"].map(pair);
            let sum = left.iter().fold(StateDigest::default(), StateDigest::with_saved);
            assert_eq!(part.content, sum);
        }
    }
}
