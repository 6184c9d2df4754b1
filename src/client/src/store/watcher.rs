//! Follows the value of one key.

use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;

use super::feeds::Subscription;
use super::{CallOptions, Error, Store};
use crate::Outcome;

/// The pause before a failed read is repeated. The read itself has already been retried until its deadline.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Reads a key whenever it may have changed. A waiting watcher sends no requests of its own.
#[doc(hidden)]
pub struct Watcher {
    store: Store,
    key: Bytes,
    subscription: Option<Subscription>,
    /// The subscription's generation when the last successful read began; `None` if the key must be read now.
    seen: Option<u64>,
    /// The subscription's generation when the last successful read ended.
    last_read_ended: u64,
}

impl Watcher {
    pub(super) fn new(store: Store, key: Bytes) -> Self {
        Self { store, key, subscription: None, seen: None, last_read_ended: 0 }
    }

    /// Waits until the key may have changed since the last [`Self::read`], or until that read should be repeated because
    /// it failed. Cancel safe.
    pub async fn changed(&self) {
        match (&self.subscription, self.seen) {
            (Some(subscription), Some(seen)) => subscription.slot.notified_after(seen).await,
            _ => Box::pin(self.store.clock().sleep(RETRY_PAUSE)).await,
        }
    }

    /// Reads the key. The first read is linearizable, and later reads never return an older value.
    ///
    /// The future is boxed so that it does not enlarge the futures of idle watchers.
    pub fn read(
        &mut self,
        options: CallOptions,
    ) -> futures_util::future::BoxFuture<'_, Result<Option<Bytes>, Error>> {
        Box::pin(async move {
            let mut previous = self.seen.take();
            loop {
                let shard = self.shard(options).await?;
                // The key has another shard if the cluster was restored with a different number of shards.
                let subscription =
                    self.subscription.take().filter(|subscription| subscription.shard == shard);
                if let Some(error) = subscription.as_ref().and_then(|subscription| subscription.slot.error())
                {
                    return Err(error.clone());
                }
                previous = previous.filter(|_| subscription.is_some());
                let inner = &self.store.0;
                let subscribe = || inner.feeds.subscribe(&inner.client, shard, self.key.clone());
                self.subscription = Some(subscription.unwrap_or_else(subscribe));
                let (seen, value) = self.read_subscribed(previous, options).await?;
                if self.shard(options).await? == shard {
                    self.seen = Some(seen);
                    self.last_read_ended =
                        self.subscription.as_ref().map_or(0, |subscription| subscription.slot.generation());
                    return Ok(value);
                }
            }
        })
    }

    async fn shard(&self, options: CallOptions) -> Result<Option<eraft_base::types::ShardId>, Error> {
        let shard = self.store.0.client.shard_of(&self.key, self.store.deadline(options)).await;
        Error::of_read(shard.map_or_else(Outcome::Refused, Outcome::Ok))
    }

    /// Returns the generation at which the read began, and the value. After a notification, the watchers of one key share a
    /// single read. `previous` is the generation of this watcher's last read.
    async fn read_subscribed(
        &self,
        previous: Option<u64>,
        options: CallOptions,
    ) -> Result<(u64, Option<Bytes>), Error> {
        let subscription = self.subscription.as_ref().expect("the caller has subscribed");
        let slot = &subscription.slot;
        let read = async || {
            let _permit = self.store.0.watch_reads.acquire().await;
            let generation = slot.generation();
            Ok((generation, self.store.read(self.key.clone(), false, options).await?))
        };
        let notified = slot.generation();
        if !subscription.is_shared() || previous.is_none_or(|previous| previous == notified) {
            return read().await;
        }
        let mut shared = slot.shared_read.lock().await;
        // This watcher's last read may have ended after the shared one began, and may have returned a newer value.
        let newer_than = self.last_read_ended;
        if let Some(result) =
            shared.as_ref().filter(|(generation, _)| *generation >= notified && *generation > newer_than)
        {
            return Ok(result.clone());
        }
        Ok(shared.insert(read().await?).clone())
    }

    /// Returns the key's current value, and then each value that differs from the previous one. Errors that may be temporary
    /// are retried once the first value has been read. The stream ends after any other error.
    pub fn into_stream(
        mut self,
        options: CallOptions,
    ) -> impl Stream<Item = Result<Option<Bytes>, Error>> + Send + 'static {
        async_stream::stream! {
            let mut last = None;
            loop {
                match self.read(options).await {
                    Ok(value) => {
                        // Only the hash is kept, so that an idle watcher needs no memory for the value.
                        let tag = Some(value.as_deref().map(super::ETag::of));
                        if std::mem::replace(&mut last, tag) != tag {
                            yield Ok(value);
                        }
                    }
                    Err(error) if error.is_retryable() && last.is_some() => {}
                    Err(error) => {
                        yield Err(error);
                        return;
                    }
                }
                self.changed().await;
            }
        }
    }
}
