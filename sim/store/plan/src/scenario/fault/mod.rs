//! The kinds of faults.
//!
//! `catalogue.rs` defines each fault in one entry. The parser, the editor schema, the plan generator, the shrinker and
//! the timeline all read that entry. Fault IDs are stable, because scenarios, reports and artifacts contain them.

mod catalogue;
mod decision;
mod entry;
mod placement;
mod profile;
mod values;

pub use catalogue::{Action, FaultKind};
pub use decision::MessageKind;
pub use decision::{Decision, Effect};
pub(super) use entry::Hits;
pub use entry::seconds;
pub use placement::Placed;
pub use profile::{Numbers, Profile};
pub use values::{Direction, RotStore, Shape, Stores, Trigger};

#[cfg(test)]
pub(super) use catalogue::DIRECTION;

#[cfg(test)]
mod tests;
