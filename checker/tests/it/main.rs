//! The integration tests of the checker, in one binary so that they are compiled and linked once.
//!
//! `tests/memory.rs` is a separate binary, because its global allocator counts the allocations of all threads.

// The browser tests of other crates include this file too.
#[path = "../common/browser.rs"]
mod browser;
mod common;
#[path = "../common/missing.rs"]
mod missing;

mod calls;
mod calls_random;
mod cli;
mod controllers;
mod crosscheck;
mod determinism;
mod edn;
mod excuses;
mod expiry;
mod failed_operations;
mod fast_paths;
mod formats;
mod header;
mod hints;
mod jepsen_variants;
mod large;
mod metamorphic;
mod minimize;
mod models;
mod nondeterministic;
mod online;
mod order_by_time;
mod reasons;
mod timeline;
mod timeouts;
mod transactions;
mod undecided;
mod verdicts;
