//! The driver's inbox, and the IDs of its requests.

use std::future::Future;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::replica::event::Event;
use eraft_env::spawn;
use eraft_raft::RequestId;

/// The driver's event queue.
pub(super) struct Inbox {
    receiver: mpsc::Receiver<Event>,
    /// Weak, so that background tasks do not keep the replica running.
    sender: mpsc::WeakSender<Event>,
}

impl Inbox {
    pub fn new(receiver: mpsc::Receiver<Event>, sender: mpsc::WeakSender<Event>) -> Self {
        Self { receiver, sender }
    }

    /// Waits for the next event. Returns `None` once every handle of the replica is dropped. Cancel safe.
    pub async fn recv(&mut self) -> Option<Event> {
        self.receiver.recv().await
    }

    pub fn try_recv(&mut self) -> Option<Event> {
        self.receiver.try_recv().ok()
    }

    /// Runs `task` in the background, and delivers its result to this inbox unless the replica has stopped.
    pub fn spawn(&self, task: impl Future<Output = Event> + Send + 'static) -> JoinHandle<()> {
        let sender = self.sender.clone();
        spawn(async move {
            let event = task.await;
            if let Some(sender) = sender.upgrade() {
                let _ = sender.send(event).await;
            }
        })
    }

    pub fn into_receiver(self) -> mpsc::Receiver<Event> {
        self.receiver
    }
}

/// Allocates the IDs by which the core refers to requests. All kinds of requests share one ascending sequence.
#[derive(Default)]
pub(super) struct RequestIds(u64);

impl RequestIds {
    pub fn allocate(&mut self) -> RequestId {
        self.0 += 1;
        RequestId(self.0)
    }

    /// The number of IDs allocated so far.
    pub fn issued(&self) -> u64 {
        self.0
    }
}
