//! What a test says about workloads that give up, and the edit that is missing if it cannot judge a failure.

use std::process::ExitStatus;

use super::lines::Tail;
use crate::compose;
use crate::description::programs::ProgramTest;
use crate::hosts::is_crash;
use crate::warnings::Id;

/// `EX_TEMPFAIL` of sysexits.h.
const GIVING_UP_STATUS: i32 = 75;
/// What common tools print if a server is unavailable. An edit proposes these; they apply only once a test lists them.
const USUAL_TEXTS: [&str; 9] = [
    "timed out",
    "connection refused",
    "connection reset",
    "failed to connect",
    "could not resolve",
    "empty reply",
    "error: 502",
    "error: 503",
    "error: 504",
];

pub(super) struct Declarations {
    /// The key `gives_up`, in lower case.
    texts: Option<Vec<String>>,
    in_flight: Option<bool>,
    /// Whether the settings are in a Compose file.
    is_yaml: bool,
}

/// Whether `output` ends with a line that has one of `texts`, and nothing suggests that the command has failed for another reason.
///
/// A command that retries prints such lines too. If it has received data since, it may have failed a silent assertion.
fn ends_with(output: &Tail, texts: &[impl AsRef<str>]) -> bool {
    let lines: Vec<_> = output.lines(true).iter().map(|line| line.to_lowercase()).collect();
    let is_listed = lines.last().is_some_and(|line| texts.iter().any(|text| line.contains(text.as_ref())));
    // A clean-up can time out after an assertion has failed.
    let is_assertion =
        |line: &String| ["assertionerror", "assertion failed"].iter().any(|it| line.contains(it));
    is_listed && !output.is_outdated && !lines.iter().any(is_assertion)
}

impl Declarations {
    pub fn new(name: &str, test: &ProgramTest) -> Self {
        let texts = test.gives_up.as_ref().map(|texts| texts.iter().map(|it| it.to_lowercase()).collect());
        Self { texts, in_flight: test.in_flight, is_yaml: !compose::files(name).is_empty() }
    }

    /// Whether a command says that it has given up.
    pub fn is_giving_up(&self, status: ExitStatus, output: &Tail) -> bool {
        let has_error = !status.success() && !is_crash(status);
        status.code() == Some(GIVING_UP_STATUS)
            || (has_error && self.texts.as_ref().is_some_and(|texts| ends_with(output, texts)))
    }

    /// Whether the test can judge every failure during an outage.
    pub fn are_complete(&self) -> bool {
        self.texts.is_some() && self.in_flight.is_some()
    }

    fn setting(&self, key: &str, value: &str) -> String {
        format!("`{key}{} {value}`", if self.is_yaml { ":" } else { " =" })
    }

    fn giving_up_edit(&self, output: &Tail) -> String {
        let status = "let it exit with status 75 when it gives up";
        match &self.texts {
            Some(_) => format!("{status}, or add the line that it prints only then to `gives_up`"),
            None if ends_with(output, &USUAL_TEXTS) => {
                format!("set {}", self.setting("gives_up", &format!("{USUAL_TEXTS:?}")))
            }
            None => format!(
                "{status} and set {}, or list the line that it prints only then, as in {}",
                self.setting("gives_up", "[]"),
                self.setting("gives_up", r#"["no reply"]"#)
            ),
        }
    }

    /// The edit that decides the failure of a command with this `output`.
    pub fn edit(&self, id: Id, output: &Tail) -> String {
        let in_flight = format!(
            "set {} if the checks and workloads accept writes that were not acknowledged; otherwise change them to accept \
             those, and only if that is impossible set it to `false`, which misses bugs that need a request in flight",
            self.setting("in_flight", "true")
        );
        let (doubt, edit) = if id == Id::UnknownOutcome {
            ("an earlier workload has given up, so this may be a bug or an unacknowledged write", in_flight)
        } else {
            let rest = if self.in_flight.is_none() { format!("; also {in_flight}") } else { String::new() };
            ("it may have given up, or have seen a wrong result", self.giving_up_edit(output) + &rest)
        };
        let place = if self.is_yaml { "; these keys belong under the top-level `x-eraft`" } else { "" };
        format!("{doubt}; to decide, {edit}{place}")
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
        for text in ["", "timed out\nexpected 3 rows\n", "AssertionError\nclean-up timed out\n"] {
            assert!(!gives_up(1, &tail(text)), "{text}");
        }
        assert!(!gives_up(0, &tail("timed out")));
        assert!(!declared.is_giving_up(ExitStatus::from_raw(11), &tail("timed out")));

        let mut retried = tail("timed out\n");
        retried.is_outdated = true;
        retried.add(b"\n");
        assert!(!gives_up(1, &retried));
    }

    #[test]
    fn edit_proposes_no_text_from_a_wrong_result() {
        let edit =
            |name, text| Declarations::new(name, &ProgramTest::default()).edit(Id::OutageError, &tail(text));
        assert!(edit("test.toml", "curl: (28) timed out").contains("`gives_up = [\"timed out\","));
        assert!(edit("compose.yaml", "curl: (28) timed out").contains("`gives_up: [\"timed out\","));
        let other = edit("test.toml", "wrong balance");
        assert!(other.contains("status 75") && !other.contains("balance"), "{other}");
    }
}
