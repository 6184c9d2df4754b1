//! The byte streams underlying a connection, and the interface that adds TLS to them.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::BoxFuture;

/// A stream of bytes in both directions: TCP, or TLS on it.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Wire for T {}

/// A stream of bytes of any kind.
pub type BoxWire = Box<dyn Wire>;

/// Secures outgoing connections.
pub trait Secure: Send + Sync + 'static {
    /// Makes sure that the other end of `stream` is `host`, a name or an IP address. Returns the secured stream, or an
    /// error with a [`Barred`] inside. The error's kind is `Unsupported` if the other end has no TLS, or hangs
    /// up in the handshake.
    fn secure(&self, stream: TcpStream, host: String) -> BoxFuture<io::Result<BoxWire>>;

    /// Whether to connect without TLS if the other end has none.
    fn is_optional(&self) -> bool;

    /// Whether it leaves connections as they are, and only looks on. Then streams may go directly on TCP, and
    /// [`Self::see`] gets their connections.
    fn is_onlooker(&self) -> bool {
        false
    }

    /// Sees a connection before anything is sent on it.
    fn see(&self, _: &TcpStream) {}
}

/// The two ends do not trust each other, and trying again does not help. Holds the reason and the remedy.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Barred(pub String);
