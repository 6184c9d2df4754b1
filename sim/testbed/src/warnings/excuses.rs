//! The list of all rules that let a run pass although something has failed or was not checked.
//!
//! Code that applies such a rule reports it with `Observer::excuse`, so that the summary can count it. Each rule needs a row in
//! `docs/testbed/WARNINGS.md`, and each row needs a case in `fixtures/tests/programs/excuses.rs`, in which a real bug fails a run
//! that has also used the rule. Tests compare the three lists.

use serde::{Deserialize, Serialize};

macro_rules! excuses {
    (@failures $($failure:ident = $failure_name:literal,)* @routine $($routine:ident = $routine_name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub(crate) enum Excuse {
            $($failure,)*
            $($routine,)*
        }

        impl Excuse {
            pub const ALL: &[Self] = &[$(Self::$failure,)* $(Self::$routine,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$failure => $failure_name,)*
                    $(Self::$routine => $routine_name,)*
                }
            }

            /// Whether most runs of a correct system use it, so that only a summary with details counts it.
            pub fn is_routine(self) -> bool {
                matches!(self, $(Self::$routine)|*)
            }
        }
    };
}

excuses! {
    @failures
    GaveUp = "gave-up",
    Restart = "restarted",
    DiskError = "disk-error",
    Shutdown = "shutdown",
    ChildKilled = "child-killed",
    FinallySkipped = "finally-skipped",

    @routine
    NotReady = "not-ready",
    Interrupted = "interrupted",
    NoResult = "no-result",
    Backoff = "backoff",
    Recycled = "recycled",
    CompletedJob = "completed-job",
    MinorityDown = "minority-down",
}
