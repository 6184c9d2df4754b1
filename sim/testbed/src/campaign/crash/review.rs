//! Says what the passing runs of a crash test have left unproved.

use std::collections::{BTreeMap, BTreeSet};

use eraft_testbed_os::stored::Attention;

use crate::recording::crash::CrashReport;
use crate::warnings::{Id, Warning};

/// The summary shows this many different outputs of passing checks, with this many lines of each.
const OUTPUTS_MAX: usize = 5;
const LINES_MAX: usize = 3;
/// A line with one of these words reports an error.
const ERROR_WORDS: [&str; 7] = ["corrupt", "damaged", "error", "fail", "invalid", "malformed", "traceback"];

/// Returns the warnings about the line of a check.
pub(crate) fn of_check(line: &str) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let statements: Vec<&str> = line.split([';', '\n']).map(str::trim).filter(|it| !it.is_empty()).collect();
    let is_negation = |it: &str| it.starts_with("! ") && !it.contains("||") && !it.contains("&&");
    let ends_block = |it: &str| {
        it.split_whitespace().next().is_some_and(|word| ["}", "done", "elif", "else", "fi"].contains(&word))
    };
    for pair in statements.windows(2).filter(|it| is_negation(it[0]) && !ends_block(it[1])) {
        let text = format!("`sh -e` ignores a failure of `{}`; append `|| exit 1` to it", pair[0]);
        warnings.push(Id::ShellSyntax.with(text));
    }
    warnings
}

#[derive(Default)]
pub(crate) struct Review {
    /// The lines that the check prints before and after the command, without a fault.
    usual_lines: BTreeSet<String>,
    /// The one line that it prints in all of those runs, if it prints nothing else in any.
    verdict: Option<Vec<String>>,
    /// The fewest lines that it prints in one of those runs.
    fewest_lines: Option<usize>,
    outputs: BTreeMap<Id, BTreeSet<String>>,
    /// The files that the check finds with contents in all of those runs.
    nonempty_files: Option<BTreeSet<String>>,
    /// Real files that the check's listings may have lacked.
    unlisted: String,
    attention: Attention,
    /// A server has opened its files before the check began.
    has_server: bool,
    /// Whether the check accepts the state from before the command although the command has claimed success.
    accepts_false_claim: bool,
    /// Describes the output that the check reads in vain then.
    unmatched_output: Option<String>,
}

impl Review {
    pub fn add_baseline(&mut self, report: &CrashReport) {
        let verdict = self.verdict.get_or_insert_with(|| report.check_output.clone());
        if *verdict != report.check_output || verdict.len() > 1 {
            verdict.clear();
        }
        self.usual_lines.extend(report.check_output.iter().cloned());
        self.fewest_lines = Some(report.check_output.len().min(self.fewest_lines.unwrap_or(usize::MAX)));
        let files = self.nonempty_files.get_or_insert_with(|| report.lengths.keys().cloned().collect());
        files.retain(|file| report.lengths.get(file).is_some_and(|length| *length > 0));
        if report.has_listed {
            self.unlisted.clone_from(&report.unlisted);
        }
        self.add_attention(report);
    }

    /// Notes that the check has passed with the output and the status of the `baseline`, but without its changes.
    pub fn note_accepted_claim(&mut self, baseline: &CrashReport, has_disk_errors: bool) {
        let end = |lines: &Vec<String>| match lines.len() {
            0 => "is empty".to_owned(),
            length => format!("ends with `{}`", lines[length.saturating_sub(LINES_MAX)..].join(" | ")),
        };
        self.accepts_false_claim = true;
        // If a command prints only errors, the check may be looking for those.
        let output = baseline.read_output.as_ref().filter(|lines| !(lines.is_empty() && has_disk_errors));
        self.unmatched_output = output.map(end);
    }

    fn add_attention(&mut self, report: &CrashReport) {
        self.attention = self.attention.max(report.attention);
    }

    /// Returns the warnings about a run that has passed after a fault.
    pub fn add_pass(&mut self, report: &CrashReport) -> Vec<Warning> {
        self.add_attention(report);
        self.has_server |= report.has_server;
        let mut warnings = Vec::from_iter(self.add_output(&report.check_output));
        if let Some(file) =
            self.nonempty_files.iter().flatten().find(|file| report.lengths.get(*file) == Some(&0))
        {
            warnings.push(Id::EmptyFileAccepted.with(format!(
                "the check has passed although {file} was empty; the file has contents before and after the command, so the check should probably require them, as `test -s` does"
            )));
        }
        if report.has_ignored_error && self.accepts_false_claim {
            warnings.push(Id::IgnoredDiskError.with(
                "the command has exited with status 0 after a disk error, and the check does not require the new data if /run/crash/status is 0",
            ));
        }
        warnings
    }

    fn add_output(&mut self, lines: &[String]) -> Option<Warning> {
        let unusual = lines.iter().filter(|line| !self.usual_lines.contains(*line));
        let output = Vec::from_iter(unusual.take(LINES_MAX).cloned()).join(" | ");
        if output.is_empty() {
            let text = "a passing check has printed fewer lines than it does without a fault";
            return (Some(lines.len()) < self.fewest_lines).then(|| Id::CheckOutput.with(text));
        }
        // A line such as `7 records, 0 errors` is no error if the check always has one like it.
        let has = |line: &String, word: &str| line.to_lowercase().contains(word);
        let is_new = |word: &&str| has(&output, word) && !self.usual_lines.iter().any(|line| has(line, word));
        // A check that prints the same before and after the command, such as `ok`, prints a verdict and not the data.
        let lacks_verdict = self.verdict.iter().flatten().any(|line| !lines.contains(line));
        let id = if lacks_verdict || ERROR_WORDS.iter().any(is_new) {
            Id::CheckPrintsError
        } else {
            Id::CheckOutput
        };
        let listed = self.outputs.entry(id).or_default();
        listed.extend((listed.len() < OUTPUTS_MAX).then(|| output.clone()));
        Some(id.with(match listed.contains(&output) {
            true => format!("a passing check has printed what it does not print without a fault: {output}"),
            false => "passing checks have printed further outputs, which are not listed".to_owned(),
        }))
    }

    /// The warning about a test in which every run has passed.
    pub fn conclusion(&self) -> Option<Warning> {
        if let Some(end) = &self.unmatched_output {
            return Some(Id::CommandOutput.with(format!(
                "the check reads the command's output, but accepts the data from before the command even after all of it; let the check's pattern match that output, which {end}"
            )));
        }
        let (id, text) = match self.attention {
            Attention::None if self.has_server => (
                Id::IndirectCheck,
                "the check has looked at none of the changed files, so it could not fail unless it asks a server",
            ),
            Attention::None => (
                Id::BlindCheck,
                "the check has never looked at anything that the command changes, so it could not fail",
            ),
            // A test runner that finds no tests passes.
            Attention::Listed | Attention::Examined if !self.unlisted.is_empty() => {
                return Some(Id::BlindCheck.with(format!(
                    "the check has opened none of the changed files, and has listed a directory that lacks {}; if it searches for tests, name them with `--copy`",
                    self.unlisted
                )));
            }
            Attention::Listed => (
                Id::IndirectCheck,
                "the check has listed or entered a directory that the command changes, but has looked at none of the changed files",
            ),
            Attention::Examined | Attention::Opened => return None,
        };
        Some(id.with(format!("{text}; compare the paths in both")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusual_output_is_a_warning_only_with_a_new_error_or_another_verdict() {
        let report =
            |line: &str| CrashReport { check_output: vec![line.to_owned()], ..CrashReport::default() };
        let mut review = Review::default();
        review.add_baseline(&report("3 rows, 0 errors"));
        review.add_baseline(&report("1 rows, 0 errors"));
        let ids = ["2 rows, 0 errors", "database disk image is malformed"]
            .map(|line| review.add_pass(&report(line))[0].id);
        assert_eq!(ids, [Id::CheckOutput, Id::CheckPrintsError]);

        let mut review = Review::default();
        review.add_baseline(&report("ok"));
        assert_eq!(review.add_pass(&report("row 2 missing from index i"))[0].id, Id::CheckPrintsError);
    }
}
