//! The part of a plan that makes it a run of a crash test. `docs/testbed/CRASH_TESTS.md` describes such tests.

use eraft_testbed_os::stored::Loss;
use serde::{Deserialize, Serialize};

use super::{FaultKind, Plan, is_zero};

/// The plan's only fault, if it has one, strikes at a crash point of its only invocation, and not at its time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Crash {
    /// The number of the crash point. Point 0 precedes the command.
    pub point: u64,
    /// What a power loss or a kill undoes, or the restart after a failed sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<Loss>,
    /// The number of bytes that a full disk still accepts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub space: u64,
    /// The time that the check may take, or 0 for the test's `command_timeout`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub check_limit_ms: u64,
    /// Whether a full disk has space again after one error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_brief: bool,
    /// If set, the command does not run, but the check is told that it has printed this and has exited with status 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claimed_output: Option<Vec<u8>>,
    /// The crashes that a run without a fault lists in its outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survey: Option<Survey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub kind: FaultKind,
    pub first_point: u64,
    /// Whether it lists all that a test tries at each point, and not only the first few.
    pub is_thorough: bool,
    /// The number of random states at a point that has too many.
    pub samples: u32,
    /// Whether it also lists the states that become possible again at a later point.
    #[serde(default)]
    pub lists_recurring: bool,
}

/// Whether a crash test with this fault makes a call fail, instead of stopping the command.
pub(crate) fn is_disk_error(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::DiskFull | FaultKind::DiskError)
}

impl Crash {
    pub(super) fn validate(plan: &Plan) -> Result<(), String> {
        let kinds = [FaultKind::Crash, FaultKind::Kill, FaultKind::DiskFull, FaultKind::DiskError];
        let is_plain = plan.faults.iter().all(|it| kinds.contains(&it.kind) && it.trigger.is_none());
        match plan.crash {
            Some(_) if !is_plain || plan.faults.len() > 1 || plan.invocations.len() != 1 => Err(
                "crash: expected one invocation, and at most one power loss, kill, full disk or disk error"
                    .to_owned(),
            ),
            _ => Ok(()),
        }
    }
}
