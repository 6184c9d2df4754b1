//! One node's simulated disk: its durable contents and a queue of pending operations.
//!
//! Operations are served one at a time, in submission order. Each has a random latency, which is longer on a
//! slow disk. A stalled disk serves nothing, while the node's tasks keep running. The queue is processed
//! lazily: every access first calls [`Device::advance`] to catch up with the simulated time, so an operation
//! completes on schedule whether or not a task is waiting for it.
//!
//! Invariants: the durable contents change only when an operation completes, fails or survives a crash.
//! Random choices are keyed by operation number, so a fault never changes those of other operations.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_env::random::Draws;
use eraft_machine::view::Batch;
use eraft_sim_oracles::observer::logs;
use eraft_sim_plan::scenario::places;
use eraft_sim_plan::scene::Stage;
use eraft_sim_pure::timeline::REMARK;
use eraft_storage::StorageError;
use madsim::time::TimeHandle;
use parking_lot::{Mutex, MutexGuard};

use super::DiskConfig;
use super::capacity::Capacity;
use super::fault::{DiskCounters, Failure, Wrong, Wrongs};

/// How much of a batch the account of a run shows.
const KEYS_SHOWN: usize = 3;
const KEY_BYTES_SHOWN: usize = 12;
/// How many of the operations before a crash it lists.
const RECENT_MAX: usize = 2;

/// The keys of a store; shared with its snapshots until the next write.
pub(super) type Content = BTreeMap<Bytes, Bytes>;

/// Rotten keys of a store, each with the number of the bit that is flipped in its value.
pub(super) type Rot = BTreeMap<Bytes, u64>;

/// What an operation does when it completes.
#[derive(Debug)]
pub(super) enum Work {
    Write { store: String, batch: Batch },
    Replace { file: String, content: Vec<u8> },
    Open { store: String },
    Remove { store: String },
}

impl Work {
    /// The name of the store or file, by which its faults are found.
    pub(super) fn target(&self) -> &str {
        match self {
            Self::Write { store, .. } | Self::Open { store } | Self::Remove { store } => store,
            Self::Replace { file, .. } => file,
        }
    }

    /// The bytes that the operation moves.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Write { batch, .. } => batch.bytes() as u64,
            Self::Replace { content, .. } => content.len() as u64,
            Self::Open { .. } | Self::Remove { .. } => 0,
        }
    }

    /// The operation in words, for the account of a run.
    fn summary(&self) -> String {
        match self {
            Self::Write { store, batch } => {
                let keys =
                    batch.writes.iter().take(KEYS_SHOWN).map(|(key, _)| {
                        format!("\"{}\"", key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii())
                    });
                let count = batch.writes.len();
                let keys = keys.collect::<Vec<_>>().join(", ");
                format!("a batch of {count} records for the store `{store}`, starting with {keys}")
            }
            Self::Replace { file, .. } => format!("the replacement of the file `{file}`"),
            Self::Open { store } => format!("the opening of the store `{store}`"),
            Self::Remove { store } => format!("the removal of the store `{store}`"),
        }
    }

    /// The operation in words, for error messages.
    fn action(&self, node: NodeId) -> String {
        match self {
            Self::Write { store, .. } => format!("writing to the store `{store}` of {node}'s disk"),
            Self::Replace { file, .. } => format!("replacing the file `{file}` on {node}'s disk"),
            Self::Open { store } => format!("opening the store `{store}` of {node}'s disk"),
            Self::Remove { store } => format!("removing the store `{store}` of {node}'s disk"),
        }
    }
}

/// Where a waiting task finds the outcome of its operation.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) outcome: Option<Result<(), StorageError>>,
    pub(super) waker: Option<Waker>,
}

pub(super) struct Operation {
    pub(super) number: u64,
    pub(super) work: Work,
    service: Duration,
    pub(super) slot: Arc<Mutex<Slot>>,
}

/// A store as it is on the device.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) content: Arc<Content>,
    pub(super) bytes: u64,
    pub(super) open: bool,
    /// Why the store's handle refuses further writes.
    pub(super) poison: Option<String>,
    /// A write that failed, but that the next open finds in the store.
    limbo: Option<Batch>,
    /// The offset of a damage that the next open reports.
    pub(super) damage: Option<u64>,
    /// The keys affected by bit rot, each with its flipped bit. Overwriting a key repairs it.
    pub(super) rot: Arc<Rot>,
    /// The keys of the last batch. They do not rot: in a log, damage in the last record looks like a torn write.
    pub(super) newest: Vec<Vec<u8>>,
}

impl Stored {
    /// Returns the store as another process would find it on the device.
    pub(super) fn closed_copy(&self) -> Self {
        let (content, rot, newest) = (self.content.clone(), self.rot.clone(), self.newest.clone());
        Self { content, bytes: self.bytes, damage: self.damage, rot, newest, ..Self::default() }
    }

    pub(super) fn apply(&mut self, batch: Batch) {
        let content = Arc::make_mut(&mut self.content);
        if !self.rot.is_empty() {
            let rot = Arc::make_mut(&mut self.rot);
            for (key, _) in &batch.writes {
                rot.remove(key.as_slice());
            }
        }
        self.newest = batch.writes.iter().map(|(key, _)| key.clone()).collect();
        for (key, value) in batch.writes {
            let key_bytes = key.len() as u64;
            let (added, replaced) = match value {
                Some(value) => {
                    (key_bytes + value.len() as u64, content.insert(Bytes::from(key), Bytes::from(value)))
                }
                None => (0, content.remove(key.as_slice())),
            };
            self.bytes += added;
            self.bytes -= replaced.map_or(0, |old| key_bytes + old.len() as u64);
        }
    }
}

/// What a node's data directory holds.
pub(super) struct Directory {
    pub(super) stores: BTreeMap<String, Stored>,
    pub(super) files: BTreeMap<String, Vec<u8>>,
}

/// A node's device. Shared by its volumes, stores and the scenario.
pub(super) struct Device {
    pub(super) node: NodeId,
    pub(super) time: TimeHandle,
    pub(super) draws: Draws,
    pub(super) config: DiskConfig,
    /// Receives the failed operations, if the run has a timeline.
    stage: Option<Stage>,
    state: Mutex<State>,
}

/// The inside of a device, under its lock.
#[derive(Default)]
pub(super) struct State {
    /// The number of deaths so far; handles of an earlier incarnation are refused.
    pub(super) incarnation: u64,
    /// The scenario has announced how the node dies, and has ended the incarnation; the reset that follows is not a
    /// second death.
    pub(super) announced: bool,
    /// The madsim node whose reset ends the incarnation.
    pub(super) owner: Option<madsim::task::NodeId>,
    pub(super) stores: BTreeMap<String, Stored>,
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// The node's own directory, while the node runs on another one.
    pub(super) unmounted: Option<Directory>,
    pub(super) wrongs: Wrongs,
    pub(super) capacity: Capacity,
    pub(super) counters: DiskCounters,
    pub(super) queue: VecDeque<Operation>,
    operations: u64,
    /// The last operations that have completed, if the run has a timeline.
    recent: VecDeque<String>,
    /// The service time of the completed operations, without faults.
    pub(super) busy: Duration,
    reads: u64,
    /// When the operation at the head of the queue completes.
    pub(super) head_due: Duration,
    pub(super) stalled_until: Duration,
    /// A read before this time misses the cache, and blocks the node's event loop until then.
    pub(super) cold_until: Duration,
    pub(super) blocked_until: Duration,
    pub(super) slowness: Option<u32>,
    /// The time that is added to every operation. Healing does not remove it.
    pub(super) added: Duration,
    /// The slowness at which the head of the queue is served. It may have begun before the device became slow.
    pub(super) head_factor: u32,
}

impl Device {
    pub(super) fn new(
        node: NodeId,
        seed: u64,
        config: DiskConfig,
        time: TimeHandle,
        stage: Option<Stage>,
    ) -> Self {
        let draws = crate::reseed::draws(seed, "disk");
        Self { node, time, draws, config, stage, state: Mutex::default() }
    }

    /// The device, brought up to the present.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.advance(&mut state);
        state
    }

    pub(super) fn writes_so_far(&self) -> u64 {
        self.state.lock().counters.writes
    }

    /// The time for which a read still blocks the node. This completes no operation, so asking changes no run.
    pub(super) fn blocked_for(&self) -> Duration {
        self.state.lock().blocked_until.saturating_sub(self.time.elapsed())
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.state.lock().capacity.bytes.is_some()
    }

    /// Puts `work` at the end of the queue.
    pub(super) fn submit(&self, state: &mut State, work: Work) -> (u64, Arc<Mutex<Slot>>) {
        state.operations += 1;
        let number = state.operations;
        let spread = if matches!(work, Work::Open { .. }) { self.config.open } else { self.config.write };
        let access = spread.sample(&mut self.draws.draw("latency", self.node.0, number));
        let nanos = work.bytes().saturating_mul(1_000_000_000) / self.config.bytes_per_second.max(1);
        let service = access + Duration::from_nanos(nanos);
        let slot = Arc::<Mutex<Slot>>::default();
        state.queue.push_back(Operation { number, work, service, slot: slot.clone() });
        if state.queue.len() == 1 {
            state.start_head(self.time.elapsed());
        }
        (number, slot)
    }

    /// When operation `number` completes if no further fault comes; `None` if it is not in the queue.
    pub(super) fn expected(&self, state: &State, number: u64) -> Option<Duration> {
        let head = state.queue.front()?;
        let place = number.checked_sub(head.number)? as usize;
        let behind = state.queue.iter().skip(1).take(place).map(|operation| operation.service);
        (place < state.queue.len()).then(|| state.head_due + behind.sum::<Duration>())
    }

    /// Completes everything that is due.
    fn advance(&self, state: &mut State) {
        let now = self.time.elapsed();
        while state.head_due <= now {
            let Some(operation) = state.queue.pop_front() else { return };
            let done_at = state.head_due;
            state.busy += operation.service;
            let outcome = self.complete(state, operation.number, operation.work);
            set_outcome(&operation.slot, outcome);
            state.start_head(done_at);
        }
    }

    fn complete(&self, state: &mut State, number: u64, work: Work) -> Result<(), StorageError> {
        if let Work::Write { store, .. } = &work
            && let Some(reason) = state.stores.get(store).and_then(|stored| stored.poison.clone())
        {
            return Err(StorageError::Closed(reason));
        }
        if let Err(error) = self.judge(state, number, &work) {
            state.poison(&work, &error);
            self.show(&error);
            return Err(error);
        }
        if self.stage.is_some() {
            state.recent.truncate(RECENT_MAX - 1);
            state.recent.push_front(work.summary());
        }
        match work {
            Work::Write { store, batch } => {
                state.counters.writes += 1;
                state.stores.entry(store).or_default().apply(batch);
            }
            Work::Replace { file, content } => {
                state.files.insert(file, content);
            }
            Work::Open { ref store } => self.complete_open(state, store, &work)?,
            Work::Remove { ref store } => {
                if state.stores.get(store).is_some_and(|stored| stored.open) {
                    let reason = "it is open: drop its handle first".into();
                    return Err(StorageError::Io { action: work.action(self.node), reason });
                }
                state.stores.remove(store);
            }
        }
        Ok(())
    }

    /// Puts a failed operation on the timeline. A node that ignores the error would otherwise leave no sign of it.
    fn show(&self, error: &StorageError) {
        if let Some(stage) = &self.stage {
            let at = u64::try_from(self.time.elapsed().as_micros()).unwrap_or(u64::MAX);
            let text = places::renamed(&format!("has a disk error: {error}"));
            stage.lock().happened(at, &places::name(self.node), "disk error", &text, 0, (0, 0));
        }
    }

    /// Logs the last operations that completed before a crash, if others were still in flight.
    pub(super) fn log_recent(&self, state: &mut State) {
        for summary in std::mem::take(&mut state.recent).iter().rev().filter(|_| !state.queue.is_empty()) {
            logs::note(
                &places::name(self.node),
                REMARK,
                &format!("had made durable before it stopped: {summary}"),
            );
        }
    }

    /// Logs the `fate` of an operation that was in flight during a crash.
    pub(super) fn log_fate(&self, work: &Work, fate: &str) {
        if self.stage.is_some() {
            logs::note(&places::name(self.node), REMARK, &format!("{fate}: {}", work.summary()));
        }
    }

    fn complete_open(&self, state: &mut State, store: &str, work: &Work) -> Result<(), StorageError> {
        let stored = state.stores.entry(store.to_owned()).or_default();
        if stored.open {
            let reason = "it is already open".into();
            return Err(StorageError::Io { action: work.action(self.node), reason });
        }
        if let Some(offset) = stored.damage {
            state.counters.damaged += 1;
            let path = format!("{}/{store}", self.node);
            return Err(StorageError::Corrupt { path, offset, reason: "checksum mismatch".into() });
        }
        stored.poison = None;
        if let Some(batch) = stored.limbo.take() {
            stored.apply(batch);
        }
        Ok(())
    }

    /// Fails the operation if it exceeds the capacity, or if its target or the whole device has a fault that applies.
    fn judge(&self, state: &mut State, number: u64, work: &Work) -> Result<(), StorageError> {
        if state.overflows(work) {
            return Err(StorageError::Full { action: work.action(self.node) });
        }
        if state.wrongs.is_empty() {
            return Ok(());
        }
        let mut draw = self.draws.draw("fault", self.node.0, number);
        let kept = draw.chance(self.config.kept_after_error);
        for key in [Some(work.target().to_owned()), None] {
            let Some(wrong) = state.wrongs.get_mut(&key) else { continue };
            if wrong.full {
                state.counters.full += 1;
                return Err(StorageError::Full { action: work.action(self.node) });
            }
            if !matches!(work, Work::Open { .. }) && wrong.writes.strikes(&mut draw) {
                state.counters.write_errors += 1;
                if kept {
                    state.keep_in_limbo(work);
                }
                let reason = "input/output error".into();
                return Err(StorageError::Io { action: work.action(self.node), reason });
            }
        }
        Ok(())
    }

    /// Notes a read, and returns whether it fails by a fault.
    pub(super) fn read_fails(&self, state: &mut State, store: &str) -> bool {
        state.blocked_until = state.cold_until;
        if state.wrongs.is_empty() {
            return false;
        }
        state.reads += 1;
        let mut draw = self.draws.draw("read", self.node.0, state.reads);
        let fails = [Some(store.to_owned()), None]
            .iter()
            .any(|key| state.wrongs.get_mut(key).is_some_and(|wrong| wrong.reads.strikes(&mut draw)));
        state.counters.read_errors += u64::from(fails);
        fails
    }
}

impl State {
    /// Begins to serve the head of the queue, at `at` or when the stall ends.
    fn start_head(&mut self, at: Duration) {
        let Some(head) = self.queue.front() else { return };
        let begins = at.max(self.stalled_until);
        self.counters.stalled += u64::from(begins > at);
        self.counters.slow += u64::from(self.slowness.is_some() || !self.added.is_zero());
        self.head_factor = self.slowness.unwrap_or(1);
        self.head_due = begins + head.service * self.head_factor + self.added;
    }

    /// Keeps the effect of a failed operation. A file changes immediately, and a batch appears when the store
    /// is next opened.
    fn keep_in_limbo(&mut self, work: &Work) {
        match work {
            Work::Write { store, batch } => {
                self.stores.entry(store.clone()).or_default().limbo = Some(batch.clone());
            }
            Work::Replace { file, content } => {
                self.files.insert(file.clone(), content.clone());
            }
            Work::Open { .. } | Work::Remove { .. } => {}
        }
    }

    fn poison(&mut self, work: &Work, error: &StorageError) {
        if let Work::Write { store, .. } = work {
            let stored = self.stores.entry(store.clone()).or_default();
            stored.poison = Some(format!("an earlier write failed: {error}"));
        }
    }

    /// The faults of `target`, to be changed; `None` is the whole device.
    pub(super) fn wrong(&mut self, target: Option<&str>) -> &mut Wrong {
        self.wrongs.entry(target.map(str::to_owned)).or_default()
    }

    /// Sets the failures of writes or reads.
    pub(super) fn set_failures(
        &mut self,
        target: Option<&str>,
        writes: Option<Failure>,
        reads: Option<Failure>,
    ) {
        let wrong = self.wrong(target);
        wrong.writes = writes.unwrap_or(wrong.writes);
        wrong.reads = reads.unwrap_or(wrong.reads);
    }
}

pub(super) fn set_outcome(slot: &Mutex<Slot>, outcome: Result<(), StorageError>) {
    let mut slot = slot.lock();
    slot.outcome = Some(outcome);
    if let Some(waker) = slot.waker.take() {
        waker.wake();
    }
}
