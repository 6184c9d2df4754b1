//! Types that all crates of eraft share: IDs, address lists, error codes, and the mutants for mutation testing.

pub mod addresses;
pub mod errors;
#[doc(hidden)] // shared with the simulator
pub mod limits;
pub mod mutants;
pub mod types;
#[doc(hidden)] // shared with the simulator and the torture tool
pub mod untrusted;
