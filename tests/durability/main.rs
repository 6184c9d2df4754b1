//! Checks that acknowledged data is durable. The tests run the built binary on real files, kill it, cut its power, and
//! make its disk fail a sync.
//!
//! - [`kill`]: `kill -9` of all nodes under load, again and again.
//! - [`failover`]: a killed leader is replaced without an election timeout.
//! - [`acknowledged`]: no acknowledgement before the sync of what it acknowledges.
//! - [`power`]: everything that no sync covered is lost.
//! - [`failure`]: a failed sync ends the node.
//! - [`damage`]: a damaged log is refused, a torn one is not.
//! - [`members`]: a group gets other members while it serves.
//! - [`upgrade`]: the data of every release opens, and its nodes restart while they serve.
//! - [`stream`]: a follower gets a large state back in bounded memory, and goes on where it was interrupted.
//!
//! A C shim that is preloaded into the nodes records their calls on files ([`shim`]). Pure functions check the records
//! ([`disk`], [`cover`], [`ledger`]), and have tests of their own with made-up records.
//!
//! `DURABILITY_SEED` and `DURABILITY_ROUNDS` change the seed and the number of rounds of each test.
#![cfg(all(not(madsim), target_os = "linux"))]

mod acknowledged;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod cover;
mod damage;
mod disk;
mod failover;
mod failure;
mod kill;
mod ledger;
mod members;
mod power;
mod records;
mod shim;
mod stream;
mod upgrade;
mod workload;

use std::future::Future;

use parking_lot::Mutex;

use eraft_env::random::Draws;

/// The seed of delays and cuts, unless the environment sets another one.
const SEED: u64 = 20;

/// Held by the running test: one cluster at a time is slow enough on a small machine.
static ONE: Mutex<()> = Mutex::new(());

/// Runs a test that starts processes. This thread starts them, and they end with it.
fn alone<T>(test: impl Future<Output = T>) -> T {
    let _one = ONE.lock();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(test)
}

fn from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}: not a number")))
}

/// Returns the draws of one test. The seed is printed, so that it is shown if the test fails.
fn draws(test: &str) -> Draws {
    let seed = from_environment("DURABILITY_SEED").unwrap_or(SEED);
    println!("{test}: DURABILITY_SEED={seed}");
    Draws::new(seed, test)
}

/// Returns the number of rounds of a test: the environment's number, at most `default`.
fn rounds(default: u64) -> u64 {
    from_environment("DURABILITY_ROUNDS").map_or(default, |rounds| rounds.clamp(1, default))
}

/// Returns the time of CLOCK_MONOTONIC, which all processes of a machine share.
fn now_ns() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable; the clock exists on every Linux.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    assert_eq!(result, 0, "the monotonic clock");
    now.tv_sec.cast_unsigned() * 1_000_000_000 + now.tv_nsec.cast_unsigned()
}
