//! The part of live migration that is local to a node: the settings, the count of client requests by which copies are
//! paced, and the write throttle that lets a copy catch up.
//!
//! None of this is replicated. A throttle is a lease that each pull renews, so it ends if the next owner disappears.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::replica::Handle;
use crate::service::DEADLINE_MS_MAX;
use crate::service::machines::writes;
use eraft_base::types::ShardId;
use eraft_env::Env;
use eraft_env::buggify::Point;
use eraft_env::timers::{Clock, Moment};
use eraft_proto::kv::{Done, Reply, command, done, reply};
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::pulled;

/// The longest pause between two steps of a paced migration. A step that took long was waiting, not working.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Without a duty cycle, a step that takes longer than this shows that the cluster has no idle capacity.
const STEP_SLOW: Duration = Duration::from_millis(50);

/// A node's settings and local state for live migration.
#[derive(Debug)]
pub struct LiveMigration {
    is_enabled: bool,
    /// `None` paces a migration only while its steps are slow.
    duty_percent: Option<u32>,
    /// The number of client requests that this node has served.
    requests: AtomicU64,
    /// Whether there is any throttle. It spares ordinary writes the lock.
    is_throttling: AtomicBool,
    throttles: Mutex<BTreeMap<ShardId, Throttle>>,
    released: Notify,
}

/// The limit on the writes to one shard.
#[derive(Debug, Default)]
struct Throttle {
    interval: Duration,
    expires: Moment,
    /// The time at which the next write may start.
    next: Moment,
}

impl Default for LiveMigration {
    fn default() -> Self {
        Self {
            is_enabled: true,
            duty_percent: None,
            requests: AtomicU64::new(0),
            is_throttling: AtomicBool::new(false),
            throttles: Mutex::default(),
            released: Notify::new(),
        }
    }
}

impl LiveMigration {
    /// A duty cycle that leaves clients about four fifths of their throughput.
    pub const DUTY_PERCENT: u32 = 25;

    /// Creates the state of a node. Unless `is_enabled`, shards are frozen for their whole copy and nothing is paced.
    pub fn new(is_enabled: bool, duty_percent: u32) -> Self {
        let duty_percent = Some(if is_enabled { duty_percent.clamp(1, 100) } else { 100 });
        Self { is_enabled, duty_percent, ..Self::default() }
    }

    /// Whether this node's group may start a live migration now.
    pub(super) fn is_allowed(&self, env: &Env) -> bool {
        self.is_enabled && !env.buggify.forces(Point::OldProtocol)
    }

    /// The number of client requests that this node has served.
    pub(super) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// The pause after a migration step that `took` this long, while clients are being served.
    pub(super) fn pause_after(&self, took: Duration) -> Duration {
        let pause = match self.duty_percent {
            Some(duty) => took.saturating_mul(100 - duty) / duty,
            None => took.saturating_sub(STEP_SLOW),
        };
        pause.min(PAUSE_MAX)
    }

    fn throttles(&self) -> MutexGuard<'_, BTreeMap<ShardId, Throttle>> {
        self.throttles.lock()
    }

    /// Turns the first pull of a live copy into an ordinary one if this group cannot serve it, and applies the throttle
    /// that the pull asks for.
    pub(crate) fn admit_pull<M>(&self, pull: &mut pb::Pull, handle: &Handle<M>, env: &Env) {
        let Some(live) = pull.live else { return };
        if pull.after.is_empty() && !self.is_allowed(env) {
            pull.live = None;
        } else if handle.leadership().term().is_some() {
            self.throttle(ShardId(pull.shard), live, env.clock.now());
        }
    }

    fn throttle(&self, shard: ShardId, live: pb::LivePull, now: Moment) {
        let mut throttles = self.throttles();
        let throttle = throttles.entry(shard).or_default();
        throttle.interval = Duration::from_micros(live.write_interval_us.into());
        throttle.expires = now.after(Duration::from_millis(u64::from(live.lease_ms).min(DEADLINE_MS_MAX)));
        self.expire(&mut throttles, now);
    }

    fn expire(&self, throttles: &mut BTreeMap<ShardId, Throttle>, now: Moment) {
        throttles.retain(|_, throttle| now < throttle.expires && !throttle.interval.is_zero());
        self.is_throttling.store(!throttles.is_empty(), Ordering::Relaxed);
    }

    /// Returns the time until which a write to `shard` has to wait, if it is throttled. A batch counts once per key.
    pub(crate) fn admit_write(
        &self,
        shard: Option<ShardId>,
        command: &command::Operation,
        clock: &Clock,
        deadline: Moment,
    ) -> Option<Moment> {
        let shard = shard.filter(|_| self.is_throttling.load(Ordering::Relaxed))?;
        self.reserve(shard, writes::weight(command), clock.now(), deadline)
    }

    fn reserve(&self, shard: ShardId, keys: u32, now: Moment, deadline: Moment) -> Option<Moment> {
        let mut throttles = self.throttles();
        self.expire(&mut throttles, now);
        let throttle = throttles.get_mut(&shard)?;
        let start = throttle.next.max(now);
        // A write that waits until its deadline is rejected, so it must not delay the later ones.
        if start < deadline {
            throttle.next = start.after(throttle.interval.saturating_mul(keys));
        }
        (start > now).then_some(start.min(deadline))
    }

    /// Waits until `until`, or until a shard is frozen and its writers have to go to the next owner.
    pub(crate) async fn delay_write(&self, until: Moment, clock: &Clock) {
        clock.timeout(until.since(clock.now()), self.released.notified()).await;
    }

    /// Counts the reply to a client of `shard`, or completes the reply to a pull.
    pub(crate) fn replied(&self, shard: Option<ShardId>, reply: &mut Reply) {
        let Some(reply::Outcome::Done(Done { result, .. })) = &mut reply.outcome else { return };
        if shard.is_some() {
            self.requests.fetch_add(1, Ordering::Relaxed);
        } else if let Some(done::Result::Pulled(pulled)) = result {
            pulled.client_requests = self.requests();
            // The reply does not name its shard. The next pulls of other shards renew their throttles.
            if let Some(pulled::What::Chunk(pb::Chunk { live: Some(live), .. })) = &pulled.what
                && live.is_frozen
            {
                self.throttles().clear();
                self.released.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(Duration::from_millis(ms))
    }

    #[test]
    fn throttle_spaces_the_writes_of_one_shard_until_its_lease_expires() {
        let (live, shard) = (LiveMigration::default(), ShardId(3));
        live.throttle(
            shard,
            pb::LivePull { needs_leader: true, write_interval_us: 10_000, lease_ms: 500 },
            at(100),
        );
        let starts = [1000, 1000, 115, 1000].map(|deadline| live.reserve(shard, 1, at(100), at(deadline)));
        assert_eq!(starts, [None, Some(at(110)), Some(at(115)), Some(at(120))]);
        assert_eq!(
            [5, 1].map(|keys| live.reserve(shard, keys, at(100), at(1000))),
            [130, 180].map(|ms| Some(at(ms)))
        );
        assert_eq!([(); 2].map(|()| live.reserve(ShardId(4), 1, at(100), at(1000))), [None; 2]);
        assert_eq!([(); 2].map(|()| live.reserve(shard, 1, at(600), at(1000))), [None; 2]);
    }

    #[test]
    fn pause_keeps_the_duty_cycle_and_is_bounded() {
        let ms = Duration::from_millis;
        assert_eq!(LiveMigration::new(true, 25).pause_after(ms(10)), ms(30));
        assert_eq!(LiveMigration::new(true, 25).pause_after(ms(5000)), PAUSE_MAX);
        assert_eq!(LiveMigration::new(true, 100).pause_after(ms(10)), ms(0));
        assert_eq!(LiveMigration::new(false, 25).pause_after(ms(10)), ms(0));
    }

    #[test]
    fn default_pause_follows_only_slow_steps() {
        let ms = Duration::from_millis;
        assert_eq!(
            [10, 50, 80].map(|took| LiveMigration::default().pause_after(ms(took))),
            [0, 0, 30].map(ms)
        );
    }
}
