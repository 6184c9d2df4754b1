//! The values that each key has had, and the checks of api.read.
//!
//! A write takes effect when the first replica applies it. A linearizable read must therefore return the state at some moment
//! between its start and its end.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use eraft_base::types::ShardId;
use eraft_client::Page;
use eraft_machine::ctrler::shard_of;
use eraft_sim_pure::diagnosis::{Diagnosis, Key, Mention, Statement, Value};
use eraft_sim_pure::statement;

use super::Moment;

/// The number of pairs of a page that a violation lists.
const SHOWN_PAIRS_MAX: usize = 10;

/// The keys that a read has asked for.
#[derive(Clone, Debug)]
pub struct Range {
    pub prefix: Bytes,
    pub after: Option<Bytes>,
    /// The shard, if the read is limited to one.
    pub shard: Option<ShardId>,
    /// The maximum number of pairs.
    pub limit: usize,
}

impl Range {
    /// Returns the range of all keys that start with `prefix`.
    pub fn of(prefix: Bytes) -> Self {
        Self { prefix, after: None, shard: None, limit: usize::MAX }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "scan of prefix {:?}", self.prefix)?;
        self.after.iter().try_for_each(|after| write!(f, " after {after:?}"))?;
        self.shard.iter().try_for_each(|shard| write!(f, " in shard {shard}"))?;
        if self.limit == usize::MAX { Ok(()) } else { write!(f, " with limit {}", self.limit) }
    }
}

/// `the scan of prefix "a" after "ab"`.
impl Mention for Range {
    fn mention(&self, diagnosis: &mut Diagnosis) -> String {
        let mut text = format!("the scan of prefix {}", Value(Some(&self.prefix)).mention(diagnosis));
        text.extend(
            self.after.as_ref().map(|after| format!(" after {}", Value(Some(after)).mention(diagnosis))),
        );
        text.extend(self.shard.map(|shard| format!(" in shard {}", shard.mention(diagnosis))));
        text.extend((self.limit != usize::MAX).then(|| format!(" with limit {}", self.limit)));
        text
    }
}

/// The keys whose values a read takes from a single moment.
#[derive(Clone, Copy, Debug)]
pub enum Atomic {
    /// All keys of a shard, as in one page of a scan.
    Shard,
    /// Only one key, as in a scan of several pages.
    Key,
}

/// The history of all keys.
pub struct Versions {
    shards: usize,
    keys: BTreeMap<Bytes, Vec<(Moment, Option<Bytes>)>>,
    /// The moment of each write, by its shard and its position in that shard.
    positions: BTreeMap<(ShardId, u64), Moment>,
}

impl Versions {
    pub(super) fn new(shards: usize) -> Self {
        Self { shards, keys: BTreeMap::new(), positions: BTreeMap::new() }
    }

    pub(super) fn record(&mut self, at: (ShardId, u64), now: Moment, key: Bytes, value: Option<Bytes>) {
        self.positions.insert(at, now);
        self.keys.entry(key).or_default().push((now, value));
    }

    /// Returns a moment at which `shard` had the state of `position`.
    pub fn moment_of(&self, shard: ShardId, position: u64) -> Moment {
        self.positions.range((shard, 0)..=(shard, position)).next_back().map_or(0, |(_, moment)| *moment)
    }

    fn of(&self, key: &[u8]) -> &[(Moment, Option<Bytes>)] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of `key` at `moment`.
    pub fn value(&self, key: &[u8], moment: Moment) -> Option<&Bytes> {
        let versions = self.of(key);
        versions[..versions.partition_point(|(written, _)| *written <= moment)].last()?.1.as_ref()
    }

    /// Returns the first moment of `window` at which all keys of `read` had the values that were read.
    fn find(&self, read: &[(&Bytes, Option<&Bytes>)], window: &RangeInclusive<Moment>) -> Option<Moment> {
        let writes = read.iter().flat_map(|(key, _)| self.of(key)).map(|(moment, _)| *moment);
        let moments = writes.filter(|moment| window.contains(moment)).chain([*window.start()]);
        moments.filter(|moment| read.iter().all(|(key, value)| self.value(key, *moment) == *value)).min()
    }

    /// Returns the first moment of `window` at which `key` had `value`.
    pub fn check_value(
        &self,
        key: &Bytes,
        value: Option<&Bytes>,
        window: &RangeInclusive<Moment>,
    ) -> Result<Moment, Statement> {
        self.find(&[(key, value)], window).ok_or_else(|| {
            statement!(
                "returned {actual} for {key}, which the key did not have at any time that the read may \
                 reflect; at the earliest such time it had {expected}",
                actual = Value(value),
                key = Key(key),
                expected = Value(self.value(key, *window.start()))
            )
        })
    }

    /// Checks the `page` that a scan of `range` has returned. A page with `more` makes no claim about keys after its last one.
    pub fn check_scan(
        &self,
        range: &Range,
        page: &Page,
        atomic: Atomic,
        window: &RangeInclusive<Moment>,
    ) -> Result<(), Statement> {
        let (pairs, more) = (&page.pairs, page.more);
        let is_in_range = |key: &Bytes| {
            key.starts_with(&range.prefix)
                && range.after.as_ref().is_none_or(|after| key > after)
                && range.shard.is_none_or(|shard| shard_of(key, self.shards) == shard)
        };
        if let Some([(first, _), (second, _)]) = pairs.windows(2).find(|two| two[0].0 >= two[1].0) {
            return Err(statement!(
                "returned {second} after {first}, but keys must ascend",
                second = Key(second),
                first = Key(first)
            ));
        }
        if let Some((key, _)) = pairs.iter().find(|(key, _)| !is_in_range(key)) {
            return Err(statement!("returned {key}, which is outside the range", key = Key(key)));
        }
        if pairs.len() > range.limit || (more && pairs.is_empty()) {
            return Err(statement!(
                "returned a page of {actual} pairs, with `more` set to {more}",
                actual = pairs.len()
            ));
        }
        let is_covered =
            |key: &&Bytes| is_in_range(key) && (!more || pairs.last().is_some_and(|last| **key <= last.0));
        let mut read: BTreeMap<_, _> = self.keys.keys().filter(is_covered).map(|key| (key, None)).collect();
        read.extend(pairs.iter().map(|(key, value)| (key, Some(value))));
        let mut shards: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for (key, value) in read {
            self.check_value(key, value, window)?;
            shards.entry(shard_of(key, self.shards)).or_default().push((key, value));
        }
        match (atomic, shards.iter().find(|(_, read)| self.find(read, window).is_none())) {
            (Atomic::Shard, Some((shard, read))) => {
                let pair = |(key, value): &(&Bytes, Option<&Bytes>)| {
                    statement!("The page has {value} for {key}.", value = Value(*value), key = Key(key))
                        .to_string()
                };
                let message =
                    statement!("returned values of shard {shard} that never existed at the same time", shard);
                Err(message.evidence(read.iter().take(SHOWN_PAIRS_MAX).map(pair)))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Violates api.read.
    #[test]
    fn check_scan_rejects_wrong_pages() {
        let mut versions = Versions::new(1);
        for (moment, key, value) in
            [(1, "a", "1"), (2, "ab", ""), (3, "b", "1"), (5, "a", "2"), (6, "ab", "2")]
        {
            versions.record((ShardId(0), moment), moment, key.into(), Some(value.into()));
        }
        let range = Range { prefix: "a".into(), after: None, shard: None, limit: 3 };
        let check = |pairs: &[(&'static str, &'static str)], more, atomic, window| {
            let pairs: Vec<_> = pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
            versions.check_scan(&range, &Page { pairs, more }, atomic, &window).is_ok()
        };
        assert!(check(&[("a", "1"), ("ab", "")], false, Atomic::Shard, 4..=7));
        assert!(!check(&[("a", "1"), ("ab", "")], false, Atomic::Shard, 5..=7), "a stale value");
        assert!(!check(&[("ab", ""), ("a", "1")], false, Atomic::Shard, 4..=7), "the wrong order");
        assert!(!check(&[("a", "1"), ("ab", ""), ("b", "1")], false, Atomic::Shard, 4..=7), "another prefix");
        assert!(check(&[("a", "1")], true, Atomic::Shard, 4..=7));
        assert!(!check(&[("a", "1")], false, Atomic::Shard, 4..=7), "an empty value is not a missing key");
        assert!(!check(&[], true, Atomic::Shard, 4..=7), "no progress");
        assert!(check(&[("a", "1"), ("ab", "2")], false, Atomic::Key, 4..=7));
        assert!(!check(&[("a", "1"), ("ab", "2")], false, Atomic::Shard, 4..=7), "not a snapshot");
    }
}
