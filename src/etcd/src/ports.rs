//! Opens the ports and the Unix sockets of a member.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use tokio::net::{TcpListener, UnixListener, UnixStream};

use eraft_env::port::listen;

/// Listens on `HOST:PORT`. As in Go, `0.0.0.0` includes IPv6 if the host has it.
pub async fn bind(address: &str) -> io::Result<Vec<TcpListener>> {
    let address = match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    };
    let address: SocketAddr = match address.parse() {
        Ok(address) => address,
        Err(_) => eraft_client::look_up(&address).await.map_err(io::Error::other)?,
    };
    let first = listen(address)?;
    if address.ip() != Ipv4Addr::UNSPECIFIED {
        return Ok(vec![first]);
    }
    let ipv4 = first.local_addr()?;
    let ipv6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, ipv4.port()));
    match listen(ipv6) {
        Ok(second) => Ok(vec![first, second]),
        // On most hosts, an IPv6 socket takes both families, so the first one is in its way.
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            drop(first);
            Ok(vec![listen(ipv6).or_else(|_| listen(ipv4))?])
        }
        Err(_) => Ok(vec![first]),
    }
}

/// Listens on a Unix socket. Replaces one that an earlier process has left behind, but no other file.
pub async fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    if is_socket
        && UnixStream::connect(path).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Nothing is accepted, so a connection that does not fit into the backlog never completes.
    #[tokio::test]
    async fn bind_queues_a_burst_of_connections() {
        let kernel_limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").expect("it is readable");
        let kernel_limit: usize = kernel_limit.trim().parse().expect("a number");
        let listeners = bind("0.0.0.0:0").await.expect("a free port");
        let port = listeners[0].local_addr().expect("its address").port();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let connect = |_| std::net::TcpStream::connect_timeout(&address, Duration::from_secs(20));
        let burst: io::Result<Vec<_>> = (0..kernel_limit.min(200)).map(connect).collect();
        burst.expect("all connections fit into the backlog");
    }
}
