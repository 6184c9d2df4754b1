//! Accepts a node's connections in production builds.

use std::fmt::Display;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{Notify, mpsc};
use tonic::transport::server::TcpIncoming;

use super::authenticator::{Authenticated, Authenticator, Known};
use super::direct::Streams;
use super::guard::Guarded;
use super::limit::{Connection, ConnectionLimit, admit_client, admit_operator, admit_peer};
use super::routes::{Routes, Server};
use super::shutdown::Trigger;
use super::{KEEPALIVE_INTERVAL, backlog, connection, timer};
use crate::service::admission::unsent::Unsent;
use crate::service::error::NodeError;
use eraft_env::BoxFuture;
use eraft_env::caller::Caller;
use eraft_env::hello::HANDSHAKE_MAX;
use eraft_env::timers::{Clock, Moment};
use eraft_env::wire::Wire;

/// The interval between TCP keepalive probes, which start after [`KEEPALIVE_INTERVAL`] without data.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A connection is closed after this many unanswered probes. This detects a dead host where HTTP/2 pings are not in
/// use.
const TCP_KEEPALIVE_RETRIES: u32 = 3;

/// The delay before retrying after `accept` has failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The minimum interval between log lines about failures of `accept`.
const ACCEPT_SILENCE: Duration = Duration::from_secs(60);

pub struct Listener {
    tcp: Vec<TcpListener>,
    /// Its callers are trusted, because the file's permissions decide who may connect.
    unix: Option<UnixListener>,
    authenticator: Option<Arc<dyn Authenticator>>,
    handshake_max: Duration,
    /// The limit that this port shares with others, if any.
    limit: Option<Arc<ConnectionLimit>>,
}

/// The process's open file limit, or the Linux default if it cannot be read.
pub(super) fn files_max() -> u64 {
    rlimit::Resource::NOFILE.get_soft().unwrap_or(1024)
}

impl Listener {
    pub(super) fn new(tcp: TcpListener, limit: Option<Arc<ConnectionLimit>>) -> Self {
        Self { tcp: vec![tcp], unix: None, authenticator: None, handshake_max: HANDSHAKE_MAX, limit }
    }

    pub(super) fn unix(unix: UnixListener, limit: Option<Arc<ConnectionLimit>>) -> Self {
        Self { tcp: Vec::new(), unix: Some(unix), authenticator: None, handshake_max: HANDSHAKE_MAX, limit }
    }

    /// Also listens on `addresses`.
    pub async fn also_on(mut self, addresses: &[SocketAddr]) -> Result<Self, NodeError> {
        for address in addresses {
            self.tcp.extend(listen(*address).await?.tcp);
        }
        Ok(self)
    }

    /// Sets the authenticator for incoming connections. Without one, every caller is trusted.
    pub fn with_authenticator(self, authenticator: Option<Arc<dyn Authenticator>>) -> Self {
        Self { authenticator, ..self }
    }
}

pub async fn listen(address: SocketAddr) -> Result<Listener, NodeError> {
    match eraft_env::port::listen(address) {
        Ok(tcp) => Ok(Listener::new(tcp, None)),
        Err(error) => Err(NodeError::Listen { address, reason: error.to_string() }),
    }
}

/// Wraps a service that only peers use.
pub fn for_peers<S>(service: S) -> Guarded<S> {
    Guarded { service, admission: admit_peer }
}

/// Wraps a service that clients use. A client's connection may stay open indefinitely.
pub fn for_clients<S>(service: S) -> Guarded<S> {
    Guarded { service, admission: admit_client }
}

/// Wraps a service for short operator calls.
pub fn for_operators<S>(service: S) -> Guarded<S> {
    Guarded { service, admission: admit_operator }
}

/// Serves `routes` and, on connections without an authenticator, direct `streams`. `node` names the server in messages.
///
/// Once `stopped` completes, this closes the port, lets requests in flight finish, and returns when all connections have
/// closed. Dropping the future does the same without waiting.
pub async fn serve_router(
    routes: Routes,
    listener: Listener,
    node: impl Display + Copy + Send + Sync,
    clock: Clock,
    streams: Option<Arc<dyn Streams>>,
    stopped: impl Future<Output = ()> + Send,
) {
    let Listener { tcp, unix, authenticator, handshake_max, limit } = listener;
    let mut sockets: Vec<_> = tcp.iter().map(AsRawFd::as_raw_fd).collect();
    sockets.extend(unix.as_ref().map(AsRawFd::as_raw_fd));
    let accepted = stream::select_all(tcp.into_iter().map(|tcp| {
        TcpIncoming::from(tcp)
            .with_nodelay(Some(true))
            .with_keepalive(Some(KEEPALIVE_INTERVAL))
            .with_keepalive_interval(Some(TCP_KEEPALIVE_INTERVAL))
            .with_keepalive_retries(Some(TCP_KEEPALIVE_RETRIES))
    }));
    let limit = limit.unwrap_or_else(|| ConnectionLimit::new(node, files_max()));
    let unsent = routes.unsent.clone().unwrap_or_else(|| Unsent::new(clock.clone()));
    let server = Arc::new(Server { routes, unsent, clock: clock.clone(), shutdown: Arc::default() });
    let trigger = Trigger(server.shutdown.clone());
    let detections = match (unix, authenticator) {
        (None, None) => {
            let accepted = accepted.map(|stream| stream.and_then(trusted));
            let detect = move |accepted: Connection| {
                (
                    accepted.state().close.clone(),
                    connection::plain(accepted, streams.clone(), server.clone()).boxed(),
                )
            };
            connections(accepted, sockets, limit, handshake_max, node, clock.clone()).map(detect).boxed()
        }
        (None, Some(authenticator)) => {
            let accepted = accepted.map(move |stream| authenticated(&*authenticator, stream?));
            connections(accepted, sockets, limit, handshake_max, node, clock.clone())
                .map(move |accepted| detect_http(accepted, &server))
                .boxed()
        }
        (Some(unix), _) => {
            let accepted = stream::poll_fn(move |context| unix.poll_accept(context).map(Some));
            let caller = Known::new(Caller::trusted(([127, 0, 0, 1], 0).into()).into());
            let accepted = accepted.map(move |accepted| Ok((accepted?.0, caller.clone())));
            connections(accepted, sockets, limit, handshake_max, node, clock.clone())
                .map(move |accepted| detect_http(accepted, &server))
                .boxed()
        }
    };
    let (open, mut all_closed) = mpsc::channel::<()>(1);
    let serving = async {
        spawn_each(detections.take_until(stopped), open).await;
        drop(trigger);
        all_closed.recv().await;
    };
    clock.watching_pauses(serving).await;
}

/// The signal that closes a connection, and the detection of its protocol.
type Detection = (Arc<Notify>, BoxFuture<Option<BoxFuture<()>>>);

fn detect_http(accepted: Connection<impl Wire>, server: &Arc<Server>) -> Detection {
    (accepted.state().close.clone(), connection::http(accepted, server.clone()).boxed())
}

/// Runs each connection in its own task, which holds a clone of `open`. A connection first detects its protocol, which
/// yields the future that serves it until it ends or is closed.
async fn spawn_each(detections: impl Stream<Item = Detection>, open: mpsc::Sender<()>) {
    let mut detections = pin!(detections);
    while let Some((close, detection)) = detections.next().await {
        let open = open.clone();
        tokio::spawn(async move {
            let serving = detection.await;
            if let Some(serving) = serving {
                futures_util::future::select(serving, pin!(close.notified())).await;
            }
            drop(open);
        });
    }
}

/// Returns the caller's address. Fails if the caller has already disconnected.
fn from(stream: &TcpStream) -> io::Result<SocketAddr> {
    let address = stream.peer_addr().map_err(|_| ErrorKind::ConnectionAborted)?;
    // A dual-stack socket maps IPv4 addresses into IPv6.
    Ok(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

fn trusted(stream: TcpStream) -> io::Result<(TcpStream, Known)> {
    let caller = Caller::trusted(from(&stream)?);
    Ok((stream, Known::new(caller.into())))
}

fn authenticated(authenticator: &dyn Authenticator, stream: TcpStream) -> io::Result<(Authenticated, Known)> {
    let (from, known) = (from(&stream)?, Known::default());
    Ok((Authenticated::new(authenticator.authenticate(stream, from), known.clone()), known))
}

/// Registers accepted connections with `limit` and starts their handshake deadline. Pauses after an error, because
/// the process may have no free file descriptor.
fn connections<S: Send>(
    accepted: impl Stream<Item = io::Result<(S, Known)>> + Send,
    sockets: Vec<RawFd>,
    limit: Arc<ConnectionLimit>,
    handshake_max: Duration,
    node: impl Display + Send + Sync,
    clock: Clock,
) -> impl Stream<Item = Connection<S>> + Send {
    async_stream::stream! {
        let accepted = pin!(accepted);
        let mut accepted = backlog::with_pauses(accepted, sockets, clock.clone());
        let mut said: Option<Moment> = None;
        while let Some((next, pauses)) = accepted.next().await {
            // Let pending connections read the requests that have already arrived, so that a burst does not evict them.
            if limit.is_crowded() {
                tokio::task::yield_now().await;
            }
            match next {
                Ok((stream, known)) => {
                    let deadline = timer::timeout(&clock, handshake_max);
                    yield limit.accept(stream, known).with_pauses(pauses).with_deadline(deadline);
                }
                // The other side closed the connection before it was accepted.
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
                Err(error) => {
                    let now = clock.now();
                    if said.is_none_or(|said| now.since(said) >= ACCEPT_SILENCE) {
                        said = Some(now);
                        tracing::error!(
                            target: "eraft::service::listen::tcp",
                            %node, %error,
                            "cannot accept connections; retrying"
                        );
                    }
                    limit.evict_one();
                    clock.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Instant;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::super::direct::Echo;
    use super::super::server;
    use super::*;
    use eraft_base::types::NodeId;
    use eraft_env::direct::{self, Opened};
    use eraft_env::link::Link;
    use eraft_env::wire::BoxWire;

    #[tokio::test]
    async fn a_failed_accept_is_followed_by_a_pause_and_by_the_next_connection() {
        let full = || Err(io::Error::from_raw_os_error(libc::EMFILE));
        let accepted = futures_util::stream::iter([full(), full(), Ok((duplex(1).0, Known::default()))]);
        let limit = ConnectionLimit::new(NodeId(1), 1024);
        let begun = Instant::now();
        let mut connections =
            Box::pin(connections(accepted, Vec::new(), limit, HANDSHAKE_MAX, NodeId(1), Clock::default()));
        assert!(connections.next().await.is_some());
        assert!(begun.elapsed() >= 2 * ACCEPT_PAUSE);
    }

    /// Nothing is accepted, so a connection that does not fit into the backlog never completes.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn listener_queues_a_burst_of_connections() {
        let kernel_limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").expect("it is readable");
        let kernel_limit: usize = kernel_limit.trim().parse().expect("a number");
        let listener = listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
        let address = listener.tcp[0].local_addr().expect("its address");
        let connect = |_| std::net::TcpStream::connect_timeout(&address, Duration::from_secs(20));
        let burst: io::Result<Vec<_>> = (0..kernel_limit.min(200)).map(connect).collect();
        burst.expect("all connections fit into the backlog");
    }

    /// The client's host acknowledges all packets, but the client itself does not answer.
    #[tokio::test]
    async fn a_client_that_does_not_answer_is_given_up() {
        let listener = listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
        let address = listener.tcp[0].local_addr().expect("its address");
        let wait = Duration::from_millis(50);
        let router = Routes::new((wait, wait));
        let never = std::future::pending();
        tokio::spawn(serve_router(
            router,
            listener,
            NodeId(1),
            Clock::default(),
            Some(Arc::new(Echo)),
            never,
        ));
        let mut client = TcpStream::connect(address).await.expect("it listens");
        let greeting = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"; // no settings follow
        client.write_all(greeting).await.expect("it is taken");
        let mut said = Vec::new();
        let ended = tokio::time::timeout(Duration::from_secs(20), client.read_to_end(&mut said)).await;
        assert!(ended.is_ok_and(|end| end.is_ok()), "{said:?}");
    }

    /// Waits for the caller's first byte, as TLS detection does, and then trusts the caller.
    struct AfterFirstByte;

    impl Authenticator for AfterFirstByte {
        fn authenticate(
            &self,
            stream: TcpStream,
            from: SocketAddr,
        ) -> BoxFuture<io::Result<(BoxWire, Caller)>> {
            Box::pin(async move {
                stream.peek(&mut [0]).await?;
                Ok((Box::new(stream) as BoxWire, Caller::trusted(from)))
            })
        }
    }

    #[tokio::test]
    async fn listener_closes_exactly_the_connections_that_miss_the_handshake_deadline() {
        const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        const HTTP1: &[u8] = b"GET / HTTP/1.1\r\nhost: localhost\r\naccept: */*\r\n\r\n";
        let session = [&direct::PREFACE[..], b"\0\0\0\x01a"].concat();
        for authenticator in [None, Some(Arc::new(AfterFirstByte) as Arc<dyn Authenticator>)] {
            let complete: &[&[u8]] =
                if authenticator.is_none() { &[HTTP1, HTTP2, &session] } else { &[HTTP1, HTTP2] };
            let listener = listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
            let listener = Listener { authenticator, handshake_max: Duration::from_millis(200), ..listener };
            let address = listener.tcp[0].local_addr().expect("its address");
            let send = async |bytes: &[u8]| {
                let mut caller = TcpStream::connect(address).await.expect("the port is open");
                caller.write_all(bytes).await.expect("the bytes are sent");
                caller
            };
            let (mut kept, mut closed) = (Vec::new(), Vec::new());
            for bytes in complete {
                kept.push(send(bytes).await);
            }
            let (preface, messages) = (&direct::PREFACE[..], &direct::MESSAGES[..]);
            for bytes in [
                &[][..],
                b"e",
                b"P",
                &HTTP2[..24],
                &HTTP2[..32],
                &HTTP1[..HTTP1.len() - 1],
                preface,
                messages,
                &session[..28],
            ] {
                closed.push((bytes, send(bytes).await));
            }
            let (router, never) = (server(), std::future::pending());
            tokio::spawn(serve_router(
                router,
                listener,
                NodeId(1),
                Clock::default(),
                Some(Arc::new(Echo)),
                never,
            ));
            let is_closed = async |caller: &mut TcpStream, within| {
                tokio::time::timeout(within, caller.read_to_end(&mut Vec::new())).await.is_ok()
            };
            for (bytes, caller) in &mut closed {
                assert!(is_closed(caller, Duration::from_secs(8)).await, "{}", bytes.escape_ascii());
            }
            for caller in &mut kept {
                assert!(!is_closed(caller, Duration::from_millis(100)).await);
            }
        }
    }

    /// Reports that the caller has selected HTTP/2, as a TLS handshake with ALPN does.
    struct SelectsHttp2;

    impl Authenticator for SelectsHttp2 {
        fn authenticate(
            &self,
            stream: TcpStream,
            from: SocketAddr,
        ) -> BoxFuture<io::Result<(BoxWire, Caller)>> {
            Box::pin(async move { Ok((Box::new(stream) as BoxWire, Caller::trusted(from).with_http2(true))) })
        }
    }

    /// Regression: every TLS connection between eraft processes took 500 ms to open, because the caller
    /// waited for the node's first bytes while the node waited for the caller's to detect the protocol.
    #[tokio::test]
    async fn listener_sends_first_to_a_caller_that_has_selected_http2() {
        let listener = listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
        let listener = listener.with_authenticator(Some(Arc::new(SelectsHttp2)));
        let address = listener.tcp[0].local_addr().expect("its address");
        let never = std::future::pending();
        tokio::spawn(serve_router(server(), listener, NodeId(1), Clock::default(), None, never));
        let mut caller = TcpStream::connect(address).await.expect("the port is open");
        let mut header = [0; 4];
        caller.read_exact(&mut header).await.expect("the node sends before its handshake deadline");
        assert_eq!(header[3], 4, "the frame type of settings");
    }

    #[tokio::test]
    async fn session_streams_and_http2_come_to_one_port() {
        let listener = listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
        let address = listener.tcp[0].local_addr().expect("its address");
        let router = server();
        let never = std::future::pending();
        tokio::spawn(serve_router(
            router,
            listener,
            NodeId(1),
            Clock::default(),
            Some(Arc::new(Echo)),
            never,
        ));

        let (mut silent, link) = (TcpStream::connect(address).await.expect("it listens"), Link);
        let Ok(Opened::Session(mut session)) = direct::open(&link, address).await else {
            panic!("no client stream is opened")
        };
        for request in ["one", "two"] {
            session.requests.push(request.as_bytes());
        }
        poll_fn(|context| session.requests.poll_flush(context)).await.expect("they are taken");
        for request in ["one", "two"] {
            assert_eq!(session.replies.next().await.expect("an answer").expect("a frame"), request);
        }

        let opened = direct::open_as(direct::MESSAGES, &link, address).await;
        let Ok(Opened::Session(mut member)) = opened else { panic!("no stream of messages is opened") };
        member.requests.push(b"hello");
        poll_fn(|context| member.requests.poll_flush(context)).await.expect("it is taken");
        let reason = member.replies.next().await.expect("an answer").expect_err("no frame");
        assert_eq!(reason.message(), "hello");

        silent.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("it is taken");
        let mut settings = [0; 4];
        silent.read_exact(&mut settings).await.expect("an answer");
        assert_eq!((settings[..2].to_vec(), settings[3]), (vec![0, 0], 4), "the frame type of settings");
    }
}
