//! Describes eraft's commands and messages for the testbed's timeline.

pub mod label;
#[doc(hidden)]
pub mod traffic;

#[cfg(madsim)]
#[doc(hidden)]
pub use eraft_testbed_core::timeline::IN_FLIGHT;
#[doc(hidden)]
pub use eraft_testbed_core::timeline::{Cell, Replicas};
#[doc(inline)]
pub use eraft_testbed_core::timeline::{
    Flight, Happening, STATE_NUMBERS, Sample, Scene, Span, Stage, lexicon,
};

#[doc(inline)]
pub use eraft_sim_pure::timeline::command;
#[doc(hidden)]
pub use eraft_sim_pure::timeline::replicas::replicas_of;
