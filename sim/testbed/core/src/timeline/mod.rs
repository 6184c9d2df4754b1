//! Renders a run as a self-contained HTML timeline of messages, node states, faults and operations.
//!
//! A simulator records a [`Scene`], and describes its states and message kinds in a [`Page`].

pub mod lexicon;
mod page;
mod replicas;
mod scene;

pub use page::{Asked, Colour, Column, Family, Page, States, Subjects, Trials, document};
pub use replicas::{Cell, Reading, Replica, Replicas};
pub use scene::{About, Flight, Happening, IN_FLIGHT, STATE_NUMBERS, Sample, Scene, Span, Stage};
