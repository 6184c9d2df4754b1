//! Describes eraft's commands and messages for the testbed's timeline.

pub mod command;
pub mod label;
pub(crate) mod traffic;

#[cfg(madsim)]
pub(crate) use eraft_testbed_core::timeline::IN_FLIGHT;
#[doc(inline)]
pub use eraft_testbed_core::timeline::{
    Flight, Happening, STATE_NUMBERS, Sample, Scene, Span, Stage, lexicon,
};
