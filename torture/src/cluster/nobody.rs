//! Placeholder addresses for groups that exist only in operator commands. The ports are bound but not
//! listening, so a connection attempt can never reach an unrelated program.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

use eraft_base::types::GroupId;
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket};

/// The number of nodes of such a group.
const NODES: usize = 3;

/// The placeholder addresses allocated so far.
#[derive(Default)]
pub struct Nobody(Mutex<BTreeMap<GroupId, Vec<(OwnedFd, SocketAddr)>>>);

impl Nobody {
    /// The addresses of `group`, as a list for a command line.
    pub fn addresses(&self, group: GroupId) -> io::Result<String> {
        let mut groups = self.0.lock();
        let taken = match groups.entry(group) {
            Entry::Occupied(taken) => taken.into_mut(),
            Entry::Vacant(place) => place.insert((0..NODES).map(|_| take()).collect::<io::Result<_>>()?),
        };
        let addresses = taken.iter().map(|(_, address)| address.to_string());
        Ok(addresses.collect::<Vec<_>>().join(","))
    }
}

fn take() -> io::Result<(OwnedFd, SocketAddr)> {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    let address = SocketAddr::try_from(getsockname(&socket)?)?;
    Ok((socket, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_keeps_its_addresses_and_nobody_is_there() {
        let nobody = Nobody::default();
        let list = nobody.addresses(GroupId(107)).unwrap();
        assert_eq!(nobody.addresses(GroupId(107)).unwrap(), list);
        for address in list.split(',') {
            let refused = std::net::TcpStream::connect(address).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        }
    }
}
