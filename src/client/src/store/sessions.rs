//! A pool of sessions, so that the number of concurrent writes is not limited by one session's window.
//!
//! Every write rewrites its session's record, which holds a reply for each write in flight. Several lightly used sessions are
//! therefore cheaper than a full one. A sequential caller uses only one session per shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::context::Context;
use crate::session::Session;
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;

/// Another session is opened when all sessions of the shard have this many writes in flight.
const WRITES_PER_SESSION: usize = 8;

/// The maximum number of sessions per shard, apart from stalled ones.
const SESSIONS_MAX: usize = 64;

/// A session is stalled once this many writes have overtaken one that waits for a lock. Further writes would fill its window and
/// wait too, even the one that ends the lock.
const OVERTAKEN_MAX: u64 = 32;

type Sessions = BTreeMap<Option<ShardId>, Vec<Arc<Session>>>;

#[derive(Default)]
pub(super) struct SessionPool(Mutex<Sessions>);

impl SessionPool {
    /// Returns a session for one write to `shard`. The write counts as in flight until the returned value is dropped.
    pub(super) fn take(&self, context: &Arc<Context>, shard: Option<ShardId>) -> Arc<Session> {
        let mut all = self.lock();
        let sessions = all.entry(shard).or_default();
        let writes = |session: &&Arc<Session>| Arc::strong_count(session) - 1;
        let is_usable = |session: &&Arc<Session>| session.overtaken() < OVERTAKEN_MAX;
        let free = sessions.iter().find(|session| {
            writes(session) < Limit::SessionWrites.of(WRITES_PER_SESSION) && is_usable(session)
        });
        let usable = || sessions.iter().filter(is_usable);
        let least_used = || usable().min_by_key(writes).filter(|_| usable().count() >= SESSIONS_MAX);
        free.or_else(least_used).cloned().unwrap_or_else(|| {
            let session = Arc::new(Session::new(context.clone(), shard));
            sessions.push(session.clone());
            session
        })
    }

    /// Returns all sessions.
    pub(super) fn all(&self) -> Vec<Arc<Session>> {
        self.lock().values().flatten().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.0.lock()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::testing::{options, surroundings};

    #[test]
    fn session_pool_grows_with_concurrency_up_to_its_limit() {
        let (context, pool) =
            (Context::new(options(([127, 0, 0, 1], 1).into()), surroundings()), SessionPool::default());
        let take = |count: usize| (0..count).map(|_| pool.take(&context, None)).collect::<Vec<_>>();
        for _ in 0..3 {
            drop(take(WRITES_PER_SESSION));
        }
        assert_eq!(pool.all().len(), 1);
        drop(take(WRITES_PER_SESSION + 1));
        assert_eq!(pool.all().len(), 2);
        let held = take(2 * WRITES_PER_SESSION * SESSIONS_MAX);
        assert_eq!(pool.all().len(), SESSIONS_MAX);
        assert!(held.iter().all(|session| Arc::strong_count(session) == 2 * WRITES_PER_SESSION + 1));
    }
}
