//! The simulated disk: a madsim [`Simulator`] with one device per node.
//!
//! Writes pass through a FIFO queue with random latencies. A write is durable when it completes, and a
//! completed write is never lost. The scenario declares the kind of crash *before* it kills a node:
//!
//! - [`DiskSim::process_death`]: each in-flight write either survives or is lost, as a whole.
//! - [`DiskSim::power_loss`]: the write in progress may be lost or torn, and the writes queued behind it are
//!   lost.
//!
//! As in LevelDB, a torn batch is detected by its checksum at the next open and discarded entirely. Torn and
//! lost writes therefore look the same to the store's user, but they are counted separately.
//!
//! Faults are injected at run time and counted when they affect an operation: slowness, stalls, a full disk,
//! read and write errors, corruption and bit rot. A stall blocks the device, not the node's tasks. Reads cannot wait,
//! so one that misses the cache during a stall returns, and the network's gate then holds the node's event loop until the stall ends.
//!
//! Every random choice is a function of the seed, the node and the operation number.

mod capacity;
mod copy;
mod device;
mod fault;
mod inventory;
mod trouble;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_env::random::Draw;
use madsim::plugin::{self, Simulator};
use madsim::rand::GlobalRng;
use madsim::runtime::Runtime;
use madsim::time::TimeHandle;
use parking_lot::{Mutex, MutexGuard};

pub use copy::DirectoryCopy;
pub use fault::{DiskCounters, Failure};
pub use inventory::Inventory;
pub use volume::SimVolume;

use eraft_sim_plan::scene::Stage;

use crate::timing::Spread;
use device::{Device, Directory, State};
use trouble::Death;

/// A device's performance, and the probabilities of the possible outcomes of interrupted writes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DiskConfig {
    /// The latency of an fsynced batch write, file replacement or removal.
    pub write: Spread,
    /// The latency of opening a store.
    pub open: Spread,
    /// The throughput. Transfer time is added to the sampled latency.
    pub bytes_per_second: u64,
    /// The probability that an unacknowledged write survives a process crash.
    pub survives_process_death: f64,
    /// The probability that the write in progress during a power failure is complete.
    pub survives_power_loss: f64,
    /// The probability that this write is torn rather than missing, if it is not complete.
    pub torn_by_power_loss: f64,
    /// The probability that a write that failed with an I/O error is nevertheless present at the next open.
    pub kept_after_error: f64,
    /// A mutant that skips checksum verification, so that reads return corrupt values.
    pub ignores_checksums: bool,
}

impl Default for DiskConfig {
    fn default() -> Self {
        Self {
            write: Spread::micros(100, 1_000, 5_000),
            open: Spread::micros(500, 2_000, 20_000),
            bytes_per_second: 200_000_000,
            survives_process_death: 0.5,
            survives_power_loss: 0.1,
            torn_by_power_loss: 0.5,
            kept_after_error: 0.5,
            ignores_checksums: false,
        }
    }
}

/// The disks of all nodes, with methods to inject faults.
pub struct DiskSim {
    time: TimeHandle,
    settings: Mutex<Settings>,
    devices: Mutex<BTreeMap<NodeId, Arc<Device>>>,
}

#[derive(Default)]
struct Settings {
    seed: u64,
    config: DiskConfig,
    /// The disks that do not have `config`.
    own_configs: BTreeMap<NodeId, DiskConfig>,
    stage: Option<Stage>,
}

impl Simulator for DiskSim {
    fn new(_: &GlobalRng, time: &TimeHandle, _: &madsim::Config) -> Self {
        Self { time: time.clone(), settings: Mutex::default(), devices: Mutex::default() }
    }

    /// Ends the incarnation of a madsim node that was killed. It counts as the death of the process alone, unless the
    /// scenario has announced another one.
    fn reset_node(&self, id: madsim::task::NodeId) {
        for device in self.devices().values() {
            let mut state = device.lock();
            if state.owner == Some(id) && !std::mem::take(&mut state.announced) {
                device.die(&mut state, Death::Process);
            }
        }
    }
}

impl DiskSim {
    /// Adds the disks to a runtime, before any node is built.
    pub fn install(runtime: &Runtime) {
        runtime.add_simulator::<Self>();
    }

    /// The disks of the current runtime.
    pub fn current() -> Arc<Self> {
        plugin::simulator()
    }

    /// Sets the random seed and the device properties. Call this before opening the first volume.
    pub fn configure(&self, seed: u64, config: DiskConfig) {
        assert!(self.devices().is_empty(), "the disks are configured before they are used");
        *self.settings.lock() = Settings { seed, config, ..Settings::default() };
    }

    /// Gives one disk its own performance. Call this after [`Self::configure`], and before the disk is used.
    pub(crate) fn configure_node(&self, node: NodeId, config: DiskConfig) {
        self.settings.lock().own_configs.insert(node, config);
    }

    /// Shows failed operations on `stage`. Call this after [`Self::configure`].
    pub(crate) fn log_to(&self, stage: Option<Stage>) {
        self.settings.lock().stage = stage;
    }

    /// Returns the volume of member `node`. Call this inside the init future of its madsim node; the volume
    /// becomes invalid when that node is killed.
    pub fn volume(&self, node: NodeId) -> SimVolume {
        let device = self.device(node);
        let mut state = device.lock();
        state.owner = Some(plugin::node());
        state.announced = false;
        let incarnation = state.incarnation;
        drop(state);
        SimVolume::new(device, incarnation)
    }

    /// Declares that the next kill of `node` is a process crash.
    pub fn process_death(&self, node: NodeId) {
        self.announce(node, Death::Process);
    }

    /// Declares that the next kill of `node` is a power failure.
    pub fn power_loss(&self, node: NodeId) {
        self.announce(node, Death::Power);
    }

    /// Declares that the next kill of `node` is a power failure that tears the write in progress.
    pub fn torn_write(&self, node: NodeId) {
        self.announce(node, Death::Torn);
    }

    /// Makes every operation that begins after this take `factor` times as long; 1 is normal.
    pub fn slow(&self, node: NodeId, factor: u32) {
        self.with(node, |device, state| device.slow(state, factor));
    }

    /// Adds `latency` to every operation that begins after this, also once the device is healed.
    pub fn degrade(&self, node: NodeId, latency: Duration) {
        self.with(node, |_, state| state.added = latency);
    }

    /// Stalls the device: it serves nothing for `duration`.
    pub fn stall(&self, node: NodeId, duration: Duration) {
        self.with(node, |device, state| device.stall(state, duration));
    }

    /// Makes the reads of the next `duration` miss the cache, so that they wait for its end.
    pub fn stall_reads(&self, node: NodeId, duration: Duration) {
        self.with(node, |device, state| {
            state.cold_until = state.cold_until.max(device.time.elapsed() + duration)
        });
    }

    /// The time for which a read still blocks the event loop of `node`.
    pub fn blocked_for(&self, node: NodeId) -> Duration {
        self.device(node).blocked_for()
    }

    /// Makes writes to the store or file `target` (`None`: to anything) fail with I/O errors.
    pub fn fail_writes(&self, node: NodeId, target: Option<&str>, failure: Failure) {
        self.with(node, |_, state| state.set_failures(target, Some(failure), None));
    }

    /// Makes reads of the store or file `target` (`None`: of anything) fail.
    pub fn fail_reads(&self, node: NodeId, target: Option<&str>, failure: Failure) {
        self.with(node, |_, state| state.set_failures(target, None, Some(failure)));
    }

    /// Sets whether writes to the store or file `target` (`None` for all) fail because the disk is full.
    pub fn fill(&self, node: NodeId, target: Option<&str>, full: bool) {
        self.with(node, |_, state| state.wrong(target).full = full);
    }

    /// Corrupts the store `store` at `offset`, so that opening it fails until it is removed. Returns false if
    /// there is no such store.
    pub fn damage(&self, node: NodeId, store: &str, offset: u64) -> bool {
        self.with(node, |_, state| match state.stores.get_mut(store) {
            Some(stored) => {
                stored.damage = Some(offset);
                true
            }
            None => false,
        })
    }

    /// Injects bit rot into a random value in `store`. Reads of the value fail until it is overwritten. The
    /// last batch is never affected, because corruption at the end of a log looks like a torn write. Returns
    /// false if there is no other value.
    pub fn rot(&self, node: NodeId, store: &str, draw: &mut Draw) -> bool {
        self.with(node, |_, state| state.stores.get_mut(store).is_some_and(|stored| stored.rot(draw)))
    }

    /// Silently flips a bit in the value of `key` in `store`. The checksum still matches, so reads return the
    /// wrong value. Returns false if there is no such value.
    pub fn turn_bit(&self, node: NodeId, store: &str, key: &[u8]) -> bool {
        self.with(node, |_, state| state.stores.get_mut(store).is_some_and(|stored| stored.turn_bit(key)))
    }

    /// Replaces the disk of `node` with an empty one. The node must not be running.
    pub fn replace(&self, node: NodeId) {
        self.with(node, |_, state| {
            state.stores.clear();
            state.files.clear();
        });
    }

    /// Hides the data directory of `node` behind an empty one, until [`Self::mount`] restores it. The node
    /// must not be running.
    pub fn unmount(&self, node: NodeId) {
        self.with(node, |_, state| {
            let (stores, files) = (std::mem::take(&mut state.stores), std::mem::take(&mut state.files));
            state.unmounted.get_or_insert(Directory { stores, files });
        });
    }

    /// Restores the original data directory of `node`, discarding anything written in the meantime. The node
    /// must not be running.
    pub fn mount(&self, node: NodeId) {
        self.with(node, |_, state| {
            if let Some(Directory { stores, files }) = state.unmounted.take() {
                (state.stores, state.files) = (stores, files);
            }
        });
    }

    /// Whether any value in `store` is affected by bit rot.
    pub fn is_rotten(&self, node: NodeId, store: &str) -> bool {
        self.with(node, |_, state| state.stores.get(store).is_some_and(|stored| !stored.rot.is_empty()))
    }

    /// The content of a small file; `None` if there is no such file.
    pub fn file(&self, node: NodeId, name: &str) -> Option<Vec<u8>> {
        self.with(node, |_, state| state.files.get(name).cloned())
    }

    /// Clears all faults on the disk of `node`. Existing corruption remains.
    pub fn heal(&self, node: NodeId) {
        self.with(node, |device, state| device.heal(state));
    }

    /// The durable contents of a store, read without involving its node; `None` if there is no such store.
    pub fn durable(&self, node: NodeId, store: &str) -> Option<Arc<BTreeMap<Bytes, Bytes>>> {
        self.with(node, |_, state| state.stores.get(store).map(|stored| stored.content.clone()))
    }

    /// The counters of `node`'s disk.
    pub fn counters(&self, node: NodeId) -> DiskCounters {
        self.with(node, |_, state| state.counters)
    }

    /// The time for which `node`'s disk has worked, without the delays of faults.
    pub fn busy(&self, node: NodeId) -> Duration {
        self.with(node, |_, state| state.busy)
    }

    /// The synced writes of all disks. Unlike the counters, this completes no operation that is due, so it changes no run.
    pub(crate) fn writes_so_far(&self) -> u64 {
        self.devices().values().map(|device| device.writes_so_far()).sum()
    }

    /// The counters summed over the disks of the nodes that `is_meant` selects.
    pub fn counters_where(&self, is_meant: impl Fn(NodeId) -> bool) -> DiskCounters {
        let mut total = DiskCounters::default();
        for (node, device) in self.devices().iter() {
            // Locking a device brings it up to the present, so all are locked, even those that are not counted.
            let counters = device.lock().counters;
            if is_meant(*node) {
                total.add(&counters);
            }
        }
        total
    }

    fn announce(&self, node: NodeId, death: Death) {
        self.with(node, |device, state| {
            device.die(state, death);
            state.announced = true;
        });
    }

    fn with<T>(&self, node: NodeId, action: impl FnOnce(&Device, &mut State) -> T) -> T {
        let device = self.device(node);
        let mut state = device.lock();
        action(&device, &mut state)
    }

    fn device(&self, node: NodeId) -> Arc<Device> {
        let mut devices = self.devices();
        let device = devices.entry(node).or_insert_with(|| {
            let settings = self.settings.lock();
            Arc::new(Device::new(
                node,
                settings.seed,
                settings.own_configs.get(&node).copied().unwrap_or(settings.config),
                self.time.clone(),
                settings.stage.clone(),
            ))
        });
        device.clone()
    }

    fn devices(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Device>>> {
        self.devices.lock()
    }
}
