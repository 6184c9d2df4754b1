//! Published storage engines and network stacks on the simulated kernel. `scripts/compatibility` runs these tests.

#[cfg(feature = "all")]
mod echo;
mod engine;
#[cfg(feature = "all")]
mod engines;
#[cfg(feature = "all")]
mod isolation;
mod storage;

use std::process::ExitCode;

fn main() -> ExitCode {
    let tests = storage::crash_tests(("redb", engine::redb)).into_iter();
    #[cfg(feature = "all")]
    let tests = tests
        .chain(engines::DURABLE.into_iter().flat_map(storage::crash_tests))
        // sled keeps its thread pool in a static, so it cannot be restarted.
        .chain([storage::test("sled", engines::sled, true, &["node.pause", "disk.slow", "clock.*"])])
        .chain(isolation::tests())
        .chain(echo::tests());
    eraft_testbed::main(tests)
}
