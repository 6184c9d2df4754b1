//! Describes the events of nodes to the testbed's timeline page, for the schedulers and for simulated clusters.

pub mod events;
pub mod evidence;
pub mod page;
pub mod replicas;

/// The kind of the events that record an operator's actions and the loss of disks. A timeline lists all of them.
pub const OPERATOR_ACTION: &str = "operator";
/// The kind of the events that record a choice which the plan leaves to the run.
pub const REMARK: &str = "remark";
/// The kind of the faults that a workload injects, which are not in the plan.
pub const INJECTED_FAULT: &str = "injected";
/// The kind of the event that marks the moment at which progress stopped.
pub const STALL: &str = "stall";
