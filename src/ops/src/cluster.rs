//! The list of node addresses by which a Raft group is reached.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::str::FromStr;

use eraft_base::addresses::{Addresses, AddressesError};
use eraft_base::types::NodeId;
use eraft_node::replica::NodeList;

use crate::Error;

/// The members of a group, as `HOST:PORT,HOST:PORT,…`, where the n-th address is node n. After membership changes the
/// IDs can have gaps, and are written explicitly: `1=HOST:PORT,4=HOST:PORT,…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster(NodeList);

impl FromStr for Cluster {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        NodeList::parse(text).map(Self).map_err(Error::invalid_input)
    }
}

impl Cluster {
    /// Creates a list of nodes with these addresses.
    pub fn numbered(nodes: BTreeMap<NodeId, String>) -> Result<Self, AddressesError> {
        NodeList::numbered(nodes).map(Self)
    }

    /// Returns the address of each node. Host names are resolved whenever a connection is opened.
    pub fn nodes(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.0.nodes()
    }
}

impl From<Addresses> for Cluster {
    fn from(addresses: Addresses) -> Self {
        Self(addresses.into())
    }
}

impl std::fmt::Display for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_are_lists_of_different_addresses() {
        let cluster: Cluster = "127.0.0.1:1, [::1]:2".parse().unwrap();
        assert_eq!(cluster.to_string(), "127.0.0.1:1,[::1]:2");
        assert_eq!(cluster.nodes()[&NodeId(2)], "[::1]:2".parse().unwrap());
    }

    #[test]
    fn a_cluster_whose_members_have_changed_names_their_numbers() {
        let cluster: Cluster = "6=a:1, 2=b:1".parse().unwrap();
        assert_eq!(cluster.to_string(), "2=b:1,6=a:1");
        assert_eq!(cluster.nodes().into_keys().collect::<Vec<_>>(), [NodeId(2), NodeId(6)]);
        assert_eq!("2=b:1,1=a:1".parse::<Cluster>().unwrap().to_string(), "a:1,b:1", "no number is missing");
        for (bad, reason) in [
            ("1=a:1,b:1", "\"b:1\" has no node ID"),
            ("0=a:1", "1 or more"),
            ("x=a:1", "a node ID"),
            ("1=a:1,1=b:1", "n1 is listed twice"),
            ("1=a:1,2=a:1", "a:1 is there twice"),
            ("1=a", "HOST:PORT"),
        ] {
            let error = bad.parse::<Cluster>().unwrap_err().message;
            assert!(error.contains(reason), "{bad}: {error}");
        }
    }
}
