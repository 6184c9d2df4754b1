//! Output for CI systems: JUnit XML and GitHub annotations.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use eraft::untrusted::escaped_lines;
use eraft_checker::text::xml_safe;
use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};

use super::Failure;
use crate::fuzz::{Line, Run, Summary};
use crate::outcome::Verdict;

/// Writes a JUnit file with one suite per scenario. An interrupted campaign adds a suite with an error.
pub(super) fn junit(path: &Path, runs: &[Run], summary: &Summary) -> Result<(), Failure> {
    let mut scenarios: BTreeMap<&str, Vec<&Line>> = BTreeMap::new();
    for run in runs {
        scenarios.entry(&run.line.scenario).or_default().push(&run.line);
    }
    let mut report = Report::new("eraft-sim fuzz");
    report.add_test_suites(scenarios.iter().map(|(scenario, lines)| suite(scenario, lines, summary)));
    if summary.is_interrupted {
        let message = format!("not through: {} runs were made", summary.runs_of_planned());
        let status = problem(NonSuccessKind::Error, "interrupted", &message);
        let mut suite = TestSuite::new("campaign");
        suite.add_test_case(case("campaign", "through", status, None));
        report.add_test_suite(suite);
    }
    let text = report.to_string().map_err(|error| Failure::internal(error.to_string()))?;
    std::fs::write(path, text).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// Builds the suite of one scenario. Each run that did not pass is a test case, and all passing runs share one.
fn suite(scenario: &str, lines: &[&Line], summary: &Summary) -> TestSuite {
    // The seconds may come from a results file, so they can be out of range.
    let duration = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default();
    let time = duration(lines.iter().map(|line| line.wall_seconds).sum());
    let (passed, failed): (Vec<&Line>, Vec<&Line>) =
        lines.iter().partition(|line| line.verdict == Verdict::Pass);
    let mut suite = TestSuite::new(xml_safe(scenario));
    suite.set_time(time);
    let name = format!("{} seeds pass", passed.len());
    suite.add_test_case(case(scenario, &name, TestCaseStatus::success(), Some(time)));
    for line in failed {
        let (oracle, message) =
            line.violation.as_ref().map_or(("", ""), |found| (found.oracle.as_str(), found.message.as_str()));
        let mut status =
            problem(NonSuccessKind::Failure, oracle, &format!("{}: {oracle}", line.verdict.word()));
        status.set_description(xml_safe(&format!("{message}\n{}", line.commands().join("\n"))));
        let name = format!("seed {}", line.seed);
        suite.add_test_case(case(scenario, &name, status, Some(duration(line.wall_seconds))));
    }
    let prefix = format!("{scenario}: ");
    for id in summary.vacuous.iter().filter(|id| id.starts_with(&prefix)) {
        suite.add_test_case(case(scenario, "vacuous", problem(NonSuccessKind::Failure, "vacuous", id), None));
    }
    suite
}

fn case(class: &str, name: &str, status: TestCaseStatus, time: Option<Duration>) -> TestCase {
    let mut case = TestCase::new(name, status);
    case.set_classname(xml_safe(class));
    case.time = time;
    case
}

/// Returns the status of a test case that did not pass. `name` becomes the `type` attribute.
fn problem(kind: NonSuccessKind, name: &str, message: &str) -> TestCaseStatus {
    let mut status = TestCaseStatus::non_success(kind);
    status.set_type(xml_safe(name)).set_message(xml_safe(message));
    status
}

/// Writes the campaign summary as JSON.
pub(super) fn summary(path: &Path, summary: &Summary) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(summary).map_err(|error| Failure::internal(error.to_string()))?;
    std::fs::write(path, text + "\n").map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// Prints a GitHub annotation for a run that did not pass.
pub(super) fn github(out: &mut impl Write, line: &Line) -> Result<(), Failure> {
    // Escape control characters, and the characters that are special in a workflow command.
    let plain = |text: &str| escaped_lines(text).replace('%', "%25").replace('\n', "%0A");
    let property = |text: &str| plain(text).replace(':', "%3A").replace(',', "%2C");
    let (oracle, message) =
        line.violation.as_ref().map_or(("", ""), |found| (found.oracle.as_str(), found.message.as_str()));
    let title = format!("{} seed {}: {} {oracle}", line.scenario, line.seed, line.verdict.word());
    let text = format!("{message}\n{}", line.commands().join("\n"));
    writeln!(
        out,
        "::error file={},title={}::{}",
        property(&line.scenario_file),
        property(&title),
        plain(&text)
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Violation;

    fn run(seed: u64, violation: Option<Violation>) -> Run {
        let verdict = if violation.is_some() { Verdict::Fail } else { Verdict::Pass };
        let line = Line {
            scenario: "a<b".to_owned(),
            scenario_file: "scenarios/swarm/kv.toml".to_owned(),
            seed,
            digest: 1,
            verdict,
            sim_seconds: 1.0,
            wall_seconds: 0.5,
            operations: 3,
            faults: BTreeMap::new(),
            buggify: BTreeMap::new(),
            artifact: violation.as_ref().map(|_| "artifacts/x.json".into()),
            artifact_error: None,
            again: violation.as_ref().map(|_| "cargo sim run a.toml --seed 2".to_owned()),
            violation,
            not_shown: None,
            leader_after_ms: None,
            migrations: 0,
        };
        Run::from(line)
    }

    #[test]
    fn junit_counts_and_escapes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("junit.xml");
        let found = Violation::new("raft.vote_once", "\"n1\"\tvoted \u{1b}& voted\u{7}\u{ffff}");
        let summary = Summary { vacuous: vec!["a<b: net.loss".to_owned()], ..Summary::default() };
        junit(&path, &[run(1, None), run(2, Some(found)), run(3, None)], &summary).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        assert!(
            text.contains(
                "name=\"a&lt;b\" tests=\"3\" skipped=\"0\" errors=\"0\" failures=\"2\" time=\"1.500\""
            ),
            "{text}"
        );
        assert!(text.contains("name=\"2 seeds pass\"") && text.contains("name=\"seed 2\""), "{text}");
        assert!(
            text.contains(
                "&quot;n1&quot; voted &amp; voted\ncargo sim replay artifacts/x.json\ncargo sim run a.toml"
            ),
            "{text}"
        );
    }

    #[test]
    fn an_annotation_is_one_line() {
        let mut out = Vec::new();
        let found = Violation::new("raft.vote_once", "100% of n1\nvoted");
        github(&mut out, &run(2, Some(found)).line).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "::error file=scenarios/swarm/kv.toml,title=a<b seed 2%3A fail raft.vote_once::100%25 of n1%0Avoted%0Acargo sim \
             replay artifacts/x.json%0Acargo sim run a.toml --seed 2\n"
        );
    }

    #[test]
    fn github_annotation_escapes_control_characters() {
        let mut out = Vec::new();
        let line = Line { scenario: "a\u{1b}[2J\r".to_owned(), ..run(2, None).line };
        github(&mut out, &line).unwrap();
        assert!(String::from_utf8(out).unwrap().contains(r"title=a\u{1b}[2J\r seed 2"));
    }
}
