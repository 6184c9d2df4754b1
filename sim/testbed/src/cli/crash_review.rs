//! Says what the passing runs of a crash test have left unproved.

use std::collections::BTreeSet;

use eraft_testbed_os::stored::Attention;

use crate::recording::crash::CrashReport;
use crate::recording::outcome::Remark;

/// The summary shows this many different outputs of passing checks, with this many lines of each.
const OUTPUTS_MAX: usize = 5;
const LINES_MAX: usize = 3;

/// Returns the remarks on the line of a check, and on its run without a fault.
pub(super) fn of_check(line: &str, report: &CrashReport) -> Vec<(Remark, String)> {
    let mut remarks = Vec::new();
    // A pattern that never matches this output turns the check off.
    if let Some(lines) = &report.read_output {
        let end = lines[lines.len().saturating_sub(LINES_MAX)..].join(" | ");
        remarks.push((
            Remark::Note,
            format!("the check reads the command's output, which ends with `{end}` without a fault"),
        ));
    }
    let statements: Vec<&str> = line.split([';', '\n']).map(str::trim).filter(|it| !it.is_empty()).collect();
    let is_negation = |it: &str| it.starts_with("! ") && !it.contains("||") && !it.contains("&&");
    let ends_block = |it: &str| {
        it.split_whitespace().next().is_some_and(|word| ["}", "done", "elif", "else", "fi"].contains(&word))
    };
    for pair in statements.windows(2).filter(|it| is_negation(it[0]) && !ends_block(it[1])) {
        remarks.push((
            Remark::Warning,
            format!("`sh -e` ignores a failure of `{}`; append `|| exit 1` to it", pair[0]),
        ));
    }
    remarks
}

#[derive(Default)]
pub(super) struct Review {
    /// The lines that the check prints before and after the command, without a fault.
    usual_lines: BTreeSet<String>,
    /// The fewest lines that it prints in one of those runs.
    fewest_lines: Option<usize>,
    outputs: BTreeSet<String>,
    /// The files that the check finds with contents in all of those runs.
    nonempty_files: Option<BTreeSet<String>>,
    /// Real files that the check's listings may have lacked.
    unlisted: String,
    attention: Attention,
    /// A server has opened its files before the check began.
    has_server: bool,
}

impl Review {
    pub fn add_baseline(&mut self, report: &CrashReport) {
        self.usual_lines.extend(report.check_output.iter().cloned());
        self.fewest_lines = Some(report.check_output.len().min(self.fewest_lines.unwrap_or(usize::MAX)));
        let files = self.nonempty_files.get_or_insert_with(|| report.lengths.keys().cloned().collect());
        files.retain(|file| report.lengths.get(file).is_some_and(|length| *length > 0));
        if report.has_listed {
            self.unlisted.clone_from(&report.unlisted);
        }
        self.add_attention(report);
    }

    fn add_attention(&mut self, report: &CrashReport) {
        self.attention = self.attention.max(report.attention);
    }

    /// Returns the remarks on a run that has passed after a fault.
    pub fn add_pass(&mut self, report: &CrashReport) -> Vec<(Remark, String)> {
        self.add_attention(report);
        self.has_server |= report.has_server;
        let mut remarks = Vec::new();
        let unusual = report.check_output.iter().filter(|line| !self.usual_lines.contains(*line));
        let output = Vec::from_iter(unusual.take(LINES_MAX).cloned()).join(" | ");
        if !output.is_empty() {
            self.outputs.extend((self.outputs.len() < OUTPUTS_MAX).then(|| output.clone()));
            let text = match self.outputs.contains(&output) {
                true => {
                    format!("a passing check has printed what it does not print without a fault: {output}")
                }
                false => "passing checks have printed further outputs, which are not listed".to_owned(),
            };
            remarks.push((Remark::Note, text));
        } else if Some(report.check_output.len()) < self.fewest_lines {
            remarks.push((
                Remark::Note,
                "a passing check has printed fewer lines than it does without a fault".to_owned(),
            ));
        }
        if let Some(file) =
            self.nonempty_files.iter().flatten().find(|file| report.lengths.get(*file) == Some(&0))
        {
            let text = format!(
                "the check has passed although {file} was empty; the file has contents before and after the command, so the check should probably require them, as `test -s` does"
            );
            remarks.push((Remark::Warning, text));
        }
        if report.has_ignored_error {
            let text = "the command has exited with status 0 after a disk error";
            remarks.push(match report.has_read_status {
                true => (Remark::Note, text.to_owned()),
                false => (
                    Remark::Warning,
                    format!(
                        "{text}, and the check has not read /run/crash/status to require the new data then"
                    ),
                ),
            });
        }
        remarks
    }

    /// The remark on a test in which every run has passed.
    pub fn conclusion(&self) -> Option<(Remark, String)> {
        let (remark, text) = match self.attention {
            Attention::None if self.has_server => (
                Remark::Note,
                "the check has looked at none of the changed files, so it could not fail unless it asks a server",
            ),
            Attention::None => (
                Remark::Warning,
                "the check has never looked at anything that the command changes, so it could not fail",
            ),
            // A test runner that finds no tests passes.
            Attention::Listed | Attention::Examined if !self.unlisted.is_empty() => {
                let text = format!(
                    "the check has opened none of the changed files, and has listed a directory that lacks {}; if it searches for tests, name them with `--copy`",
                    self.unlisted
                );
                return Some((Remark::Warning, text));
            }
            Attention::Listed => (
                Remark::Note,
                "the check has listed or entered a directory that the command changes, but has looked at none of the changed files",
            ),
            Attention::Examined | Attention::Opened => return None,
        };
        Some((remark, format!("{text}; compare the paths in both")))
    }
}
