//! The assertions about the results of the operator's tools.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use eraft_ops::inspect::{Finding, Inspection, Severity, inspect};
use eraft_ops::{Connection, Error, ErrorKind, Event, Reporter};
use madsim::time::Instant;
use parking_lot::Mutex;

use crate::drills::rig::Polling;
use crate::drills::{Checked, contains, ensure, ms, same, sleep_ms};

/// Anything that a runbook waits for happens within this time.
pub(super) const WITHIN: Duration = Duration::from_secs(40);
/// `inspect` reports a transient problem once it has lasted this long.
const PATIENCE: Duration = Duration::from_millis(1_200);

/// Polls `look` until it returns a value.
pub(super) async fn until<T>(what: &str, look: impl Fn() -> Option<T>) -> Checked<T> {
    let polling = Polling::every(ms(20), WITHIN);
    loop {
        if let Some(found) = look() {
            return Ok(found);
        }
        ensure!(polling.next().await, "timed out waiting for {what}");
    }
}

pub(super) trait Succeeds<T> {
    /// Requires the step `what` to succeed.
    fn succeeds(self, what: &str) -> Checked<T>;
}

impl<T, E: Display> Succeeds<T> for Result<T, E> {
    fn succeeds(self, what: &str) -> Checked<T> {
        self.map_err(|error| format!("{what} failed: {error}"))
    }
}

pub(super) trait Fails {
    /// Requires the step `what` to fail with an error of this kind.
    fn fails(self, what: &str, kind: ErrorKind) -> Checked;
}

impl<T> Fails for Result<T, Error> {
    fn fails(self, what: &str, kind: ErrorKind) -> Checked {
        let error = self.err().ok_or_else(|| format!("{what} succeeded, but must fail with {kind:?}"))?;
        ensure(error.kind == kind, || {
            format!("{what} failed with {:?} instead of {kind:?}: {error}", error.kind)
        })
    }
}

/// Records what operations tell their operator.
#[derive(Default)]
pub(super) struct Messages {
    warnings: Arc<Mutex<Vec<String>>>,
    waits: Arc<Mutex<Vec<String>>>,
}

impl Messages {
    pub(super) fn reporter(&self) -> Reporter {
        let (warnings, waits) = (self.warnings.clone(), self.waits.clone());
        Reporter::new(move |event| match event {
            Event::Warning(text) => warnings.lock().push(text.to_owned()),
            Event::Waiting(text) => waits.lock().push(text.to_owned()),
            _ => {}
        })
    }

    /// Requires `count` warnings since the last call, and returns their text.
    pub(super) fn warnings(&self, what: &str, count: usize) -> Checked<String> {
        let warnings = std::mem::take(&mut *self.warnings.lock());
        ensure(warnings.len() == count, || format!("{what}: expected {count} warnings, found {warnings:?}"))?;
        Ok(warnings.concat())
    }

    /// Requires that an operation has reported a wait for `subject` since the last call.
    pub(super) fn waited_for(&self, subject: &str) -> Checked {
        contains("the progress reports", &std::mem::take(&mut *self.waits.lock()).join("; "), subject)
    }
}

/// Inspects a cluster until it has exactly the `expected` findings.
pub(super) async fn findings(
    connection: &Connection,
    situation: &str,
    expected: &[(&str, Severity)],
) -> Checked<Inspection> {
    let begun = Instant::now();
    loop {
        let inspection = inspect(connection, PATIENCE).await;
        let is_sharded = inspection.status.nodes.iter().any(|node| node.service == "ctrler");
        // Nodes add notices to a problem after a while. Sharded sandboxes have groups of one.
        let counts = |finding: &&Finding| match finding.check {
            "notice" => expected.iter().all(|(check, _)| *check == "notice"),
            "redundancy" => !is_sharded,
            _ => true,
        };
        let found = inspection.verdict.findings.iter().filter(counts);
        match check_findings(found, expected) {
            Ok(()) => return check_verdict(&inspection).map(|()| inspection),
            Err(why) if begun.elapsed() >= WITHIN => return Err(format!("inspect, with {situation}: {why}")),
            Err(_) => sleep_ms(500).await,
        }
    }
}

pub(super) fn check_findings<'a>(
    found: impl IntoIterator<Item = &'a Finding>,
    expected: &[(&str, Severity)],
) -> Checked {
    let found: Vec<&Finding> = found.into_iter().collect();
    let checks: BTreeSet<_> = found.iter().map(|finding| (finding.check, finding.severity)).collect();
    let texts: Vec<&str> = found.iter().map(|finding| finding.what.as_str()).collect();
    same("findings", checks, expected.iter().copied().collect()).map_err(|why| format!("{why}: {texts:?}"))
}

fn check_verdict(Inspection { verdict, .. }: &Inspection) -> Checked {
    let expected = match verdict.findings.iter().map(|finding| finding.severity).min() {
        Some(Severity::Critical) => "critical",
        Some(Severity::Warning) => "warning",
        _ => "healthy",
    };
    same("the verdict", verdict.verdict, expected)
}

#[cfg(test)]
mod tests {
    use eraft_client::Outcome;

    use super::*;

    #[test]
    fn runbook_checks_reject_other_results_and_missing_findings() {
        let unknown = || eraft_ops::outcome::<()>("put", Outcome::Unknown("no response".to_owned()), "read");
        assert_eq!(unknown().fails("a put", ErrorKind::OutcomeUnknown), Ok(()));
        assert!(unknown().fails("a put", ErrorKind::Refused).is_err());
        assert!(unknown().succeeds("a put").is_err());
        assert!(Ok::<(), Error>(()).fails("a put", ErrorKind::Refused).is_err());
        assert_eq!(check_findings([], &[]), Ok(()));
        assert!(check_findings([], &[("online", Severity::Warning)]).is_err());
    }
}
