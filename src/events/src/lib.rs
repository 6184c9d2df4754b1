//! The events that a node reports to its observers. `eraft-node` re-exports them as `observe::Event`.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! This crate depends on no runtime, so the simulator's invariants build without one.

use eraft_machine::view::Batch;
use eraft_raft::{Effect, Entry, Input, Position, Raft};

/// An event on a node.
#[derive(Debug)]
pub enum Event<'a> {
    /// The replica opened its data directory and recovered.
    Opened {
        /// The core as recovered.
        raft: &'a Raft,
        /// The durable state's applied position.
        applied: Position,
        /// The hash of that state.
        replica_hash: u64,
    },
    /// The core took one input.
    Stepped {
        /// The input; `None` if the observer does not want it.
        input: Option<&'a Input>,
        /// The effects of the step.
        effects: &'a [Effect],
        /// The core afterwards.
        raft: &'a Raft,
    },
    /// The state machine applied an entry.
    Applied {
        /// The entry.
        entry: &'a Entry,
        /// The writes of the entry.
        batch: &'a Batch,
        /// The hash of the state afterwards.
        replica_hash: u64,
    },
    /// The applied state was flushed and is durable up to `applied`.
    Flushed {
        /// The last entry it covers.
        applied: Position,
    },
    /// A received snapshot replaced the state.
    SnapshotInstalled {
        /// The last entry that it covers.
        applied: Position,
        /// The hash of the state.
        replica_hash: u64,
    },
    /// A linearizable read was served.
    ReadServed {
        /// The state's applied index when it was read.
        applied: Position,
    },
    /// The replica has stopped.
    Stopped {
        /// The error; `None` if the replica was asked to stop.
        unhealthy: Option<&'a str>,
    },
}
