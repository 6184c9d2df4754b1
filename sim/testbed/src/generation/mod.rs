//! Turns a description and a seed into a plan.

mod invocations;
pub(crate) mod start_up;
pub(crate) mod swarm;
mod switches;
mod writes;
