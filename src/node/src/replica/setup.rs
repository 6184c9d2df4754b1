//! The inputs of a replica.

use std::sync::Arc;

use super::identity::Identity;
use super::machine::AnyMachine;
use super::options::Options;
use crate::observe::Observer;
use eraft_env::Env;
use eraft_machine::StateMachine;
use eraft_raft::Config;
use eraft_storage::Volume;

/// Everything that a replica is opened with.
pub struct Setup<M = AnyMachine> {
    /// The state machine that the entries are applied to.
    pub machine: M,
    /// The core's configuration; `config.id` and `identity.id` are the same node.
    pub config: Config,
    /// The node's id and group. A new group starts with all of `identity.nodes` as voters.
    pub identity: Identity,
    /// Timeouts and limits.
    pub options: Options,
    /// The clock, network and randomness that the replica uses.
    pub surroundings: Env,
    /// Gets an event for each step of the replica.
    pub observer: Arc<dyn Observer>,
    /// The data directory.
    pub volume: Arc<dyn Volume>,
}

impl<M: StateMachine> Setup<M> {
    pub(super) fn erased(self) -> Setup {
        let Self { machine, config, identity, options, surroundings, observer, volume } = self;
        Setup { machine: AnyMachine::new(machine), config, identity, options, surroundings, observer, volume }
    }
}
