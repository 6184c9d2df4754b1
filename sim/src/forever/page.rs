//! The HTML status page of an open-ended campaign, which lists its findings with links to their timelines.

use std::path::{Path, PathBuf};

use eraft_checker::internal::html::{self, escape};
use eraft_testbed_core::plural::count;

use super::duration;
use super::state::{Sighting, State};
use crate::fuzz::{Finding, Head, ResultsError, shrink_command};

const PAGE: &str = include_str!("assets/page.html");
const STYLE: &str = include_str!("assets/style.css");
/// The page's name in the output directory.
const FILE: &str = "index.html";
/// The interval at which the page reloads itself while the campaign is running.
const REFRESH_SECONDS: u64 = 30;
/// The maximum number of characters shown of a violation's message. The timeline has the full text.
const MESSAGE_MAX: usize = 600;

/// Replaces the page in `out` atomically, and returns its path.
pub fn write_page(out: &Path, page: &str) -> Result<PathBuf, ResultsError> {
    let path = out.join(FILE);
    let beside = path.with_extension("new");
    if let Err(error) = std::fs::write(&beside, page).and_then(|()| std::fs::rename(&beside, &path)) {
        let _ = std::fs::remove_file(&beside);
        return Err(ResultsError(format!("{}: {error}", path.display())));
    }
    Ok(path)
}

/// Renders the status page. `again` is the command that resumes the campaign.
pub fn page(head: &Head, state: &State, again: &str, is_running: bool) -> String {
    let findings = count(state.sightings.len() as u64, "finding");
    let time = duration(state.seconds);
    html::fill(PAGE, |name| match name {
        "policy" => html::policy(STYLE, ""),
        "refresh" if is_running => {
            format!("<meta http-equiv=\"refresh\" content=\"{REFRESH_SECONDS}\">\n")
        }
        "refresh" => String::new(),
        "version" => env!("CARGO_PKG_VERSION").to_owned(),
        "style" => STYLE.to_owned(),
        "heading" if state.sightings.is_empty() => "No findings".to_owned(),
        "heading" => findings.clone(),
        "mood" => if state.sightings.is_empty() { "ok" } else { "bad" }.to_owned(),
        "scenarios" => {
            escape(&Vec::from_iter(head.scenarios.iter().map(|(file, _)| file.as_str())).join(", "))
        }
        "standing" if is_running => format!("running for {time}"),
        "standing" => format!("ended after {time}"),
        "facts" => facts(state),
        "findings" => all_findings(state),
        "never" => never(state),
        "again" => escape(again),
        other => unreachable!("the page has no part {other}"),
    })
}

fn facts(state: &State) -> String {
    let summary = state.summary();
    let per_second =
        if summary.wall_seconds > 0.0 { summary.runs as f64 / summary.wall_seconds } else { 0.0 };
    let verdicts = summary.verdicts.iter().map(|(word, count)| format!("{count} {word}"));
    let report = summary.coverage.report();
    let facts = [
        (if state.build_seconds > 0.0 { "Runs of this build" } else { "Runs" }, summary.runs.to_string()),
        ("Verdicts", verdicts.collect::<Vec<_>>().join(", ")),
        ("Runs per second", format!("{per_second:.1}")),
        ("Simulated", duration(summary.sim_seconds)),
        ("States reached", format!("{} of {}", report.states, report.states_all)),
        ("State transitions", report.pairs.to_string()),
        ("Nothing new for", duration(state.seconds - state.news_seconds)),
        ("Seeds kept", state.kept.len().to_string()),
    ];
    facts
        .iter()
        .map(|(name, value)| format!("<div><dt>{name}</dt><dd>{}</dd></div>", escape(value)))
        .collect()
}

fn all_findings(state: &State) -> String {
    let mut items: String = state.sighted().rev().map(|it| finding(it, state.build_seconds)).collect();
    if items.is_empty() {
        return "<p class=\"soft\">Every run has passed.</p>".to_owned();
    }
    items = format!("<ol>\n{items}</ol>");
    items.extend(state.findings().unlisted().map(|text| format!("<p>{text}.</p>")));
    items
}

/// The present build took the campaign over after `build_seconds`.
fn finding((finding, sighting): (&Finding, &Sighting), build_seconds: f64) -> String {
    let (Finding { first: line, runs: times }, Sighting { picture, seen: (first, last), .. }) =
        (finding, sighting);
    let (oracle, message) = (finding.oracle(), line.violation.as_ref().map_or("", |found| &found.message));
    let mut shown: String = message.chars().take(MESSAGE_MAX).collect();
    if shown.len() < message.len() {
        shown.push('…');
    }
    let seed = escape(&format!("{}, {}", line.scenario, sighting.seed_in_words()));
    let seed = picture
        .as_ref()
        .map_or(seed.clone(), |file| format!("<a href=\"{}\">{seed}: timeline</a>", escape(file)));
    let seen = match times {
        1 => format!("once, after {}", duration(*first)),
        times => format!("{times} times, first after {}, last after {}", duration(*first), duration(*last)),
    };
    let is_earlier = build_seconds > 0.0 && *last <= build_seconds;
    let seen = seen + if is_earlier { "; seen only with an earlier build" } else { "" };
    let mut commands = line.commands();
    if let Some(artifact) = &line.artifact {
        commands.push(shrink_command(artifact));
    }
    commands.extend(line.artifact_error.iter().map(|why| format!("no artifact: {why}")));
    format!(
        "<li><h3>{}</h3>\n<p>{}</p>\n<p>{seed} <span class=\"soft\">{seen}</span></p>\n<pre>{}</pre></li>\n",
        escape(oracle),
        escape(&shown),
        escape(&commands.join("\n"))
    )
}

fn never(state: &State) -> String {
    let summary = state.summary();
    let list =
        |items: &[String]| items.iter().map(|item| format!("<li>{}</li>", escape(item))).collect::<String>();
    let mut parts = String::new();
    if !summary.vacuous.is_empty() {
        let what =
            "Faults that never had an effect, and oracles and buggify points that were never exercised:";
        parts += &format!("<p>{what}</p><ul>{}</ul>", list(&summary.vacuous));
    }
    let states = summary.coverage.never();
    if !states.is_empty() {
        let what = count(states.len() as u64, "state");
        parts += &format!(
            "<details><summary>{what} of the protocol never reached</summary><ul>{}</ul></details>",
            list(&states)
        );
    }
    if parts.is_empty() { "<p class=\"soft\">No gaps.</p>".to_owned() } else { parts }
}
