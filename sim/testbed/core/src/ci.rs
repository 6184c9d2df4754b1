//! Reports for CI systems: JUnit XML and GitHub annotations.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use eraft_checker::internal::text::{escaped, xml_safe};
use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};

use crate::failure::Failure;
use crate::files::create_directory;
use crate::verdict::{Verdict, Violation};

/// A run that did not pass.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedRun {
    seed: u64,
    verdict: Verdict,
    oracle: String,
    /// The violation's message, followed by the commands that reproduce it.
    details: String,
}

impl FailedRun {
    /// Describes the run of `seed`. `commands` reproduce it.
    pub fn new(seed: u64, verdict: Verdict, violation: Option<&Violation>, commands: &[String]) -> Self {
        let (oracle, message) = violation.map_or(("", ""), |found| (&found.oracle, &found.message));
        Self {
            seed,
            verdict,
            oracle: oracle.to_owned(),
            details: format!("{message}\n{}", commands.join("\n")),
        }
    }

    /// Prints a GitHub annotation, which appears on `file` in a pull request.
    pub fn annotate(&self, out: &mut impl Write, suite: &str, file: &str) -> Result<(), Failure> {
        let title = format!("{suite} seed {}: {} {}", self.seed, self.verdict.word(), self.oracle);
        annotate(out, "error", &title, Some(file), &self.details)
    }
}

/// Prints a GitHub annotation for a warning, which appears on `file` in a pull request.
pub fn warn(out: &mut impl Write, title: &str, file: &str, text: &str) -> Result<(), Failure> {
    annotate(out, "warning", title, Some(file), text)
}

/// Prints a GitHub annotation for an error that concerns no file.
pub fn error(out: &mut impl Write, title: &str, text: &str) -> Result<(), Failure> {
    annotate(out, "error", title, None, text)
}

fn annotate(
    out: &mut impl Write,
    level: &str,
    title: &str,
    file: Option<&str>,
    text: &str,
) -> Result<(), Failure> {
    // Escape control characters, and the characters that are special in a workflow command.
    let plain = |text: &str| {
        text.split('\n').map(|line| escaped(line).replace('%', "%25")).collect::<Vec<_>>().join("%0A")
    };
    let property = |text: &str| plain(text).replace(':', "%3A").replace(',', "%2C");
    let file = file.map_or_else(String::new, |file| format!("file={},", property(file)));
    Ok(writeln!(out, "::{level} {file}title={}::{}", property(title), plain(text))?)
}

/// The JUnit test suite of one subject or scenario. Each failed run is a test case, and all passing runs share one.
#[derive(Debug)]
pub struct Suite {
    name: String,
    suite: TestSuite,
}

impl Suite {
    /// Creates a suite without test cases.
    pub fn new(name: &str) -> Self {
        Self { name: xml_safe(name), suite: TestSuite::new(xml_safe(name)) }
    }

    /// Adds the passing runs as one case, if there are any. `seconds` is the duration of the whole suite.
    pub fn add_passed(&mut self, runs: u64, seconds: f64) {
        self.suite.set_time(duration(seconds));
        if runs > 0 {
            self.add(&format!("{runs} seeds pass"), TestCaseStatus::success(), Some(seconds));
        }
    }

    /// Adds a failed run.
    pub fn add_failed(&mut self, run: &FailedRun, seconds: f64) {
        let message = format!("{}: {}", run.verdict.word(), run.oracle);
        let mut status = problem(NonSuccessKind::Failure, &run.oracle, &message);
        status.set_description(xml_safe(&run.details));
        self.add(&format!("seed {}", run.seed), status, Some(seconds));
    }

    /// Adds a failure that belongs to no single run. `kind` is its name and its type.
    pub fn add_failure(&mut self, kind: &str, message: &str) {
        self.add(kind, problem(NonSuccessKind::Failure, kind, message), None);
    }

    /// Adds a check of the whole campaign that has passed, or that has been `skipped` for a reason.
    pub fn add_check(&mut self, name: &str, skipped: Option<&str>) {
        let mut status = skipped.map_or_else(TestCaseStatus::success, |_| TestCaseStatus::skipped());
        status.set_message(xml_safe(skipped.unwrap_or_default()));
        self.add(name, status, None);
    }

    /// Adds an error that kept the campaign from finishing.
    pub fn add_error(&mut self, name: &str, kind: &str, message: &str) {
        self.add(name, problem(NonSuccessKind::Error, kind, message), None);
    }

    fn add(&mut self, name: &str, status: TestCaseStatus, seconds: Option<f64>) {
        let mut case = TestCase::new(xml_safe(name), status);
        case.set_classname(self.name.as_str());
        case.time = seconds.map(duration);
        self.suite.add_test_case(case);
    }
}

/// Writes a JUnit file, and creates its directory if necessary.
pub fn junit(path: &Path, name: &str, suites: impl IntoIterator<Item = Suite>) -> Result<(), Failure> {
    let mut report = Report::new(name);
    report.add_test_suites(suites.into_iter().map(|suite| suite.suite));
    let text = report.to_string().map_err(|error| Failure::internal(error.to_string()))?;
    path.parent().map_or(Ok(()), create_directory)?;
    std::fs::write(path, text).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// The seconds may come from a results file, so they can be out of range.
fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

/// Returns the status of a test case that did not pass. `name` becomes the `type` attribute.
fn problem(kind: NonSuccessKind, name: &str, message: &str) -> TestCaseStatus {
    let mut status = TestCaseStatus::non_success(kind);
    status.set_type(xml_safe(name)).set_message(xml_safe(message));
    status
}
