//! Clocks and timers. This is the only source of time for code that also runs in the simulator.
//!
//! [`Clock`] reads the node's time and [`Wheel`] holds its deadlines. Each node uses a single sleep for all waiting
//! operations, because madsim keeps a dropped sleep in its heap until it is due. The simulator's clock faults are
//! applied here (`drift.rs`): drift, forward jumps, and a wall clock that is set back.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

#[cfg(madsim)]
pub mod drift;
mod pauses;

pub use pauses::{PAUSE_MIN, Pauses};

/// A node's clock: monotonic time since an arbitrary start, and wall time for time stamps.
///
/// Clones share the same clock. In production builds the clock is not distorted. In the simulator, `Drift` can make it
/// run fast or slow and jump forward, which affects all readings and sleeps, and can set its wall time back.
#[derive(Clone, Debug)]
pub struct Clock {
    start: Instant,
    detector: std::sync::Arc<pauses::Detector>,
    #[cfg(madsim)]
    drift: std::sync::Arc<drift::Drift>,
}

/// An instant on a node's clock, measured from the clock's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub Duration);

impl Moment {
    /// The moment `duration` later.
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Default for Clock {
    /// A clock that starts now and runs true.
    fn default() -> Self {
        Self {
            start: Instant::now(),
            detector: std::sync::Arc::default(),
            #[cfg(madsim)]
            drift: std::sync::Arc::default(),
        }
    }
}

impl Clock {
    /// The current time on this clock.
    pub fn now(&self) -> Moment {
        Moment(self.own(self.start.elapsed()))
    }

    /// Like [`Self::now`] with another origin, but also counts the time for which the machine was suspended. Timers do not.
    pub fn now_with_suspensions(&self) -> Moment {
        #[cfg(madsim)]
        return self.now().after(self.drift.suspend(Duration::ZERO));
        #[cfg(not(madsim))]
        {
            #[cfg(target_os = "linux")]
            let clock = libc::CLOCK_BOOTTIME;
            #[cfg(not(target_os = "linux"))]
            let clock = libc::CLOCK_MONOTONIC;
            let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
            // SAFETY: `time` is writable.
            unsafe { libc::clock_gettime(clock, &raw mut time) };
            Moment(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
        }
    }

    /// Acts as if the machine had just been suspended for `duration`.
    #[cfg(madsim)]
    pub fn suspend(&self, duration: Duration) {
        self.drift.suspend(duration);
    }

    /// Nanoseconds since the Unix epoch; never trusted to be right or monotonic.
    pub fn wall_ns(&self) -> u64 {
        let elapsed = self.start.elapsed();
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let off = self.own(elapsed).as_nanos() as i128 - elapsed.as_nanos() as i128;
        let wall = since.as_nanos() as i128 + off - self.behind().as_nanos() as i128;
        u64::try_from(wall.max(0)).unwrap_or(u64::MAX)
    }

    /// Milliseconds since the Unix epoch, for time stamps in entries.
    pub fn wall_ms(&self) -> u64 {
        self.wall_ns() / 1_000_000
    }

    #[cfg(not(madsim))]
    fn own(&self, elapsed: Duration) -> Duration {
        elapsed
    }

    #[cfg(not(madsim))]
    fn behind(&self) -> Duration {
        Duration::ZERO
    }

    /// Sleeps until `moment` of this clock.
    #[cfg(not(madsim))]
    pub fn sleep_until(&self, moment: Moment) -> impl Future<Output = ()> + Send + use<> {
        tokio::time::sleep_until(self.start + moment.0)
    }

    #[cfg(madsim)]
    fn own(&self, elapsed: Duration) -> Duration {
        self.drift.own(elapsed)
    }

    #[cfg(madsim)]
    fn behind(&self) -> Duration {
        self.drift.behind()
    }

    /// Sets the clock's rate to `rate_ppm` millionths of true time.
    #[cfg(madsim)]
    pub fn set_rate(&self, rate_ppm: u64) {
        self.drift.bend(self.start.elapsed(), Duration::ZERO, rate_ppm);
    }

    /// Moves the clock forward by `by`. Its rate stays the same.
    #[cfg(madsim)]
    pub fn jump(&self, by: Duration) {
        self.drift.bend(self.start.elapsed(), by, self.drift.rate_ppm());
    }

    /// Sets the wall clock back by a total of `by`; zero restores it. Deadlines and sleeps are not affected.
    #[cfg(madsim)]
    pub fn set_back(&self, by: Duration) {
        self.drift.set_back(by);
    }

    /// The number of times that the clock was read while it ran too fast or too slow.
    #[cfg(madsim)]
    pub fn misread(&self) -> u64 {
        self.drift.misread()
    }

    /// The number of times that the wall time was read while it was set back.
    #[cfg(madsim)]
    pub fn misdated(&self) -> u64 {
        self.drift.misdated()
    }

    /// Sleeps until `moment` of this clock, even if its rate changes meanwhile.
    #[cfg(madsim)]
    pub fn sleep_until(&self, moment: Moment) -> impl Future<Output = ()> + Send + use<> {
        let clock = self.clone();
        drift::once_woken(async move {
            loop {
                let mut changed = std::pin::pin!(clock.drift.changed());
                changed.as_mut().enable();
                let due = clock.start + clock.drift.true_time(moment.0);
                tokio::select! {
                    biased;
                    () = &mut changed => {}
                    () = tokio::time::sleep_until(due) => return,
                }
            }
        })
    }

    /// Sleeps for `duration` of this clock.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + use<> {
        self.sleep_until(self.now().after(duration))
    }

    /// Like [`Clock::timeout`], for a future that may be moved. It does not allocate, and starts no timer if the future
    /// is ready immediately.
    pub async fn within<T>(
        &self,
        duration: Duration,
        mut future: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let mut sleep = std::pin::pin!(None);
        std::future::poll_fn(|context| {
            if let Poll::Ready(output) = Pin::new(&mut future).poll(context) {
                return Poll::Ready(Some(output));
            }
            if sleep.is_none() {
                sleep.set(Some(self.sleep(duration)));
            }
            let sleep = sleep.as_mut().as_pin_mut().expect("just set");
            sleep.poll(context).map(|()| None)
        })
        .await
    }

    /// Returns the output of `future`, or `None` if it takes longer than `duration` of this clock. Too slow for the hot
    /// path.
    pub fn timeout<'a, T>(
        &self,
        duration: Duration,
        future: impl Future<Output = T> + Send + 'a,
    ) -> Timeout<'a, T> {
        Timeout { future: Box::pin(future), sleep: Box::pin(self.sleep(duration)) }
    }
}

/// See [`Clock::timeout`].
pub struct Timeout<'a, T> {
    future: Pin<Box<dyn Future<Output = T> + Send + 'a>>,
    sleep: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl<T> Future for Timeout<'_, T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Some(output));
        }
        self.sleep.as_mut().poll(context).map(|()| None)
    }
}

/// A set of deadlines with at most one per key, optimized for a small number of keys. Equal deadlines fire in key
/// order.
#[derive(Clone, Debug)]
pub struct Wheel<K> {
    /// The next one first.
    deadlines: Vec<(Moment, K)>,
}

impl<K> Default for Wheel<K> {
    fn default() -> Self {
        Self { deadlines: Vec::new() }
    }
}

impl<K: Ord> Wheel<K> {
    /// Sets the deadline of `key`, replacing any previous one.
    pub fn arm(&mut self, key: K, at: Moment) {
        self.disarm(&key);
        let deadline = (at, key);
        let place = self.deadlines.partition_point(|earlier| *earlier < deadline);
        self.deadlines.insert(place, deadline);
    }

    /// Cancels the deadline of `key`.
    pub fn disarm(&mut self, key: &K) {
        self.deadlines.retain(|(_, armed)| armed != key);
    }

    /// Whether `key` has a deadline.
    pub fn is_armed(&self, key: &K) -> bool {
        self.deadlines.iter().any(|(_, armed)| armed == key)
    }

    /// The next deadline.
    pub fn next(&self) -> Option<Moment> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Removes and returns one key whose deadline is at or before `now`. Keys are returned one at a time, because
    /// handling one may cancel others.
    pub fn pop(&mut self, now: Moment) -> Option<K> {
        self.next().filter(|at| *at <= now)?;
        Some(self.deadlines.remove(0).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(Duration::from_millis(ms))
    }

    #[test]
    fn a_rearmed_or_disarmed_deadline_never_fires() {
        let mut wheel = Wheel::default();
        wheel.arm("election", at(10));
        wheel.arm("heartbeat", at(5));
        wheel.arm("election", at(20));
        assert_eq!(wheel.next(), Some(at(5)));
        assert_eq!(wheel.pop(at(15)), Some("heartbeat"));
        assert_eq!(wheel.pop(at(15)), None, "the first deadline of the election was replaced");
        wheel.disarm(&"election");
        assert_eq!((wheel.pop(at(99)), wheel.next()), (None, None));
    }

    #[test]
    fn deadlines_of_one_moment_fire_in_key_order() {
        let mut wheel = Wheel::default();
        for key in ["c", "a", "b"] {
            wheel.arm(key, at(7));
        }
        assert_eq!((wheel.pop(at(7)), wheel.pop(at(7)), wheel.pop(at(7))), (Some("a"), Some("b"), Some("c")));
    }
}
