//! Persists the Raft log with group commit, and holds messages until the writes that they depend on are durable.

use std::collections::VecDeque;
use std::time::Duration;

use super::context::Context;
use super::in_flight::InFlight;
use crate::observe::Measured;
use crate::replica::stores::log_store::LogStore;
use eraft_base::types::NodeId;
use eraft_env::buggify::Point;
use eraft_env::claims::Claim;
use eraft_env::timers::Moment;
use eraft_raft::{Message, Persist, WriteId};
use eraft_storage::StorageError;

/// One fsynced batch of the core's writes.
pub(super) struct LogWrite {
    /// The last write in the batch.
    id: WriteId,
}

/// Writes one batch at a time. Writes that arrive in the meantime form the next batch.
pub(super) struct LogWriter {
    store: LogStore,
    queued: Vec<Persist>,
    in_flight: InFlight<LogWrite>,
    /// When the latest batch was started.
    started: Moment,
    /// When the last batch became durable, and how long it took.
    last_write: Option<(Moment, Duration)>,
    /// The last durable write.
    durable: WriteId,
    /// The messages that wait for a write, in the order in which the core issued them.
    held: VecDeque<(WriteId, NodeId, Message)>,
}

impl LogWriter {
    pub fn new(store: LogStore) -> Self {
        Self {
            store,
            queued: Vec::new(),
            in_flight: InFlight::default(),
            started: Moment::default(),
            last_write: None,
            durable: WriteId(0),
            held: VecDeque::new(),
        }
    }

    pub fn enqueue(&mut self, persist: Persist) {
        self.queued.push(persist);
    }

    /// Whether a batch is in flight.
    pub fn is_writing(&self) -> bool {
        !self.in_flight.is_idle()
    }

    /// When the batch in flight was started.
    pub fn writing_since(&self) -> Option<Moment> {
        self.is_writing().then_some(self.started)
    }

    /// When the last batch became durable, and how long it took.
    pub fn last_write(&self) -> Option<(Moment, Duration)> {
        self.last_write
    }

    /// Whether any write is in flight or queued.
    pub fn has_pending_writes(&self) -> bool {
        self.is_writing() || !self.queued.is_empty()
    }

    /// Starts writing the queued writes as one batch, unless a batch is already in flight.
    pub fn submit(&mut self, context: &Context) {
        if self.is_writing() || self.queued.is_empty() {
            return;
        }
        let is_short = self.queued.len() > 1 && context.forces(Point::ShortWrite);
        let count = if is_short { 1 } else { self.queued.len() };
        let id = self.queued[count - 1].id;
        let write = self.store.write(&self.queued[..count]);
        self.queued.drain(..count);
        self.started = context.now();
        let write = context.surroundings.buggify.park_after(write, Point::ParkLogWritten);
        self.in_flight.start(LogWrite { id }, write);
    }

    /// Waits for the batch in flight. Never resolves if there is none. Cancel safe.
    pub async fn completed(&mut self) -> (LogWrite, Result<(), StorageError>) {
        self.in_flight.completed().await
    }

    /// Waits for the batch in flight, if there is one.
    pub async fn finish(&mut self) -> Result<Option<LogWrite>, StorageError> {
        self.in_flight.finish().await
    }

    /// Records that `write` has succeeded, which releases the messages that depend on it. Returns its ID for the core.
    pub fn mark_durable(&mut self, write: LogWrite, context: &Context) -> WriteId {
        assert!(write.id > self.durable, "log writes complete in order");
        self.durable = write.id;
        context.claim(Claim::LogWritten(write.id));
        let now = context.now();
        self.last_write = Some((now, now.since(self.started)));
        context.finish_timing(Measured::LogSync, context.observer.wants_times().then_some(self.started));
        write.id
    }

    /// Holds `message` until the write `after` is durable. Returns the message instead if it can be sent now.
    pub fn hold(&mut self, to: NodeId, message: Message, after: Option<WriteId>) -> Option<Message> {
        let Some(after) = after.filter(|id| *id > self.durable) else { return Some(message) };
        self.held.push_back((after, to, message));
        None
    }

    /// Removes the oldest held message if its write is durable.
    pub fn pop_released(&mut self) -> Option<(NodeId, Message)> {
        self.held.front().filter(|(after, ..)| *after <= self.durable)?;
        self.held.pop_front().map(|(_, to, message)| (to, message))
    }

    /// Prepares for a new core, which numbers its writes from the start. No write may be pending.
    pub fn reset_write_ids(&mut self) {
        assert!(!self.has_pending_writes(), "a write of the previous core is pending");
        self.durable = WriteId(0);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::super::testing::context;
    use super::*;
    use eraft_base::types::Term;
    use eraft_raft::{Body, HardState, Membership};

    async fn log_writer(context: &Context) -> LogWriter {
        let store = context.volume.open("log").await.expect("the store opens");
        let (store, ..) = LogStore::open(store, &Membership::of([context.id])).expect("the log is empty");
        LogWriter::new(store)
    }

    fn persist(id: u64) -> Persist {
        Persist {
            id: WriteId(id),
            hard: HardState::default(),
            base: None,
            truncate: None,
            append: Vec::new(),
        }
    }

    /// Offers a message to node `to` that depends on the write `after`, and returns whether it is held.
    fn is_held(writer: &mut LogWriter, to: u64, after: Option<u64>) -> bool {
        let message = Message { term: Term(1), body: Body::VoteReply { granted: true } };
        writer.hold(NodeId(to), message, after.map(WriteId)).is_none()
    }

    fn released(writer: &mut LogWriter) -> Vec<u64> {
        std::iter::from_fn(|| writer.pop_released()).map(|(to, _)| to.0).collect()
    }

    async fn complete(writer: &mut LogWriter, context: &Context) -> WriteId {
        let write = writer.finish().await.expect("the write succeeds").expect("a write is in flight");
        writer.mark_durable(write, context)
    }

    #[tokio::test]
    async fn log_writer_releases_messages_in_order_once_their_write_is_durable() {
        let context = context();
        let mut writer = log_writer(&context).await;
        writer.enqueue(persist(1));
        writer.submit(&context);
        writer.enqueue(persist(2));
        for (to, after) in [(3, 1), (2, 1), (4, 2)] {
            assert!(is_held(&mut writer, to, Some(after)));
        }
        assert!(!is_held(&mut writer, 5, None), "a heartbeat does not wait for the disk");
        assert!(released(&mut writer).is_empty());

        complete(&mut writer, &context).await;
        assert_eq!(released(&mut writer), [3, 2]);
        assert!(!is_held(&mut writer, 5, Some(1)), "write 1 is already durable");
        writer.submit(&context);
        complete(&mut writer, &context).await;
        assert_eq!(released(&mut writer), [4]);

        writer.reset_write_ids();
        assert!(is_held(&mut writer, 5, Some(1)), "write 1 of a new core is not durable");
    }

    #[tokio::test]
    async fn log_writer_batches_the_writes_that_arrive_during_an_fsync() {
        let context = context();
        let mut writer = log_writer(&context).await;
        for id in 1..=3 {
            writer.enqueue(persist(id));
            writer.submit(&context);
        }
        assert_eq!(complete(&mut writer, &context).await, WriteId(1));
        writer.submit(&context);
        assert_eq!(complete(&mut writer, &context).await, WriteId(3));
        assert!(!writer.has_pending_writes());
    }
}
