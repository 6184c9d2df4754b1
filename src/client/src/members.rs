//! Resolves the addresses in configs and commands to the addresses that clients connect to.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use eraft_base::addresses::Addresses;
use eraft_base::types::NodeId;
use eraft_env::link::Link;
use eraft_env::names::dialable;

/// Returns the members of a group at `addresses`, for clients and nodes of this process. Names are looked up for each
/// new connection.
pub fn named_members(addresses: &Addresses, link: &Link) -> BTreeMap<NodeId, SocketAddr> {
    let places = (1..).zip(dialable(addresses));
    places.map(|(place, address)| (link.node_at(address, place), address)).collect()
}

/// Resolves `addresses` now and returns the members whose names could be resolved, or an error if none could. This is
/// for code that opens its own connections; the clients of this library take [`named_members`].
pub async fn members(addresses: &Addresses, link: &Link) -> Result<BTreeMap<NodeId, SocketAddr>, String> {
    let (mut members, mut failed) = (BTreeMap::new(), String::new());
    for (place, address) in (1..).zip(addresses.as_slice()) {
        match look_up(address).await {
            Ok(found) => drop(members.insert(link.node_at(found, place), found)),
            Err(reason) => failed = format!("{address}: {reason}"),
        }
    }
    if members.is_empty() { Err(failed) } else { Ok(members) }
}

/// Returns the first socket address of `HOST:PORT`.
#[cfg(not(madsim))]
pub async fn look_up(address: &str) -> Result<SocketAddr, String> {
    if let Ok(address) = address.parse() {
        return Ok(address);
    }
    let mut found = tokio::net::lookup_host(address).await.map_err(|error| error.to_string())?;
    found.next().ok_or_else(|| "the host name does not resolve to an address".to_owned())
}

/// The simulated network has no names.
#[cfg(madsim)]
async fn look_up(address: &str) -> Result<SocketAddr, String> {
    address.parse().map_err(|error: std::net::AddrParseError| error.to_string())
}
