//! Detects that the process has not run for a long time, because it was stopped or its machine was suspended.
//!
//! A write that has waited through such a pause may be a copy of one that has been executed elsewhere, and whose idempotency record
//! has expired since. So a write carries the [`Pauses`] from before it arrived, and is only sent while that count is current.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::{Clock, Moment};

/// The shortest pause that counts. Idempotency records are kept long enough for the shorter ones.
pub const PAUSE_MIN: Duration = Duration::from_secs(20);

/// The time after a pause that a server needs to read and refuse the requests that have waited in its sockets.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The interval at which a watched process reads its clock.
const INTERVAL: Duration = Duration::from_secs(2);

/// The number of pauses that a clock has detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pauses(u64);

#[derive(Debug, Default)]
pub(super) struct Detector(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Without a watcher, a long time between two readings only means that nobody has looked.
    watchers: usize,
    last_reading: Moment,
    pauses: Pauses,
    /// The end of the latest pause.
    resumed: Option<Moment>,
}

struct Watcher(Clock);

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.detect_pause().watchers -= 1;
    }
}

impl Clock {
    /// The number of pauses so far, including one that has only just ended. Only those during [`Self::watching_pauses`] count.
    pub fn pauses(&self) -> Pauses {
        self.detect_pause().pauses
    }

    /// Runs `future` and counts the pauses meanwhile. The future is also polled every few seconds.
    pub async fn watching_pauses<T>(&self, future: impl Future<Output = T>) -> T {
        self.detect_pause().watchers += 1;
        let _watcher = Watcher(self.clone());
        let mut future = pin!(future);
        let mut timer = pin!(self.sleep(INTERVAL));
        poll_fn(|context| {
            while timer.as_mut().poll(context).is_ready() {
                self.pauses();
                timer.set(self.sleep(INTERVAL));
            }
            future.as_mut().poll(context)
        })
        .await
    }

    /// Waits for a few seconds if a pause has only just ended. A server must do so before it closes connections: closing one with an
    /// unread request resets it, and a proxy then repeats that request at another server, however old it is.
    pub async fn catch_up(&self) {
        let resumed = self.detect_pause().resumed;
        if let Some(left) = resumed.and_then(|at| CATCH_UP.checked_sub(self.now_with_suspensions().since(at)))
        {
            self.sleep(left).await;
        }
    }

    fn detect_pause(&self) -> MutexGuard<'_, State> {
        let mut state = self.detector.0.lock();
        let now = self.now_with_suspensions();
        if state.watchers > 0 && now.since(state.last_reading) >= PAUSE_MIN {
            state.pauses.0 += 1;
            state.resumed = Some(now);
        }
        state.last_reading = now;
        state
    }
}
