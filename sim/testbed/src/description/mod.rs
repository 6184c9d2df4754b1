//! What a test is: its nodes, settings, workload and commands, as plain data. Nothing here runs anything.

pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod nodes;
pub mod oracles;
#[cfg(feature = "programs")]
pub(crate) mod programs;
pub(crate) mod sim;
#[cfg(feature = "programs")]
pub(crate) mod test_file;
mod transactions;
#[cfg(feature = "programs")]
pub(crate) mod values;
pub(crate) mod workload;
pub mod workloads;
