//! Checks of leases, locks and prefix watches, which each client repeats beside its workload. A fault may fail a round, but a round
//! of each check must succeed once the faults have ended.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use eraft_client::store::{Cursor, Op, Transaction};
use eraft_client::{self as client, Bytes, ErrorCode, Store};
use eraft_testbed::{always, reachable, sometimes};
use tokio::time::{Instant, sleep};

use crate::callers::Caller;
use crate::lists::elements;
use crate::operator::unique;

const TTL: Duration = Duration::from_millis(400);
/// The lease clock counts whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);
const POLL: Duration = Duration::from_millis(100);
/// The pause between two rounds. The rounds take most of the CPU time of a run.
const PAUSE: Duration = Duration::from_millis(800);
/// Without faults, every check completes a round within this time.
pub const ROUND_MAX: Duration = Duration::from_secs(8);

/// The number of successful rounds of each check.
pub struct Checks {
    leases: Rc<Cell<u64>>,
    locks: Rc<Cell<u64>>,
    watches: Rc<Cell<u64>>,
}

impl Checks {
    pub fn start(caller: Rc<Caller>) -> Self {
        let mut watch =
            Watch { prefix: format!("watched-{}/", unique()), cursor: None, seen: BTreeMap::new() };
        Self {
            leases: repeat(caller.clone(), let_lease_expire),
            locks: repeat(caller.clone(), write_under_lock),
            watches: repeat(caller, async move |store: &Store| watch.write_and_follow(store).await),
        }
    }

    /// Waits until each check has completed another round, which must take less than `limit`.
    pub async fn await_progress(&self, limit: Duration) {
        let rounds = || [&self.leases, &self.locks, &self.watches].map(|rounds| rounds.get());
        let (before, deadline) = (rounds(), Instant::now() + limit);
        let has_advanced = |check: usize| rounds()[check] > before[check];
        while !(0..3).all(has_advanced) && Instant::now() < deadline {
            sleep(POLL).await;
        }
        always!(has_advanced(0), "a lease that is not renewed expires");
        always!(has_advanced(1), "a lock can be acquired after the faults");
        always!(has_advanced(2), "a prefix watch delivers every acknowledged write");
    }
}

/// Repeats `round` in the background, and counts its successes.
fn repeat(
    caller: Rc<Caller>,
    mut round: impl AsyncFnMut(&Store) -> Result<(), client::Error> + 'static,
) -> Rc<Cell<u64>> {
    let successes = Rc::new(Cell::new(0));
    let counter = successes.clone();
    tokio::task::spawn_local(async move {
        loop {
            if let Ok(store) = caller.store().await
                && round(store).await.is_ok()
            {
                counter.set(counter.get() + 1);
            }
            sleep(PAUSE).await;
        }
    });
    successes
}

/// Writes a leased key and one with a time to live, renews the lease once, and waits until both keys are gone.
async fn let_lease_expire(store: &Store) -> Result<(), client::Error> {
    let ([leased, timed], granted) =
        (["leased", "timed"].map(|name| format!("{name}-{}", unique())), Instant::now());
    let is_due = |sent: Instant| sent.elapsed() + ROUNDING >= TTL;
    let check_end = |error: Option<&client::Error>| {
        let has_ended = error.is_some_and(|error| error.code() == ErrorCode::LeaseNotFound);
        always!(!has_ended || is_due(granted), "a lease does not end early");
    };
    let lease = store.grant(TTL).await?;
    let puts = [Op::put_with_lease(leased.clone(), "", lease), Op::put_with_ttl(timed.clone(), "", TTL)];
    let written = Instant::now();
    let attached = store.transact(puts.into_iter().fold(Transaction::new(), Transaction::then)).await;
    check_end(attached.as_ref().err());
    attached?;
    sleep(TTL / 4).await;
    let (sent, renewal) = (Instant::now(), store.renew(lease).await);
    check_end(renewal.as_ref().err());
    let renewed = if renewal.is_ok() { sent } else { granted };
    let await_expiry = async |key: String, sent: Instant| {
        while !matches!(store.get(key.clone()).await, Ok(None)) {
            sleep(POLL).await;
        }
        always!(is_due(sent), "a key does not expire early");
    };
    tokio::join!(await_expiry(leased, renewed), await_expiry(timed, written));
    reachable!("a lease expires");
    Ok(())
}

/// Takes the lock that all clients share, and appends its token to a list. Some holders stop renewing before they write.
async fn write_under_lock(store: &Store) -> Result<(), client::Error> {
    static HIGHEST_TOKEN: AtomicU64 = AtomicU64::new(0);
    let earlier = HIGHEST_TOKEN.load(Ordering::Relaxed);
    let lock = store.lock("lock", "", TTL).await?;
    let (token, guard) = (lock.token(), lock.guard());
    always!(token > earlier, "fencing tokens rise");
    HIGHEST_TOKEN.fetch_max(token, Ordering::Relaxed);
    let held = (!unique().is_multiple_of(3)).then_some(lock);
    if held.is_none() {
        sleep(3 * TTL).await;
    }
    let is_superseded = HIGHEST_TOKEN.load(Ordering::Relaxed) > token;
    let write = Transaction::new()
        .when(guard)
        .then(Op::append("guarded", format!("{token},")))
        .then(Op::get("guarded"));
    let mut written = store.transact(write).await?;
    always!(!(written.succeeded && is_superseded), "a write with an old fencing token fails");
    sometimes!(is_superseded, "a holder writes after it has lost its lock");
    let tokens = written.results.pop().flatten().map(|item| elements(&item.value));
    always!(
        tokens.is_none_or(|tokens| tokens.is_sorted_by(|one, next| one < next)),
        "guarded writes are in token order"
    );
    match held {
        Some(lock) => lock.unlock().await,
        None => Ok(()),
    }
}

/// A watch of keys that grow by one byte with each write, so that a lost or repeated event shows.
struct Watch {
    prefix: String,
    cursor: Option<Cursor>,
    /// The length and version of each key's last event.
    seen: BTreeMap<Bytes, (usize, u64)>,
}

impl Watch {
    /// Resumes the watch, writes three keys in a transaction, and waits for their events.
    async fn write_and_follow(&mut self, store: &Store) -> Result<(), client::Error> {
        let mut watch = store.watch_prefix(self.prefix.clone(), self.cursor.clone());
        let keys = ["a", "b", "c"].map(|name| Bytes::from(format!("{}{name}", self.prefix)));
        let mut versions = Vec::new();
        while let Some(batch) = watch.next().await {
            let is_gone = batch.as_ref().is_err_and(|error| error.code() == ErrorCode::EventsGone);
            always!(!is_gone, "a watch that keeps up loses no events");
            let batch = batch?;
            for event in batch.events {
                let next = (event.value.unwrap_or_default().len(), event.version);
                let last = self.seen.insert(event.key, next).unwrap_or_default();
                always!(next.0 == last.0 + 1 && next.1 > last.1, "a key's events arrive once and in order");
            }
            self.cursor = Some(batch.cursor);
            if versions.is_empty() {
                let appends = keys.iter().map(|key| Op::append(key.clone(), "x"));
                let results =
                    store.transact(appends.fold(Transaction::new(), Transaction::then)).await?.results;
                versions.extend(results.into_iter().flatten().map(|item| item.version));
            }
            if keys
                .iter()
                .zip(&versions)
                .all(|(key, version)| self.seen.get(key).is_some_and(|it| it.1 >= *version))
            {
                reachable!("a prefix watch delivers a transaction");
                break;
            }
        }
        Ok(())
    }
}
