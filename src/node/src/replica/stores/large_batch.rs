//! Does the work that grows with the size of a batch outside the replica's event loop, which must keep sending heartbeats.

use std::cell::RefCell;

use super::read_cache::{Layer, LayerKey};
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError};
use eraft_machine::{ContentDelta, split_deltas};

#[cfg(not(madsim))]
pub(crate) use eraft_env::system::in_background;

/// Copying or freeing a layer with this many keys takes about ten milliseconds.
pub(super) const LARGE_LAYER_KEYS: usize = 100_000;

const READ_AHEAD: PageLimit = PageLimit { pairs_max: 64, bytes_max: 16 << 10 };

/// Computation takes no simulated time.
#[cfg(madsim)]
pub(crate) fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> eraft_env::BoxFuture<T> {
    Box::pin(std::future::ready(work()))
}

/// A batch in the form in which the state can take it over without visiting its keys.
pub(crate) struct LargeBatch {
    pub(super) layer: Layer,
    pub(super) bytes: usize,
    pub(super) delta: ContentDelta,
    /// The part of `delta` that concerns the machine's own records.
    pub(super) own_delta: ContentDelta,
}

impl LargeBatch {
    /// `view` is the state before `batch`.
    pub fn new(view: &dyn View, batch: &Batch, is_own: fn(&[u8]) -> bool) -> Result<Self, ViewError> {
        let view = ReadAhead { view, window: RefCell::default() };
        let (delta, own_delta) = split_deltas(&view, batch, is_own)?;
        let writes = batch.writes.iter();
        Ok(Self {
            bytes: writes.clone().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum(),
            layer: writes.map(|(key, value)| (LayerKey::from_slice(key), value.clone())).collect(),
            delta,
            own_delta,
        })
    }
}

/// Serves ascending reads of single keys from pages. A copy of the state has no block cache, so each would otherwise read a block.
struct ReadAhead<'a> {
    view: &'a dyn View,
    window: RefCell<Option<Window>>,
}

/// The first pairs from `start` on.
struct Window {
    start: Vec<u8>,
    pairs: Vec<Pair>,
}

impl Window {
    fn covers(&self, key: &[u8]) -> bool {
        // An empty page means that there is no later key at all.
        key >= &self.start[..] && self.pairs.last().is_none_or(|(last, _)| key <= &last[..])
    }
}

impl View for ReadAhead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        let window = match self.window.take().filter(|window| window.covers(key)) {
            Some(window) => window,
            None => {
                let rest = KeyRange { start: key.to_vec(), end: None };
                Window { pairs: self.view.page(&rest, READ_AHEAD)?, start: rest.start }
            }
        };
        let place = window.pairs.binary_search_by(|(other, _)| other[..].cmp(key));
        let value = place.ok().map(|place| window.pairs[place].1.clone());
        self.window.replace(Some(window));
        Ok(value)
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        self.view.page(range, limit)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn large_batch_changes_the_checksum_like_a_small_one() {
        let stored: BTreeMap<_, _> = (10..200).step_by(2).map(|key| (vec![key], vec![key])).collect();
        let mut batch =
            Batch { writes: (0..=255).map(|key| (vec![key], (key % 3 == 0).then(Vec::new))).collect() };
        batch.put([12], [7]);
        let is_own = |key: &[u8]| key[0] > 150;
        let large = LargeBatch::new(&stored, &batch, is_own).unwrap();
        assert_eq!((large.delta, large.own_delta), split_deltas(&stored, &batch, is_own).unwrap());
        assert_eq!(large.layer[&[12][..]], Some(vec![7]));
    }
}
