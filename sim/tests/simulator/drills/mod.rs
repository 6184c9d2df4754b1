//! Drills: directed, seeded tests of the client, a replica, membership, the operator's tools and the state machines.
//!
//! Random faults rarely produce a particular sequence of replies, or reach a limit exactly. A drill scripts the peers of the code
//! under test instead, and the seed varies its sizes, timeouts and requests. `make drills ONLY=replica::` runs some of them, and
//! `DRILL_SEEDS=1000..2000` chooses other seeds. `DRILL_MUTANT=ID` enables a mutant.
#![cfg(madsim)]

/// Returns an error with the given message unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

/// Declares one test for each drill. `$start` is called with the [`Lab`] of each seed and with the drill.
macro_rules! drills {
    ($seeds:literal seeds of $start:path; $($name:ident: $drill:expr,)+) => {
        $(
            #[test]
            fn $name() {
                crate::drills::harness::check($seeds, |lab| $start(lab, $drill));
            }
        )+
    };
}

mod assertions;
mod client;
mod harness;
mod machines;
mod membership;
mod replica;
mod rig;
mod runbooks;

use assertions::{Checked, between, contains, ensure, in_case, mentions, near, same, within};
use harness::{Choose, Lab, ms, sleep_ms};
