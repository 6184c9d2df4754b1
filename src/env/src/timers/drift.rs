//! Simulated clock faults: drift, forward jumps, and a wall clock that is set back.
//!
//! The clock's monotonic time is a piecewise linear function of true time. A sleep is notified of each change to that
//! function and recomputes its wake-up time. Only the wall clock is ever set back, as an operator or NTP would do;
//! sleeps and duration measurements are not affected.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// The rate of a clock without drift, in parts per million.
pub const TRUE_RATE_PPM: u64 = 1_000_000;

/// The difference between a clock and true time, both since the clock's start.
#[derive(Debug)]
pub struct Drift {
    line: Mutex<Line>,
    changed: Notify,
}

#[derive(Debug)]
struct Line {
    /// The last change of the line: true time and own time.
    from: (Duration, Duration),
    rate_ppm: u64,
    /// The number of readings while the clock ran too fast or too slow.
    misread: u64,
    /// The time by which the wall time is set back.
    set_back: Duration,
    /// The number of readings of the wall time while it was set back.
    misdated: u64,
    suspended: Duration,
}

impl Default for Drift {
    fn default() -> Self {
        let line = Line {
            from: (Duration::ZERO, Duration::ZERO),
            rate_ppm: TRUE_RATE_PPM,
            misread: 0,
            set_back: Duration::ZERO,
            misdated: 0,
            suspended: Duration::ZERO,
        };
        Self { line: Mutex::new(line), changed: Notify::new() }
    }
}

impl Drift {
    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock()
    }

    /// Adds to the time for which the machine was suspended, and returns the total.
    pub(super) fn suspend(&self, duration: Duration) -> Duration {
        let mut line = self.line();
        line.suspended += duration;
        line.suspended
    }

    /// Returns the clock's own time at `elapsed` true time, and counts the reading.
    pub(super) fn own(&self, elapsed: Duration) -> Duration {
        let mut line = self.line();
        line.misread += u64::from(line.rate_ppm != TRUE_RATE_PPM);
        line.own(elapsed)
    }

    /// Returns the true time at which the clock will show `own`, assuming no further rate change or jump. The result is
    /// never too early.
    pub(super) fn true_time(&self, own: Duration) -> Duration {
        let line = self.line();
        let (true_from, own_from) = line.from;
        true_from + scaled(own.saturating_sub(own_from), TRUE_RATE_PPM, line.rate_ppm, true)
    }

    /// Moves the clock forward by `by` at the true time `elapsed`, and sets its rate to `rate_ppm` from then on.
    pub(super) fn bend(&self, elapsed: Duration, by: Duration, rate_ppm: u64) {
        let mut line = self.line();
        line.from = (elapsed, line.own(elapsed) + by);
        line.rate_ppm = rate_ppm.max(1);
        drop(line);
        self.changed.notify_waiters();
    }

    pub(super) fn rate_ppm(&self) -> u64 {
        self.line().rate_ppm
    }

    pub(super) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(super) fn misread(&self) -> u64 {
        self.line().misread
    }

    /// Sets the wall time back by a total of `by`; zero restores it.
    pub(super) fn set_back(&self, by: Duration) {
        self.line().set_back = by;
    }

    /// Returns the time by which the wall time is set back, and counts the reading.
    pub(super) fn behind(&self) -> Duration {
        let mut line = self.line();
        line.misdated += u64::from(!line.set_back.is_zero());
        line.set_back
    }

    pub(super) fn misdated(&self) -> u64 {
        self.line().misdated
    }
}

impl Line {
    fn own(&self, elapsed: Duration) -> Duration {
        let (true_from, own_from) = self.from;
        own_from + scaled(elapsed.saturating_sub(true_from), self.rate_ppm, TRUE_RATE_PPM, false)
    }
}

fn scaled(duration: Duration, by: u64, of: u64, rounds_up: bool) -> Duration {
    if by == of {
        return duration;
    }
    let (nanos, of) = (duration.as_nanos() * u128::from(by), u128::from(of));
    let nanos = if rounds_up { nanos.div_ceil(of) } else { nanos / of };
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Whether a future was woken since it was polled last, and the task that then has to poll it.
struct Gate {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Gate {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::Relaxed) {
            self.task.wake();
        }
    }
}

/// The future's side of a gate. Once it is gone, nothing wakes the task any more.
struct Waiting(Arc<Gate>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.is_woken.store(true, Ordering::Relaxed);
        self.0.task.take();
    }
}

/// Polls `future` only when its own waker has fired, instead of every time its task runs. A madsim sleep registers a
/// new timer on every poll, and each timer wakes the task again. In a loop that polls its sleep for every message,
/// these timers would cause half of all wake-ups.
///
/// The task is rescheduled after each poll, as it would be by a `FuturesUnordered` that holds one future. madsim
/// consumes a random number each time it schedules a task, so removing this step would change every recorded run.
pub(super) async fn once_woken(future: impl Future<Output = ()>) {
    let gate = Waiting(Arc::new(Gate { is_woken: AtomicBool::new(true), task: AtomicWaker::new() }));
    let waker = Waker::from(gate.0.clone());
    let mut future = Box::pin(future);
    poll_fn(|context| {
        gate.0.task.register(context.waker());
        if !gate.0.is_woken.swap(false, Ordering::Relaxed) {
            return Poll::Pending;
        }
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_pending() {
            context.waker().wake_by_ref();
        }
        polled
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::{Pin, pin};
    use std::sync::atomic::AtomicUsize;

    use futures_util::StreamExt as _;
    use futures_util::stream::FuturesUnordered;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_clock_runs_at_its_rate_jumps_forward_and_never_goes_back() {
        let drift = Drift::default();
        assert_eq!(drift.own(SECOND), SECOND);
        drift.bend(SECOND, Duration::ZERO, 1_200_000);
        assert_eq!(drift.own(2 * SECOND), Duration::from_millis(2_200));
        assert_eq!(drift.true_time(Duration::from_millis(2_200)), 2 * SECOND);
        drift.bend(2 * SECOND, SECOND, TRUE_RATE_PPM);
        assert_eq!(drift.own(2 * SECOND), Duration::from_millis(3_200));
        assert_eq!(drift.own(3 * SECOND), Duration::from_millis(4_200));
        assert_eq!(drift.misread(), 1);
    }

    #[test]
    fn only_the_wall_time_is_set_back_until_it_is_set_right() {
        let drift = Drift::default();
        assert_eq!(drift.behind(), Duration::ZERO);
        drift.set_back(3_600 * SECOND);
        assert_eq!((drift.behind(), drift.own(SECOND)), (3_600 * SECOND, SECOND));
        drift.set_back(Duration::ZERO);
        assert_eq!((drift.behind(), drift.misdated()), (Duration::ZERO, 1));
    }

    #[test]
    fn whoever_sleeps_until_a_moment_wakes_when_the_clock_is_there() {
        let drift = Drift::default();
        for rate_ppm in [800_000, 999_999, 1_000_001, 1_199_999] {
            drift.bend(SECOND, Duration::ZERO, rate_ppm);
            for millis in [1_001, 1_333, 77_777] {
                let moment = Duration::from_millis(millis);
                assert!(drift.own(drift.true_time(moment)) >= moment, "{rate_ppm} {millis}");
            }
        }
    }

    #[test]
    fn what_waits_is_polled_only_when_it_was_woken() {
        let (polls, waker) = (Cell::new(0), RefCell::new(None));
        let mut waiting = pin!(once_woken(poll_fn(|context| {
            polls.set(polls.get() + 1);
            waker.replace(Some(context.waker().clone()));
            if polls.get() < 2 { Poll::Pending } else { Poll::Ready(()) }
        })));
        let mut context = Context::from_waker(Waker::noop());
        for _ in 0..3 {
            assert!(waiting.as_mut().poll(&mut context).is_pending());
        }
        assert_eq!(polls.get(), 1);
        waker.take().unwrap().wake();
        assert!(waiting.as_mut().poll(&mut context).is_ready());
    }

    #[derive(Default)]
    struct Turns(AtomicUsize);

    impl Wake for Turns {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    type Pollable<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

    /// The number of turns that a task was given, after each step of two sleeps: one ends, the other is dropped.
    fn turns(wait: impl for<'a> Fn(Pollable<'a>) -> Pollable<'a>) -> Vec<usize> {
        let turns = Arc::new(Turns::default());
        let task = Waker::from(turns.clone());
        let (is_over, waker) = (&Cell::new(false), &RefCell::new(Waker::noop().clone()));
        let sleep = || -> Pollable<'_> {
            Box::pin(poll_fn(move |context| {
                waker.replace(context.waker().clone());
                if is_over.get() { Poll::Ready(()) } else { Poll::Pending }
            }))
        };
        let mut seen = Vec::new();
        let mut note = || seen.push(turns.0.load(Ordering::Relaxed));
        let (mut ended, mut dropped) = (wait(sleep()), wait(sleep()));
        for sleep in [&mut ended, &mut dropped] {
            for _ in 0..2 {
                for _ in 0..2 {
                    assert!(sleep.as_mut().poll(&mut Context::from_waker(&task)).is_pending());
                    note();
                }
                for _ in 0..2 {
                    waker.borrow().wake_by_ref();
                    note();
                }
            }
        }
        is_over.set(true);
        assert!(ended.as_mut().poll(&mut Context::from_waker(&task)).is_ready());
        note();
        drop((ended, dropped));
        waker.borrow().wake_by_ref();
        note();
        seen
    }

    #[test]
    fn its_task_gets_the_turns_that_a_set_of_one_future_gives() {
        let set = turns(|sleep| {
            Box::pin(async move {
                FuturesUnordered::from_iter([sleep]).next().await;
            })
        });
        assert_eq!(turns(|sleep| Box::pin(once_woken(sleep))), set);
        assert_eq!(set.last(), Some(&8), "{set:?}");
    }
}
