//! Opens the ports and the Unix sockets of a member.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use tokio::net::{TcpListener, UnixListener, UnixStream};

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
    let first = TcpListener::bind(address).await?;
    if address.ip() != Ipv4Addr::UNSPECIFIED {
        return Ok(vec![first]);
    }
    let ipv4 = first.local_addr()?;
    let ipv6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, ipv4.port()));
    match TcpListener::bind(ipv6).await {
        Ok(second) => Ok(vec![first, second]),
        // On most hosts, an IPv6 socket takes both families, so the first one is in its way.
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            drop(first);
            Ok(vec![TcpListener::bind(&[ipv6, ipv4][..]).await?])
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
