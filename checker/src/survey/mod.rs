//! Collects the facts that decide whether a verdict can be trusted: what the history observes, and what its times say.

mod coverage;
mod times;

pub use coverage::NO_OPERATIONS;
pub(crate) use coverage::{Coverage, Demand};
pub use times::Times;
pub(crate) use times::{NANOSECOND, Time};
#[cfg(feature = "cli")]
pub(crate) use times::{is_jump, shown};

/// The facts about one history.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// How the times relate to the order of the lines.
    pub times: Times,
    /// Why no result of this history of single operations could have shown a lost write, and how to change that.
    pub unchecked: Option<String>,
}
