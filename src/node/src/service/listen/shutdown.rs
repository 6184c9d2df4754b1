//! Tells connections and long-running requests that the server is shutting down.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The source of [`Signal`]s. Each signal has its own channel, because a connection polls its signal on every wake-up
/// and a shared channel would take a lock each time.
#[derive(Default)]
pub(super) struct Shutdown(Mutex<Subscribers>);

#[derive(Default)]
struct Subscribers {
    has_begun: bool,
    last: u64,
    senders: BTreeMap<u64, oneshot::Sender<()>>,
}

/// Completes once the shutdown has begun. It may be polled again after that.
pub(super) struct Signal {
    shutdown: Arc<Shutdown>,
    number: u64,
    receiver: Option<oneshot::Receiver<()>>,
}

/// Begins the shutdown when it is dropped, so that aborting the server's task also closes its connections.
pub(super) struct Trigger(pub Arc<Shutdown>);

impl Shutdown {
    fn subscribers(&self) -> MutexGuard<'_, Subscribers> {
        self.0.lock()
    }

    pub fn signal(self: &Arc<Self>) -> Signal {
        let (mut subscribers, (sender, receiver)) = (self.subscribers(), oneshot::channel());
        subscribers.last += 1;
        let number = subscribers.last;
        if !subscribers.has_begun {
            subscribers.senders.insert(number, sender);
        }
        Signal { shutdown: self.clone(), number, receiver: Some(receiver) }
    }
}

impl Drop for Trigger {
    fn drop(&mut self) {
        let mut subscribers = self.0.subscribers();
        subscribers.has_begun = true;
        subscribers.senders.clear();
    }
}

impl Signal {
    /// Returns the output of `future`, or `None` if the shutdown begins first.
    pub async fn or<T>(&mut self, mut future: impl Future<Output = T> + Unpin) -> Option<T> {
        std::future::poll_fn(|context| match Pin::new(&mut *self).poll(context) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => Pin::new(&mut future).poll(context).map(Some),
        })
        .await
    }
}

impl Future for Signal {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(receiver) = &mut self.receiver {
            let _ = ready!(Pin::new(receiver).poll(context));
            self.receiver = None;
        }
        Poll::Ready(())
    }
}

impl Drop for Signal {
    fn drop(&mut self) {
        self.shutdown.subscribers().senders.remove(&self.number);
    }
}
