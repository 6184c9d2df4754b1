//! The first exchange on an incoming connection, which identifies the caller.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::env::BoxFuture;
use crate::env::caller::Caller;
use crate::env::wire::BoxWire;

/// Receives incoming connections and identifies their callers.
pub trait Door: Send + Sync + 'static {
    /// Greets the caller at `from`. Returns the stream to go on with. An error ends the connection.
    fn greet(&self, stream: TcpStream, from: SocketAddr) -> BoxFuture<io::Result<(BoxWire, Caller)>>;
}

/// The caller of a connection, once it is known.
pub type Known = Arc<OnceLock<Caller>>;

/// A stream that first greets the caller. The connection's own task does that when it first reads or writes, so a slow caller
/// holds up no other.
pub struct Greeted {
    stage: Stage,
    known: Known,
}

enum Stage {
    Greeting(BoxFuture<io::Result<(BoxWire, Caller)>>),
    Open(BoxWire),
    Failed,
}

impl Greeted {
    pub fn new(greeting: BoxFuture<io::Result<(BoxWire, Caller)>>, known: Known) -> Self {
        Self { stage: Stage::Greeting(greeting), known }
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxWire>>> {
        if let Stage::Greeting(greeting) = &mut self.stage {
            match ready!(greeting.as_mut().poll(context)) {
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

impl AsyncRead for Greeted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Greeted {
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
