//! The state that the tasks of a replica share outside its driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::condition::Condition;
use super::identity::Identity;
use super::membership::core::inputs::ProbingInput;
use super::membership::membership_state::MembershipState;
use super::options::Options;
use eraft_base::mutants::Mutants;
use eraft_env::Env;
use eraft_storage::Volume;

/// The parts of a replica that its services use besides the driver.
pub(super) struct Context {
    pub identity: Identity,
    pub membership_state: Arc<MembershipState>,
    pub options: Options,
    pub surroundings: Env,
    pub volume: Arc<dyn Volume>,
    /// The active mutants; zero-sized without the `mutants` feature.
    pub mutants: Mutants,
    pub travelled: Arc<Travelled>,
    pub condition: Arc<Condition>,
}

impl Context {
    /// See [`MembershipState::decide`].
    pub async fn decide<I: ProbingInput>(&self, input: I) -> I::Decision {
        self.membership_state.decide(input, &self.surroundings, &self.options).await
    }
}

/// The bytes of snapshots that this node has sent and received since the process started.
#[derive(Debug, Default)]
pub(super) struct Travelled {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
}

impl Travelled {
    /// Bytes of keys and values that were handed to streams.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of keys and values that were received and are durable.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }
}
