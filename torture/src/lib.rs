//! Runs the simulator's scenarios on real `eraft` processes with LevelDB, on loopback.
//!
//! A scenario and a seed give the same [`eraft_sim::schedule::Plan`] as in the simulator: the same operations, the same
//! faults at the same times. Here time is real, so what happens between them is not, and a seed is no reproduction.
//!
//! - [`cluster`] starts the processes, and stops, kills and pauses them. Only [`shell`] signals others: the nodes that
//!   its user names.
//! - [`net`] has a proxy in front of each node. It knows which party dials, and cuts, delays, slows and breaks single links.
//! - [`delivery`] says of each fault and step whether a real process can have it, before anything runs.
//! - [`arena`] has a cluster for one plan or many. [`world`] carries out a plan: clients, faults, recovery. [`judge`] gives
//!   the history to the checker.
#![cfg(not(madsim))]

pub mod arena;
pub mod cli;
pub mod cluster;
pub mod delivery;
pub mod judge;
pub mod net;
pub mod shell;
pub mod shim;
pub mod world;
