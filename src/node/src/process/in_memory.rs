//! In-process, in-memory groups for getting started, examples and tests.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use tokio::sync::oneshot;

use super::surroundings;
use crate::observe::NoObserver;
use crate::replica::{Identity, Service};
use crate::service::Served;
use crate::service::node::NodeError;
use crate::service::node::{NodeOptions, serve};
use eraft_base::types::NodeId;
use eraft_storage::memory::MemoryVolume;

/// Starts a group of `count` nodes that run `machine` in this process, on free ports of 127.0.0.1. Returns their
/// addresses, for [`ClientOptions::new`](eraft_client::ClientOptions::new). The nodes keep their data in memory and
/// run as long as the tokio runtime does. Start persistent nodes individually with [`NodeBuilder`](super::NodeBuilder).
pub async fn serve_in_memory<M: Served>(
    machine: M,
    count: u64,
) -> Result<BTreeMap<NodeId, SocketAddr>, NodeError> {
    let nodes = free_addresses(count)
        .map_err(|error| NodeError::Options(format!("cannot find a free port: {error}")))?;
    for id in nodes.keys() {
        let (cluster_id, service) = ("in-memory".to_owned(), Service::Kv);
        let identity = Identity { cluster_id, service, id: *id, nodes: nodes.clone() };
        let surroundings = surroundings("in-memory").map_err(|error| {
            NodeError::Options(format!("cannot read random bytes from the operating system: {error}"))
        })?;
        let (ready, listens) = oneshot::channel();
        let node = tokio::spawn(serve(
            machine.clone(),
            NodeOptions::new(identity),
            Arc::new(MemoryVolume::default()),
            surroundings,
            Arc::new(NoObserver),
            Some(ready),
            std::future::pending(),
        ));
        if listens.await.is_err() {
            // The node ended before it listened.
            node.await.unwrap_or_else(|error| Err(NodeError::Options(error.to_string())))?;
        }
    }
    Ok(nodes)
}

/// Returns addresses for nodes 1 to `count`. All ports are taken before the first one is given back, so they differ.
fn free_addresses(count: u64) -> std::io::Result<BTreeMap<NodeId, SocketAddr>> {
    let taken: Vec<_> = (0..count).map(|_| TcpListener::bind(("127.0.0.1", 0))).collect::<Result<_, _>>()?;
    (1..).map(NodeId).zip(&taken).map(|(id, listener)| Ok((id, listener.local_addr()?))).collect()
}
