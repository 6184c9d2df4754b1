//! The assertions of replica.drill. Each returns the text of the violation.

use std::fmt::Debug;
use std::time::Duration;

/// The result of a drill or of one assertion.
pub(super) type Verdict = Result<(), String>;

/// A simulated sleep takes at least 1 ms, so a node's timer and a drill's poll may each be late by that much.
pub(super) const TOLERANCE: Duration = Duration::from_millis(3);

pub(super) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(super) fn same<T: PartialEq + Debug>(what: &str, actual: T, expected: T) -> Verdict {
    if actual == expected { Ok(()) } else { Err(format!("{what}: expected {expected:?}, found {actual:?}")) }
}

/// Checks that `actual` is between `low` and `high`, give or take [`TOLERANCE`].
pub(super) fn between(what: &str, actual: Duration, low: Duration, high: Duration) -> Verdict {
    if low <= actual + TOLERANCE && actual <= high + TOLERANCE {
        return Ok(());
    }
    let expected = if low == high { format!("{low:?}") } else { format!("{low:?} to {high:?}") };
    Err(format!("{what}: expected {expected}, found {actual:?}"))
}

pub(super) fn near(what: &str, actual: Duration, expected: Duration) -> Verdict {
    between(what, actual, expected, expected)
}

/// Checks that a message for operators contains `phrase` if and only if `is_expected`.
pub(super) fn mentions(what: &str, text: &str, phrase: &str, is_expected: bool) -> Verdict {
    if text.contains(phrase) == is_expected {
        return Ok(());
    }
    let verb = if is_expected { "lacks" } else { "wrongly contains" };
    Err(format!("{what} {verb} {phrase:?}: {text:?}"))
}

/// Adds the name of a drill's case to a violation.
pub(super) fn in_case(case: impl Debug, verdict: Verdict) -> Verdict {
    verdict.map_err(|why| format!("case {case:?}, {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assertions_reject_wrong_values_times_and_texts() {
        assert_eq!(same("the term", 2, 2), Ok(()));
        assert_eq!(in_case(1, same("the term", 2, 3)), Err("case 1, the term: expected 3, found 2".into()));
        assert!(near("a delay", ms(7), ms(10)).is_ok() && near("a delay", ms(13), ms(10)).is_ok());
        assert!(near("a delay", ms(6), ms(10)).is_err() && near("a delay", ms(14), ms(10)).is_err());
        assert!(mentions("a notice", "disk full", "full", true).is_ok());
        assert!(mentions("a notice", "disk full", "full", false).is_err());
        assert!(mentions("a notice", "", "full", true).is_err());
    }
}
