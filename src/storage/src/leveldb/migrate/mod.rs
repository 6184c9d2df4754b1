//! Everything that the engine does for the stores of earlier releases, and to keep those releases from misreading newer stores.
//!
//! - `split_keys`: repairs stores in which a deleted key could return.
//! - `markers`: the empty files that tell which releases have written a store.

pub(super) mod markers;
pub(super) mod split_keys;
