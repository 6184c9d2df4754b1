//! Finds the local process that opened a TCP connection.
//!
//! The kernel reports the inode of a TCP socket, and `/proc/PID/fd` lists the inodes that a process has open.
//! Only this tool's own processes are examined.

use std::net::SocketAddr;

use procfs::process::{FDTarget, Process};

/// Asks the kernel for the inode of the socket that is bound to `local` and connected to `remote`, as sock_diag(7) says. `None`
/// if there is no such socket, or the kernel does not know the question.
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

/// As [`asked_inode`], from `/proc/net/tcp`. That has every socket of the machine, also the thousands that were closed within a
/// minute, and takes a hundred times as long to read.
fn listed_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let mut sockets = procfs::net::tcp().ok()?.into_iter();
    sockets
        .find(|socket| (socket.local_address, socket.remote_address) == (local, remote))
        .map(|socket| socket.inode)
}

/// Whether the process has the socket with this inode open.
fn holds(pid: u32, inode: u64) -> bool {
    let Ok(files) = Process::new(pid.cast_signed()).and_then(|process| process.fd()) else { return false };
    files.flatten().any(|file| matches!(file.target, FDTarget::Socket(open) if open == inode))
}

/// Returns the member of `processes` that connected from `local` to `remote`.
pub fn find<T: Copy>(local: SocketAddr, remote: SocketAddr, processes: &[(T, u32)]) -> Option<T> {
    let inode = asked_inode(local, remote).or_else(|| listed_inode(local, remote))?;
    processes.iter().find(|(_, pid)| holds(*pid, inode)).map(|(party, _)| *party)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_socket_is_found_in_the_kernels_table() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(listed_inode(local, remote), Some(rustix::fs::fstat(&stream).unwrap().st_ino));
        assert_eq!(listed_inode(local, local), None);
    }

    #[test]
    fn this_process_is_found_by_a_connection_of_its_own() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(find(local, remote, &[("none", 0), ("we", std::process::id())]), Some("we"));
        assert_eq!(find(local, remote, &[("none", 0)]), None);
    }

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
