//! Tests of the library and of the source tree that need no cluster of processes. They share a binary, because each one
//! costs a link of the whole product.
#![cfg(not(madsim))]

#[path = "../common/mod.rs"]
mod common;
mod ctrler;
mod examples;
#[path = "../../checker/tests/common/missing.rs"]
mod missing;
mod ops;
mod storage_crash;
mod storage_failure;
mod storage_process;
mod tidy;
mod unsimulated;
