//! Finds the local process that opened a TCP connection.
//!
//! The kernel reports the inode of a TCP socket, and `/proc/PID/fd` lists the inodes that a process has open.
//! Only this tool's own processes are examined.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

/// Asks the kernel for the inode of the socket that is bound to `local` and connected to `remote`, as sock_diag(7) says. `None`
/// if there is no such socket, or the kernel does not know the question.
#[cfg(target_os = "linux")]
fn asked_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
    use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
    use netlink_packet_sock_diag::{AF_INET, IPPROTO_TCP, SockDiagMessage};
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

    /// The answer about one socket has little more than a hundred bytes.
    const ANSWER_BYTES_MAX: usize = 4096;
    /// The socket is named by its ends alone.
    const NO_COOKIE: [u8; 8] = [0xff; 8];

    let mut question = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family: AF_INET,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address: local.ip(),
            source_port: local.port(),
            destination_address: remote.ip(),
            destination_port: remote.port(),
            interface_id: 0,
            cookie: NO_COOKIE,
        },
    }));
    question.header.flags = NLM_F_REQUEST;
    question.finalize();
    let mut bytes = vec![0; question.buffer_len()];
    question.serialize(&mut bytes);
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
    let kernel = rustix::net::socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    rustix::net::send(&kernel, &bytes, SendFlags::empty()).ok()?;
    // The kernel has answered when the call that sends returns.
    let mut answer = [0; ANSWER_BYTES_MAX];
    let (length, _) = rustix::net::recv(&kernel, &mut answer[..], RecvFlags::DONTWAIT).ok()?;
    match NetlinkMessage::deserialize(&answer[..length]).ok()?.payload {
        // If there is no such connection, the kernel answers with a socket that listens at `local`.
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => {
            (found.header.socket_id.destination_port == remote.port()).then_some(found.header.inode.into())
        }
        _ => None,
    }
}

#[cfg(not(target_os = "linux"))]
fn asked_inode(_: SocketAddr, _: SocketAddr) -> Option<u64> {
    None
}

/// As [`asked_inode`], from `table`, the text of `/proc/net/tcp`. That has every socket of the machine, also the thousands that
/// were closed within a minute, and takes a hundred times as long to read.
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let ends = (address(fields.next()?)?, address(fields.next()?)?);
        // State, queues, timer, retransmissions, user and timeout come between.
        (ends == (local, remote)).then(|| fields.nth(6)?.parse().ok()).flatten()
    })
}

/// Reads `0100007F:1F90`: the address as the machine has it in memory, and the port.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let ip = Ipv4Addr::from(u32::from_str_radix(ip, 16).ok()?.to_ne_bytes());
    Some(SocketAddr::V4(SocketAddrV4::new(ip, u16::from_str_radix(port, 16).ok()?)))
}

/// Whether the process has the socket with this inode open.
fn holds(pid: u32, inode: u64) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let socket = format!("socket:[{inode}]");
    entries
        .flatten()
        .any(|entry| fs::read_link(entry.path()).is_ok_and(|to| to.as_os_str() == socket.as_str()))
}

/// Returns the member of `processes` that connected from `local` to `remote`.
pub fn find<T: Copy>(local: SocketAddr, remote: SocketAddr, processes: &[(T, u32)]) -> Option<T> {
    let listed = || inode(&fs::read_to_string("/proc/net/tcp").ok()?, local, remote);
    let inode = asked_inode(local, remote).or_else(listed)?;
    processes.iter().find(|(_, pid)| holds(*pid, inode)).map(|(party, _)| *party)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_socket_is_found_in_the_kernels_table() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 11 1 x\n   \
                     1: 0100007F:8001 0100007F:1F90 01 00000000:00000000 00:00000000 00000000     0        0 4242 1 x\n";
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        if cfg!(target_endian = "little") {
            assert_eq!(inode(table, at(0x8001), at(8080)), Some(4242));
            assert_eq!(inode(table, at(8080), at(0x8001)), None);
        }
    }

    #[test]
    fn this_process_is_found_by_a_connection_of_its_own() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(find(local, remote, &[("none", 0), ("we", std::process::id())]), Some("we"));
        assert_eq!(find(local, remote, &[("none", 0)]), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_kernel_tells_the_inode_of_one_connection_and_of_no_listener() {
        use rustix::net::{AddressFamily, SocketType, netlink, socket};
        if socket(AddressFamily::NETLINK, SocketType::DGRAM, Some(netlink::SOCK_DIAG)).is_err() {
            return eprintln!("SKIPPED: this kernel has no sock_diag");
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(asked_inode(local, remote), Some(rustix::fs::fstat(&stream).unwrap().st_ino));
        assert_eq!(asked_inode(remote, SocketAddr::from(([127, 0, 0, 1], 1))), None);
    }
}
