//! The timer of an HTTP connection, which lets the connection read its waiting requests after a pause of this process.
//!
//! All timeouts are due when a long pause ends. Closing a connection with an unread request resets it, and a proxy then repeats that
//! request at another server, however old it is. The proxy passes a refusal on instead.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};

use super::limit::ConnectionState;
use eraft_env::timers::Clock;

/// The time that a timeout is extended by, once, on a connection that predates a pause.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct ConnectionTimer {
    pub connection: Arc<ConnectionState>,
    pub clock: Clock,
}

struct Timeout {
    sleep: Pin<Box<tokio::time::Sleep>>,
    /// `None` once the timeout has been extended.
    timer: Option<ConnectionTimer>,
}

impl Timer for ConnectionTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let sleep = Box::pin(tokio::time::sleep_until(deadline.into()));
        Box::pin(Timeout { sleep, timer: Some(self.clone()) })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

impl Sleep for Timeout {}

impl Future for Timeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.sleep.as_mut().poll(context));
        if self.timer.take().is_some_and(|timer| timer.connection.predates_pause(&timer.clock)) {
            self.sleep.as_mut().reset(tokio::time::Instant::now() + GRACE);
        }
        self.sleep.as_mut().poll(context)
    }
}
