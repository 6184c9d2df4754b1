//! Counts the warnings of a campaign, and turns them into the lines of its summary.

use std::collections::BTreeMap;

use eraft_testbed_core::plural::count;
use serde::{Deserialize, Serialize};

use crate::warnings::{Id, Level, Scope, Warning};

/// Without `--details`, the summary has at most this many lines for one ID.
const LINES_MAX: usize = 3;

/// For each text of each warning, the number of runs that have had it and the seed of the first one.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Occurrences(
    #[serde(deserialize_with = "crate::stored::warnings")] BTreeMap<Id, BTreeMap<String, (u64, u64)>>,
);

/// A line of the summary that qualifies its verdict.
pub(crate) struct Notice {
    pub id: Id,
    pub level: Level,
    pub text: String,
    /// The runs or operations to which it applies.
    pub extent: String,
}

impl std::fmt::Display for Notice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({}){}", self.text, self.extent, self.id.tag())
    }
}

impl Occurrences {
    pub fn add(&mut self, Warning { id, text }: Warning, (runs, seed): (u64, u64)) {
        let total = self.0.entry(id).or_default().entry(text).or_insert((0, seed));
        *total = (total.0.saturating_add(runs), total.1.min(seed));
    }

    pub fn merge(&mut self, other: Self) {
        for (id, texts) in other.0 {
            texts.into_iter().for_each(|(text, runs)| self.add(id.with(text), runs));
        }
    }

    /// The warnings that count, each with its extent. `all_runs` is the number of runs, unless all of them were cut short.
    pub fn counted(&self, all_runs: Option<u64>) -> impl Iterator<Item = (Warning, String)> {
        self.0.iter().flat_map(move |(id, texts)| {
            let counts = move |runs: u64| id.entry().scope == Scope::Run || all_runs == Some(runs);
            texts.iter().filter(move |(_, (runs, _))| counts(*runs)).map(|(text, (runs, seed))| {
                let extent = format!("{}, first seed {seed}", count(*runs, "run"));
                (id.with(eraft_checker::internal::text::message(text)), extent)
            })
        })
    }
}

/// The lines of the summary for `notices`, which are grouped by their IDs.
pub(crate) fn lines(notices: &[Notice], has_details: bool) -> Vec<(&'static str, String)> {
    let (mut lines, mut hidden) = (Vec::new(), 0);
    for group in notices.chunk_by(|one, other| one.id == other.id) {
        let Notice { id, level, .. } = group[0];
        let shown = match has_details {
            true => group.len(),
            false if level.is_shown(false) => group.len().min(LINES_MAX),
            false => 0,
        };
        hidden += group.len() - shown;
        lines.extend(group[..shown].iter().map(|notice| (id.word(level), notice.to_string())));
        let help = Some(id.entry().help)
            .filter(|help| (has_details || level == Level::Undecided) && !help.is_empty());
        lines.extend(help.map(|help| ("help", help.to_owned())));
    }
    let notes =
        Some(hidden as u64).filter(|hidden| *hidden > 0).map(|hidden| count(hidden, "further remark"));
    match (has_details || lines.is_empty(), notes) {
        (true, None) => {}
        (true, Some(notes)) => lines.push(("details", format!("--details adds {notes}"))),
        (false, notes) => {
            let more = notes.map(|notes| format!(" and {notes}")).unwrap_or_default();
            lines.push(("details", format!("--details adds help{more}")));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_hides_notes_and_repetitions_unless_it_has_details() {
        let notice = |id, level| Notice { id, level, text: "text".to_owned(), extent: "1 run".to_owned() };
        let mut notices = Vec::from_iter((0..5).map(|_| notice(Id::GaveUp, Level::Warn)));
        notices.push(notice(Id::Restarted, Level::Note));
        let words =
            |has_details| Vec::from_iter(lines(&notices, has_details).into_iter().map(|(word, _)| word));
        assert_eq!(words(false), ["warning", "warning", "warning", "details"]);
        assert_eq!(words(true)[4..], ["warning", "help", "note", "help"]);
        assert!(lines(&notices, false)[3].1.contains("3 further remarks"));
    }

    #[test]
    fn warnings_of_release_0_1_6_keep_their_scopes() {
        let stored = r#"{"Tolerated": {"a crash": [1, 7]}, "Unreached": {"an idle fault": [2, 0]}}"#;
        let occurrences: Occurrences = serde_json::from_str(stored).unwrap();
        assert_eq!([Some(2), Some(3)].map(|runs| occurrences.counted(runs).count()), [2, 1]);
    }
}
