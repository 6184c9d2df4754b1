//! Describes eraft's commands and messages for the testbed's timeline.

pub mod label;
pub mod traffic;

#[cfg(madsim)]
pub use eraft_testbed_core::timeline::IN_FLIGHT;
pub use eraft_testbed_core::timeline::{Cell, Replicas};
#[doc(inline)]
pub use eraft_testbed_core::timeline::{
    Flight, Happening, STATE_NUMBERS, Sample, Scene, Span, Stage, lexicon,
};

pub use eraft_sim_pure::timeline::replicas::replicas_of;
