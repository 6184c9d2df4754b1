//! Describes the events of nodes to the testbed's timeline page, for the schedulers and for simulated clusters.

pub mod command;
pub mod events;
pub mod evidence;
pub mod page;
pub mod replicas;

/// The kind of the events that record an operator's actions and the loss of disks. A timeline lists all of them.
pub const OPERATOR_ACTION: &str = "operator";
/// The kind of the event that marks the moment at which progress stopped.
pub const STALL: &str = "stall";
