//! The hook on every stream, where the simulator injects its network faults.
//!
//! A message passes the hook twice: when it is written to a stream and when it is read. In production builds `Link`
//! passes everything through and only adds TLS. In the simulator it holds a `Hook`, which can drop, delay, duplicate
//! and reorder messages, partition the network, reset streams and pause nodes. madsim's own network faults are not
//! used: its partitions only delay a stream and then deliver everything, and a killed peer is detected immediately,
//! whereas a real power loss is silent.

use bytes::Bytes;
use futures_util::stream::BoxStream;

use eraft_base::types::NodeId;

/// One end of a link: a node or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Party {
    /// A member of the cluster.
    Node(NodeId),
    /// A client, identified by its number in the simulator. In production the number is always 0.
    Client(u64),
}

/// The kind of a stream, which determines the faults that apply to it: peers tolerate loss and reordering, snapshot
/// chunks must stay in order, and clients retry individual requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Channel {
    /// Batches of Raft messages.
    Peer,
    /// A snapshot's chunks, and its receiver's answers.
    Snapshot,
    /// Client requests and replies.
    Client,
}

/// One direction of a stream between two parties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Route {
    /// The sender.
    pub from: Party,
    /// The receiver.
    pub to: Party,
    /// The kind of the stream.
    pub channel: Channel,
}

impl Route {
    /// The route in the opposite direction.
    pub fn back(self) -> Self {
        Self { from: self.to, to: self.from, channel: self.channel }
    }
}

/// A stream of frames that may end with an error message.
pub type Frames = BoxStream<'static, Result<Bytes, String>>;

#[cfg(madsim)]
pub use simulated::{CallFault, Hook, Link};

#[cfg(not(madsim))]
pub use real::Link;

#[cfg(not(madsim))]
mod real {
    use std::fmt;
    use std::net::SocketAddr;
    use std::sync::Arc;

    use tokio::net::TcpStream;

    use super::{Frames, Route};
    use crate::permissions::Permissions;
    use crate::wire::Secure;
    use eraft_base::types::NodeId;

    /// The link hook of production builds. It passes all frames through unchanged and holds the TLS configuration.
    // Not `Copy`, because the type of the simulator is not and the same code uses both.
    #[derive(Clone, Default)]
    pub struct Link {
        secure: Option<Arc<dyn Secure>>,
    }

    /// A link without TLS. Programs may write `Link` for it.
    #[allow(non_upper_case_globals, reason = "it stands where a unit struct would")]
    pub const Link: Link = Link { secure: None };

    impl fmt::Debug for Link {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.debug_struct("Link").field("has_tls", &self.secure.is_some()).finish()
        }
    }

    impl Link {
        /// A link whose connections are secured by `secure`.
        pub fn secured(secure: Arc<dyn Secure>) -> Self {
            Self { secure: Some(secure) }
        }

        /// Whether connections have no TLS.
        pub fn is_plain(&self) -> bool {
            self.secure.as_ref().is_none_or(|secure| secure.is_onlooker())
        }

        /// The permissions of the link's certificate, if that is limited.
        pub fn permissions(&self) -> Option<Permissions> {
            self.secure.as_ref()?.permissions()
        }

        /// Passes a plaintext connection to [`Secure::see`], if the link has a passive observer. Called before anything
        /// is sent.
        pub(crate) fn show(&self, stream: &TcpStream) {
            if let Some(onlooker) = &self.secure {
                onlooker.see(stream);
            }
        }

        pub(crate) fn secure(&self) -> Option<&Arc<dyn Secure>> {
            self.secure.as_ref()
        }

        /// Resolves immediately, because production builds never block a connection.
        pub fn connect(&self, _: Route) -> impl Future<Output = Result<(), String>> + Send + use<> {
            std::future::ready(Ok(()))
        }

        /// Returns the frames of a stream on the sender's side, unchanged.
        pub fn outbound(&self, _: Route, frames: Frames) -> Frames {
            frames
        }

        /// Returns the frames of a stream on the receiver's side, unchanged.
        pub fn inbound(&self, _: Route, frames: Frames) -> Frames {
            frames
        }

        /// Returns immediately, because only the simulator pauses nodes.
        pub async fn gate(&self, _: NodeId) {}

        /// Returns the ID of the node at `address`. `place` is the node's 1-based position in its group.
        pub fn node_at(&self, _: SocketAddr, place: u64) -> NodeId {
            NodeId(place)
        }
    }
}

#[cfg(madsim)]
mod simulated {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use super::{Frames, Route};
    use crate::BoxFuture;
    use crate::permissions::Permissions;
    use eraft_base::types::NodeId;

    /// The failure of a gRPC call.
    pub struct CallFault {
        /// Whether the server executes the request, so that only the reply is lost.
        pub is_executed: bool,
        /// Resolves when the caller's connection is reset.
        pub reset: BoxFuture<()>,
    }

    /// The simulator's side of the hook.
    pub trait Hook: Send + Sync + 'static {
        /// Resolves when a connection attempt completes, with `Ok` or the reason why it was refused.
        fn connect(&self, route: Route) -> BoxFuture<Result<(), String>>;
        /// Resolves with whether a connection attempt is actively refused. Never resolves if the host is silent.
        fn is_refused(&self, _route: Route) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
        /// Passes on the frames of a stream on the sender's side, with the simulator's faults.
        fn outbound(&self, route: Route, frames: Frames) -> Frames;
        /// Passes on the frames of a stream on the receiver's side, with the simulator's faults.
        fn inbound(&self, route: Route, frames: Frames) -> Frames;
        /// Decides what becomes of a gRPC call of `method` to `node`. `None` lets it succeed.
        fn call_fault(&self, _node: NodeId, _method: &str) -> Option<CallFault> {
            None
        }
        /// Resolves once `node` is not paused.
        fn gate(&self, node: NodeId) -> BoxFuture<()>;
        /// True while `node` is paused, for the fast path.
        fn is_paused(&self, node: NodeId) -> bool;
        /// Returns the ID of the node at `address`. `place` is the node's 1-based position in its group. Production
        /// groups reuse the same node IDs, but a simulator that identifies nodes by ID gives each node a unique one.
        fn node_at(&self, _address: SocketAddr, place: u64) -> NodeId {
            NodeId(place)
        }
    }

    /// A handle on the simulator's hook.
    #[derive(Clone)]
    pub struct Link(pub Arc<dyn Hook>);

    impl Link {
        /// Returns `None`, because simulated links have no certificates.
        pub fn permissions(&self) -> Option<Permissions> {
            None
        }

        /// Resolves when a connection attempt completes, with `Ok` or the reason why it was refused.
        pub fn connect(&self, route: Route) -> BoxFuture<Result<(), String>> {
            self.0.connect(route)
        }

        /// Passes on the frames of a stream on the sender's side, with the simulator's faults.
        pub fn outbound(&self, route: Route, frames: Frames) -> Frames {
            self.0.outbound(route, frames)
        }

        /// Passes on the frames of a stream on the receiver's side, with the simulator's faults.
        pub fn inbound(&self, route: Route, frames: Frames) -> Frames {
            self.0.inbound(route, frames)
        }

        /// Waits while `node` is paused.
        pub async fn gate(&self, node: NodeId) {
            if self.0.is_paused(node) {
                self.0.gate(node).await;
            }
        }

        /// Returns the ID of the node at `address`. `place` is the node's 1-based position in its group.
        pub fn node_at(&self, address: SocketAddr, place: u64) -> NodeId {
            self.0.node_at(address, place)
        }
    }
}
