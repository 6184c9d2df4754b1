//! The errors of starting and running a node.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::process::tls::Exposure;
use crate::service::node::NodeError;

/// The reason why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting of the builder is missing or invalid.
    #[error("invalid node settings: {0}")]
    InvalidOptions(String),
    /// A certificate, key or CA file cannot be used.
    #[error("cannot load the TLS files: {0}")]
    Tls(String),
    /// The main port is not on loopback, and would admit callers without a certificate.
    #[error(
        "refusing to listen on {listen}: {exposure}; call `mutual_tls`, or consent with `{}(true)`",
        if *exposure == Exposure::AnonymousClients { "allow_anonymous" } else { "allow_plaintext" }
    )]
    #[non_exhaustive]
    Exposed {
        /// The address of the main port.
        listen: SocketAddr,
        /// How a caller could get in.
        exposure: Exposure,
        /// The node's name in certificates and its advertised `HOST:PORT`, unless it has yet to learn them from its group.
        node: Option<(String, String)>,
    },
    /// The operating system provides no random bytes.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(io::Error),
    /// The group to join has a different cluster name.
    #[error(
        "cannot join the members at {members}: they belong to cluster {found:?}, not {expected:?}; correct the \
         cluster name or the addresses"
    )]
    #[non_exhaustive]
    WrongCluster {
        /// The addresses that were given for joining.
        members: String,
        /// This node's cluster name.
        expected: String,
        /// The cluster name that a member reported.
        found: String,
    },
    /// Several joined nodes share a data directory, so this node cannot tell which data is its own.
    #[error(
        "{}: contains the data of several joined nodes; use a separate data directory for each",
        directory.display()
    )]
    #[non_exhaustive]
    SharedDirectory {
        /// The shared directory.
        directory: PathBuf,
    },
    /// A joining node cannot save its ID and address.
    #[error("cannot save this node's address in {}: {error}", directory.display())]
    #[non_exhaustive]
    SaveAddress {
        /// The node's directory.
        directory: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The admin port cannot be bound.
    #[error("cannot listen on the admin address {address}: {error}")]
    #[non_exhaustive]
    Admin {
        /// The admin address.
        address: SocketAddr,
        /// The cause.
        error: io::Error,
    },
    /// The node cannot open its data directory or bind its main port.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A startup task panicked, or the Tokio runtime is shutting down.
    #[error("the node was aborted: {0}")]
    Aborted(String),
}

/// The reason why a running node failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The node stopped because of an error, such as a failed disk write.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The node's task panicked, for example in the state machine, or the Tokio runtime is shutting down.
    #[error("the node was aborted: {0}")]
    Aborted(String),
}
