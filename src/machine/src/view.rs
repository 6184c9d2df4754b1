//! The interface between a state machine and its storage: ordered reads and atomic write batches.
//!
//! A state machine is a pure function, `apply(&dyn View, entry) -> (Batch, Reply)`. It holds no data itself,
//! so its state is not bounded by memory. The view is a `BTreeMap` in tests, and an overlay on a store in a
//! replica.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;

use eraft_base::limits::Limit;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The bounds of a key range, in the form that `BTreeMap::range` takes.
pub type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Identifies `key` in a log line without revealing it, by the start of its SHA-256 hash.
pub fn redacted(key: &[u8]) -> String {
    format!("sha256:{}", &crate::etag::ETag::of(key).to_string()[..16])
}

/// A half-open key range, from `start` (inclusive) to `end` (exclusive; `None` is unbounded).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// First key of the range.
    pub start: Vec<u8>,
    /// First key after the range.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Every key.
    pub fn all() -> Self {
        Self { start: Vec::new(), end: None }
    }

    /// The range of all keys that start with `prefix`. Its upper bound is exact, so scanning or clearing the
    /// range never touches neighboring keys.
    pub fn prefix(prefix: &[u8]) -> Self {
        let end = prefix.iter().rposition(|b| *b != u8::MAX).map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end
        });
        Self { start: prefix.to_vec(), end }
    }

    /// The part of this range that comes strictly after `key`.
    pub fn after(&self, key: &[u8]) -> Self {
        let mut start = key.to_vec();
        start.push(0);
        Self { start: start.max(self.start.clone()), end: self.end.clone() }
    }

    /// The bounds for a `BTreeMap`; `None` if the range is empty.
    pub fn bounds(&self) -> Option<KeyBounds<'_>> {
        match &self.end {
            Some(end) if *end <= self.start => None,
            Some(end) => Some((Bound::Included(&self.start), Bound::Excluded(end))),
            None => Some((Bound::Included(&self.start), Bound::Unbounded)),
        }
    }
}

/// The size limit for one page of a range scan. The first pair is returned regardless of its size, so a scan
/// always makes progress.
#[derive(Clone, Copy, Debug)]
pub struct PageLimit {
    /// At most this many pairs.
    pub pairs_max: usize,
    /// Stop after the pair that reaches this many bytes of keys and values.
    pub bytes_max: usize,
}

impl PageLimit {
    /// Whether another pair fits into a page that already holds `pairs` pairs and `bytes` bytes.
    pub fn has_room(&self, pairs: usize, bytes: usize) -> bool {
        pairs < self.pairs_max && (pairs == 0 || bytes < self.bytes_max)
    }
}

/// Lets a simulation shrink a [`PageLimit`]. This trait is not part of the stable API.
pub trait PageLimitExt {
    /// Returns this limit, with fewer pairs if a simulation has lowered `limit`.
    fn lowered(self, limit: Limit) -> Self;
}

impl PageLimitExt for PageLimit {
    fn lowered(self, limit: Limit) -> Self {
        Self { pairs_max: limit.of(self.pairs_max), ..self }
    }
}

/// A storage read failed, for example because of a corrupt block or an I/O error. Such reads are never
/// retried silently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ViewError(pub String);

/// Ordered read access to keys.
pub trait View {
    /// Returns the value of `key`. A missing key is distinct from an empty value.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError>;

    /// Like [`View::get`], but borrows the value if the view has it in memory.
    fn peek(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ViewError> {
        Ok(self.get(key)?.map(Cow::Owned))
    }

    /// Returns the first pairs of `range` in key order, up to `limit`. An empty page means that the range is
    /// exhausted. To get the next page, call [`KeyRange::after`] with the last key.
    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError>;

    /// Passes all pairs of `range` to `visit`, in no particular order. Some views do that without copying them.
    fn visit_unordered(&self, range: &KeyRange, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        const PAGE: PageLimit = PageLimit { pairs_max: 512, bytes_max: 256 << 10 };
        let mut rest = range.clone();
        loop {
            let page = self.page(&rest, PAGE)?;
            page.iter().for_each(|(key, value)| visit(key, value));
            let Some((last, _)) = page.last() else { return Ok(()) };
            rest = rest.after(last);
        }
    }
}

/// Takes a key and its value.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) + 'a;

impl View for BTreeMap<Vec<u8>, Vec<u8>> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        if let Some(bounds) = range.bounds() {
            for (key, value) in BTreeMap::range::<[u8], _>(self, bounds) {
                if !limit.has_room(page.len(), bytes) {
                    break;
                }
                bytes += key.len() + value.len();
                page.push((key.clone(), value.clone()));
            }
        }
        Ok(page)
    }
}

/// A view of the keys under a prefix, with the prefix stripped.
#[derive(Clone)]
pub struct Within<'a> {
    view: &'a dyn View,
    prefix: &'a [u8],
}

impl<'a> Within<'a> {
    /// The pairs of `view` whose keys start with `prefix`.
    pub fn new(view: &'a dyn View, prefix: &'a [u8]) -> Self {
        Self { view, prefix }
    }
}

impl View for Within<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.view.get(&[self.prefix, key].concat())
    }

    fn peek(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ViewError> {
        self.view.peek(&[self.prefix, key].concat())
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        let end = match &range.end {
            Some(end) => Some([self.prefix, end].concat()),
            None => KeyRange::prefix(self.prefix).end,
        };
        let range = KeyRange { start: [self.prefix, &range.start].concat(), end };
        let mut page = self.view.page(&range, limit)?;
        for (key, _) in &mut page {
            key.drain(..self.prefix.len());
        }
        Ok(page)
    }
}

/// An atomic batch of writes. The last write to a key wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The writes in their order; `None` deletes the key.
    pub writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.writes.push((key.into(), Some(value.into())));
    }

    /// Deletes `key`, if it exists.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.writes.push((key.into(), None));
    }

    /// Appends the writes of `inner` with `prefix` prepended to their keys. This is the inverse of
    /// [`Within`].
    pub fn extend_within(&mut self, prefix: &[u8], inner: Batch) {
        self.writes.extend(inner.writes.into_iter().map(|(key, value)| ([prefix, &key].concat(), value)));
    }

    /// True if nothing would be written.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The total size of the keys and values in bytes, used to enforce limits.
    pub fn bytes(&self) -> usize {
        self.writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum()
    }
}

/// Returns the first pairs of `range` up to `limit`, and whether the end of the range was reached. The result
/// does not depend on how the view splits the range into pages.
pub fn collect(
    view: &dyn View,
    mut range: KeyRange,
    limit: PageLimit,
) -> Result<(Vec<Pair>, bool), ViewError> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    while limit.has_room(pairs.len(), bytes) {
        let left = PageLimit {
            pairs_max: limit.pairs_max - pairs.len(),
            bytes_max: limit.bytes_max.saturating_sub(bytes),
        };
        let page = view.page(&range, left.lowered(Limit::StoragePage))?;
        let Some((last, _)) = page.last() else { return Ok((pairs, true)) };
        range = range.after(last);
        for (key, value) in page {
            if limit.has_room(pairs.len(), bytes) {
                bytes += key.len() + value.len();
                pairs.push((key, value));
            }
        }
    }
    Ok((pairs, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_collected_is_bounded_and_all_is_only_said_of_all() {
        let view: BTreeMap<Vec<u8>, Vec<u8>> =
            ["a", "b", "c"].iter().map(|key| (key.as_bytes().to_vec(), b"value".to_vec())).collect();
        let limit = |pairs_max, bytes_max| PageLimit { pairs_max, bytes_max };
        let of = |limit| {
            let (pairs, all) = collect(&view, KeyRange::all(), limit).unwrap();
            (pairs.len(), all)
        };
        assert_eq!(of(limit(2, 1000)), (2, false));
        assert_eq!(of(limit(3, 1000)), (3, false), "whether there is more was not looked at");
        assert_eq!(of(limit(4, 1000)), (3, true));
        assert_eq!(of(limit(4, 7)), (2, false), "the pair that reaches the bound is the last");
        assert_eq!(of(limit(4, 1)), (1, false), "one pair always goes");
    }
}
