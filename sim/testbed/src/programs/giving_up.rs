//! How a test declares that its workloads give up, and the edits that decide a failure during an outage.

use std::collections::BTreeSet;
use std::process::ExitStatus;

use super::lines::Tail;
use crate::compose;
use crate::description::programs::ProgramTest;
use crate::hosts::is_error;
use crate::warnings::Id;

/// `EX_TEMPFAIL` of sysexits.h.
pub(super) const GIVING_UP_STATUS: i32 = 75;
/// What curl, Node.js and most other programs print if a server or a disk is unavailable. An edit proposes the first list that fits.
/// None has a text that an assertion may print as well, such as a bare "timed out".
const USUAL_TEXTS: [&[&str]; 4] = [
    &[
        "curl: (6)",
        "curl: (7)",
        "curl: (28)",
        "curl: (52)",
        "curl: (56)",
        "error: 502",
        "error: 503",
        "error: 504",
    ],
    &["econnrefused", "econnreset", "etimedout", "fetch failed", "aborted due to timeout"],
    &[
        "connection refused",
        "connection reset",
        "connection timed out",
        "error timed out",
        "error: timed out",
        "read timed out",
        "i/o timeout",
    ],
    &["no space left on device", "input/output error", "i/o error"],
];

pub(super) struct Declarations {
    /// The key `gives_up`, in lower case.
    texts: Option<Vec<String>>,
    in_flight: Option<bool>,
    /// Whether the settings are in a Compose file.
    is_yaml: bool,
    /// The lines that successful commands of this run have printed.
    usual_lines: BTreeSet<String>,
}

fn contains_any(line: &str, texts: &[impl AsRef<str>]) -> bool {
    let line = line.to_lowercase();
    texts.iter().any(|text| line.contains(text.as_ref()))
}

fn names_assertion(output: &Tail) -> bool {
    contains_any(&output.text(), &["assertionerror", "assertion failed"])
}

/// Whether `output` ends with one of `texts`, and names no failed assertion.
///
/// A command that retries prints such texts too. If it has received data since, it may have failed a silent assertion.
fn ends_with(output: &Tail, texts: &[impl AsRef<str>]) -> bool {
    output.last_words().iter().any(|line| contains_any(line, texts)) && !names_assertion(output)
}

impl Declarations {
    pub fn new(name: &str, test: &ProgramTest) -> Self {
        let texts = test.gives_up.as_ref().map(|texts| texts.iter().map(|it| it.to_lowercase()).collect());
        Self {
            texts,
            in_flight: test.in_flight,
            is_yaml: !compose::files(name).is_empty(),
            usual_lines: BTreeSet::new(),
        }
    }

    /// Whether a command says that it has given up.
    pub fn is_giving_up(&self, status: ExitStatus, output: &Tail) -> bool {
        (status.code() == Some(GIVING_UP_STATUS) && !names_assertion(output))
            || (is_error(status) && self.texts.as_ref().is_some_and(|texts| ends_with(output, texts)))
    }

    /// Notes the output of a command that has succeeded.
    pub fn add_usual(&mut self, output: &Tail) {
        if self.texts.as_ref().is_some_and(|texts| !texts.is_empty()) {
            self.usual_lines.extend(output.other_lines(|_| false));
        }
    }

    /// Says why a command that ends with a listed text may have reported a wrong result too, as one does whose clean-up then
    /// times out.
    pub fn objection(&self, output: &Tail) -> Option<String> {
        let others = output.other_lines(|line| contains_any(line, self.texts.as_deref().unwrap_or_default()));
        match others.iter().find(|line| !self.usual_lines.contains(*line)) {
            Some(line) => Some(format!("has printed `{line}`, unlike any command that has succeeded")),
            None => output.is_truncated.then(|| "has printed more than the testbed keeps".to_owned()),
        }
    }

    /// Whether each failure during an outage is either giving up or a violation.
    pub fn are_complete(&self) -> bool {
        self.texts.is_some() && self.in_flight.is_some()
    }

    fn setting(&self, key: &str, value: &str) -> String {
        format!("`{key}{} {value}`", if self.is_yaml { ":" } else { " =" })
    }

    fn giving_up_edit(&self, output: &Tail) -> String {
        let status =
            "let it exit with status 75 when it gives up, and only if nothing else has failed before";
        match &self.texts {
            Some(_) => status.to_owned(),
            None => match USUAL_TEXTS.iter().find(|texts| ends_with(output, texts)) {
                Some(texts) => format!(
                    "set {}, if no assertion and no clean-up prints these. Otherwise {status}",
                    self.setting("gives_up", &format!("{texts:?}"))
                ),
                None => format!(
                    "{status}, and set {}, or list there a text that only giving up prints, and no assertion",
                    self.setting("gives_up", "[]"),
                ),
            },
        }
    }

    /// Explains why a command has failed the run, although its `output` shows an unavailable server during a fault.
    pub fn hint(&self, output: &Tail) -> &'static str {
        if self.texts.is_none() && USUAL_TEXTS.iter().any(|texts| ends_with(output, texts)) {
            "; a fault was active, but the test does not declare that this command may give up; see docs/testbed/FAULTS.md#giving-up"
        } else {
            ""
        }
    }

    /// The edit that decides the failure of a command with this `output`.
    pub fn edit(&self, id: Id, output: &Tail) -> String {
        let mut edits = Vec::from_iter((id == Id::OutageError).then(|| self.giving_up_edit(output)));
        if self.in_flight.is_none() || edits.is_empty() {
            let setting = self.setting("in_flight", "true");
            edits.push(format!(
                "let the checks and workloads accept unacknowledged writes, and set {setting}"
            ));
        }
        let doubt = match id {
            Id::OutageError => "it may have given up, or have seen a wrong result",
            _ => "an earlier workload has given up, so this may be a bug or an unacknowledged write",
        };
        let place = if self.is_yaml { " These keys belong under the top-level `x-eraft`." } else { "" };
        format!("{doubt}. To decide, {}.{place}", edits.join(". Also "))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    fn tail(text: &str) -> Tail {
        let mut tail = Tail::default();
        tail.add(text.as_bytes());
        tail
    }

    #[test]
    fn giving_up_needs_the_status_or_a_listed_last_line() {
        let test = ProgramTest { gives_up: Some(vec!["Timed out".to_owned()]), ..ProgramTest::default() };
        let declared = Declarations::new("test.toml", &test);
        let gives_up =
            |code: i32, output: &Tail| declared.is_giving_up(ExitStatus::from_raw(code << 8), output);
        assert!(gives_up(75, &tail("")) && gives_up(1, &tail("put 1\nread timed out\n")));
        // A buffer can delay the progress, and the cause can end a long line.
        assert!(gives_up(1, &tail(&format!("{} timed out\nput 1\n", "x".repeat(300)))));
        for text in [
            "",
            "  File \"a.py\"\n    fail('timed out' if late else 'short')\n",
            "AssertionError\nclean-up timed out\n",
        ] {
            assert!(!gives_up(1, &tail(text)), "{text}");
        }
        assert!(!gives_up(75, &tail("AssertionError: short")));
        assert!(!gives_up(0, &tail("timed out")));
        assert!(!declared.is_giving_up(ExitStatus::from_raw(11), &tail("timed out")));

        let mut retried = tail("timed out\n");
        retried.note_receipt();
        retried.add(b"expected 3 rows\n");
        assert!(!gives_up(1, &retried));
    }

    #[test]
    fn objection_quotes_a_line_that_no_success_has_printed() {
        let test = ProgramTest { gives_up: Some(vec!["timed out".to_owned()]), ..ProgramTest::default() };
        let mut declared = Declarations::new("test.toml", &test);
        declared.add_usual(&tail("k7 is 100\n"));
        assert_eq!(declared.objection(&tail("k7 is 100\ntimed out\ntimed out\n")), None);
        let wrong = declared.objection(&tail("k7 is 100\nk7 is 0\ntimed out\n"));
        assert!(wrong.unwrap().contains("`k7 is 0`"));
        assert!(
            declared.objection(&tail(&format!("k7 is missing\n{}", "timed out\n".repeat(9_999)))).is_some()
        );
    }

    #[test]
    fn edit_proposes_no_text_from_a_wrong_result() {
        let edit =
            |name, text| Declarations::new(name, &ProgramTest::default()).edit(Id::OutageError, &tail(text));
        assert!(edit("test.toml", "curl: (28) timed out").contains("`gives_up = [\"curl: (6)\","));
        assert!(edit("compose.yaml", "Connection refused").contains("`gives_up: [\"connection refused\","));
        assert!(edit("test.toml", "sh: 1: echo: echo: I/O error").contains("\"i/o error\""));
        let other = edit("test.toml", "timed out waiting for job 7");
        assert!(other.contains("status 75") && !other.contains("timed out"), "{other}");
    }
}
