//! What all engines share: a process for each run, the schedule of faults, and scripts.

pub(crate) mod faults;
pub(crate) mod prepared;
pub(crate) mod request;
pub(crate) mod script;
pub(crate) mod test;
pub(crate) mod workers;
