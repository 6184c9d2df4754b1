//! The log and the state on disk.

pub(crate) mod log_store;
pub(crate) mod pointer;
pub(crate) mod read_cache;
pub(crate) mod state;
pub(crate) mod sum;
