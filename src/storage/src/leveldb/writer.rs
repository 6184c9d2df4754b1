//! A store's writer thread, which implements group commit.
//!
//! Batches queue up during an fsync, and the next group takes as many as fit into [`GROUP_BYTES_MAX`]. A
//! group is one LevelDB write and one log record, so it is atomic. Batches are applied and
//! completed in queue order, and never completed before they are durable.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::committer::SharedCommitter;
use super::error::from_io;
use super::values::{Collector, Compression, Payload, Values};
use crate::StorageError;
use eraft_machine::view::Batch;

/// The maximum size of a commit group's keys and values, in bytes. A larger batch is written alone.
pub const GROUP_BYTES_MAX: usize = 1 << 20;

/// The maximum number of queued batches; a further write blocks the calling thread. Callers keep fewer
/// batches in flight, so this is a memory bound rather than flow control.
pub const QUEUE_BATCHES_MAX: usize = 4096;

/// The maximum size of the queued keys and values, in bytes. A larger batch is accepted if the queue is
/// empty.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;

struct Job {
    batch: Batch,
    bytes: usize,
    done: oneshot::Sender<Result<(), StorageError>>,
}

#[derive(Default)]
struct Waiting {
    jobs: VecDeque<Job>,
    bytes: usize,
    /// Set when no more jobs are taken, because the store is dropped or its thread has ended.
    closed: bool,
}

/// The queue between the callers and the thread.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    /// Notified when there are jobs or the queue is closed.
    filled: Condvar,
    /// Notified when there is room or the queue is closed.
    drained: Condvar,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // A panic leaves nothing half done under this lock, so the value can still be used.
        self.waiting.lock()
    }

    /// Adds a job; gives it back if the queue is closed.
    fn push(&self, job: Job) -> Result<(), Job> {
        let is_full = |waiting: &mut Waiting| {
            let bytes = waiting.bytes + job.bytes;
            let full = waiting.jobs.len() >= QUEUE_BATCHES_MAX || bytes > QUEUE_BYTES_MAX;
            !waiting.closed && !waiting.jobs.is_empty() && full
        };
        let mut waiting = self.lock();
        self.drained.wait_while(&mut waiting, is_full);
        if waiting.closed {
            return Err(job);
        }
        waiting.bytes += job.bytes;
        waiting.jobs.push_back(job);
        self.filled.notify_one();
        Ok(())
    }

    /// Takes the next group in order, and waits for one if needed. Returns `None` if the queue is closed and empty.
    fn next_group(&self) -> Option<Vec<Job>> {
        let is_idle = |waiting: &mut Waiting| waiting.jobs.is_empty() && !waiting.closed;
        let mut waiting = self.lock();
        self.filled.wait_while(&mut waiting, is_idle);
        let (mut group, mut bytes) = (Vec::new(), 0);
        while let Some(next) = waiting.jobs.front()
            && (group.is_empty() || bytes + next.bytes <= GROUP_BYTES_MAX)
        {
            bytes += next.bytes;
            group.extend(waiting.jobs.pop_front());
        }
        waiting.bytes -= bytes;
        self.drained.notify_all();
        (!group.is_empty()).then_some(group)
    }

    fn close(&self) {
        self.lock().closed = true;
        self.filled.notify_all();
        self.drained.notify_all();
    }
}

/// The writing side of a store. Dropping it writes what is queued and ends the thread.
pub(super) struct Writer {
    queue: Arc<Queue>,
    thread: Option<JoinHandle<()>>,
    pub(super) collector: Arc<Collector>,
}

impl Writer {
    /// Starts the thread for an open store.
    pub(super) fn start(values: &Arc<Values>, compression: Compression) -> Result<Self, StorageError> {
        let (committer, directory) = (SharedCommitter::open(values)?, &values.directory);
        let collector = Arc::new(Collector::start(values, committer.clone())?);
        let queue = Arc::new(Queue::default());
        let worker = Worker { values: values.clone(), committer, collector: collector.clone(), compression };
        let closer = CloseOnExit(queue.clone());
        let run = move || {
            let closer = closer;
            worker.run(&closer.0);
        };
        let thread = thread::Builder::new().name("leveldb-write".to_string()).spawn(run);
        let thread =
            thread.map_err(|error| from_io("starting the thread that writes to", directory, &error))?;
        Ok(Self { queue, thread: Some(thread), collector })
    }

    /// Queues `batch`. The receiver gets its outcome.
    pub(super) fn write(&self, batch: Batch) -> oneshot::Receiver<Result<(), StorageError>> {
        let (done, outcome) = oneshot::channel();
        let job = Job { bytes: batch.bytes(), batch, done };
        if let Err(job) = self.queue.push(job) {
            finish(job, Err(StorageError::Closed("the writer thread has exited".to_string())));
        }
        outcome
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.queue.close();
        let Some(thread) = self.thread.take() else { return };
        // The completion of a write may run its caller's task on this store's own thread and drop the store there. A
        // thread cannot join itself.
        if thread.thread().id() != thread::current().id() && thread.join().is_err() {
            tracing::error!(target: "eraft::storage::leveldb::writer", "a store's writer thread panicked");
        }
    }
}

/// Closes the queue when the thread ends, even by a panic, so that no caller waits for it.
struct CloseOnExit(Arc<Queue>);

impl Drop for CloseOnExit {
    fn drop(&mut self) {
        self.0.close();
        self.0.lock().jobs.clear();
    }
}

/// The state of the thread.
struct Worker {
    values: Arc<Values>,
    committer: SharedCommitter,
    collector: Arc<Collector>,
    compression: Compression,
}

impl Worker {
    fn run(self, queue: &Queue) {
        while let Some(group) = queue.next_group() {
            let outcome = self.write(&group);
            for job in group {
                finish(job, outcome.clone());
            }
        }
    }

    fn write(&self, group: &[Job]) -> Result<(), StorageError> {
        let writes = group.iter().flat_map(|job| &job.batch.writes);
        let writes: Vec<_> = writes
            .map(|(key, value)| {
                (&key[..], value.as_deref().map(|value| Payload::new(value, self.compression)))
            })
            .collect();
        self.committer.lock().commit(&writes)?;
        self.collector.notify(&writes, !self.values.pin().is_empty());
        Ok(())
    }
}

/// Sends the outcome to the caller. The caller may be gone, but the write has happened all the same.
fn finish(job: Job, outcome: Result<(), StorageError>) {
    let _ = job.done.send(outcome);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(bytes: usize) -> Job {
        Job { batch: Batch::new(), bytes, done: oneshot::channel().0 }
    }

    #[test]
    fn groups_are_bounded_and_in_order() {
        let queue = Queue::default();
        let sizes = [10, GROUP_BYTES_MAX - 10, 1, 3 * GROUP_BYTES_MAX, 5, 6];
        for bytes in sizes {
            assert!(queue.push(job(bytes)).is_ok(), "the queue is open");
        }
        queue.close();
        assert!(queue.push(job(1)).is_err(), "a closed queue takes nothing");
        let groups = std::iter::from_fn(|| queue.next_group());
        let groups: Vec<Vec<usize>> =
            groups.map(|group| group.iter().map(|job| job.bytes).collect()).collect();
        assert_eq!(groups, [&sizes[..2], &sizes[2..3], &sizes[3..4], &sizes[4..]]);
        assert_eq!(queue.lock().bytes, 0, "what is taken no longer counts");
    }

    #[test]
    fn a_full_queue_makes_its_caller_wait() {
        let queue = Queue::default();
        assert!(queue.push(job(2 * QUEUE_BYTES_MAX)).is_ok(), "an empty queue takes a batch of any size");
        let pushed = std::sync::atomic::AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                assert!(queue.push(job(1)).is_ok(), "the queue is open");
                pushed.store(true, std::sync::atomic::Ordering::SeqCst);
            });
            thread::sleep(std::time::Duration::from_millis(50));
            assert!(!pushed.load(std::sync::atomic::Ordering::SeqCst), "the queue is full");
            assert_eq!(queue.next_group().map(|group| group.len()), Some(1));
        });
        assert!(pushed.into_inner(), "there is room again");
    }
}
