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

use super::Moment;

/// The keys that a read has asked for.
#[derive(Clone, Debug)]
#[doc(hidden)]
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
    #[doc(hidden)]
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

/// The keys whose values a read takes from a single moment.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum Atomic {
    /// All keys of a shard, as in one page of a scan.
    Shard,
    /// Only one key, as in a scan of several pages.
    Key,
}

/// The history of all keys.
#[doc(hidden)]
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
    #[doc(hidden)]
    pub fn moment_of(&self, shard: ShardId, position: u64) -> Moment {
        self.positions.range((shard, 0)..=(shard, position)).next_back().map_or(0, |(_, moment)| *moment)
    }

    fn of(&self, key: &[u8]) -> &[(Moment, Option<Bytes>)] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of `key` at `moment`.
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn check_value(
        &self,
        key: &Bytes,
        value: Option<&Bytes>,
        window: &RangeInclusive<Moment>,
    ) -> Result<Moment, String> {
        self.find(&[(key, value)], window).ok_or_else(|| {
            let shown =
                |value: Option<&Bytes>| value.map_or("missing".to_owned(), |value| format!("{value:?}"));
            let (value, due) = (shown(value), shown(self.value(key, *window.start())));
            format!(
                "found {key:?} {value}, which it was at no permitted time; it was {due} at the earliest one"
            )
        })
    }

    /// Checks the `page` that a scan of `range` has returned. A page with `more` makes no claim about keys after its last one.
    #[doc(hidden)]
    pub fn check_scan(
        &self,
        range: &Range,
        page: &Page,
        atomic: Atomic,
        window: &RangeInclusive<Moment>,
    ) -> Result<(), String> {
        let (pairs, more) = (&page.pairs, page.more);
        let is_in_range = |key: &Bytes| {
            key.starts_with(&range.prefix)
                && range.after.as_ref().is_none_or(|after| key > after)
                && range.shard.is_none_or(|shard| shard_of(key, self.shards) == shard)
        };
        if let Some([(first, _), (second, _)]) = pairs.windows(2).find(|two| two[0].0 >= two[1].0) {
            return Err(format!("returned {second:?} after {first:?}"));
        }
        if let Some((key, _)) = pairs.iter().find(|(key, _)| !is_in_range(key)) {
            return Err(format!("returned {key:?}, which is outside the range"));
        }
        if pairs.len() > range.limit || (more && pairs.is_empty()) {
            return Err(format!("returned {} pairs, with `more` set to {more}", pairs.len()));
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
            (Atomic::Shard, Some((shard, _))) => Err(format!(
                "returned values of shard {shard} that did not exist at the same time: {pairs:?}"
            )),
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
