//! Turns a description and a seed into a plan.

pub(crate) mod aim;
mod invocations;
pub(crate) mod outage;
pub(crate) mod start_up;
pub(crate) mod swarm;
pub(crate) mod switches;
mod writes;
