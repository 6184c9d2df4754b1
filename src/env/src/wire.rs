//! The byte streams underlying a connection, and the interface that adds TLS to them.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::BoxFuture;
use super::permissions::Permissions;

/// A bidirectional byte stream: TCP, or TLS over TCP.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Wire for T {}

/// A stream of bytes of any kind.
pub type BoxWire = Box<dyn Wire>;

/// Secures outgoing connections.
pub trait Secure: Send + Sync + 'static {
    /// Verifies that the other end of `stream` is `host`, a name or an IP address. Returns the secured stream, or an
    /// error that wraps a [`Barred`]. The error kind is `Unsupported` if the other end does not use TLS or disconnects
    /// during the handshake.
    fn secure(&self, stream: TcpStream, host: String) -> BoxFuture<io::Result<BoxWire>>;

    /// Whether to connect without TLS if the other end has none.
    fn is_optional(&self) -> bool;

    /// Whether this is a passive observer that leaves connections unchanged. If so, direct TCP streams may be used, and
    /// their connections are passed to [`Self::see`].
    fn is_onlooker(&self) -> bool {
        false
    }

    /// Inspects a connection before anything is sent on it.
    fn see(&self, _: &TcpStream) {}

    /// The permissions of the certificate that this side presents, if that is limited.
    fn permissions(&self) -> Option<Permissions> {
        None
    }
}

/// A TLS authentication failure that retrying cannot fix. Holds a message with the cause and the resolution.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Barred(pub String);
