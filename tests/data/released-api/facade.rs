//! The library that scripts/released-api-test breaks. Like `eraft`, it re-exports the items of another crate.

pub use parts::{catalogue, store};

#[doc(hidden)]
pub use old_names::*;

mod old_names {
    pub use parts::store as storage;
    pub use parts::store::Options as Settings;
}

#[cfg(madsim)]
pub fn simulate(_seed: u64) {}

#[cfg(not(madsim))]
pub fn serve(_port: u16) {}

#[cfg(feature = "mutants")]
pub fn mutate(_id: &str) {}
