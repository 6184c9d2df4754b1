//! Prints verdicts in each output format.

use std::fmt;
use std::io::{self, Write};
use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::UTF8_HORIZONTAL_ONLY;
use eraft_checker::internal::text::{escaped, xml_safe};
use eraft_checker::{Evidence, Recording, Report, Verdict, transactions};
use quick_junit::{NonSuccessKind, TestCase, TestCaseStatus, TestSuite};
use serde::Serialize;
use serde_json::json;

use crate::args::Output;
use crate::times::Ordered;

/// The report of either checker.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Outcome {
    /// The report for single operations.
    Linearizability(Report),
    /// The report for transactions.
    Isolation(transactions::Report),
}

/// The numbers that both kinds of report have. A transaction counts as one operation.
struct Counts {
    operations: usize,
    unknown: usize,
    partitions: usize,
    steps: u64,
}

impl Outcome {
    /// The verdict, with valid transactions as `Linearizable`.
    pub fn verdict(&self) -> Verdict {
        match self {
            Outcome::Linearizability(report) => report.verdict,
            Outcome::Isolation(report) => match report.verdict {
                transactions::Verdict::Valid => Verdict::Linearizable,
                transactions::Verdict::Violation => Verdict::Violation,
                _ => Verdict::Undecided,
            },
        }
    }

    fn counts(&self) -> Counts {
        match *self {
            Outcome::Linearizability(Report { operations, unknown, partitions, steps, .. }) => {
                Counts { operations, unknown, partitions, steps }
            }
            Outcome::Isolation(transactions::Report { transactions, unknown, steps, .. }) => {
                Counts { operations: transactions, unknown, partitions: 1, steps }
            }
        }
    }

    /// Replaces the verdict and its evidence with `Undecided` and `reason`.
    pub fn withhold(&mut self, reason: String) {
        match self {
            Outcome::Linearizability(report) => {
                (report.verdict, report.reason) = (Verdict::Undecided, Some(reason));
                (report.partition, report.prefix, report.states, report.core) = Default::default();
            }
            Outcome::Isolation(report) => {
                (report.verdict, report.reason) = (transactions::Verdict::Undecided, reason);
                (report.anomalies, report.allowed, report.satisfied, report.violated) = Default::default();
                report.unproved = report.consistency.clone();
            }
        }
    }

    fn verdict_name(&self) -> String {
        match self {
            Outcome::Linearizability(report) => report.verdict.to_string(),
            Outcome::Isolation(report) => report.verdict.to_string(),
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

    /// The processes of the operations that are involved in a violation, in the order of the report.
    pub fn processes(&self) -> Vec<u64> {
        match self {
            Outcome::Linearizability(report) => report.core.iter().map(|evidence| evidence.process).collect(),
            Outcome::Isolation(report) => {
                let members = report.anomalies.iter().flat_map(|finding| &finding.transactions);
                members.map(|member| member.process).collect()
            }
        }
    }

    /// Appends its file and line to the description of each operation that is involved in a violation.
    fn with_places(mut self, ordered: &Ordered) -> Outcome {
        match &mut self {
            Outcome::Linearizability(report) => {
                for evidence in &mut report.core {
                    evidence.operation += &ordered.place(evidence.process, evidence.invoked_line);
                }
            }
            Outcome::Isolation(report) => {
                for member in report.anomalies.iter_mut().flat_map(|finding| &mut finding.transactions) {
                    member.operations += &ordered.place(member.process, member.invoked_line);
                }
            }
        }
        self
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
    pub file: String,
    /// The result of the check.
    #[serde(flatten)]
    pub report: Outcome,
    /// The option that accepts this history although it is undecided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_by: Option<&'static str>,
    /// The elapsed time, including reading the file.
    seconds: f64,
    /// The model, if it was inferred.
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<&'static str>,
    /// The evidence that the model was inferred from.
    #[serde(skip_serializing_if = "Option::is_none")]
    model_guessed_from: Option<String>,
    /// How the history was ordered by time, if it was.
    #[serde(skip)]
    pub ordered: Option<Ordered>,
}

impl Checked {
    pub fn new(file: &str, report: Outcome, allowed_by: Option<&'static str>) -> Checked {
        let file = file.to_owned();
        Checked {
            file,
            report,
            allowed_by,
            seconds: 0.0,
            model: None,
            model_guessed_from: None,
            ordered: None,
        }
    }

    /// Records the elapsed time, and the model if it was inferred.
    pub fn finish(&mut self, elapsed: Duration, recording: Option<&Recording>) {
        self.seconds = elapsed.as_secs_f64();
        if let Some(Recording::Operations(_, Some(guess))) = recording {
            (self.model, self.model_guessed_from) = (Some(guess.model.name()), Some(guess.because.clone()));
        }
    }

    /// The verdict that decides the exit code.
    pub fn verdict(&self) -> Verdict {
        if self.allowed_by.is_some() { Verdict::Linearizable } else { self.report.verdict() }
    }

    /// Makes the history undecided, whatever the options allow.
    pub fn withhold(&mut self, reason: String) {
        self.report.withhold(reason);
        self.allowed_by = None;
    }

    /// The verdict and its cause, for quoting in the reason of another verdict.
    pub fn summary(&self) -> String {
        let cause = match &self.report {
            _ if self.report.verdict() == Verdict::Linearizable => None,
            Outcome::Linearizability(Report { core, reason, .. }) => match core.first() {
                Some(Evidence { operation, process, invoked_line, .. }) => {
                    let place = self.ordered.as_ref().map(|ordered| ordered.place(*process, *invoked_line));
                    let place = place.filter(|place| !place.is_empty());
                    Some(format!(
                        "{operation}{}",
                        place.unwrap_or_else(|| format!(" at line {invoked_line}"))
                    ))
                }
                None => reason.clone(),
            },
            Outcome::Isolation(report) => Some(report.reason.clone()),
        };
        let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
        format!("\"{}\"{cause}", self.report.verdict_name())
    }

    fn assumption(&self) -> Option<String> {
        self.ordered.as_ref().map(|ordered| ordered.assumption(self.verdict()))
    }

    /// The reason, the evidence and the assumptions as indented lines, each preceded by a line break.
    pub fn explanation(&self) -> String {
        let explanation = match &self.ordered {
            Some(ordered) => self.report.clone().with_places(ordered).explanation(),
            None => self.report.explanation(),
        };
        let allowance = self.allowed_by.map(|option| format!("accepted because of {option}"));
        self.assumption()
            .into_iter()
            .chain(allowance)
            .fold(explanation, |text, line| format!("{text}\n  {line}"))
    }

    /// The report with the assumption about clocks and the files in its reason, which heads the HTML timeline.
    pub fn for_timeline(&self) -> Outcome {
        let legend = self.ordered.iter().flat_map(Ordered::legend);
        let remarks: Vec<String> = self.assumption().into_iter().chain(legend).collect();
        let mut outcome = self.report.clone();
        if !remarks.is_empty() {
            let reason = match &mut outcome {
                Outcome::Linearizability(report) => report.reason.get_or_insert_default(),
                Outcome::Isolation(report) => &mut report.reason,
            };
            let separator = if reason.is_empty() { "" } else { "; " };
            *reason += &format!("{separator}{}", remarks.join("; "));
        }
        outcome
    }

    /// The result as one line of JSON.
    fn json(&self) -> serde_json::Result<String> {
        let Some(ordered) = &self.ordered else { return serde_json::to_string(self) };
        let mut result = serde_json::to_value(self)?;
        result["files"] = json!(ordered.files);
        result["clock_error_ns"] = json!(ordered.clock_error.as_nanos());
        let add_origins = |operations: Option<&mut serde_json::Value>| {
            for operation in operations.and_then(|list| list.as_array_mut()).into_iter().flatten() {
                if let Some(origin) =
                    operation["process"].as_u64().and_then(|process| ordered.origins.get(&process))
                {
                    operation["file"] = json!(origin.file);
                    operation["process_in_file"] = json!(origin.process);
                }
            }
        };
        add_origins(result.get_mut("core"));
        for finding in result.get_mut("anomalies").and_then(|list| list.as_array_mut()).into_iter().flatten()
        {
            add_origins(finding.get_mut("transactions"));
        }
        serde_json::to_string(&result)
    }

    /// The file that an annotation points to: that of the first operation that is involved in a violation, if any.
    fn annotated_file(&self) -> &str {
        let Some(ordered) = &self.ordered else { return &self.file };
        let origin = self.report.processes().first().and_then(|process| ordered.origins.get(process));
        origin.map_or(&ordered.files[0], |origin| &origin.file)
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
                writeln!(out, "{}", file.json()?)?;
            }
        }
        Output::Plain => {
            for one in checked {
                let Checked { file, report, seconds, .. } = one;
                let (file, guessed) = (escaped(file), one.guessed("; "));
                writeln!(out, "{file}: {report}, {seconds:.3} s{guessed}{}", one.explanation())?;
            }
        }
        Output::Table if checked.is_empty() => {}
        Output::Table => {
            for guessed in checked.iter().filter(|checked| checked.model.is_some()) {
                writeln!(out, "{}{}", escaped(&guessed.file), guessed.guessed(": "))?;
            }
            writeln!(out, "{}", table(checked))?;
            for one @ Checked { file, report, .. } in checked {
                let explanation = one.explanation();
                if one.verdict() != Verdict::Linearizable || !explanation.is_empty() {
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
/// error, and an undecided one that an option accepts is skipped.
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
    for one @ Checked { file, report, seconds, .. } in checked {
        let status = match one.verdict() {
            Verdict::Linearizable if one.allowed_by.is_some() => {
                described(TestCaseStatus::skipped(), "undecided", &one.explanation())
            }
            Verdict::Linearizable => TestCaseStatus::success(),
            Verdict::Violation => problem(NonSuccessKind::Failure, "violation", &one.explanation()),
            Verdict::Undecided => problem(NonSuccessKind::Error, "undecided", &one.explanation()),
        };
        let mut case = case(file, report.property().0, *seconds, status);
        if let Some(assumption) = one.assumption() {
            case.set_system_out(assumption);
        }
        suite.add_test_case(case);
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

/// GitHub Actions output: a plain line for each file that passes its check, and an annotation for every other file.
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
        for one @ Checked { file, report, .. } in self.checked {
            let name = command_property(one.annotated_file());
            let (level, title) = match one.verdict() {
                Verdict::Linearizable if one.allowed_by.is_some() => ("notice", "undecided"),
                Verdict::Linearizable => {
                    // The prefix keeps a file name that starts with `::` from being run as a workflow command.
                    let assumption = one.assumption().map(|text| format!("; {text}")).unwrap_or_default();
                    writeln!(f, "{}: {}{assumption}", report.verdict_name(), command_text(&escaped(file)))?;
                    continue;
                }
                Verdict::Violation => ("error", report.property().1),
                Verdict::Undecided => ("error", "undecided"),
            };
            let line = report
                .line()
                .filter(|line| *line > 0)
                .map(|line| format!(",line={line}"))
                .unwrap_or_default();
            let text = one.explanation();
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
