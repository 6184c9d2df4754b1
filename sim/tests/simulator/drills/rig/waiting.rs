//! Waiting, and operations that run while a drill continues.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use madsim::time::{Instant, sleep};
use parking_lot::Mutex;

use crate::drills::{Checked, ms};

/// Waits until the node and its peers have done everything that needs no timer.
pub async fn settle() {
    sleep(ms(1)).await;
}

/// Polls `condition` every millisecond, and fails if it is still false after `within`.
pub async fn until(what: &str, within: Duration, condition: impl Fn() -> bool) -> Checked {
    let polling = Polling::every(ms(1), within);
    while !condition() {
        ensure!(polling.next().await, "{what}: did not happen within {within:?}");
    }
    Ok(())
}

/// The pauses of a loop that polls for a limited time.
pub struct Polling {
    pause: Duration,
    deadline: Instant,
}

impl Polling {
    pub fn every(pause: Duration, within: Duration) -> Self {
        Self { pause, deadline: Instant::now() + within }
    }

    /// Pauses, or returns false if the time is up.
    pub async fn next(&self) -> bool {
        let has_time = Instant::now() < self.deadline;
        if has_time {
            sleep(self.pause).await;
        }
        has_time
    }
}

/// The result of an operation, once it has one.
pub struct Pending<T>(Arc<Mutex<Option<T>>>);

impl<T: Clone + Send + 'static> Pending<T> {
    /// Starts `operation`. It is polled once immediately, so requests reach the node's inbox in the order of the calls.
    pub fn start(operation: impl Future<Output = T> + Send + 'static) -> Self {
        let mut operation = operation.boxed();
        let result = Arc::new(Mutex::new((&mut operation).now_or_never()));
        if result.lock().is_none() {
            let result = result.clone();
            eraft_env::spawn(async move {
                let value = operation.await;
                *result.lock() = Some(value);
            });
        }
        Self(result)
    }

    pub fn get(&self) -> Option<T> {
        self.0.lock().clone()
    }

    /// Returns the result if the operation completes without waiting for a timer.
    pub async fn settled(&self) -> Option<T> {
        settle().await;
        self.get()
    }
}
