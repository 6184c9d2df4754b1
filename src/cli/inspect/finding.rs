//! Findings of `inspect`, and the filter that suppresses transient ones.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::env::timers::Moment;

/// How soon an operator has to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::cli) enum Severity {
    /// Something is not served, or data is in danger.
    Critical,
    /// All is served, and will not be for long, or not after one more failure.
    Warning,
    /// It could be better.
    Advice,
}

impl Severity {
    pub(in crate::cli) fn needs_somebody(self) -> bool {
        self != Severity::Advice
    }

    pub(in crate::cli) fn in_words(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Advice => "advice",
        }
    }
}

/// Something that an operator should know. Its fields are the JSON output: they may grow and are never renamed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::cli) struct Finding {
    /// The name of the check, for programs.
    pub check: &'static str,
    pub severity: Severity,
    /// What is the case, in one sentence.
    pub what: String,
    /// Why it matters, or where it comes from.
    pub why: String,
    /// What to do.
    pub remedy: String,
    /// The command for it, to be pasted into a shell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Set if the finding may be transient. It is then reported only after this text has stayed the same for a while,
    /// so the text must identify the subject and its progress.
    #[serde(skip)]
    pub standstill: Option<String>,
}

impl Finding {
    pub(super) fn new(
        severity: Severity,
        check: &'static str,
        what: impl Into<String>,
        why: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let (what, why, remedy) = (what.into(), why.into(), remedy.into());
        Self { check, severity, what, why, remedy, command: None, standstill: None }
    }

    /// Adds the command that does what the remedy says.
    pub(super) fn command(self, command: impl Into<String>) -> Self {
        Self { command: Some(command.into()), ..self }
    }

    /// Reports the finding only if it persists; see [`Finding::standstill`].
    pub(super) fn if_lasting(self, standstill: impl Into<String>) -> Self {
        Self { standstill: Some(standstill.into()), ..self }
    }
}

/// Separates transient findings from persistent ones across repeated checks of a cluster.
#[derive(Debug, Default)]
pub(in crate::cli) struct Patience {
    /// When each standstill was seen first.
    since: BTreeMap<(&'static str, String), Moment>,
}

impl Patience {
    /// Takes the findings at `now`. Returns the reportable ones, most severe first, and whether others are pending
    /// because they have not yet lasted for `enough`.
    pub(in crate::cli) fn judge(
        &mut self,
        found: Vec<Finding>,
        now: Moment,
        enough: Duration,
    ) -> (Vec<Finding>, bool) {
        let mut since = BTreeMap::new();
        let all = found.len();
        let counts = |finding: &Finding| {
            let Some(standstill) = &finding.standstill else { return true };
            let key = (finding.check, standstill.clone());
            let first = self.since.get(&key).copied().unwrap_or(now);
            since.insert(key, first);
            now.since(first) >= enough
        };
        let mut counting: Vec<Finding> = found.into_iter().filter(counts).collect();
        self.since = since;
        counting.sort_by_key(|finding| finding.severity);
        let may_come = counting.len() < all;
        (counting, may_come)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_moves_on_does_not_count_and_what_stands_still_does() {
        let at = |seconds| Moment(Duration::from_secs(seconds));
        let enough = Duration::from_secs(5);
        let find = |bytes: u64| {
            let shard = Finding::new(Severity::Warning, "shard", "it is on its way", "", "");
            let disk = Finding::new(Severity::Critical, "disk", "it is full", "", "");
            vec![shard.if_lasting(format!("3 {bytes}")), disk]
        };
        let mut patience = Patience::default();
        let mut checks = |bytes, seconds| {
            let (counting, may_come) = patience.judge(find(bytes), at(seconds), enough);
            (counting.iter().map(|finding| finding.check).collect::<Vec<_>>(), may_come)
        };
        assert_eq!(checks(10, 0), (vec!["disk"], true));
        assert_eq!(checks(20, 5), (vec!["disk"], true), "more of it has arrived");
        assert_eq!(checks(20, 9), (vec!["disk"], true));
        assert_eq!(checks(20, 10), (vec!["disk", "shard"], false), "the worst first");
        assert_eq!(checks(30, 11), (vec!["disk"], true));
    }
}
