//! Parses and formats the list of a group's members.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use eraft_base::addresses::{Addresses, AddressesError};
use eraft_base::types::NodeId;
use eraft_env::names::dialable;

/// The members of a group, as `HOST:PORT,HOST:PORT,…` or with explicit IDs as `1=HOST:PORT,4=HOST:PORT,…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeList {
    addresses: Addresses,
    /// The IDs of the nodes, in the order of their addresses.
    ids: Vec<NodeId>,
}

impl NodeList {
    /// Parses a list, or returns the reason why it is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        if !text.contains('=') {
            let addresses: Addresses = text.parse().map_err(|error: AddressesError| error.to_string())?;
            return Ok(addresses.into());
        }
        let mut nodes = BTreeMap::new();
        for part in text.split(',') {
            let (id, address) = part.split_once('=').ok_or_else(|| {
                format!("{part:?} has no node ID, but other entries do; expected 1=HOST:PORT,4=HOST:PORT")
            })?;
            let id = id.trim().parse().ok().filter(|id| *id > 0).map(NodeId);
            let id = id.ok_or_else(|| format!("{part:?} does not begin with a node ID of 1 or more"))?;
            if nodes.insert(id, address.trim().to_owned()).is_some() {
                return Err(format!("node {id} is listed twice"));
            }
        }
        Self::numbered(nodes).map_err(|error| error.to_string())
    }

    /// Creates a list of nodes with these addresses.
    pub fn numbered(nodes: BTreeMap<NodeId, String>) -> Result<Self, AddressesError> {
        let (ids, addresses) = nodes.into_iter().unzip();
        Ok(Self { addresses: Addresses::new(addresses)?, ids })
    }

    /// Returns the address of each node. Host names are resolved whenever a connection is opened.
    pub fn nodes(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.ids.iter().copied().zip(dialable(&self.addresses)).collect()
    }
}

impl From<Addresses> for NodeList {
    fn from(addresses: Addresses) -> Self {
        let ids = (1..).map(NodeId).take(addresses.as_slice().len()).collect();
        Self { addresses, ids }
    }
}

impl std::fmt::Display for NodeList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.ids.iter().copied().eq((1..=self.ids.len() as u64).map(NodeId)) {
            return self.addresses.fmt(f);
        }
        let nodes = self.ids.iter().zip(self.addresses.as_slice());
        let nodes: Vec<String> = nodes.map(|(id, address)| format!("{}={address}", id.0)).collect();
        f.write_str(&nodes.join(","))
    }
}
