//! The `fuzz` command, which runs a campaign for each test.

use std::io::Write;

use eraft_testbed_core::ci;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::seeds::Shard;
use eraft_testbed_os::interrupt;

use crate::campaign::options::{Caller, Options, annotated_file};
use crate::campaign::{fuzz, tally};
use crate::execution::test::Test;

pub(super) fn execute(options: &Options, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let is_only_test = tests.len() == 1 && !options.has_other_tests;
    let tests = match &options.test {
        Some(name) => std::slice::from_ref(super::find(tests, name)?),
        None => tests,
    };
    if options.caller != Caller::Harness {
        interrupt::catch();
    }
    let mut tallies = Vec::new();
    for test in tests {
        let tally = match interrupt::is_requested() && !tallies.is_empty() {
            true => tally::Tally::new(&test.config.name, 0, Shard::WHOLE),
            false => fuzz::run(options, test, is_only_test, out)?,
        };
        for warning in tally.warnings(options.fail_unreached).filter(|_| options.github) {
            ci::warn(out, &test.config.name, annotated_file(test), &warning.to_string())?;
        }
        tallies.push(tally);
    }
    tally::conclude(&tallies, options.junit.as_deref(), options.fail_unreached)
}
