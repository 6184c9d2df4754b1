//! Sockets, and the network between the hosts.

mod dns;
mod endpoint;
mod holds;
mod interfaces;
mod linger;
mod listing;
mod local;
mod message;
mod netlink;
mod options;
mod routing;
mod segments;
mod sockets;
mod tcp;
mod tcp_timers;
mod udp;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

pub(super) use endpoint::encode;
pub use holds::Hold;
use routing::Packet;
pub(super) use routing::loopback;

use super::descriptors::Id;
use super::files::Files;
use super::interface::{Host, Link};
use super::layer::rests_on;

/// The part of a host that concerns sockets.
struct Interface {
    address: Ipv4Addr,
    /// The Unix socket that is bound to each name.
    bindings: BTreeMap<local::Binding, Id>,
    /// The sockets that are bound to each port of each protocol.
    ports: BTreeMap<(i32, u16), Vec<Id>>,
    last_ephemeral_port: u16,
    /// The link to each host.
    links: Vec<Link>,
    /// The last time at which the host sent a packet, and how many it sent then.
    burst: (u64, u64),
    /// For a service, whether the DNS server knows its names.
    is_registered: bool,
    has_missed_service: bool,
    listen_count: u64,
}

pub(crate) struct Network {
    files: Files,
    interfaces: Vec<Interface>,
    /// The number of addresses that have been assigned.
    addresses: u32,
    /// The TCP sockets whose segments or acknowledgments wait for a blocked link.
    unacknowledged: Vec<Id>,
    /// Whether such segments also wait for their next retransmission.
    backs_off: bool,
    /// The active holds, with the packets that they have taken.
    holds: Vec<(Hold, Vec<Packet>)>,
}

rests_on!(Network, files: Files);

impl Network {
    pub fn new(files: Files) -> Self {
        Self {
            files,
            interfaces: Vec::new(),
            addresses: 0,
            unacknowledged: Vec::new(),
            backs_off: false,
            holds: Vec::new(),
        }
    }

    /// The host has no address yet.
    pub fn add_host(&mut self, names: Vec<String>) -> Host {
        let host = self.files.add_host(names);
        let (address, (bindings, ports, last_ephemeral_port, links, burst)) =
            (Ipv4Addr::UNSPECIFIED, Default::default());
        self.interfaces.push(Interface {
            address,
            bindings,
            ports,
            last_ephemeral_port,
            links,
            burst,
            is_registered: false,
            has_missed_service: false,
            listen_count: 0,
        });
        self.interfaces.iter_mut().for_each(|interface| interface.links.resize(host + 1, Link::default()));
        host
    }

    /// The interface of the calling host.
    fn interface(&mut self) -> &mut Interface {
        &mut self.interfaces[self.files.host()]
    }

    fn unused_address(&mut self) -> Ipv4Addr {
        loop {
            self.addresses += 1;
            let address = Ipv4Addr::from(0x0a00_0000 + self.addresses);
            if self.setups.iter().all(|it| it.address != Some(address)) {
                return address;
            }
        }
    }

    /// Gives a host its fixed address, or else one that no host has had.
    pub fn assign_address(&mut self, host: Host) {
        let address = self.setups[host].address.unwrap_or_else(|| self.unused_address());
        self.interfaces[host].address = address;
        // A host that was added earlier may have been given the fixed address of this one.
        let has_it =
            |it: &Host| self.setups[*it].address.is_none() && self.interfaces[*it].address == address;
        if let Some(other) = self.hosts().filter(|it| *it != host).find(has_it) {
            self.assign_address(other);
        }
    }

    pub fn ipv4_address(&self, host: Host) -> Ipv4Addr {
        self.interfaces[host].address
    }

    /// Connects a host that has been started.
    pub fn bring_up(&mut self, host: Host) {
        self.interfaces[host].bindings.clear();
        self.release_stalled();
    }

    pub fn hold(&mut self, hold: Hold) {
        self.holds.push((hold, Vec::new()));
    }
}
