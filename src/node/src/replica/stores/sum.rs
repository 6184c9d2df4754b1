//! Computes the checksum of a whole state in the background.

use eraft_base::limits::Limit;
use eraft_env::timers::Clock;
use eraft_machine::view::{KeyRange, PageLimit, PageLimitExt as _, View, ViewError};
use eraft_machine::{DRIVER_PREFIX, StateDigest};

/// The command of the entry at which replicas are compared. No state machine can decode it, so every version rejects it
/// without changing the state.
pub(crate) const MARK: &[u8] = b"\0eraft: compare the replicas here";

/// The size of the pages in which a state is read. Reading one holds up a thread.
const PAGE: PageLimit = PageLimit { pairs_max: 1024, bytes_max: 256 << 10 };

/// Reading takes one part in this many of the time, so that the disk and the processor are free for the rest.
const TIME_PARTS: u32 = 4;

/// Reads all pairs of `state` and returns their checksum.
pub(crate) async fn sum_of(state: &(dyn View + Sync), clock: &Clock) -> Result<StateDigest, ViewError> {
    let mut content = StateDigest::default();
    let mut range = KeyRange { start: vec![DRIVER_PREFIX + 1], end: None };
    loop {
        let begun = clock.now();
        let page = state.page(&range, PAGE.lowered(Limit::StoragePage))?;
        let Some((last, _)) = page.last() else { return Ok(content) };
        range = range.after(last);
        content = page.iter().fold(content, |content, (key, value)| content.with(key, value));
        clock.sleep(clock.now().since(begun) * (TIME_PARTS - 1)).await;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::replica::StateCopy;
    use crate::replica::stores::read_cache::LayerKey;
    use eraft_raft::Position;

    #[tokio::test]
    async fn what_is_not_on_the_disk_yet_counts_and_hides_what_is_below_it() {
        let pairs = |pairs: &[(&str, &str)]| -> BTreeMap<Vec<u8>, Vec<u8>> {
            pairs.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
        };
        let below = pairs(&[("\0applied", "record"), ("a", "old"), ("b", "gone"), ("c", "kept")]);
        let over = [("a", Some("new")), ("b", None), ("d", Some("more")), ("e", None)];
        let over = over.map(|(key, value)| {
            (LayerKey::from_slice(key.as_bytes()), value.map(|value| value.as_bytes().to_vec()))
        });
        let copy = StateCopy {
            at: Position::default(),
            recorded: StateDigest::default(),
            store: Arc::new(below),
            flushing: Arc::default(),
            recent: over.into(),
        };
        let whole = pairs(&[("a", "new"), ("c", "kept"), ("d", "more")]);
        let expected =
            whole.iter().fold(StateDigest::default(), |content, (key, value)| content.with(key, value));
        assert_eq!(sum_of(&copy, &Clock::default()).await, Ok(expected));
    }
}
