//! A running node and its shutdown.

use std::fmt;
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Shared;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle, JoinSet};

use super::RunError;
use super::volume::ClosableVolume;
use crate::process::admin::Watch;
use crate::process::take_leave;
use crate::replica::Handle;
use crate::service::Served;
use crate::service::node::NodeError;
use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::timers::Clock;

/// The maximum wait until the tasks of a stopped node have released its port and its data directory.
const RELEASE_MAX: Duration = Duration::from_secs(10);
/// The interval between checks during that wait.
const RELEASE_POLL: Duration = Duration::from_millis(5);

/// The addresses of a node.
#[derive(Debug)]
pub(super) struct Addresses {
    pub advertised: String,
    pub listen: SocketAddr,
    pub admin: Option<SocketAddr>,
}

/// A node that was started by a [`NodeBuilder`](super::NodeBuilder).
///
/// Dropping this value starts a graceful shutdown in the background. Call [`shutdown`](Self::shutdown) to wait for it.
#[must_use = "dropping a node shuts it down"]
pub struct RunningNode<M: Served> {
    id: NodeId,
    handle: Handle<M>,
    addresses: Addresses,
    directory: PathBuf,
    /// Starts the shutdown when it is used or dropped. The value overrides the timeout of the leadership transfer.
    shutdown: oneshot::Sender<Duration>,
    stopped: Shared<BoxFuture<Result<(), RunError>>>,
}

impl<M: Served> RunningNode<M> {
    pub(super) fn new(
        id: NodeId,
        handle: Handle<M>,
        addresses: Addresses,
        directory: PathBuf,
        supervisor: Supervisor,
    ) -> Self {
        let (shutdown, requested) = oneshot::channel();
        let task =
            tokio::spawn(supervisor.run(handle.clone(), requested, addresses.listen, directory.clone()));
        let stopped: BoxFuture<_> = Box::pin(async move { task.await.map_err(aborted)? });
        Self { id, handle, addresses, directory, shutdown, stopped: stopped.shared() }
    }

    /// The node's ID. A node that joined got it from the group.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The handle of the node's replica, for its status, leadership, membership changes and reads without the network.
    pub fn handle(&self) -> &Handle<M> {
        &self.handle
    }

    /// The node's advertised address, as `HOST:PORT`. Peers and clients connect to it.
    pub fn address(&self) -> &str {
        &self.addresses.advertised
    }

    /// The local address of the node's main port.
    pub fn listen_address(&self) -> SocketAddr {
        self.addresses.listen
    }

    /// The local address of the admin port, if the node has one.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.addresses.admin
    }

    /// The directory that holds this node's data.
    pub fn data_directory(&self) -> &Path {
        &self.directory
    }

    /// Waits until the node has stopped because of an error or a shutdown. The future does not borrow the node, and dropping
    /// it has no effect on the node.
    pub fn stopped(&self) -> impl Future<Output = Result<(), RunError>> + Send + use<M> {
        self.stopped.clone()
    }

    /// Shuts the node down gracefully: `/readyz` starts to fail, a leader transfers leadership, and the state is flushed to
    /// disk. If the node has already failed, returns that error.
    ///
    /// Afterwards another node can use the same ports and data directory, even if clones of the [handle](Self::handle) still
    /// exist. As an exception, a backup that is still being read keeps the directory locked until it finishes.
    pub async fn shutdown(self) -> Result<(), RunError> {
        drop(self.shutdown);
        self.stopped.await
    }

    /// Like [`RunningNode::shutdown`], with another timeout for the leadership transfer.
    pub async fn shutdown_within(self, transfer_timeout: Duration) -> Result<(), RunError> {
        let _ = self.shutdown.send(transfer_timeout);
        self.stopped.await
    }

    /// Runs the node until it fails, or until `signal` resolves and the node has [shut down](Self::shutdown).
    pub async fn run_until(self, signal: impl Future) -> Result<(), RunError> {
        tokio::select! {
            biased;
            result = self.stopped() => return result,
            _ = signal => {}
        }
        self.shutdown().await
    }
}

impl<M: Served> fmt::Debug for RunningNode<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningNode")
            .field("id", &self.id)
            .field("addresses", &self.addresses)
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

/// Owns the tasks and resources of a node, and releases them when the node stops.
pub(super) struct Supervisor {
    pub node: JoinHandle<Result<(), NodeError>>,
    /// Dropping this stops the replica.
    pub stop: oneshot::Sender<()>,
    /// The admin port and the monitors of disk space and certificates.
    pub tasks: JoinSet<()>,
    pub watch: Arc<Watch>,
    pub volume: Arc<ClosableVolume>,
    pub transfer_timeout: Duration,
    pub exits_afterwards: bool,
}

impl Supervisor {
    async fn run<M: Served>(
        self,
        handle: Handle<M>,
        requested: oneshot::Receiver<Duration>,
        listen: SocketAddr,
        directory: PathBuf,
    ) -> Result<(), RunError> {
        let Self { mut node, stop, mut tasks, watch, volume, transfer_timeout, exits_afterwards } = self;
        let drain = async {
            let timeout = requested.await.unwrap_or(transfer_timeout);
            watch.drains();
            if !timeout.is_zero() {
                take_leave(&handle, &Clock::default(), timeout).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = &mut node => result,
            () = drain => {
                drop(stop);
                node.await
            }
        };
        tasks.shutdown().await;
        if !exits_afterwards {
            let _ = tokio::task::spawn_blocking(move || volume.close()).await;
            // The node aborts its server and its snapshot transfers without waiting for them.
            let released = async {
                while TcpListener::bind(listen).is_err() || is_locked(&directory) {
                    tokio::time::sleep(RELEASE_POLL).await;
                }
            };
            let _ = tokio::time::timeout(RELEASE_MAX, released).await;
        }
        Ok(result.map_err(aborted)??)
    }
}

/// Whether a store in the data directory is still open.
fn is_locked(directory: &Path) -> bool {
    File::open(directory.join("LOCK")).is_ok_and(|file| file.try_lock_shared().is_err())
}

fn aborted(error: JoinError) -> RunError {
    RunError::Aborted(error.to_string())
}
