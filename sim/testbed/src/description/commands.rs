//! The commands that a test of programs runs beside its main programs.
#![cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only test files have commands"))]

/// When a command runs. `docs/testbed/TEST_FILE.md` has the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Prepare,
    Setup,
    Ready,
    First,
    /// A template's command of which each run has exactly one, after those of [`Self::First`].
    OneFirst,
    Parallel,
    Serial,
    Singleton,
    Anytime,
    AfterRestart,
    Check,
    Eventually,
    Finally,
}

impl Stage {
    /// The key of the test file, which is also the name of the oracle.
    pub fn word(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Setup => "setup",
            Self::Ready => "ready",
            Self::First | Self::OneFirst => "first",
            Self::Parallel | Self::Serial | Self::Singleton | Self::Anytime => "workload",
            Self::AfterRestart => "after_restart",
            Self::Check | Self::Eventually | Self::Finally => "check",
        }
    }

    pub fn is_workload(self) -> bool {
        self.is_driver() || self == Self::Anytime
    }

    pub fn is_final(self) -> bool {
        matches!(self, Self::Check | Self::Eventually | Self::Finally)
    }

    pub fn is_driver(self) -> bool {
        matches!(self, Self::Parallel | Self::Serial | Self::Singleton)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Command {
    /// The role of the hosts that have it.
    pub role: String,
    pub stage: Stage,
    /// The start of its command line, or the name of its file.
    pub name: String,
    /// The template in an image to which it belongs. Each run uses one of those.
    pub template: Option<String>,
}
