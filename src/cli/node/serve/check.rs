//! Validates a node's flags without starting it. Used by `config check`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{LimitArgs, NodeArgs, Serve};
use crate::cli::common::failure::Failure;
use crate::cli::common::tls::exposed;
use crate::cli::node::seat::Seat;
use eraft_base::types::NodeId;
use eraft_env::names::name_of;

impl Serve {
    /// Returns an error for the first flags that contradict each other, or for an exposed port. Host names are not resolved.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let NodeArgs { seat, tls, listen, .. } = self.node();
        let policy = tls.files()?.policy();
        let mut own = None;
        if let Seat::Told { id, nodes } = seat {
            listed(*id, &nodes.nodes())?;
            own = nodes.nodes().remove(id);
        }
        if let Some(listen) = listen.or(own.filter(|own| name_of(*own).is_none()))
            && let Some(exposure) = policy.exposure_of_node(listen)
        {
            return Err(exposed(listen, exposure, None));
        }
        match self {
            Self::Kv(serve) => serve.limits.check(),
            Self::Shard(serve) => serve.limits.check(),
            Self::Ctrler(_) => Ok(()),
        }
    }
}

impl LimitArgs {
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.limits().validate().map_err(|error| Failure::usage(error.to_string()))
    }
}

/// Returns an error unless node `id` is in its `--cluster`.
pub(super) fn listed(id: NodeId, nodes: &BTreeMap<NodeId, SocketAddr>) -> Result<(), Failure> {
    nodes.get(&id).map(drop).ok_or_else(|| {
        let last = nodes.keys().last().copied().unwrap_or_default();
        Failure::usage(match last.0 == nodes.len() as u64 {
            true if id.0 == 0 => format!("--id 0: --cluster has nodes 1 to {}", last.0),
            true => format!(
                "--id {}: --cluster has nodes 1 to {}; if members were removed, list this node with its ID, \
                 as {}=HOST:PORT",
                id.0, last.0, id.0
            ),
            false => format!("--id {}: --cluster has no node with this ID", id.0),
        })
    })
}
