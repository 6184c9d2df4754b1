//! The timer of an HTTP connection, which lets the connection read its waiting requests after a pause of this process.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::future::maybe_done;
use hyper::rt::{Sleep, Timer};

use eraft_env::timers::Clock;

#[derive(Clone)]
pub(super) struct ConnectionTimer(pub Clock);

/// Completes after `duration`. All timeouts are due when a long pause ends, so it then waits until the server has caught up.
pub(super) fn timeout(clock: &Clock, duration: Duration) -> impl Future<Output = ()> + Send + Sync + use<> {
    let (sleep, clock) = (clock.sleep(duration), clock.clone());
    async move {
        sleep.await;
        clock.catch_up().await;
    }
}

struct Timeout<F>(Pin<Box<F>>);

impl Timer for ConnectionTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        // hyper may poll a timeout again after it has completed.
        Box::pin(Timeout(Box::pin(maybe_done(timeout(&self.0, duration)))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}

impl<F: Future<Output = ()> + Send + Sync> Sleep for Timeout<F> {}

impl<F: Future<Output = ()>> Future for Timeout<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}
