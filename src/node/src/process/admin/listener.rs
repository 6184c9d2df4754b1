//! Accepts connections to the admin port and limits their number.
//!
//! Each connection uses a file descriptor. A node without free descriptors is unreachable and exits at its next write,
//! so callers that leave connections open, as some load balancers and monitors do, must not be able to use them all.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::serve::Listener;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Sleep;

use eraft_env::direct::keep_alive;

/// The maximum number of open connections. A further connection evicts the oldest one.
const CONNECTIONS_MAX: usize = 32;
/// A connection is closed if the headers of its first request have not arrived within this time.
const FIRST_REQUEST_MAX: Duration = Duration::from_secs(10);

/// The listening socket of the admin port.
pub struct AdminListener {
    listener: TcpListener,
    /// The accepted connections, oldest first.
    open: VecDeque<Weak<Mutex<Socket>>>,
    first_request_max: Duration,
}

/// A connection's socket. The listener shares it in order to close it: the HTTP server does not touch the socket while
/// it waits for a handler, so it cannot be relied on to notice an eviction.
struct Socket {
    /// `None` after eviction.
    stream: Option<TcpStream>,
    /// The task that serves the connection.
    task: Waker,
}

fn lock(socket: &Mutex<Socket>) -> MutexGuard<'_, Socket> {
    socket.lock()
}

impl AdminListener {
    /// Listens on `address`.
    pub async fn listen(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self { listener, open: VecDeque::new(), first_request_max: FIRST_REQUEST_MAX })
    }
}

impl Listener for AdminListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, from) = Listener::accept(&mut self.listener).await;
        // TCP keepalive closes the connection if the caller's host disappears.
        drop(keep_alive(&stream));
        self.open.retain(|socket| socket.strong_count() > 0);
        if self.open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = self.open.pop_front().and_then(|oldest| oldest.upgrade())
        {
            let mut oldest = lock(&oldest);
            oldest.stream = None;
            oldest.task.wake_by_ref();
        }
        let socket = Arc::new(Mutex::new(Socket { stream: Some(stream), task: Waker::noop().clone() }));
        self.open.push_back(Arc::downgrade(&socket));
        let deadline = Box::pin(tokio::time::sleep(self.first_request_max));
        (Connection { socket, first_request: Some(FirstRequest { deadline, line_ends: None }) }, from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// An accepted connection. All I/O fails once it has been evicted.
pub struct Connection {
    socket: Arc<Mutex<Socket>>,
    /// `None` once the headers of the first request have arrived.
    first_request: Option<FirstRequest>,
}

struct FirstRequest {
    deadline: Pin<Box<Sleep>>,
    /// The number of consecutive line ends just received. `None` before the request line, where HTTP allows blank lines.
    line_ends: Option<u8>,
}

impl FirstRequest {
    /// Records received bytes. Returns whether they include the blank line that ends the headers.
    fn advance(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|byte| {
            self.line_ends = match byte {
                b'\r' => self.line_ends,
                b'\n' => self.line_ends.map(|count| count + 1),
                _ => Some(0),
            };
            self.line_ends == Some(2)
        })
    }
}

impl Connection {
    fn poll_io<T>(
        &self,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut socket = lock(&self.socket);
        socket.task.clone_from(context.waker());
        match &mut socket.stream {
            Some(stream) => operation(Pin::new(stream), context),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = self.poll_io(context, |stream, context| stream.poll_read(context, buffer));
        if let Some(first) = &mut self.first_request {
            if read.is_pending() {
                ready!(first.deadline.as_mut().poll(context));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            if first.advance(&buffer.filled()[before..]) {
                self.first_request = None;
            }
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_io(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_io(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_io(context, |stream, context| stream.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn listen() -> (AdminListener, SocketAddr) {
        let listener = AdminListener::listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
        let address = listener.local_addr().expect("its address");
        (listener, address)
    }

    async fn send(address: SocketAddr, bytes: &str) -> TcpStream {
        let mut caller = TcpStream::connect(address).await.expect("the port is open");
        caller.write_all(bytes.as_bytes()).await.expect("the bytes are sent");
        caller
    }

    async fn is_closed(caller: &mut TcpStream) -> bool {
        tokio::time::timeout(Duration::from_secs(8), caller.read_to_end(&mut Vec::new())).await.is_ok()
    }

    #[tokio::test]
    async fn callers_are_bounded_and_noticed_when_they_vanish() {
        let (mut listener, address) = listen().await;
        let (mut callers, mut accepted) = (Vec::new(), Vec::new());
        for _ in 0..=CONNECTIONS_MAX {
            callers.push(send(address, "").await);
            accepted.push(listener.accept().await.0);
        }
        let keepalive = lock(&accepted[1].socket).stream.as_ref().map(rustix::net::sockopt::socket_keepalive);
        assert_eq!(keepalive, Some(Ok(true)));
        for _ in 0..2 {
            let error = accepted[0].read_u8().await.expect_err("nothing is sent");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
        }
        assert!(accepted[1].read_u8().now_or_never().is_none(), "the second connection stays open");
    }

    /// The HTTP server stops reading while a response is unfinished and the next request is already buffered.
    #[tokio::test]
    async fn admin_listener_evicts_a_connection_with_a_pipelined_request() {
        let (listener, address) = listen().await;
        let endless = || async {
            axum::body::Body::from_stream(futures_util::stream::pending::<io::Result<bytes::Bytes>>())
        };
        tokio::spawn(async move { axum::serve(listener, Router::new().route("/", get(endless))).await });
        let mut callers = Vec::new();
        for _ in 0..=CONNECTIONS_MAX {
            let mut caller = send(address, "GET / HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\n").await;
            caller.read_u8().await.expect("the response starts");
            callers.push(caller);
        }
        assert!(is_closed(&mut callers[0]).await);
    }

    #[tokio::test]
    async fn admin_listener_closes_connections_without_a_complete_first_request() {
        const REQUEST: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        let (mut listener, address) = listen().await;
        listener.first_request_max = Duration::from_millis(200);
        let mut complete = send(address, REQUEST).await;
        tokio::spawn(async move { axum::serve(listener, Router::new().route("/", get(|| async {}))).await });
        for start in ["", "G", "\r\n\r\n", "GET / HTTP/1.1\r\nHost: a\r\n"] {
            assert!(is_closed(&mut send(address, start).await).await, "{start:?}");
        }
        complete.write_all(b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n").await.expect("it is still open");
        let mut responses = String::new();
        complete.read_to_string(&mut responses).await.expect("both responses");
        assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
    }
}
