//! The tables of sockets in `/proc/net`, in which health checks look for a port.

use std::net::{IpAddr, SocketAddr};

use super::Network;

const HEADING: &str =
    "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n";
/// Linux's numbers for the states of a socket.
const ESTABLISHED: u8 = 1;
const CLOSED: u8 = 7;
const LISTENING: u8 = 10;

/// Linux prints an address as words in the CPU's byte order.
fn hexadecimal(address: Option<SocketAddr>, is_v6: bool) -> String {
    let bytes: Vec<u8> = match address.map(|it| it.ip()) {
        Some(IpAddr::V4(ip)) if is_v6 => ip.to_ipv6_mapped().octets().to_vec(),
        Some(IpAddr::V4(ip)) => ip.octets().to_vec(),
        Some(IpAddr::V6(ip)) => ip.octets().to_vec(),
        None => vec![0; if is_v6 { 16 } else { 4 }],
    };
    let digits: Vec<String> =
        bytes.chunks(4).flat_map(|it| it.iter().rev()).map(|it| format!("{it:02X}")).collect();
    format!("{}:{:04X}", digits.concat(), address.map_or(0, |it| it.port()))
}

impl Network {
    /// Lists the sockets of the calling host that are bound to a port. Their queues, timers and users show as 0.
    pub fn list_sockets(&self, protocol: i32, is_v6: bool) -> String {
        let ports = self.interfaces[self.host()].ports.iter().filter(|(key, _)| key.0 == protocol);
        let ids = ports.flat_map(|(_, ids)| ids.iter().copied());
        let mut text = HEADING.to_owned();
        for (place, id) in
            ids.filter(|id| (self.socket_of(*id).family == libc::AF_INET6) == is_v6).enumerate()
        {
            let socket = self.socket_of(id);
            let (local, remote) = (hexadecimal(socket.local, is_v6), hexadecimal(socket.remote, is_v6));
            let state = match socket.remote {
                _ if self.is_listening(id) => LISTENING,
                Some(_) => ESTABLISHED,
                None => CLOSED,
            };
            text += &format!(
                "{place:4}: {local} {remote} {state:02X} 00000000:00000000 00:00000000 00000000     0        0 {id}\n"
            );
        }
        text
    }
}
