//! Plain `cargo test` and nextest: one test case for the seeds of each test, and one for each saved regression.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::{files, output};
use libtest_mimic::{Arguments, Failed, Trial};

use super::{artifacts, fuzz};
use crate::campaign::options::Options;
use crate::campaign::paths;
use crate::execution::request::Attachment;
use crate::execution::test::Test;

pub(super) fn run(tests: Vec<Test>) -> Result<ExitCode, Failure> {
    let are_several = tests.len() > 1;
    let mut trials = Vec::new();
    for test in tests.into_iter().map(Arc::new) {
        let name = test.config.name.clone();
        let directory = paths::regressions(&name);
        for path in if directory.exists() { files::corpus(&directory)? } else { Vec::new() } {
            let (test, stem) =
                (test.clone(), path.file_stem().unwrap_or_default().to_string_lossy().into_owned());
            trials
                .push(trial(format!("{name}::regression::{stem}"), move |out| regression(&test, &path, out)));
        }
        trials.push(trial(format!("{name}::seeds"), move |out| match test.config.seeds {
            0 => Ok(0),
            seeds => fuzz::execute(&Options::fixed(seeds, are_several), std::slice::from_ref(&*test), out),
        }));
    }
    Ok(libtest_mimic::run(&Arguments::from_args(), trials).exit_code())
}

/// A test case that fails with the output of `command` unless its exit code is 0.
fn trial(name: String, command: impl FnOnce(&mut Vec<u8>) -> Result<u8, Failure> + Send + 'static) -> Trial {
    Trial::test(name, || {
        let mut out = Vec::new();
        match command(&mut out) {
            Ok(0) => Ok(()),
            Ok(_) => Err(Failed::from(String::from_utf8_lossy(&out))),
            Err(failure) => Err(Failed::from(eraft_checker::internal::text::message(&failure.message))),
        }
    })
}

/// A regression records a bug that has been fixed, so its plan must pass.
fn regression(test: &Test, path: &Path, out: &mut Vec<u8>) -> Result<u8, Failure> {
    let (artifact, test) = artifacts::read(path, std::slice::from_ref(test))?;
    let Some(violation) = test.execute(&artifact.case, &Attachment::None)?.violation else { return Ok(0) };
    output::line(out, format!("{}: {}", violation.oracle, violation.message))?;
    output::line(out, format!("  {}", paths::command("explain", path)))?;
    Ok(1)
}
