//! Describes eraft's commands and messages for the testbed's timeline.

pub mod command;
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

use crate::scenario::places::{self, Place};

/// An empty history of these nodes. A name that is not a node's stands for a whole group, as in the sharding scheduler.
#[doc(hidden)]
pub fn replicas_of(names: &[String]) -> Replicas {
    let group_of = |name: &String| match places::node_of(name).map(Place::of) {
        Some(Place::Alone) => String::new(),
        Some(place) => place.to_string(),
        None => name.clone(),
    };
    Replicas::new(names.iter().map(|name| (name.clone(), group_of(name))))
}
