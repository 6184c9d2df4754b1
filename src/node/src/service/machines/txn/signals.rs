//! Wakes a long poll when the one record that it waits for is written, so that other writes cost it nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use eraft_base::types::ShardId;

/// Closing a semaphore is the signal.
type Subscribed = BTreeMap<Option<ShardId>, BTreeMap<Vec<u8>, Arc<Semaphore>>>;

#[derive(Default)]
pub(super) struct Signals(Mutex<Subscribed>);

pub(super) struct Signal {
    all: Arc<Signals>,
    shard: Option<ShardId>,
    key: Vec<u8>,
    /// `None` only while the value is dropped.
    written: Option<Arc<Semaphore>>,
}

impl Signals {
    fn lock(&self) -> MutexGuard<'_, Subscribed> {
        self.0.lock()
    }

    /// Subscribes to the next write to `key`, which must be that of an event or of a waiter.
    pub fn subscribe(self: &Arc<Self>, shard: Option<ShardId>, key: Vec<u8>) -> Signal {
        let mut all = self.lock();
        let written =
            all.entry(shard).or_default().entry(key.clone()).or_insert_with(|| Arc::new(Semaphore::new(0)));
        Signal { all: self.clone(), shard, key, written: Some(written.clone()) }
    }

    pub fn written(&self, shard: Option<ShardId>, key: &[u8]) {
        if matches!(key, [b't', b'e' | b'v', ..])
            && let Some(written) = self.lock().get_mut(&shard).and_then(|keys| keys.remove(key))
        {
            written.close();
        }
    }

    /// Wakes all polls of a shard.
    pub fn wake_all(&self, shard: Option<ShardId>) {
        self.lock().remove(&shard).into_iter().flatten().for_each(|(_, written)| written.close());
    }
}

impl Signal {
    pub async fn wait(&self) {
        if let Some(written) = &self.written {
            let _ = written.acquire().await;
        }
    }
}

impl Drop for Signal {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        self.written = None;
        if let Some(keys) = all.get_mut(&self.shard)
            && keys.get(&self.key).is_some_and(|written| Arc::strong_count(written) == 1)
        {
            keys.remove(&self.key);
        }
    }
}
