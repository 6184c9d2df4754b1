//! What all engines share: a process for each run, the schedule of faults, and scripts.

pub(crate) mod faults;
pub(crate) mod prepared;
#[cfg(feature = "programs")]
mod prepared_cache;
pub(crate) mod request;
pub(crate) mod script;
pub(crate) mod test;
pub(crate) mod workers;
