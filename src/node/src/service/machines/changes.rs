//! Change logs, from which a leader tells watching clients which keys were written.
//!
//! A change log is a bounded list of key hashes in memory, for one shard or for an unsharded group. It exists only while clients
//! poll it, so a node without watchers does no extra work. Whenever a log might be incomplete it is discarded, and its clients
//! get a *reset*, after which they read all their keys again. Reporting too many changes is harmless.
//!
//! A hash confirms a guessed key, so callers with limited permissions get separate logs of the keys that they may read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::Notify;

use super::services::NodePipeline;
use crate::observe::{Event, Observer};
use crate::replica::{Denial, Service};
use crate::service::pipeline::replies::{accepted, denied, read, refusal_of};
use crate::service::{Action, Refusal};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{NodeId, ShardId};
use eraft_env::Env;
use eraft_env::permissions::{Access, Permissions};
use eraft_env::random::Site;
use eraft_env::timers::Moment;
use eraft_machine::kv::{USER_PREFIX, change_hash};
use eraft_machine::shardkv::data_of_key;
use eraft_machine::view::Batch;
use eraft_proto::kv::{done, reply, request};
use eraft_proto::{kv as pb, shardkv};
use eraft_raft::Payload;

/// The number of changes that a log holds. A log that is not polled for this many changes is discarded.
const CAPACITY: usize = 8 << 10;

/// The change logs of a node. They are filled by observing the replica.
pub(crate) struct ChangeLogs {
    service: Service,
    mutants: Mutants,
    /// Whether there is any log. It spares the replica's loop the lock.
    is_active: AtomicBool,
    state: Mutex<State>,
}

/// The keys of a log: those of a shard, and among them only the readable ones if the callers have limited permissions.
pub(crate) type Scope = (Option<ShardId>, Option<Permissions>);

struct State {
    logs: BTreeMap<Scope, Log>,
    ids: Site,
}

struct Log {
    /// A random ID, so that the cursors of other logs and other nodes are recognized.
    id: u64,
    /// The position after the last hash.
    end: u64,
    hashes: VecDeque<u64>,
    /// The number of changes in the shard since the last poll, including those outside the log's scope.
    unpolled: usize,
    changed: Arc<Notify>,
}

/// The effect of a log entry on the user keys.
#[derive(Debug, PartialEq, Eq)]
enum Change<'a> {
    /// These keys may have been written.
    Keys(Option<ShardId>, Vec<&'a [u8]>),
    /// The shard's data or its availability in this group may have changed.
    Shard(ShardId),
    /// The same applies to every shard.
    All,
}

impl Drop for Log {
    fn drop(&mut self) {
        self.changed.notify_waiters();
    }
}

impl Log {
    /// Adds the `keys` that `permissions` allow to read. Returns false if the log must be discarded because nobody polls it.
    fn add(&mut self, keys: &[&[u8]], permissions: Option<&Permissions>) -> bool {
        let capacity = Limit::ChangeRing.of(CAPACITY);
        self.unpolled += keys.len();
        if self.unpolled > capacity {
            return false;
        }
        let before = self.end;
        for key in keys.iter().filter(|key| permissions.is_none_or(|it| it.allows(Access::Read(key)))) {
            if self.hashes.len() >= capacity {
                self.hashes.pop_front();
            }
            self.hashes.push_back(change_hash(key));
            self.end += 1;
        }
        if self.end > before {
            self.changed.notify_waiters();
        }
        true
    }

    /// Returns the changes after the cursor, or a reset if they are not all known.
    fn after(&mut self, cursor: Option<pb::Cursor>) -> pb::ChangesResult {
        self.unpolled = 0;
        let behind = cursor
            .filter(|cursor| cursor.log == self.id)
            .and_then(|cursor| self.end.checked_sub(cursor.position));
        let skipped = behind.and_then(|behind| self.hashes.len().checked_sub(usize::try_from(behind).ok()?));
        let mut keys: Vec<u64> =
            skipped.map_or(Vec::new(), |skipped| self.hashes.range(skipped..).copied().collect());
        keys.sort_unstable();
        keys.dedup();
        pb::ChangesResult {
            next: Some(pb::Cursor { log: self.id, position: self.end }),
            reset: skipped.is_none(),
            keys,
        }
    }
}

impl ChangeLogs {
    pub(crate) fn new(service: Service, node: NodeId, env: &Env, mutants: Mutants) -> Self {
        let state = State { logs: BTreeMap::new(), ids: env.draws.own_site("change-log", node.0) };
        Self { service, mutants, is_active: AtomicBool::new(false), state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the changes after `cursor` if the scope has a log.
    fn peek(&self, scope: &Scope, cursor: Option<pb::Cursor>) -> Option<pb::ChangesResult> {
        Some(self.lock().logs.get_mut(scope)?.after(cursor))
    }

    /// Starts a log for the scope if there is none. Returns the signal for its next change.
    pub(crate) fn open(&self, scope: &Scope) -> Arc<Notify> {
        let State { logs, ids } = &mut *self.lock();
        self.is_active.store(true, Ordering::SeqCst);
        let new = || Log {
            id: ids.next().bits(),
            end: 0,
            hashes: VecDeque::new(),
            unpolled: 0,
            changed: Arc::default(),
        };
        logs.entry(scope.clone()).or_insert_with(new).changed.clone()
    }

    fn record(&self, change: Change<'_>) {
        let logs = &mut self.lock().logs;
        match change {
            Change::Keys(shard, keys) => {
                let mut abandoned = Vec::new();
                for (scope, log) in logs.range_mut((shard, None)..).take_while(|(scope, _)| scope.0 == shard)
                {
                    if !log.add(&keys, scope.1.as_ref()) {
                        abandoned.push(scope.clone());
                    }
                }
                abandoned.iter().for_each(|scope| drop(logs.remove(scope)));
            }
            Change::Shard(shard) => logs.retain(|scope, _| scope.0 != Some(shard)),
            Change::All => logs.clear(),
        }
        self.is_active.store(!logs.is_empty(), Ordering::SeqCst);
    }
}

impl Observer for ChangeLogs {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        let change = match event {
            Event::Applied { entry, batch, .. } if self.is_active.load(Ordering::SeqCst) => {
                mutate!(self.mutants, (), WatchHandoverUnannounced if batch.writes.iter().any(|(key, _)| {
                    data_of_key(key).map_or(&key[..], |(_, _, key)| key).starts_with(b"tv")
                }) => return);
                match &entry.payload {
                    Payload::Command(command) => change_of(self.service, command.clone(), batch),
                    Payload::Noop | Payload::Membership(_) => None,
                }
            }
            Event::Opened { .. } | Event::SnapshotInstalled { .. } | Event::Stopped { .. } => {
                Some(Change::All)
            }
            _ => None,
        };
        if let Some(change) = change {
            self.record(change);
        }
    }
}

/// Returns the effect of a log entry of `service` that has written `batch`.
fn change_of(service: Service, entry: Bytes, batch: &Batch) -> Option<Change<'_>> {
    use shardkv::command::Operation;
    let shard = match service {
        Service::Kv | Service::Ctrler => None,
        Service::Shard(_) => match shardkv::Command::decode(entry).ok()?.operation? {
            Operation::Client(client) => Some(ShardId(client.shard)),
            Operation::Adopt(_) => return Some(Change::All),
            Operation::Freeze(shardkv::Freeze { shard, .. })
            | Operation::Insert(shardkv::Insert { shard, .. }) => {
                return Some(Change::Shard(ShardId(shard)));
            }
            Operation::Track(_)
            | Operation::Confirm(_)
            | Operation::Told(_)
            | Operation::Delete(_)
            | Operation::VersionFloor(_) => {
                return None;
            }
        },
    };
    // The command does not name the keys that expire, or that a transaction's decision writes.
    let keys = batch.writes.iter().map(|(key, _)| data_of_key(key).map_or(&key[..], |(_, _, key)| key));
    let keys: Vec<&[u8]> = keys.filter_map(|key| key.strip_prefix(USER_PREFIX)).collect();
    (!keys.is_empty()).then_some(Change::Keys(shard, keys))
}

fn is_news(changes: &pb::ChangesResult) -> bool {
    changes.reset || !changes.keys.is_empty()
}

impl NodePipeline {
    /// Answers the long poll `id` for the changes in `scope`.
    pub(crate) async fn poll_changes(
        &self,
        id: u64,
        poll: pb::Changes,
        scope: Scope,
        deadline: Moment,
    ) -> pb::Reply {
        let Some(logs) = &self.services.change_logs else {
            return refusal_of(id, Refusal::not_served("this node does not support watches"));
        };
        let answer = |changes| accepted(id, done::Result::Changes(changes), 0);
        if let Some(changes) = logs.peek(&scope, poll.after).filter(|changes| !changes.keys.is_empty()) {
            return answer(changes);
        }
        // Waiting is safe only at the leader of the group that serves the shard. Leaving either role ends the wait.
        let (clock, term) = (&self.surroundings.clock, self.handle.leadership().term());
        let until = clock
            .now()
            .after(Duration::from_millis(poll.wait_ms.min(crate::service::DEADLINE_MS_MAX)))
            .min(deadline);
        if let Err(refused) = self.confirm_serving(id, scope.0, deadline).await {
            return refused;
        }
        let not_leader = || denied(id, &Denial::NotLeader(None));
        let Some(term) = term else { return not_leader() };
        loop {
            let changed = logs.open(&scope);
            let mut changed = std::pin::pin!(changed.notified());
            changed.as_mut().enable();
            let Some(changes) = logs.peek(&scope, poll.after) else { continue };
            if is_news(&changes) || clock.now() >= until {
                return answer(changes);
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = self.handle.leadership().end(term) => return not_leader(),
                () = clock.sleep_until(until) => {}
            }
        }
    }

    /// Runs a linearizable read of `shard`, and returns the reply for the client if that read is refused.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    async fn confirm_serving(
        &self,
        id: u64,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> Result<(), pb::Reply> {
        // A scan needs no key of the shard. Few keys have this prefix, so the scan is cheap.
        let scan = pb::Scan { prefix: Bytes::from_static(&[0xff; 16]), pairs_max: 1, ..pb::Scan::default() };
        let reply = match self.machine.take(request::Operation::Scan(scan), shard) {
            Action::Query { query, .. } => {
                read(&self.machine, id, self.handle.query_erased(query, false, deadline).await)
            }
            Action::Refused(refusal) => refusal_of(id, refusal),
            Action::Command(_) | Action::Entry(_) => {
                refusal_of(id, Refusal::not_served("this node does not support watches"))
            }
        };
        if matches!(reply.outcome, Some(reply::Outcome::Done(_))) { Ok(()) } else { Err(reply) }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const ALL: &Scope = &(None, None);

    fn write(logs: &ChangeLogs, key: &str) {
        logs.record(Change::Keys(None, vec![key.as_bytes()]));
    }

    fn hashes(keys: &[&str]) -> Vec<u64> {
        let mut hashes: Vec<u64> = keys.iter().map(|key| change_hash(key.as_bytes())).collect();
        hashes.sort_unstable();
        hashes
    }

    fn logs() -> (ChangeLogs, Option<pb::Cursor>) {
        let logs = ChangeLogs::new(
            Service::Kv,
            NodeId(1),
            &Env::system("test").expect("randomness"),
            Mutants::default(),
        );
        logs.open(ALL);
        let first = logs.peek(ALL, None).expect("the log is open");
        assert!(first.reset);
        (logs, first.next)
    }

    #[test]
    fn change_log_returns_the_keys_after_each_cursor() {
        let (logs, start) = logs();
        ["b", "a", "b"].into_iter().for_each(|key| write(&logs, key));
        let first = logs.peek(ALL, start).expect("the log is open");
        assert_eq!((first.reset, first.keys), (false, hashes(&["a", "b"])));
        write(&logs, "c");
        assert_eq!(logs.peek(ALL, first.next).expect("the log is open").keys, hashes(&["c"]));
        assert_eq!(logs.peek(ALL, start).expect("the log is open").keys, hashes(&["a", "b", "c"]));
    }

    #[test]
    fn change_log_resets_cursors_that_are_foreign_or_too_old() {
        let (logs, start) = logs();
        let is_reset = |cursor| logs.peek(ALL, cursor).expect("the log is open").reset;
        assert!(is_reset(self::logs().1));
        assert!(is_reset(start.map(|cursor| pb::Cursor { position: u64::MAX, ..cursor })));
        (0..CAPACITY).for_each(|_| write(&logs, "a"));
        assert!(!is_reset(start));
        write(&logs, "a");
        assert!(is_reset(start));
    }

    #[test]
    fn change_log_of_a_limited_caller_has_only_its_keys() {
        let (logs, start) = logs();
        let limited = &(None, Some("read=a".parse().expect("valid permissions")));
        logs.open(limited);
        let own_start = logs.peek(limited, None).expect("the log is open").next;
        ["a1", "b1"].into_iter().for_each(|key| write(&logs, key));
        assert_eq!(logs.peek(limited, own_start).expect("the log is open").keys, hashes(&["a1"]));
        assert_eq!(logs.peek(ALL, start).expect("the log is open").keys, hashes(&["a1", "b1"]));
        let with_foreign_cursor = logs.peek(limited, start).expect("the log is open");
        assert!(with_foreign_cursor.reset && with_foreign_cursor.keys.is_empty());
    }

    #[test]
    fn change_log_is_discarded_when_nobody_polls_it() {
        let (logs, start) = logs();
        logs.open(&(None, Some("read=other".parse().expect("valid permissions"))));
        (0..=CAPACITY).for_each(|_| write(&logs, "a"));
        assert!(logs.peek(ALL, start).is_none() && !logs.is_active.load(Ordering::SeqCst));
    }
}
