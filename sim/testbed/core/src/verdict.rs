//! The verdict of a run, and its cause.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::digest::hex;

/// The verdict of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Every oracle holds.
    Pass,
    /// An oracle was violated.
    Fail,
    /// An oracle could not decide within its budget. Not a pass.
    Undecided,
    /// A fault was not delivered, or an oracle was never exercised, although the scenario requires it.
    Vacuous,
}

impl Verdict {
    /// The verdict's name in output.
    pub fn word(self) -> &'static str {
        match self {
            Verdict::Pass => "pass",
            Verdict::Fail => "fail",
            Verdict::Undecided => "undecided",
            Verdict::Vacuous => "vacuous",
        }
    }

    /// The exit code of a command that found it.
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Pass => 0,
            Verdict::Fail => 1,
            Verdict::Undecided | Verdict::Vacuous => 5,
        }
    }

    /// The exit code of a command with several verdicts. A violation outweighs what the command could not check.
    pub fn worst_exit_code(verdicts: impl IntoIterator<Item = Self>) -> u8 {
        verdicts.into_iter().filter(|it| *it != Self::Pass).min().map_or(0, Self::exit_code)
    }
}

/// A property that does not hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The id of the oracle.
    pub oracle: String,
    /// Identifies equivalent violations: the oracle, with the kind of violation or the message without numbers.
    pub fingerprint: String,
    /// A description of the violation.
    pub message: String,
}

impl Violation {
    /// A violation of `oracle`.
    pub fn new(oracle: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        // Indexes, terms, values and addresses differ from seed to seed, and they all have digits.
        let has_digit = |word: &&str| word.chars().any(|character| character.is_ascii_digit());
        let words: Vec<&str> = message.split_whitespace().filter(|word| !has_digit(word)).collect();
        let fingerprint = format!("{oracle}:{}", hex::text(xxh3_64(words.join(" ").as_bytes())));
        Self { oracle: oracle.to_owned(), fingerprint, message }
    }
}

/// When a fault fired and what it hit, since roles and random targets are resolved during the run. A node that is not
/// healed after the fault phase is also recorded as a hit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hit {
    /// The fault's name in the plan.
    pub fault: String,
    /// Milliseconds after the start.
    pub at_ms: u64,
    /// Names of nodes and clients, such as `n1` and `c2`.
    pub parties: Vec<String>,
}

impl Hit {
    /// `node` stays `how` from this time to the end of the run: dead, cut or slow.
    pub fn staying(node: &str, how: &str, at_ms: u64) -> Self {
        Self { fault: format!("{node} stays {how}"), at_ms, parties: vec![node.to_owned()] }
    }

    /// How the node stays broken; `None` of a fault that fired.
    pub fn stays(&self) -> Option<&str> {
        self.fault.split_once(" stays ").map(|(_, how)| how)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_that_differ_in_numbers_only_are_one_finding() {
        let one = Violation::new("raft.election_safety", "n1 and n2 both lead term 3");
        let other = Violation::new("raft.election_safety", "n3 and n1 both lead term 17");
        assert_eq!(one.fingerprint, other.fingerprint);
        let different = Violation::new("raft.election_safety", "n1 and n2 both follow term 3");
        assert_ne!(one.fingerprint, different.fingerprint);
        assert_ne!(
            one.fingerprint,
            Violation::new("raft.vote_once", "n1 and n2 both lead term 3").fingerprint
        );
    }
}
