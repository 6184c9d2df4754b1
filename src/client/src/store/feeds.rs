//! Change feeds, which tell watchers when their keys may have changed.
//!
//! All watchers of a shard share one *feed*: a task with one long poll to the shard's leader, which returns the hashes of the keys
//! that were written after a cursor. The leader keeps no state per watcher. A cursor is valid only at the node that issued it, so
//! after a failover or a shard migration the reply is a *reset*, and all watchers of the shard read their keys again.
//!
//! No change is missed if a watcher subscribes before it reads. If the feed already has a cursor, later changes come after that
//! cursor. Otherwise the feed's first reply is a reset.
//!
//! Silence does not mean that nothing has changed. A feed ends with an error if no leader answers it for [`SILENCE_MAX`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinHandle;

use super::Error;
use super::lanes::Lanes;
use crate::session::{Request, Router as _};
use crate::{Client, ErrorCode, Outcome, unexpected};
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_machine::kv::change_hash;
use eraft_proto::kv::{self as pb, done, request};

/// The duration of a long poll. An empty reply shows that the leader is still reachable, so this also bounds how long a silent
/// failure of the leader delays a notification.
pub(super) const POLL: Duration = Duration::from_secs(5);

/// The time without an answer after which a watch fails. It leaves ten seconds for a failover after a whole poll.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(15);

/// The maximum number of concurrent reads by the watchers of one shard, which all read their keys after a failover. Each shard has
/// its own limit, so that the reads of an unavailable shard do not delay the others.
pub(super) const READS_MAX: usize = 64;

/// The feeds of one client. Dropping this value stops them.
#[derive(Default)]
pub(super) struct Feeds(Arc<Shared>);

#[derive(Default)]
struct Shared(Mutex<State>);

#[derive(Default)]
struct State {
    feeds: BTreeMap<Option<ShardId>, Feed>,
    lanes: Lanes,
}

struct Feed {
    /// The watched keys with their hashes, and the number of subscriptions to each.
    keys: BTreeMap<(u64, Bytes), (Arc<Slot>, usize)>,
    reads: Arc<Semaphore>,
    task: JoinHandle<()>,
}

/// The state that all subscriptions to one key share.
#[derive(Default)]
pub(super) struct Slot {
    /// The number of notifications so far.
    generation: AtomicU64,
    notified: Notify,
    /// The reason why the feed has ended.
    error: OnceLock<Error>,
    /// The latest value that one watcher has read for the others, with the generation at which that read began.
    pub shared_read: tokio::sync::Mutex<Option<(u64, Option<Bytes>)>>,
}

/// A watcher's registration with a feed.
pub(super) struct Subscription {
    shared: Arc<Shared>,
    pub shard: Option<ShardId>,
    key: (u64, Bytes),
    pub slot: Arc<Slot>,
    /// The permits for reads of the shard.
    pub reads: Arc<Semaphore>,
}

impl Feeds {
    /// Subscribes to `key` in `shard`, and starts the shard's feed if necessary.
    pub(super) fn subscribe(&self, client: &Client, shard: Option<ShardId>, key: Bytes) -> Subscription {
        let State { feeds, lanes } = &mut *self.0.lock();
        let feed = feeds.entry(shard).or_insert_with(|| {
            let client = lanes.take(client);
            let reads = Arc::new(Semaphore::new(Limit::ConcurrentCalls.of(READS_MAX)));
            Feed { keys: BTreeMap::new(), reads, task: eraft_env::spawn(run(self.0.clone(), client, shard)) }
        });
        let key = (change_hash(&key), key);
        let (slot, subscriptions) = feed.keys.entry(key.clone()).or_default();
        *subscriptions += 1;
        Subscription { shared: self.0.clone(), shard, key, slot: slot.clone(), reads: feed.reads.clone() }
    }
}

impl Drop for Feeds {
    fn drop(&mut self) {
        let feeds = std::mem::take(&mut self.0.lock().feeds);
        feeds.values().for_each(|feed| feed.task.abort());
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Slot {
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.error.get()
    }

    /// Waits for a notification after the generation `seen`. Cancel safe.
    pub(super) async fn notified_after(&self, seen: u64) {
        loop {
            let mut notified = std::pin::pin!(self.notified.notified());
            notified.as_mut().enable();
            if self.generation() > seen {
                return;
            }
            notified.await;
        }
    }

    pub(super) fn notify(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
        self.notified.notify_waiters();
    }
}

impl Subscription {
    /// Whether the key has other subscriptions.
    pub(super) fn is_shared(&self) -> bool {
        // The feed holds one reference.
        Arc::strong_count(&self.slot) > 2
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        let Some(feed) = state.feeds.get_mut(&self.shard) else { return };
        // After an error, the shard may have a new feed with a new slot.
        if let Some((_, subscriptions)) =
            feed.keys.get_mut(&self.key).filter(|(slot, _)| Arc::ptr_eq(slot, &self.slot))
        {
            *subscriptions -= 1;
            if *subscriptions == 0 {
                feed.keys.remove(&self.key);
            }
        }
    }
}

impl Feed {
    fn deliver(&self, changes: &pb::ChangesResult) {
        if changes.reset {
            return self.keys.values().for_each(|(slot, _)| slot.notify());
        }
        for hash in &changes.keys {
            let from_hash = self.keys.range((*hash, Bytes::new())..);
            from_hash.take_while(|((own, _), _)| own == hash).for_each(|(_, (slot, _))| slot.notify());
        }
    }
}

/// Runs the feed of `shard` until a poll ends without subscriptions, or fails permanently or for too long.
async fn run(shared: Arc<Shared>, client: Arc<Client>, shard: Option<ShardId>) {
    let clock = client.context.clock();
    let (mut after, mut deadline) = (None, clock.now().after(SILENCE_MAX));
    loop {
        let polled = poll(&client, shard, after, deadline).await;
        mutate!(client.context.options.mutants, (), GatewayWatchStaysSilent => deadline = clock.now().after(SILENCE_MAX));
        let mut state = shared.lock();
        let Some(feed) = state.feeds.get(&shard) else { return };
        match polled {
            _ if feed.keys.is_empty() => {}
            Ok(changes) => {
                mutate!(client.context.options.mutants, feed.deliver(&changes),
                    GatewayResetIgnored if changes.reset && after.is_some() => ());
                (after, deadline) = (changes.next, clock.now().after(SILENCE_MAX));
                continue;
            }
            // The cursor stays, so nothing is missed.
            Err(error) if error.is_retryable() && clock.now() < deadline => continue,
            Err(error) => {
                let error = unconfirmed(error);
                for (slot, _) in feed.keys.values() {
                    let _ = slot.error.set(error.clone());
                    slot.notify();
                }
            }
        }
        state.feeds.remove(&shard);
        return;
    }
}

/// The error that ends a watch whose last attempt has failed with `last`.
fn unconfirmed(last: Error) -> Error {
    if !last.is_retryable() {
        return last;
    }
    let message = format!(
        "no leader has answered the watch for {SILENCE_MAX:?}, so the key may have changed; watch it again ({})",
        last.message()
    );
    Error::NotExecuted { code: ErrorCode::Unavailable, is_retryable: true, message }
}

async fn poll(
    client: &Client,
    shard: Option<ShardId>,
    after: Option<pb::Cursor>,
    deadline: Moment,
) -> Result<pb::ChangesResult, Error> {
    let changes = pb::Changes { after, wait_ms: POLL.as_millis() as u64 };
    let request = Request { shard, ..Request::new(request::Operation::Changes(changes)) };
    let outcome = client.send(&request, deadline).await;
    Error::of_read(outcome.and_then(|done| match done.result {
        Some(done::Result::Changes(changes)) => Outcome::Ok(changes),
        other => unexpected(&other),
    }))
}
