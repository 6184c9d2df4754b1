//! Authenticates the caller of an incoming connection.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use eraft_env::BoxFuture;
use eraft_env::caller::Caller;
use eraft_env::wire::BoxWire;

/// Identifies the callers of incoming connections, for example with a TLS handshake.
pub trait Authenticator: Send + Sync + 'static {
    /// Authenticates the caller at `from`. Returns the stream to use from then on and the caller's identity. An error
    /// closes the connection. The listener enforces the handshake deadline.
    fn authenticate(&self, stream: TcpStream, from: SocketAddr) -> BoxFuture<io::Result<(BoxWire, Caller)>>;
}

/// The caller of a connection, set when authentication has finished.
pub type Known = Arc<OnceLock<Caller>>;

/// A stream that authenticates its caller on the first read or write. This runs in the connection's own task, so a
/// slow caller does not delay others.
pub struct Authenticated {
    stage: Stage,
    known: Known,
}

enum Stage {
    Authenticating(BoxFuture<io::Result<(BoxWire, Caller)>>),
    Open(BoxWire),
    Failed,
}

impl Authenticated {
    pub fn new(handshake: BoxFuture<io::Result<(BoxWire, Caller)>>, known: Known) -> Self {
        Self { stage: Stage::Authenticating(handshake), known }
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxWire>>> {
        if let Stage::Authenticating(handshake) = &mut self.stage {
            match ready!(handshake.as_mut().poll(context)) {
                Ok((stream, caller)) => {
                    let _ = self.known.set(caller);
                    self.stage = Stage::Open(stream);
                }
                Err(error) => {
                    self.stage = Stage::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        match &mut self.stage {
            Stage::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for Authenticated {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Authenticated {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stage {
            Stage::Open(stream) => Pin::new(stream).poll_shutdown(context),
            _ => Poll::Ready(Ok(())),
        }
    }
}
