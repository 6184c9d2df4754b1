//! The node in whose process a forwarding client runs.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::Epochs;
use eraft_base::types::GroupId;
use eraft_env::BoxFuture;
use eraft_proto::kv as pb;
use eraft_proto::raft::GroupIdentity;

/// The node that a forwarding client runs in. Requests for this node bypass the network.
pub trait Host: Send + Sync + 'static {
    /// The node's advertised address.
    fn address(&self) -> SocketAddr;

    /// The random ID of the node's cluster, or 0 if it is not known. Nodes of another cluster reject the client.
    fn cluster(&self) -> u64;

    /// Whether the node belongs to a group. Until then it forwards nothing, because it cannot tell its cluster from another.
    fn is_initialized(&self) -> bool {
        true
    }

    /// The number and the identity of the node's group in a sharded cluster. The controllers have the number 0.
    fn group(&self) -> Option<(GroupId, GroupIdentity)> {
        None
    }

    /// The identity of the controllers in a sharded cluster, as far as the node has heard of their recoveries.
    fn controllers(&self) -> Option<GroupIdentity> {
        None
    }

    /// The node's copy of the controllers' registry.
    fn epochs(&self) -> Arc<Epochs> {
        Arc::default()
    }

    /// The latest addresses of the members of an unsharded cluster, or of the controllers.
    fn members(&self) -> Vec<String> {
        Vec::new()
    }

    /// Executes `request` on the node. Returns `None` if the node has stopped and did not accept the request.
    fn call(&self, request: pb::Request) -> Option<BoxFuture<pb::Reply>>;
}
