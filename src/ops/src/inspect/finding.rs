//! Findings of `inspect`, and the filter that suppresses transient ones.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use eraft_env::timers::Moment;

/// How soon an operator has to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Severity {
    /// Data is unavailable or at risk.
    Critical,
    /// The cluster is serving, but may stop soon or after one more failure.
    Warning,
    /// A possible improvement.
    Advice,
}

impl Severity {
    /// Whether an operator has to act.
    pub fn needs_action(self) -> bool {
        self != Severity::Advice
    }

    /// The name of the severity, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Advice => "advice",
        }
    }
}

/// A problem or a possible improvement. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The stable name of the check that produced the finding.
    pub check: &'static str,
    /// How urgent the finding is.
    pub severity: Severity,
    /// The condition, in one sentence.
    pub what: String,
    /// The consequence or the cause.
    pub why: String,
    /// The suggested fix.
    pub remedy: String,
    /// A shell command that applies the fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Set if the finding may be transient. It is then reported only after this text has stayed the same for a while,
    /// so the text must identify the subject and its progress.
    #[serde(skip)]
    pub(super) progress: Option<String>,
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
        Self { check, severity, what, why, remedy, command: None, progress: None }
    }

    /// Adds the shell command that applies the remedy.
    pub(super) fn command(self, command: impl Into<String>) -> Self {
        Self { command: Some(command.into()), ..self }
    }

    /// Reports the finding only if it persists; see [`Finding::progress`].
    pub(super) fn if_lasting(self, progress: impl Into<String>) -> Self {
        Self { progress: Some(progress.into()), ..self }
    }
}

/// Separates transient findings from persistent ones across repeated checks of a cluster.
#[derive(Debug, Default)]
pub struct TransientFilter {
    /// The time at which each transient finding was first seen with its current progress.
    since: BTreeMap<(&'static str, String), Moment>,
}

impl TransientFilter {
    /// Takes the findings at `now`. Returns the reportable ones, most severe first, and whether others are pending
    /// because they have not yet lasted for `enough`.
    pub fn filter(&mut self, found: Vec<Finding>, now: Moment, enough: Duration) -> (Vec<Finding>, bool) {
        let mut since = BTreeMap::new();
        let all = found.len();
        let is_reportable = |finding: &Finding| {
            let Some(progress) = &finding.progress else { return true };
            let key = (finding.check, progress.clone());
            let first = self.since.get(&key).copied().unwrap_or(now);
            since.insert(key, first);
            now.since(first) >= enough
        };
        let mut reportable: Vec<Finding> = found.into_iter().filter(is_reportable).collect();
        self.since = since;
        reportable.sort_by_key(|finding| finding.severity);
        let is_pending = reportable.len() < all;
        (reportable, is_pending)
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
            let shard = Finding::new(Severity::Warning, "shard", "it is migrating", "", "");
            let disk = Finding::new(Severity::Critical, "disk", "it is full", "", "");
            vec![shard.if_lasting(format!("3 {bytes}")), disk]
        };
        let mut transients = TransientFilter::default();
        let mut checks = |bytes, seconds| {
            let (reportable, is_pending) = transients.filter(find(bytes), at(seconds), enough);
            (reportable.iter().map(|finding| finding.check).collect::<Vec<_>>(), is_pending)
        };
        assert_eq!(checks(10, 0), (vec!["disk"], true));
        assert_eq!(checks(20, 5), (vec!["disk"], true), "the migration has progressed");
        assert_eq!(checks(20, 9), (vec!["disk"], true));
        assert_eq!(checks(20, 10), (vec!["disk", "shard"], false), "most severe first");
        assert_eq!(checks(30, 11), (vec!["disk"], true));
    }
}
