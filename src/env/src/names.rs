//! Represents host names as socket addresses.
//!
//! A name is resolved only when a connection is opened, because it may not exist yet and may later point to another
//! host. Wherever the code needs a [`SocketAddr`], as in a replica's `Identity::nodes`, a *stand-in*
//! represents the name. A stand-in is an address in the discard-only prefix of RFC 6666, computed from the name alone.
//! This module maps stand-ins back to their names.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

#[cfg(not(madsim))]
use super::resolver::Resolver;
use eraft_base::addresses::Addresses;

/// The maximum number of names per process; connections to further names fail. A cluster has a few dozen.
const NAMES_MAX: usize = 64 << 10;

/// The upper 64 bits of every stand-in.
const DISCARD_PREFIX: u128 = 0x0100 << 112;

/// The name of each stand-in, as `HOST:PORT`.
static NAMES: Mutex<BTreeMap<SocketAddr, String>> = Mutex::new(BTreeMap::new());

fn names() -> MutexGuard<'static, BTreeMap<SocketAddr, String>> {
    NAMES.lock()
}

/// Converts `addresses` to socket addresses in the same order, with stand-ins for names. A stand-in is valid for every
/// connection that this process opens, but has no meaning in another process.
pub fn dialable(addresses: &Addresses) -> Vec<SocketAddr> {
    addresses.as_slice().iter().map(|address| address.parse().unwrap_or_else(|_| stand_in(address))).collect()
}

/// Like [`dialable`], for a string with one address. Returns `None` if the string is not a valid address.
pub fn one_dialable(text: &str) -> Option<SocketAddr> {
    text.parse().ok().and_then(|address| dialable(&address).first().copied())
}

fn stand_in(name: &str) -> SocketAddr {
    let port = name.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
    let address =
        SocketAddr::new(Ipv6Addr::from(DISCARD_PREFIX | u128::from(xxh3_64(name.as_bytes()))).into(), port);
    let mut names = names();
    if names.len() < NAMES_MAX {
        names.entry(address).or_insert_with(|| name.to_owned());
    }
    address
}

/// The name that `address` stands for, if it is a stand-in.
pub fn name_of(address: SocketAddr) -> Option<String> {
    names().get(&address).cloned()
}

/// The host part of the name that `address` stands for.
#[cfg(not(madsim))]
fn host_of(address: SocketAddr) -> Option<String> {
    Some(name_of(address)?.rsplit_once(':')?.0.to_owned())
}

/// Waits for the first DNS lookup of the name that `address` stands for, for at most 15 seconds. Code that makes a single
/// attempt with a short timeout calls this first, so that it does not mistake a slow name server for a dead node.
/// Returns immediately for an IP address and for a name that was looked up before.
#[cfg(not(madsim))]
pub async fn await_first_lookup(address: SocketAddr) {
    if let Some(host) = host_of(address) {
        Resolver::system().warm_up(&host).await;
    }
}

/// Whether the first DNS lookup of the name that `address` stands for is still running.
#[cfg(not(madsim))]
pub fn is_lookup_pending(address: SocketAddr) -> bool {
    host_of(address).is_some_and(|host| Resolver::system().is_pending(&host))
}

/// Formats `address` for display. A stand-in is shown as its name.
pub fn written(address: SocketAddr) -> String {
    name_of(address).unwrap_or_else(|| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_itself_and_a_name_is_found_again() {
        let text = "127.0.0.1:1,[::1]:2,node-3.example:5001,node-3.example:5002";
        let dialable = dialable(&text.parse().unwrap());
        assert_eq!(dialable[..2], ["127.0.0.1:1".parse().unwrap(), "[::1]:2".parse().unwrap()]);
        assert_eq!(dialable.iter().map(|address| written(*address)).collect::<Vec<_>>().join(","), text);
        assert!(dialable[2] != dialable[3] && name_of(dialable[0]).is_none());
        assert!(dialable[2].to_string().starts_with("[100::"), "the discard-only prefix: {}", dialable[2]);
    }
}
