//! The HTML report of a campaign: its failures with their timelines, its properties, and what it never reached.

use std::path::{Path, PathBuf};

use eraft_checker::internal::{html, text};
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::{files, timeline};
use serde::{Deserialize, Serialize};

use super::paths;
use super::tally::Tally;
use crate::execution::request::Attachment;
use crate::execution::test::Test;
use crate::recording::artifact::Artifact;
use crate::recording::outcome::can_repeat;
use crate::recording::story;

/// Further failures are listed without a timeline.
const TIMELINES_MAX: usize = 24;

/// The run that stands for a group of failures, which are of one kind and whose shrunk plans need the same things. A kind without
/// a group has an unshrunk one.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Exhibit {
    pub fingerprint: String,
    /// What the failure needs, if its plan has been shrunk.
    pub needs: Option<Vec<String>>,
    pub seed: u64,
    pub message: String,
    /// The fix that a crash test suggests. The message includes it.
    pub advice: Option<String>,
    pub story: Vec<String>,
    pub artifact: PathBuf,
    pub commands: Vec<String>,
    has_timeline: bool,
}

impl Exhibit {
    pub fn new(artifact: &Artifact, path: &Path, story: Vec<String>, needs: Option<Vec<String>>) -> Self {
        let (fingerprint, message) =
            artifact.violation.clone().map(|it| (it.fingerprint, it.message)).unwrap_or_default();
        let commands = ["replay", "shrink"].map(|command| paths::command(command, path)).into();
        let (seed, artifact) = (artifact.found_by, path.to_owned());
        Self {
            fingerprint,
            needs,
            seed,
            message,
            advice: None,
            story,
            artifact,
            commands,
            has_timeline: false,
        }
    }
}

/// Writes the timeline of each exhibit that has none beside its artifact in `directory`.
pub(crate) fn draw(test: &Test, directory: &Path, exhibits: &mut [Exhibit]) -> Result<(), Failure> {
    for exhibit in exhibits.iter_mut().filter(|it| can_repeat(&it.fingerprint)).take(TIMELINES_MAX) {
        // The directory of a resumed campaign may have been moved, or cleaned up.
        let path = directory.join(exhibit.artifact.file_name().unwrap_or_default());
        let is_missing = !exhibit.has_timeline && path.exists();
        let Some(Artifact { case, .. }) = is_missing.then(|| Artifact::read(&path)).transpose()? else {
            continue;
        };
        let timeline =
            Attachment::Timeline { again: exhibit.commands.clone(), advice: exhibit.advice.clone() };
        let outcome = test.execute(&case, &timeline)?;
        if !outcome.attachment.is_empty() {
            files::write_text(&path.with_extension("html"), &String::from_utf8_lossy(&outcome.attachment))?;
            (exhibit.story, exhibit.has_timeline) = (story::of(&case.plan, &outcome), true);
        }
    }
    Ok(())
}

/// An element that contains only text.
fn element(name: &str, class: &str, content: &str) -> String {
    format!(r#"<{name} class="{class}">{}</{name}>"#, html::escape(&text::message(content)))
}

fn list(name: &str, class: &str, items: &[String]) -> String {
    let items: String = items.iter().map(|item| element("li", "", item)).collect();
    format!(r#"<{name} class="{class}">{items}</{name}>"#)
}

fn section(title: &str, content: &str) -> String {
    if content.is_empty() {
        String::new()
    } else {
        format!("<section>{}{content}</section>", element("h2", "", title))
    }
}

/// A timeline is looked up by its name in `directories`, because the parts of a campaign may come from other machines.
fn failure(tally: &Tally, exhibit: &Exhibit, is_open: bool, directories: &[PathBuf]) -> String {
    let runs =
        tally.failures.iter().filter(|it| it.violation.fingerprint == exhibit.fingerprint).count() as u64;
    let needs = exhibit.needs.as_ref().map_or_else(
        || "not shrunk".to_owned(),
        |it| format!("shrunk, with {}", super::groups::describe(it)),
    );
    let facts = format!("Seed {}, {needs}. {} failed in this way.", exhibit.seed, count(runs, "run"));
    let name = exhibit
        .artifact
        .with_extension("html")
        .file_name()
        .map(PathBuf::from)
        .filter(|_| exhibit.has_timeline);
    let page = name.and_then(|name| directories.iter().find_map(|it| files::read_text(&it.join(&name)).ok()));
    let frame =
        page.map(|page| format!(r#"<iframe title="Timeline" srcdoc="{}"></iframe>"#, html::escape(&page)));
    let parts = [
        element("summary", "", &exhibit.fingerprint),
        element("p", "", &exhibit.message),
        element("p", "soft", &facts),
        list("ol", "story", &exhibit.story),
        list("ul", "commands", &exhibit.commands),
        frame.unwrap_or_default(),
    ];
    format!("<details{}>{}</details>", if is_open { " open" } else { "" }, parts.concat())
}

fn render(tally: &Tally, directories: &[PathBuf]) -> String {
    let properties = tally.all_properties();
    let missed = properties.iter().filter(|(_, it)| it.status().is_missed());
    let missed: Vec<String> = missed.map(|(name, it)| format!("{name} ({})", it.status().word())).collect();
    let warnings = tally.warnings(false).count() as u64;
    let (class, verdict) = match (tally.failures.len() as u64, missed.len()) {
        (0, _) if tally.incomplete().next().is_some() => {
            ("never", format!("Incomplete after {}", count(tally.runs, "run")))
        }
        (0, 0) if warnings > 0 => {
            ("never", format!("{} passed, with {}", count(tally.runs, "run"), count(warnings, "warning")))
        }
        (0, 0) => ("passed", format!("{} passed", count(tally.runs, "run"))),
        (0, missed) => {
            ("never", format!("{} passed; {missed} never reached or never true", count(tally.runs, "run")))
        }
        (failed, _) => ("failed", format!("{failed} of {} failed", count(tally.runs, "run"))),
    };
    let row = |cells: Vec<String>| format!("<tr>{}</tr>", cells.concat());
    let rows = properties.iter().map(|(name, it)| {
        let status = it.status().word();
        let cells = [name, it.claim.word(), &it.location, &it.true_in.to_string(), &it.false_in.to_string()];
        row([element("td", status, status)]
            .into_iter()
            .chain(cells.map(|cell| element("td", "", cell)))
            .collect())
    });
    let heads =
        ["Result", "Name", "Kind", "Place", "Runs true", "Runs false"].map(|head| element("th", "", head));
    let table = (!properties.is_empty())
        .then(|| format!("<table>{}{}</table>", row(heads.into()), rows.collect::<String>()));
    let facts = tally
        .facts(true)
        .into_iter()
        .map(|(name, value)| row(vec![element("th", "", name), element("td", "", &value)]));
    // A group from an earlier release may have nothing to show.
    let exhibits = tally.exhibits.iter().filter(|it| !it.commands.is_empty());
    let failures = exhibits.enumerate().map(|(place, it)| failure(tally, it, place == 0, directories));
    let parts = [
        format!(
            "<header>{}{}</header>",
            element("h1", class, &verdict),
            element("span", "file", &tally.test)
        ),
        section("Properties and commands", &table.unwrap_or_default()),
        section("Failures", &failures.collect::<String>()),
        section(
            "Never reached",
            &if missed.is_empty() { String::new() } else { list("ul", "story", &missed) },
        ),
        section("Campaign", &format!("<table>{}</table>", facts.collect::<String>())),
    ];
    timeline::document(&format!("{verdict}: {}", tally.test), &parts.concat())
}

/// Writes the report into the first of `directories`, and returns its path.
pub(crate) fn write(tally: &Tally, directories: &[PathBuf]) -> Result<PathBuf, Failure> {
    let test = Path::new(&tally.test)
        .strip_prefix(&directories[0])
        .ok()
        .and_then(Path::to_str)
        .unwrap_or(&tally.test);
    let name = files::file_word(test.strip_suffix(".toml").unwrap_or(test));
    let path = directories[0].join(format!("{name}-report.html"));
    files::create_directory(&directories[0])?;
    files::write_text(&path, &render(tally, directories))?;
    Ok(path)
}
