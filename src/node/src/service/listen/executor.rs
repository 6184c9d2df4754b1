//! Runs the short calls of an HTTP/2 connection inside the connection's own task.
//!
//! hyper normally spawns a task for each request. Each of those tasks locks the connection's state and wakes the connection,
//! which then writes the responses a few at a time. Polling the calls together with the connection avoids the hand-overs
//! between threads, and sends all responses that are ready in one write. Slow calls and most streams still get their own tasks.

use std::sync::Arc;
use std::task::Poll;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};

use eraft_env::BoxFuture;

/// The executor of one connection. Short calls make progress only inside [`Executor::drive`].
#[derive(Clone, Default)]
pub(super) struct Executor(Arc<Mutex<Started>>);

#[derive(Default)]
struct Started {
    next_is_short: bool,
    short_calls: Vec<BoxFuture<()>>,
}

impl Executor {
    fn lock(&self) -> MutexGuard<'_, Started> {
        self.0.lock()
    }

    /// Classifies the request whose future is executed next. hyper executes that future directly after calling the service.
    pub fn classify_next(&self, is_short: bool) {
        self.lock().next_is_short = is_short;
    }

    /// Runs `connection` and its short calls. Calls that are unfinished when the connection ends are dropped.
    pub async fn drive(&self, connection: impl Future<Output = ()>) {
        let mut connection = std::pin::pin!(connection);
        let mut calls = FuturesUnordered::new();
        // The calls are exempt from tokio's cooperative budget, which would otherwise run out before the connection is polled.
        // Their number is bounded, and the connection, which adds to them, is not exempt.
        let poll_all = |calls: &mut FuturesUnordered<BoxFuture<()>>, context: &mut std::task::Context<'_>| {
            let all = std::future::poll_fn(|context| {
                while let Poll::Ready(Some(())) = calls.poll_next_unpin(context) {}
                Poll::Ready(())
            });
            let _ = std::pin::pin!(tokio::task::unconstrained(all)).poll(context);
        };
        std::future::poll_fn(|context| {
            poll_all(&mut calls, context);
            let polled = connection.as_mut().poll(context);
            let started = std::mem::take(&mut self.lock().short_calls);
            if !started.is_empty() {
                calls.extend(started);
                poll_all(&mut calls, context);
            }
            polled
        })
        .await;
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        let mut started = self.lock();
        if std::mem::take(&mut started.next_is_short) {
            started.short_calls.push(Box::pin(future));
        } else {
            drop(started);
            tokio::spawn(future);
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn executor_runs_only_short_calls_in_the_connections_task() {
        let executor = Executor::default();
        let inner = executor.clone();
        let connection = async move {
            for is_short in [true, false, true] {
                let (sender, task) = oneshot::channel();
                inner.classify_next(is_short);
                inner.execute(async move {
                    tokio::task::yield_now().await;
                    sender.send(tokio::task::id()).expect("the connection waits");
                });
                assert_eq!(task.await == Ok(tokio::task::id()), is_short);
            }
        };
        tokio::spawn(async move { executor.drive(connection).await }).await.expect("no assertion fails");
    }
}
