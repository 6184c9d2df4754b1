//! The named properties that programs state, and their results over a run or a campaign.
#![cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only programs state properties"))]

use serde::{Deserialize, Serialize};

/// The maximum number of properties in a run, and in a campaign.
pub(crate) const PROPERTIES_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Claim {
    Always,
    AlwaysOrUnreachable,
    Sometimes,
    Reachable,
    Unreachable,
    /// A command of the test succeeds.
    Command,
}

impl Claim {
    pub fn word(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::AlwaysOrUnreachable => "always or unreachable",
            Self::Sometimes => "sometimes",
            Self::Reachable => "reachable",
            Self::Unreachable => "unreachable",
            Self::Command => "command",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Property {
    pub claim: Claim,
    /// The file and the line, or the hosts of a command. It may be empty.
    pub location: String,
    /// The numbers of runs in which it was true, and in which it was false. A run can count in both.
    /// To reach an unreachable place counts as false.
    pub true_in: u64,
    pub false_in: u64,
    /// For a command, the number of runs in which it has started.
    #[serde(default)]
    pub begun_in: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status {
    Failed,
    NeverReached,
    NeverTrue,
    /// A command has started, but has always been interrupted or excused.
    NeverSucceeded,
    Passed,
}

impl Status {
    pub fn word(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::NeverReached => "never reached",
            Self::NeverTrue => "never true",
            Self::NeverSucceeded => "never succeeded",
            Self::Passed => "passed",
        }
    }

    pub fn is_missed(self) -> bool {
        matches!(self, Self::NeverReached | Self::NeverTrue | Self::NeverSucceeded)
    }
}

impl Property {
    pub fn new(claim: Claim, location: String) -> Self {
        Self { claim, location, true_in: 0, false_in: 0, begun_in: 0 }
    }

    /// Records an evaluation in a single run.
    pub fn evaluate(&mut self, is_true: bool) {
        *if is_true { &mut self.true_in } else { &mut self.false_in } = 1;
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        // One name may be used for several kinds of claim, and a failure must not be lost.
        if other.status() == Status::Failed {
            self.claim = other.claim;
        }
        self.begun_in = self.begun_in.saturating_add(other.begun_in);
        self.true_in = self.true_in.saturating_add(other.true_in);
        self.false_in = self.false_in.saturating_add(other.false_in);
    }

    pub fn status(&self) -> Status {
        match (self.claim, self.true_in, self.false_in) {
            (Claim::Sometimes, 0, 1..) => Status::NeverTrue,
            (Claim::Sometimes, 1.., _) => Status::Passed,
            (_, _, 1..) => Status::Failed,
            (Claim::AlwaysOrUnreachable | Claim::Unreachable, ..) | (_, 1.., _) => Status::Passed,
            _ if self.begun_in > 0 => Status::NeverSucceeded,
            _ => Status::NeverReached,
        }
    }
}
