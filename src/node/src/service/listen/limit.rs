//! Limits incoming connections so that a node does not run out of file descriptors.
//!
//! A node without free descriptors fails its next write or fsync and exits. Clients therefore get only the part of the
//! open file limit that LevelDB and the node itself do not need, and further clients are rejected so that they try
//! another node. Only the first request shows whether a connection belongs to a peer or a client, so every connection
//! is accepted at first. **Peers are always admitted, regardless of the number of clients.**
//!
//! A connection is *pending* until its first request is admitted. The number of pending connections is also limited.
//! At that limit, a new connection evicts a rejected client that is still connected, or otherwise the oldest
//! connection that has not sent a request. gRPC clients connect to endpoints that they may never use, so pending connections
//! that have completed the HTTP/2 handshake may also use the places that clients leave free.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::authenticator::Known;
use super::handshake::Handshake;
use super::traffic::Uncounted;
use eraft_base::mutants::{Mutants, mutate};
use eraft_env::caller::Caller;
use eraft_env::direct::poll_is_direct;
use eraft_env::timers::{Clock, Pauses};

/// The file descriptors reserved for outgoing connections to other groups and up to 14 peers, and for the files that
/// LevelDB writes. Incoming connections and LevelDB's tables are counted separately.
const OWN_FILES: u64 = 128;

/// The division of the process's open file limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shares {
    /// The maximum number of concurrent client connections.
    clients_max: usize,
    /// The maximum number of pending connections.
    pending_max: usize,
}

impl Shares {
    fn of(files_max: u64) -> Self {
        // LevelDB uses up to a fifth of the limit to keep tables open, and opens further tables for each read.
        let left = files_max - files_max / 5;
        let pending = (files_max / 16).clamp(8, 1024);
        // Even if the limit is too low for the node itself, serve a few clients so that the operator sees the
        // rejections.
        let clients = left.saturating_sub(OWN_FILES + pending).max(left / 4).max(1);
        let clients_max = usize::try_from(clients).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self { clients_max, pending_max: pending as usize }
    }
}

/// Counts and limits the connections of one node.
pub(super) struct ConnectionLimit {
    /// The server's name in messages.
    node: String,
    files_max: u64,
    shares: Shares,
    clients: Arc<Semaphore>,
    /// Whether a rejection has been logged. Only the first one is logged.
    has_refused: AtomicBool,
    pending: Mutex<Pending>,
}

/// The pending connections in eviction order. Sending on a channel closes its connection, and dropping the sender
/// keeps the connection open.
#[derive(Default)]
struct Pending {
    last: u64,
    connections: BTreeMap<(Kind, u64), oneshot::Sender<()>>,
    /// The new connections that have completed the HTTP/2 handshake.
    established: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A client that was rejected.
    Refused,
    /// A connection that has not been admitted or rejected yet.
    New,
}

impl ConnectionLimit {
    /// Creates the limit for `node`, whose process may have `files_max` open files.
    pub(super) fn new(node: impl std::fmt::Display, files_max: u64) -> Arc<Self> {
        let shares = Shares::of(files_max);
        let clients = Arc::new(Semaphore::new(shares.clients_max));
        let has_refused = AtomicBool::new(false);
        Arc::new(Self {
            node: node.to_string(),
            files_max,
            shares,
            clients,
            has_refused,
            pending: Mutex::default(),
        })
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock()
    }

    /// Registers a new pending connection. `known` must be set before its first request is handled.
    pub(super) fn accept<S>(self: &Arc<Self>, stream: S, known: Known) -> Connection<S> {
        let mut pending = self.pending();
        if self.is_full(&pending) {
            pending.close_one();
        }
        pending.last += 1;
        let (number, (close, closed)) = (pending.last, oneshot::channel());
        pending.connections.insert((Kind::New, number), close);
        let state = ConnectionState {
            limit: self.clone(),
            number,
            known,
            pauses: OnceLock::new(),
            permit: OnceLock::new(),
            close: Arc::default(),
        };
        Connection {
            stream,
            closed: Some(closed),
            handshake: None,
            state: Arc::new(state),
            traffic: Uncounted::default(),
        }
    }

    /// Whether the next connection would evict another one.
    pub(super) fn is_crowded(&self) -> bool {
        self.is_full(&self.pending())
    }

    fn is_full(&self, pending: &Pending) -> bool {
        let borrowed = pending.established.len().min(self.clients.available_permits());
        pending.connections.len() >= self.shares.pending_max + borrowed
    }

    /// Closes one pending connection, if there is any, to free its file descriptor.
    pub(super) fn evict_one(&self) {
        self.pending().close_one();
    }
}

impl Pending {
    fn close_one(&mut self) {
        if let Some(((_, number), close)) = self.connections.pop_first() {
            self.established.remove(&number);
            let _ = close.send(());
        }
    }

    fn take(&mut self, number: u64) -> Option<oneshot::Sender<()>> {
        self.established.remove(&number);
        [Kind::New, Kind::Refused].into_iter().find_map(|kind| self.connections.remove(&(kind, number)))
    }
}

/// The state of one connection, shared with the services that it calls.
pub(super) struct ConnectionState {
    limit: Arc<ConnectionLimit>,
    number: u64,
    known: Known,
    /// The pauses of this process that had ended before the caller connected.
    pauses: OnceLock<Pauses>,
    /// A client's permit, which it holds until it disconnects.
    permit: OnceLock<OwnedSemaphorePermit>,
    /// Notified to close the connection, because its client has stopped reading.
    pub close: Arc<Notify>,
}

impl ConnectionState {
    /// The identity of the caller.
    pub(super) fn caller(&self) -> Caller {
        self.known.get().cloned().unwrap_or_else(Caller::nobody).with_pauses(self.pauses.get().copied())
    }

    /// Whether the caller connected before the end of the latest pause. Its writes are refused, so it needs a new connection.
    pub(super) fn predates_pause(&self, clock: &Clock) -> bool {
        self.pauses.get().is_some_and(|pauses| *pauses != clock.pauses())
    }

    fn note_handshake(&self) {
        let mut pending = self.limit.pending();
        if pending.connections.contains_key(&(Kind::New, self.number)) {
            pending.established.insert(self.number);
        }
    }

    /// Exempts the connection from eviction.
    fn keep(&self) {
        self.limit.pending().take(self.number);
    }

    /// Acquires a client permit, or returns the reason for rejecting the client.
    pub(super) fn admit(&self) -> Result<(), String> {
        if self.permit.get().is_some() {
            return Ok(());
        }
        let limit = &self.limit;
        let Ok(permit) = limit.clients.clone().try_acquire_owned() else {
            let mut pending = limit.pending();
            if let Some(close) = pending.take(self.number) {
                pending.connections.insert((Kind::Refused, self.number), close);
            }
            drop(pending);
            let ConnectionLimit { node, files_max, shares: Shares { clients_max, .. }, .. } = &**limit;
            if !limit.has_refused.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    target: "eraft::service::listen::limit",
                    %node, clients_max, files_max,
                    "rejecting clients because the connection limit is reached; raise the open file limit (ulimit -n, LimitNOFILE)"
                );
            }
            return Err(format!(
                "{node} has reached its limit of {clients_max} client connections (open file limit: {files_max})"
            ));
        };
        // If two first requests raced, the second permit is released here.
        let _ = self.permit.set(permit);
        self.keep();
        Ok(())
    }
}

impl Drop for ConnectionState {
    fn drop(&mut self) {
        self.keep();
    }
}

/// Admits a peer's connection unconditionally.
pub(super) fn admit_peer(connection: &ConnectionState) -> Result<(), String> {
    connection.keep();
    Ok(())
}

/// Admits a client's connection if the limit allows. A rejected client tries the next node.
pub(super) fn admit_client(connection: &ConnectionState) -> Result<(), String> {
    connection.admit()
}

/// Leaves the connection pending, because operator calls are short.
pub(super) fn admit_operator(_: &ConnectionState) -> Result<(), String> {
    Ok(())
}

/// An incoming connection whose I/O fails once it is evicted or misses its handshake deadline.
pub(super) struct Connection<S = TcpStream> {
    stream: S,
    /// Completes when the connection is evicted. `None` once the connection has been admitted.
    closed: Option<oneshot::Receiver<()>>,
    /// `None` once the handshake is complete.
    handshake: Option<Handshake>,
    state: Arc<ConnectionState>,
    traffic: Uncounted,
}

impl<S> Connection<S> {
    pub(super) fn state(&self) -> Arc<ConnectionState> {
        self.state.clone()
    }

    /// Hands the handshake deadline to a protocol other than HTTP/2, which must enforce it from now on.
    pub(super) fn take_handshake(&mut self) -> Option<Handshake> {
        self.handshake.take()
    }

    /// Records the bytes of an I/O operation. They reach the metrics once the connection is known to be a client's.
    fn count(&mut self, received: usize, sent: &Poll<io::Result<usize>>) {
        self.traffic.received += received as u64;
        if let Poll::Ready(Ok(sent)) = sent {
            self.traffic.sent += *sent as u64;
        }
        if self.state.permit.get().is_some() {
            self.traffic.count();
        }
    }

    /// Returns an error if the connection has been evicted, and otherwise arranges to wake the task on eviction.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(closed) = &mut self.closed else { return Ok(()) };
        // A receiver must not be polled again after it has completed.
        if closed.is_terminated() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        match Pin::new(closed).poll(context) {
            Poll::Ready(Ok(())) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Ready(Err(_)) => {
                self.closed = None;
                Ok(())
            }
            Poll::Pending => Ok(()),
        }
    }

    /// Records the pauses of this process that had ended before the caller connected.
    pub(super) fn with_pauses(self, pauses: Pauses) -> Self {
        mutate!(Mutants::of_process(), (), ListenerIgnoresPauses => return self);
        self.state.pauses.get_or_init(|| pauses);
        self
    }

    /// Makes the connection fail if it has not completed its handshake when `timer` completes.
    pub(super) fn with_deadline(self, timer: impl Future<Output = ()> + Send + 'static) -> Self {
        mutate!(Mutants::of_process(), (), ListenerNoHandshakeDeadline => return self);
        Self { handshake: Some(Handshake::new(timer)), ..self }
    }

    /// Passes on the result of an I/O operation. If the operation is blocked, it fails as soon as the connection is
    /// evicted or misses its handshake deadline.
    fn unless_closed<T>(
        &mut self,
        context: &mut Context<'_>,
        io: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if io.is_ready() {
            return io;
        }
        self.check(context)?;
        self.handshake.as_mut().map_or(Poll::Pending, |handshake| handshake.poll_expired(context).map(Err))
    }
}

impl Connection {
    /// Waits for the caller's first byte and returns whether it starts a direct stream.
    pub(super) async fn is_direct(&mut self) -> io::Result<bool> {
        std::future::poll_fn(|context| {
            self.check(context)?;
            let peeked = poll_is_direct(&self.stream, context);
            self.unless_closed(context, peeked)
        })
        .await
    }

    /// Returns the TCP stream, its state and its unfinished handshake. The connection counts against the limit until
    /// the state is dropped.
    pub(super) fn into_parts(self) -> (TcpStream, Arc<ConnectionState>, Option<Handshake>) {
        (self.stream, self.state, self.handshake)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if self.handshake.take_if(|handshake| handshake.advance(&buffer.filled()[before..])).is_some() {
            self.state.note_handshake();
        }
        self.count(buffer.filled().len() - before, &Poll::Pending);
        self.unless_closed(context, read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.count(0, &written);
        self.unless_closed(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.count(0, &written);
        self.unless_closed(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.unless_closed(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut_down = Pin::new(&mut self.stream).poll_shutdown(context);
        self.unless_closed(context, shut_down)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;
    use eraft_base::types::NodeId;

    fn accept(limit: &Arc<ConnectionLimit>) -> Connection<DuplexStream> {
        limit.accept(duplex(1).0, Known::default())
    }

    /// Whether the node has closed the connection.
    async fn is_closed(connection: &mut Connection<DuplexStream>) -> bool {
        let error = connection.read_u8().await.expect_err("nothing is sent");
        error.kind() == io::ErrorKind::ConnectionAborted
    }

    #[test]
    fn clients_get_what_the_node_leaves() {
        let shares = |files_max| {
            let Shares { clients_max, pending_max } = Shares::of(files_max);
            (clients_max, pending_max)
        };
        assert_eq!(shares(1024), (1024 - 204 - 64 - 128, 64));
        assert_eq!(shares(1_000_000).1, 1024);
        assert_eq!((shares(100), shares(0)), ((20, 8), (1, 8)), "some clients are always served");
        assert!(shares(u64::MAX).0 <= Semaphore::MAX_PERMITS, "without a limit");
    }

    #[test]
    fn a_client_too_many_is_refused_until_another_one_has_left() {
        let limit = ConnectionLimit::new(NodeId(1), 5);
        let (first, second) = (accept(&limit), accept(&limit));
        assert_eq!((first.state.admit(), first.state.admit()), (Ok(()), Ok(())), "it has its place already");
        let refused = second.state.admit().expect_err("there is one place");
        assert!(refused.starts_with("n1 has reached its limit of 1 client connections"), "{refused}");
        drop(first);
        assert_eq!(second.state.admit(), Ok(()));
    }

    #[tokio::test]
    async fn a_newcomer_takes_the_place_of_a_refused_client_or_of_the_oldest_without_a_request() {
        let limit = ConnectionLimit::new(NodeId(1), 5);
        let (mut peer, mut client) = (accept(&limit), accept(&limit));
        peer.state.keep();
        client.state.admit().expect("there is a place");
        let mut pending: Vec<_> = (0..limit.shares.pending_max).map(|_| accept(&limit)).collect();
        pending[3].state.admit().expect_err("there is one place");
        let newcomers = [accept(&limit), accept(&limit)];
        assert!(is_closed(&mut pending[3]).await && is_closed(&mut pending[0]).await);
        for other in [&mut peer, &mut client, &mut pending[1]] {
            assert!(!is_closed(other).await);
        }
        drop((pending, newcomers));
        assert!(limit.pending().connections.is_empty(), "closed connections are removed");
    }

    #[tokio::test]
    async fn idle_http2_connections_may_use_the_free_places_of_clients() {
        let limit = ConnectionLimit::new(NodeId(1), 100);
        let mut idle = Vec::new();
        while !limit.is_crowded() {
            let (own, mut caller) = duplex(64);
            let mut connection = limit.accept(own, Known::default()).with_deadline(std::future::pending());
            caller.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
            connection.read_exact(&mut [0; 33]).await.unwrap();
            idle.push(connection);
        }
        assert_eq!(idle.len(), limit.shares.pending_max + limit.shares.clients_max);
    }

    #[tokio::test]
    async fn a_connection_is_closed_though_the_server_still_waits_to_write() {
        let limit = ConnectionLimit::new(NodeId(1), 5);
        let (own, _caller) = duplex(1);
        let mut connection = limit.accept(own, Known::default());
        connection.write_u8(0).await.expect("there is room for a byte");
        let (written, ()) = tokio::join!(connection.write_u8(0), async { limit.evict_one() });
        let error = written.expect_err("nobody reads");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}
