//! Follows the value of one key.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;

use super::feeds::{SILENCE_MAX, Subscription};
use super::internal::*;
use super::{CallOptions, Error, Store};
use crate::ErrorCode;
use eraft_env::park;
use eraft_env::timers::Moment;

/// The pause before a failed read is repeated. The read itself has already been retried until its deadline.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Reads a key whenever it may have changed. A waiting watcher sends no requests of its own.
pub struct Watcher {
    store: Store,
    key: Bytes,
    subscription: Option<Subscription>,
    /// The subscription's generation when the last successful read began; `None` if the key must be read now.
    seen: Option<u64>,
    /// The subscription's generation when the last successful read ended.
    last_read_ended: u64,
    /// The time until which failed reads may be repeated; `None` if the last read has succeeded.
    retry_until: Option<Moment>,
}

impl Watcher {
    pub(super) fn new(store: Store, key: Bytes) -> Self {
        Self { store, key, subscription: None, seen: None, last_read_ended: 0, retry_until: None }
    }

    /// Waits until the key may have changed since the last [`Self::read`], or until that read should be repeated because
    /// it failed. Cancel safe.
    pub async fn changed(&self) {
        match (&self.subscription, self.seen) {
            (Some(subscription), Some(seen)) => subscription.slot.notified_after(seen).await,
            _ => Box::pin(self.store.clock().sleep(RETRY_PAUSE)).await,
        }
    }

    /// Makes the next read ask the leader, instead of sharing the earlier read of another watcher.
    pub fn require_own_read(&mut self) {
        self.seen = None;
    }

    /// Whether the watch may continue after a read has failed with `error`.
    pub fn may_retry(&self, error: &Error) -> bool {
        error.is_retryable() && self.retry_until.is_some_and(|until| self.store.clock().now() < until)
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
            let now = self.store.clock().now();
            let left = self.retry_until.get_or_insert(now.after(SILENCE_MAX)).since(now);
            let options =
                CallOptions { timeout: Some(options.timeout.map_or(left, |own| own.min(left))), ..options };
            loop {
                // A node without a config, such as one that has not joined, should send its caller elsewhere.
                let shard = self.shard(options).await.inspect_err(|_| self.retry_until = Some(now))?;
                // The key has another shard if the cluster was restored with a different number of shards.
                let subscription =
                    self.subscription.take().filter(|subscription| subscription.shard == shard);
                if let Some(error) = subscription.as_ref().and_then(|subscription| subscription.slot.error())
                {
                    self.retry_until = Some(now);
                    return Err(error.clone());
                }
                previous = previous.filter(|_| subscription.is_some());
                let inner = &self.store.0;
                let subscribe = || inner.feeds.subscribe(&inner.client, shard, self.key.clone());
                self.subscription = Some(subscription.unwrap_or_else(subscribe));
                park!(self.store.buggify(), ParkWatchSubscribed);
                let (seen, value) = self.read_subscribed(previous, options).await?;
                park!(self.store.buggify(), ParkWatchRead);
                if self.shard(options).await? == shard {
                    (self.seen, self.retry_until) = (Some(seen), None);
                    self.last_read_ended =
                        self.subscription.as_ref().map_or(0, |subscription| subscription.slot.generation());
                    return Ok(value);
                }
            }
        })
    }

    async fn shard(&self, options: CallOptions) -> Result<Option<eraft_base::types::ShardId>, Error> {
        self.store.shard_of(&self.key, self.store.deadline(options)).await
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
        // The time in the queues counts against the timeout. During an outage, every read ahead of this one takes its full timeout.
        let (clock, deadline) = (self.store.clock(), self.store.deadline(options));
        let left = || deadline.since(clock.now());
        let read = async || {
            let _permit =
                clock.within(left(), pin!(subscription.reads.acquire())).await.ok_or_else(queue_timeout)?;
            let options = CallOptions { timeout: Some(left()), ..options };
            let generation = slot.generation();
            Ok((generation, self.store.read(self.key.clone(), false, options).await?))
        };
        let notified = slot.generation();
        if !subscription.is_shared() || previous.is_none_or(|previous| previous == notified) {
            return read().await;
        }
        let mut shared =
            clock.within(left(), pin!(slot.shared_read.lock())).await.ok_or_else(queue_timeout)?;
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
    /// are retried for a while once the first value has been read. The stream ends after it has returned an error.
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
                    Err(error) if self.may_retry(&error) && last.is_some() => {}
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

fn queue_timeout() -> Error {
    let message =
        "timed out behind the reads of other watchers; the key's shard is unavailable or overloaded"
            .to_owned();
    Error::NotExecuted { code: ErrorCode::Unavailable, is_retryable: true, message }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::super::feeds::READS_MAX;
    use super::*;
    use crate::Client;
    use crate::testing::{got, options, refused, start_node, surroundings};
    use eraft_base::types::ShardId;
    use eraft_proto::kv::{RefusedReason, request};

    /// Returns a store whose node answers every read, and never answers a poll for changes.
    async fn store() -> Store {
        let node = start_node(|request| match request.operation {
            Some(request::Operation::Get(_)) => got("value"),
            _ => refused(RefusedReason::RefusedOverloaded, "not now", 0),
        });
        Client::new(options(node.await), surroundings(), None).into()
    }

    fn subscribe(store: &Store, shard: Option<ShardId>) -> Subscription {
        store.0.feeds.subscribe(&store.0.client, shard, "key".into())
    }

    async fn assert_times_out(watcher: &mut Watcher) {
        let options = CallOptions { timeout: Some(Duration::from_millis(10)), ..CallOptions::default() };
        let read = tokio::time::timeout(Duration::from_secs(60), watcher.read(options)).await;
        assert_eq!(read.expect("the read ends at its timeout"), Err(queue_timeout()));
    }

    #[tokio::test]
    async fn watcher_read_times_out_behind_other_reads_of_its_shard() {
        let store = store().await;
        let other = subscribe(&store, None);
        let _reading = other.reads.acquire_many(READS_MAX as u32).await;
        assert_times_out(&mut store.watcher("key".into())).await;
    }

    #[tokio::test]
    async fn watcher_read_times_out_behind_a_shared_read() {
        let store = store().await;
        let (other, mut watcher) = (subscribe(&store, None), store.watcher("key".into()));
        watcher.read(CallOptions::default()).await.expect("the node answers");
        let _reading = other.slot.shared_read.lock().await;
        other.slot.notify();
        assert_times_out(&mut watcher).await;
    }

    #[tokio::test]
    async fn watcher_read_does_not_wait_for_reads_of_another_shard() {
        let store = store().await;
        let other = subscribe(&store, Some(ShardId(1)));
        let _reading = other.reads.acquire_many(READS_MAX as u32).await;
        assert_eq!(store.watcher("key".into()).read(CallOptions::default()).await, Ok(Some("value".into())));
    }
}
