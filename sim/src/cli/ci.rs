//! Output for CI systems: JUnit XML and GitHub annotations.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use eraft_sim_pure::outcome::Verdict;
use eraft_testbed_core::ci::{self, FailedRun, Suite};
use eraft_testbed_core::plural::count;

use super::Failure;
use super::summary::{NO_RUNS, Statistics};
use crate::fuzz::{Finding, Line, Run, Summary};

/// Writes a JUnit file with one suite per scenario, and one failure per finding. An interrupted campaign adds a suite with an error, and one with `options`
/// a suite with a skipped case, which CI systems show beside a pass.
pub(super) fn junit(
    path: &Path,
    runs: &[Run],
    summary: &Summary,
    statistics: &Statistics,
) -> Result<(), Failure> {
    let mut scenarios: BTreeMap<&str, Vec<&Line>> = BTreeMap::new();
    for run in runs {
        scenarios.entry(&run.line.scenario).or_default().push(&run.line);
    }
    let mut suites: Vec<Suite> =
        scenarios.iter().map(|(scenario, lines)| suite(scenario, lines, summary)).collect();
    for layer in statistics.unreached_layers() {
        let mut suite = Suite::new(&layer);
        suite.add_check("not run", Some("the campaign ended before this layer's first seed"));
        suites.push(suite);
    }
    if let Some(left @ 1..) = summary.planned.map(|planned| planned.saturating_sub(summary.runs)) {
        let mut suite = Suite::new("seeds");
        suite.add_check(
            &format!("{} not made", count(left, "run")),
            Some("the campaign ended before its last seed"),
        );
        suites.push(suite);
    }
    if let Some(options) = statistics.options() {
        let mut suite = Suite::new("options");
        suite.add_check("default oracles and settings", Some(&format!("the campaign ran with {options}")));
        suites.push(suite);
    }
    for Gap { suite, case, kind, message } in gaps(summary, statistics) {
        let mut suite = Suite::new(suite);
        suite.add_error(case, kind, &message);
        suites.push(suite);
    }
    ci::junit(path, "eraft-sim fuzz", suites)
}

/// A reason why a campaign does not pass, other than a finding or a vacuous scenario.
struct Gap {
    suite: &'static str,
    case: &'static str,
    kind: &'static str,
    message: String,
}

fn gaps(summary: &Summary, statistics: &Statistics) -> Vec<Gap> {
    let undecided =
        |message| Gap { suite: "schedulers", case: "a schedule finishes", kind: "undecided", message };
    let mut gaps = Vec::from_iter(statistics.unfinished_layers().into_iter().map(undecided));
    if summary.is_interrupted {
        let message = format!("not through: {} runs were made", summary.runs_of_planned());
        gaps.push(Gap { suite: "campaign", case: "through", kind: "interrupted", message });
    } else if summary.runs == 0 {
        gaps.push(Gap {
            suite: "campaign",
            case: "a seed runs",
            kind: "vacuous",
            message: NO_RUNS.to_owned(),
        });
    }
    gaps
}

/// Prints a GitHub annotation for each reason besides the findings why a campaign does not pass.
pub(super) fn github_gaps(
    out: &mut impl Write,
    summary: &Summary,
    statistics: &Statistics,
) -> Result<(), Failure> {
    let vacuous = summary.vacuous.iter().map(|message| ("vacuous", message.clone()));
    let mut all = gaps(summary, statistics).into_iter().map(|gap| (gap.kind, gap.message)).chain(vacuous);
    all.try_for_each(|(kind, message)| ci::error(out, &format!("campaign {kind}"), &message))
}

fn suite(scenario: &str, lines: &[&Line], summary: &Summary) -> Suite {
    let number = |verdict| lines.iter().filter(|line| line.verdict == verdict).count() as u64;
    let mut suite = Suite::new(scenario);
    suite.add_passed(number(Verdict::Pass), lines.iter().map(|line| line.wall_seconds).sum());
    let findings = &summary.findings;
    for finding in findings.findings.iter().filter(|finding| finding.first.scenario == scenario) {
        suite.add_failed(&failed_run(finding), finding.first.wall_seconds);
    }
    let is_listed_here = |line: &Line| {
        findings.position(line).is_some_and(|it| findings.findings[it].first.scenario == scenario)
    };
    if let others @ 1.. = lines.iter().filter(|line| line.is_finding() && !is_listed_here(line)).count() {
        suite.add_check(
            &count(others as u64, "failed run"),
            Some("their findings are reported with other scenarios"),
        );
    }
    if let vacuous @ 1.. = number(Verdict::Vacuous) {
        suite.add_check(&count(vacuous, "vacuous run"), Some("a fault or an oracle was not exercised"));
    }
    let prefix = format!("{scenario}: ");
    for id in summary.vacuous.iter().filter(|id| id.starts_with(&prefix)) {
        suite.add_error(id, "vacuous", id);
    }
    suite
}

fn failed_run(Finding { first, runs }: &Finding) -> FailedRun {
    let mut details = first.commands();
    details.extend((*runs > 1).then(|| format!("{runs} runs have failed in this way")));
    FailedRun::new(first.seed, first.verdict, first.violation.as_deref(), &details)
}

/// Writes the campaign summary as JSON.
pub(super) fn summary(path: &Path, summary: &impl serde::Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(summary).map_err(|error| Failure::internal(error.to_string()))?;
    std::fs::write(path, text + "\n").map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// Prints a GitHub annotation for a finding.
pub(super) fn github(out: &mut impl Write, finding: &Finding) -> Result<(), Failure> {
    failed_run(finding).annotate(out, &finding.first.scenario, &finding.first.scenario_file)
}

#[cfg(test)]
mod tests {
    use eraft_sim_pure::outcome::Violation;

    use super::*;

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

    fn summary_of(runs: &[Run]) -> Summary {
        let mut summary = Summary::default();
        runs.iter().for_each(|run| _ = summary.findings.add(&run.line));
        summary
    }

    #[test]
    fn junit_counts_and_escapes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("missing/junit.xml");
        let found = Violation::new("raft.vote_once", "\"n1\"\tvoted \u{1b}& voted\u{7}\u{ffff}");
        let runs = [run(1, None), run(2, Some(found)), run(3, None)];
        let summary = Summary { vacuous: vec!["a<b: net.loss".to_owned()], ..summary_of(&runs) };
        junit(&path, &runs, &summary, &Statistics::default()).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        assert!(
            text.contains(
                "name=\"a&lt;b\" tests=\"3\" skipped=\"0\" errors=\"1\" failures=\"1\" time=\"1.500\""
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
    fn junit_has_one_case_if_every_seed_fails_alike() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("junit.xml");
        let failed = [1, 2].map(|seed| run(seed, Some(Violation::new("raft.vote_once", "n1 voted twice"))));
        junit(&path, &failed, &summary_of(&failed), &Statistics::default()).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.contains(r#"tests="1" skipped="0" errors="0" failures="1" time="1.000""#), "{text}");
        assert!(text.contains("2 runs have failed in this way") && !text.contains("seeds pass"), "{text}");
    }

    #[test]
    fn reports_name_the_runs_that_a_campaign_has_not_made() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("junit.xml");
        let reports = |planned, is_interrupted| {
            let (summary, mut out) =
                (Summary { runs: 1, planned, is_interrupted, ..Summary::default() }, Vec::new());
            junit(&path, &[run(1, None)], &summary, &Statistics::default()).unwrap();
            github_gaps(&mut out, &summary, &Statistics::default()).unwrap();
            (
                std::fs::read_to_string(&path).unwrap().contains("4 runs not made"),
                String::from_utf8(out).unwrap(),
            )
        };
        assert_eq!(reports(Some(1), false), (false, String::new()));
        assert_eq!(reports(Some(5), false), (true, String::new()));
        assert_eq!(
            reports(Some(5), true).1,
            "::error title=campaign interrupted::not through: 1 of 5 runs were made\n"
        );
    }

    #[test]
    fn an_annotation_is_one_line() {
        let mut out = Vec::new();
        let found = Violation::new("raft.vote_once", "100% of n1\nvoted");
        github(&mut out, &Finding { first: run(2, Some(found)).line, runs: 1 }).unwrap();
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
        github(&mut out, &Finding { first: line, runs: 1 }).unwrap();
        assert!(String::from_utf8(out).unwrap().contains(r"title=a\u{1b}[2J\r seed 2"));
    }
}
