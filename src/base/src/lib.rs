//! Types that all crates of eraft share: IDs, address lists, error codes, and the mutants for mutation testing.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
#![allow(missing_docs, reason = "the crate is internal")]

pub mod addresses;
pub mod errors;
pub mod limits;
pub mod mutants;
pub mod types;
pub mod untrusted;
