//! Output for CI systems: JUnit XML and GitHub annotations.

use std::io::Write;
use std::path::Path;

use eraft::untrusted::escaped_lines;
use eraft_checker::html::escape;

use super::Failure;
use crate::fuzz::{Line, Run, Summary};
use crate::outcome::Verdict;

/// Escapes `text` for XML and drops the characters that XML forbids.
fn xml(text: &str) -> String {
    escape(
        &text
            .chars()
            .filter(|c| {
                !matches!(c, '\u{fffe}' | '\u{ffff}') && (!c.is_control() || matches!(c, '\n' | '\t'))
            })
            .collect::<String>(),
    )
}

/// Writes a JUnit file with one suite per scenario. Each run that did not pass is a test case, and all passing runs
/// share one. An interrupted campaign adds a suite with an error.
pub(super) fn junit(path: &Path, runs: &[Run], summary: &Summary) -> Result<(), Failure> {
    let mut text =
        String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites name=\"eraft-sim fuzz\">\n");
    let mut scenarios: Vec<&str> = runs.iter().map(|run| run.line.scenario.as_str()).collect();
    scenarios.sort_unstable();
    scenarios.dedup();
    for scenario in scenarios {
        let lines = || runs.iter().map(|run| &run.line).filter(|line| line.scenario == scenario);
        let bad: Vec<&Line> = lines().filter(|line| line.verdict != Verdict::Pass).collect();
        let prefix = format!("{scenario}: ");
        let vacuous: Vec<&String> =
            summary.vacuous.iter().filter(|vacuous| vacuous.starts_with(&prefix)).collect();
        let seconds: f64 = lines().map(|line| line.wall_seconds).sum();
        let good = lines().count() - bad.len();
        text += &format!(
            "  <testsuite name=\"{}\" tests=\"{}\" failures=\"{}\" time=\"{seconds:.3}\">\n    <testcase classname=\"{0}\" \
             name=\"{good} seeds pass\" time=\"{seconds:.3}\"/>\n",
            xml(scenario),
            bad.len() + vacuous.len() + 1,
            bad.len() + vacuous.len(),
        );
        for line in bad {
            let (oracle, message) = line
                .violation
                .as_ref()
                .map_or(("", ""), |found| (found.oracle.as_str(), found.message.as_str()));
            text += &format!(
                "    <testcase classname=\"{}\" name=\"seed {}\" time=\"{:.3}\"><failure type=\"{}\" message=\"{}\">{}\n{}</failure></testcase>\n",
                xml(scenario),
                line.seed,
                line.wall_seconds,
                xml(oracle),
                xml(&format!("{}: {oracle}", line.verdict.word())),
                xml(message),
                xml(&line.commands().join("\n"))
            );
        }
        for id in vacuous {
            text += &format!(
                "    <testcase classname=\"{}\" name=\"vacuous\"><failure type=\"vacuous\" message=\"{}\"/></testcase>\n",
                xml(scenario),
                xml(id)
            );
        }
        text += "  </testsuite>\n";
    }
    if summary.is_interrupted {
        text += &format!(
            "  <testsuite name=\"campaign\" tests=\"1\" errors=\"1\">\n    <testcase classname=\"campaign\" name=\"through\">\
             <error type=\"interrupted\" message=\"not through: {} runs were made\"/></testcase>\n  </testsuite>\n",
            summary.runs_of_planned()
        );
    }
    text += "</testsuites>\n";
    std::fs::write(path, text).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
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
    use std::collections::BTreeMap;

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
        let found = Violation::new("raft.vote_once", "\"n1\" voted & voted\u{7}");
        let summary = Summary { vacuous: vec!["a<b: net.loss".to_owned()], ..Summary::default() };
        junit(&path, &[run(1, None), run(2, Some(found)), run(3, None)], &summary).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.contains("name=\"a&lt;b\" tests=\"3\" failures=\"2\" time=\"1.500\""), "{text}");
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
