//! Maintains a node's [`Epochs`]. A controller copies them from its state. A shard node learns them from the controllers, and
//! keeps them in a file, so that it still rejects replaced members if it restarts while the controllers are unreachable.

use std::sync::Arc;
use std::time::Duration;

use crate::replica::{Handle, Service, group_file};
use eraft_client::Epochs;
use eraft_env::timers::Clock;
use eraft_machine::ctrler::registry;
use eraft_storage::{StorageError, Volume};

const FILE: &str = "epochs";

/// The delay before a failed write is repeated, and before a controller notices a snapshot that it has installed.
const RETRY: Duration = Duration::from_secs(2);

/// Reads the epochs that a shard node has stored.
pub(crate) async fn restore(epochs: &Epochs, volume: &dyn Volume) -> Result<(), StorageError> {
    group_file::read_as(volume, FILE).await.map(|stored| epochs.learn(stored))
}

/// Runs until it is dropped.
pub(crate) fn maintain(
    epochs: Arc<Epochs>,
    service: Service,
    handle: Handle,
    volume: Arc<dyn Volume>,
    clock: Clock,
) -> impl Future<Output = ()> {
    let mut stored = epochs.all();
    async move {
        match service {
            Service::Kv => {}
            Service::Ctrler => loop {
                let applied = handle.applied();
                epochs.learn(handle.inspect(registry::all).await.unwrap_or_default());
                clock.timeout(RETRY, applied).await;
            },
            Service::Shard(_) => loop {
                let (changed, latest) = (epochs.changed(), epochs.all());
                if latest == stored {
                    changed.await;
                } else if group_file::write_as(&*volume, FILE, &latest).await.is_ok() {
                    stored = latest;
                } else {
                    clock.sleep(RETRY).await;
                }
            },
        }
    }
}
