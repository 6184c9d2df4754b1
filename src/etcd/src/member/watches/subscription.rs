//! Connects the hub to the tasks of a member.

use std::sync::Arc;

use tokio::sync::Notify;

use super::events::Queued;
use super::replay::{Step, StreamId};
use crate::error::Result;
use crate::member::Member;
use crate::proto::pb;

/// A stream of watches, which end when it is dropped.
pub struct Subscription {
    member: Arc<Member>,
    pub id: StreamId,
    wake: Arc<Notify>,
}

impl Subscription {
    pub fn new(member: Arc<Member>) -> Self {
        let (id, wake) = member.local.watches.lock().open();
        Self { member, id, wake }
    }

    pub async fn create(&self, request: pb::WatchCreateRequest) -> Result<()> {
        let local = self.member.local.clone();
        let id = self.id;
        self.member.inspect(move |view| local.watches.lock().create(view, id, request.clone())).await
    }

    /// Takes the responses that are ready.
    pub fn take(&self) -> Vec<Queued> {
        self.member.local.watches.lock().take(self.id)
    }

    /// Waits until there may be responses. Cancel safe.
    pub async fn ready(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.member.local.watches.lock().close(self.id);
    }
}

impl Member {
    /// Brings the watches that are behind in sync. It never returns.
    pub(in crate::member) async fn replay(self: Arc<Self>) {
        let has_backlog = self.local.watches.lock().has_backlog.clone();
        for number in 1..u64::MAX {
            let backlog = self.local.watches.lock().backlog();
            if backlog.watches.is_empty() {
                has_backlog.notified().await;
                continue;
            }
            let start = backlog.start_of(number);
            let step = Step::new(backlog, start);
            let local = self.local.clone();
            // A short last step runs in the event loop, where no write can slip in between the scan and the delivery.
            let stepped = self.read(move |view| {
                let scanned = step.scan(view)?;
                local.watches.lock().deliver(&step.backlog, &scanned);
                Ok(())
            });
            if stepped.await.is_err() {
                tokio::time::sleep(self.config.heartbeat).await;
            }
        }
    }
}
