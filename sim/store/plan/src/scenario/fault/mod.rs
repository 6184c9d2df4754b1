//! The actions of a plan: faults, workloads and operators' actions.
//!
//! `catalogue/` defines each action in one entry. The parser, the editor schema, the plan generator, the oracles, the shrinker and
//! the timeline all read that entry. The IDs are stable, because scenarios, reports and artifacts contain them.

mod calls;
mod catalogue;
mod decision;
mod entry;
mod placement;
mod profile;
mod values;

pub use calls::{CallFailure, CallKind};
pub use catalogue::{Action, ActionKind, Ranges};
pub use decision::MessageKind;
pub use decision::{Decision, Effect};
pub(super) use entry::Hits;
pub use entry::{Catalogue, Impact, seconds};
pub(crate) use entry::{Need, Requirement};
pub use placement::Placed;
pub use profile::Profile;
pub use values::{Direction, RotStore, Shape, Stores, Trigger};

#[cfg(test)]
pub(super) use catalogue::DIRECTION;

#[cfg(test)]
mod tests;
