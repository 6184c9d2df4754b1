//! Decides which connections a node keeps while open files are short.
//!
//! Each connection is an open file, and a node that has none left fails at its next write or sync and ends. So clients
//! get what LevelDB and the node itself leave of the process's limit, and further clients are told to go elsewhere.
//! Only the first request on a connection shows whether it comes from a peer or a client. Therefore every connection is
//! accepted at first, and **a peer gets in however many clients there are**.
//!
//! A connection is *pending* until its first request is admitted. The number of pending connections is bounded. Beyond
//! it, a new one takes the place of a client that was refused and is still connected, or else of the oldest one without
//! a request.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::transport::server::Connected;

use super::door::Known;
use crate::env::caller::Caller;
use crate::env::direct::poll_is_direct;
use crate::types::NodeId;

/// The open files that a node needs besides incoming connections and LevelDB's tables: connections to peers and other
/// groups, including the streams of up to 14 peers, and the files that LevelDB writes.
const OWN_FILES: u64 = 128;

/// The shares of the process's limit of open files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shares {
    /// The most connections of clients at a time.
    clients_max: usize,
    /// The most pending connections at a time.
    pending_max: usize,
}

impl Shares {
    fn of(files_max: u64) -> Self {
        // LevelDB keeps tables open in a fifth of the limit, and opens others for each read.
        let left = files_max - files_max / 5;
        let pending = (files_max / 16).clamp(8, 1024);
        // If the limit is too low for the node itself, it still serves a few clients, so that the operator sees the
        // refusals.
        let clients = left.saturating_sub(OWN_FILES + pending).max(left / 4).max(1);
        let clients_max = usize::try_from(clients).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self { clients_max, pending_max: pending as usize }
    }
}

/// Counts and bounds the connections of one node.
pub(super) struct ConnectionLimit {
    node: NodeId,
    files_max: u64,
    shares: Shares,
    clients: Arc<Semaphore>,
    /// Whether a refusal was logged. Only the first one is.
    has_refused: AtomicBool,
    pending: Mutex<Pending>,
}

/// The pending connections, in the order in which they are closed if others need their files. A message on a sender closes
/// its connection; dropping the sender lets the connection stay.
#[derive(Default)]
struct Pending {
    last: u64,
    connections: BTreeMap<(Kind, u64), oneshot::Sender<()>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A client that was refused.
    Refused,
    /// A connection without a request so far.
    New,
}

impl ConnectionLimit {
    /// Bounds the connections of `node`, whose process may have `files_max` open files.
    pub(super) fn new(node: NodeId, files_max: u64) -> Arc<Self> {
        let shares = Shares::of(files_max);
        let clients = Arc::new(Semaphore::new(shares.clients_max));
        let has_refused = AtomicBool::new(false);
        Arc::new(Self { node, files_max, shares, clients, has_refused, pending: Mutex::default() })
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts a connection, which is pending at first. Its caller is `known` at the latest with its first request.
    pub(super) fn accept<S>(self: &Arc<Self>, stream: S, known: Known) -> Connection<S> {
        let mut pending = self.pending();
        if pending.connections.len() >= self.shares.pending_max {
            pending.close_one();
        }
        pending.last += 1;
        let (number, (close, closed)) = (pending.last, oneshot::channel());
        pending.connections.insert((Kind::New, number), close);
        let state = ConnectionState { limit: self.clone(), number, known, permit: OnceLock::new() };
        Connection { stream, closed: Some(closed), state: Arc::new(state) }
    }

    /// Closes one pending connection, if there is any, to free its file.
    pub(super) fn make_room(&self) {
        self.pending().close_one();
    }
}

impl Pending {
    fn close_one(&mut self) {
        if let Some((_, close)) = self.connections.pop_first() {
            let _ = close.send(());
        }
    }

    fn take(&mut self, number: u64) -> Option<oneshot::Sender<()>> {
        [Kind::New, Kind::Refused].into_iter().find_map(|kind| self.connections.remove(&(kind, number)))
    }
}

/// The state of one connection, shared with the services that it calls.
pub(super) struct ConnectionState {
    limit: Arc<ConnectionLimit>,
    number: u64,
    known: Known,
    /// The permit of a client, held as long as it is connected.
    permit: OnceLock<OwnedSemaphorePermit>,
}

impl ConnectionState {
    /// The party at the other end.
    pub(super) fn caller(&self) -> Caller {
        self.known.get().cloned().unwrap_or_else(Caller::nobody)
    }

    /// Lets the connection stay.
    fn keep(&self) {
        self.limit.pending().take(self.number);
    }

    /// Gets a permit for a client, or returns why it is refused.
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
                    %node, clients_max, files_max,
                    "clients are refused: raise the limit of open files (ulimit -n, LimitNOFILE) to serve more"
                );
            }
            return Err(format!(
                "{node} serves {clients_max} connections of clients, and no more: it may have {files_max} open files"
            ));
        };
        // If two first requests came together, the second permit is given back here.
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

/// Keeps the connection of a peer.
pub(super) fn admit_peer(connection: &ConnectionState) -> Result<(), String> {
    connection.keep();
    Ok(())
}

/// Keeps the connection of a client if there is room. Otherwise the client goes on to the next node.
pub(super) fn admit_client(connection: &ConnectionState) -> Result<(), String> {
    connection.admit()
}

/// Leaves the connection pending. An operator's call is short.
pub(super) fn admit_operator(_: &ConnectionState) -> Result<(), String> {
    Ok(())
}

/// A connection whose user gets an error once the limit closes it.
pub(super) struct Connection<S = TcpStream> {
    stream: S,
    /// Resolves when the connection is closed; `None` once it may stay.
    closed: Option<oneshot::Receiver<()>>,
    state: Arc<ConnectionState>,
}

impl<S> Connection<S> {
    /// Returns an error if the limit has closed the connection. Wakes the task once it does.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(closed) = &mut self.closed else { return Ok(()) };
        // A receiver that has had its message must not be polled again.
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

    /// As `check`, for writes, but only until the caller is known: a server writes first, and that write waits for the
    /// greeting. Afterwards the check on reads is enough.
    fn check_greeting(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.state.known.get().is_some() { Ok(()) } else { self.check(context) }
    }
}

impl Connection {
    /// Whether the caller, a client or a member, begins a stream directly on TCP. Returns an error once the limit closes the
    /// connection.
    pub(super) async fn is_direct(&mut self) -> io::Result<bool> {
        std::future::poll_fn(|context| {
            self.check(context)?;
            poll_is_direct(&self.stream, context)
        })
        .await
    }

    /// Returns the TCP stream and its state. The connection counts against the limit as long as the state is held.
    pub(super) fn into_parts(self) -> (TcpStream, Arc<ConnectionState>) {
        (self.stream, self.state)
    }
}

impl<S: Send + 'static> Connected for Connection<S> {
    type ConnectInfo = Arc<ConnectionState>;

    fn connect_info(&self) -> Arc<ConnectionState> {
        self.state.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_greeting(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_greeting(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_greeting(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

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
        assert_eq!((shares(100), shares(0)), ((20, 8), (1, 8)), "never nobody");
        assert!(shares(u64::MAX).0 <= Semaphore::MAX_PERMITS, "without a limit");
    }

    #[test]
    fn a_client_too_many_is_refused_until_another_one_has_left() {
        let limit = ConnectionLimit::new(NodeId(1), 5);
        let (first, second) = (accept(&limit), accept(&limit));
        assert_eq!((first.state.admit(), first.state.admit()), (Ok(()), Ok(())), "it has its place already");
        let refused = second.state.admit().expect_err("there is one place");
        assert!(refused.starts_with("n1 serves 1 connections of clients, and no more"), "{refused}");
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
        assert!(limit.pending().connections.is_empty(), "who has left is forgotten");
    }

    #[tokio::test]
    async fn a_connection_is_closed_though_the_server_still_waits_to_write() {
        let limit = ConnectionLimit::new(NodeId(1), 5);
        let (own, _caller) = duplex(1);
        let mut connection = limit.accept(own, Known::default());
        connection.write_u8(0).await.expect("there is room for a byte");
        let (written, ()) = tokio::join!(connection.write_u8(0), async { limit.make_room() });
        let error = written.expect_err("nobody reads");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}
