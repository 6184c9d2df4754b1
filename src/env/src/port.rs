//! Opens the TCP ports on which servers accept clients and peers.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket};

/// The kernel lowers this to its own limit, `net.core.somaxconn`.
const BACKLOG: u32 = i32::MAX as u32;

/// Listens like `TcpListener::bind`, but with the longest backlog that the kernel allows, instead of 128 connections.
///
/// All clients connect at once after a failover. The kernel drops a SYN that does not fit into the backlog, and the
/// client sends it again only after a second.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted server must get its port while the connections of its predecessor are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn listen_takes_over_a_port_only_after_its_listener_has_closed() {
        let listener = listen(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = listener.local_addr().expect("its address");
        let _client = TcpStream::connect(address).await.expect("it listens");
        let _accepted = listener.accept().await.expect("a connection");
        assert_eq!(listen(address).expect_err("the port is taken").kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        listen(address).expect("a remaining connection does not hold the port");
    }
}
