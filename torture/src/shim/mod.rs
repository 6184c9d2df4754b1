//! Disk and clock fault injection for real processes, using the `LD_PRELOAD` library of [`eraft_shim`] (the *shim*).
//!
//! The shim is compiled on demand, so a machine without a C compiler lacks only these faults.

mod control;
mod power;

use std::path::{Path, PathBuf};

pub use control::{Control, Count, Order, stores_bits};
pub use power::lose_power;

/// Compiles the shim in `folder` and returns its path, or the reason it could not be built.
pub fn build(folder: &Path) -> Result<PathBuf, String> {
    eraft_shim::build(folder).map_err(|error| error.to_string())
}
