//! Prints verdicts in each output format.

use std::fmt;
use std::io::{self, Write};
use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::UTF8_HORIZONTAL_ONLY;
use eraft_checker::text::{escaped, xml_safe};
use eraft_checker::{Guess, Report, Verdict, transactions};
use quick_junit::{NonSuccessKind, TestCase, TestCaseStatus, TestSuite};
use serde::Serialize;

use crate::args::Output;

/// The report of either checker.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Outcome {
    /// The report for single operations.
    Linearizability(Report),
    /// The report for transactions.
    Isolation(transactions::Report),
}

/// The numbers that both kinds of report have. A transaction counts as one operation.
pub struct Counts {
    pub operations: usize,
    pub unknown: usize,
    pub failed: usize,
    partitions: usize,
    steps: u64,
}

impl Outcome {
    /// The verdict, with valid transactions as `Linearizable`. With `require_proof`, unproved ones are `Undecided`.
    pub fn verdict(&self, require_proof: bool) -> Verdict {
        match self {
            Outcome::Linearizability(report) => report.verdict,
            Outcome::Isolation(report) => match report.verdict {
                _ if require_proof && report.is_unproved() => Verdict::Undecided,
                transactions::Verdict::Valid => Verdict::Linearizable,
                transactions::Verdict::Violation => Verdict::Violation,
                _ => Verdict::Undecided,
            },
        }
    }

    pub fn counts(&self) -> Counts {
        match *self {
            Outcome::Linearizability(Report { operations, unknown, failed, partitions, steps, .. }) => {
                Counts { operations, unknown, failed, partitions, steps }
            }
            Outcome::Isolation(transactions::Report { transactions, unknown, failed, steps, .. }) => {
                Counts { operations: transactions, unknown, failed, partitions: 1, steps }
            }
        }
    }

    fn is_unproved(&self) -> bool {
        matches!(self, Outcome::Isolation(report) if report.is_unproved())
    }

    fn verdict_name(&self) -> String {
        match self {
            Outcome::Linearizability(report) => report.verdict.to_string(),
            Outcome::Isolation(report) => report.qualified_verdict(),
        }
    }

    fn explanation(&self) -> String {
        match self {
            Outcome::Linearizability(report) => report.explanation(),
            Outcome::Isolation(report) => report.explanation(),
        }
    }

    /// The checked property, and the title of a violation of it.
    fn property(&self) -> (&'static str, &'static str) {
        match self {
            Outcome::Linearizability(_) => ("linearizability", "not linearizable"),
            Outcome::Isolation(_) => ("isolation", "isolation anomaly"),
        }
    }

    /// The line of the first operation that is involved in a violation.
    fn line(&self) -> Option<usize> {
        match self {
            Outcome::Linearizability(report) => report.core.first().map(|first| first.invoked_line),
            Outcome::Isolation(report) => Some(report.anomalies.first()?.transactions.first()?.invoked_line),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Linearizability(report) => report.fmt(f),
            Outcome::Isolation(report) => report.fmt(f),
        }
    }
}

/// A file that was checked.
#[derive(Debug, Serialize)]
pub struct Checked {
    /// The file name.
    file: String,
    /// The result of the check.
    #[serde(flatten)]
    report: Outcome,
    /// The verdict that decides the exit code.
    #[serde(skip)]
    verdict: Verdict,
    /// The elapsed time, including reading the file.
    seconds: f64,
    /// The model, if it was inferred.
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<&'static str>,
    /// The evidence that the model was inferred from.
    #[serde(skip_serializing_if = "Option::is_none")]
    model_guessed_from: Option<String>,
}

impl Checked {
    /// Creates the result for `file`. `guess` is the inferred model, if any.
    pub fn new(file: &str, report: Outcome, verdict: Verdict, seconds: f64, guess: Option<Guess>) -> Checked {
        let (model, because) = guess.map(|guess| (guess.model.name(), guess.because)).unzip();
        Checked { file: file.to_owned(), report, verdict, seconds, model, model_guessed_from: because }
    }

    /// Describes the inferred model, prefixed with `separator`. Empty if the model was not inferred.
    fn guessed(&self, separator: &str) -> String {
        let guess = self.model.zip(self.model_guessed_from.as_ref());
        guess
            .map(|(model, told)| format!("{separator}model {model}, guessed from {told}"))
            .unwrap_or_default()
    }
}

/// A file that could not be read.
#[derive(Debug)]
pub struct Refused {
    /// The file name.
    pub file: String,
    /// The error message.
    pub message: String,
}

/// Prints all results to standard output.
pub fn print(checked: &[Checked], refused: &[Refused], output: Output) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match output {
        Output::Json => {
            for file in checked {
                writeln!(out, "{}", serde_json::to_string(file)?)?;
            }
        }
        Output::Plain => {
            for one in checked {
                let Checked { file, report, seconds, .. } = one;
                let (file, guessed) = (escaped(file), one.guessed("; "));
                writeln!(out, "{file}: {report}, {seconds:.3} s{guessed}{}", report.explanation())?;
            }
        }
        Output::Table if checked.is_empty() => {}
        Output::Table => {
            for guessed in checked.iter().filter(|checked| checked.model.is_some()) {
                writeln!(out, "{}{}", escaped(&guessed.file), guessed.guessed(": "))?;
            }
            writeln!(out, "{}", table(checked))?;
            for Checked { file, report, verdict, .. } in checked {
                let explanation = report.explanation();
                if *verdict != Verdict::Linearizable || !explanation.is_empty() {
                    writeln!(out, "\n{}: {}{explanation}", escaped(file), report.verdict_name())?;
                }
            }
        }
        Output::Junit => write!(out, "{}", junit(checked, refused).to_string().map_err(io::Error::other)?)?,
        Output::Github => write!(out, "{}", Github { checked, refused })?,
    }
    out.flush()
}

/// Builds a JUnit report with one test case per file. A violation is a failure, an undecided or unreadable history is an
/// error, and an unproved one that the exit code accepts is skipped.
fn junit(checked: &[Checked], refused: &[Refused]) -> quick_junit::Report {
    let described = |mut status: TestCaseStatus, name: &str, text: &str| {
        let text = xml_safe(text.trim());
        status.set_type(name).set_message(text.lines().next().unwrap_or_default()).set_description(&text);
        status
    };
    let problem = |kind, name: &str, text: &str| described(TestCaseStatus::non_success(kind), name, text);
    let case = |file: &str, class: &str, seconds: f64, status| {
        let mut case = TestCase::new(xml_safe(&escaped(file)), status);
        case.set_classname(class).set_time(Duration::from_secs_f64(seconds));
        case
    };
    let mut suite = TestSuite::new("eraft-check");
    for Checked { file, report, verdict, seconds, .. } in checked {
        let status = match verdict {
            Verdict::Linearizable if report.is_unproved() => {
                described(TestCaseStatus::skipped(), "unproved", &report.explanation())
            }
            Verdict::Linearizable => TestCaseStatus::success(),
            Verdict::Violation => problem(NonSuccessKind::Failure, "violation", &report.explanation()),
            Verdict::Undecided => problem(NonSuccessKind::Error, "undecided", &report.explanation()),
        };
        suite.add_test_case(case(file, report.property().0, *seconds, status));
    }
    for Refused { file, message } in refused {
        let status = problem(NonSuccessKind::Error, "unreadable", &escaped(message));
        suite.add_test_case(case(file, "linearizability", 0.0, status));
    }
    let time = suite.test_cases.iter().filter_map(|case| case.time).sum();
    suite.set_time(time);
    let mut report = quick_junit::Report::unnamed();
    report.set_time(time).add_test_suite(suite);
    report
}

/// GitHub Actions output: a plain line for each file that is proved, and an annotation for every other file.
struct Github<'a> {
    checked: &'a [Checked],
    refused: &'a [Refused],
}

/// Escapes the message of a GitHub workflow command, which ends at the line break.
fn command_text(text: &str) -> String {
    text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A")
}

/// Escapes a property of a workflow command, where `:` and `,` are delimiters too.
fn command_property(text: &str) -> String {
    command_text(&escaped(text)).replace(':', "%3A").replace(',', "%2C")
}

impl fmt::Display for Github<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Checked { file, report, verdict, .. } in self.checked {
            let (level, title) = match verdict {
                Verdict::Linearizable if report.is_unproved() => ("warning", "unproved"),
                Verdict::Linearizable => {
                    // The prefix keeps a file name that starts with `::` from being run as a workflow command.
                    writeln!(f, "{}: {}", report.verdict_name(), command_text(&escaped(file)))?;
                    continue;
                }
                Verdict::Violation => ("error", report.property().1),
                Verdict::Undecided => ("warning", "undecided"),
            };
            let line = report
                .line()
                .filter(|line| *line > 0)
                .map(|line| format!(",line={line}"))
                .unwrap_or_default();
            let (name, text) = (command_property(file), report.explanation());
            writeln!(f, "::{level} file={name}{line},title={title}::{}", command_text(text.trim()))?;
        }
        for Refused { file, message } in self.refused {
            let name = command_property(file);
            writeln!(f, "::error file={name},title=unreadable history::{}", command_text(&escaped(message)))?;
        }
        Ok(())
    }
}

fn table(checked: &[Checked]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_HORIZONTAL_ONLY);
    table.set_header(["history", "verdict", "operations", "unknown", "partitions", "steps", "seconds"]);
    for Checked { file, report, seconds, .. } in checked {
        let Counts { operations, unknown, partitions, steps, .. } = report.counts();
        table.add_row([
            escaped(file).into_owned(),
            report.verdict_name(),
            operations.to_string(),
            unknown.to_string(),
            partitions.to_string(),
            steps.to_string(),
            format!("{seconds:.3}"),
        ]);
    }
    table
}
