//! The error of a node.

use std::net::SocketAddr;

use crate::replica::ReplicaError;
use eraft_machine::kv::LimitError;
use eraft_storage::StorageError;

/// The reason why a node did not start or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NodeError {
    /// The options are invalid.
    #[error("{0}")]
    Options(String),
    /// The state machine's limits are invalid.
    #[error("{0}")]
    Limits(#[from] LimitError),
    /// The data directory belongs to another node.
    #[error("{0}")]
    Identity(String),
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error message.
        reason: String,
    },
    /// The replica failed.
    #[error("{0}")]
    Replica(#[from] ReplicaError),
}

impl From<StorageError> for NodeError {
    fn from(error: StorageError) -> Self {
        NodeError::Replica(error.into())
    }
}
