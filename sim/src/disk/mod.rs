//! The simulated disk: a madsim [`Simulator`] with one device per node.
//!
//! A write is durable when it completes, in the order of a device queue that takes drawn times. The scenario says how
//! a node dies *before* it kills it: [`DiskSim::process_death`] (completed writes stay, each write in flight stays
//! whole or is lost whole) or [`DiskSim::power_loss`] (the write in flight is lost or torn, what queued behind it is
//! lost). A torn batch is found at the next open by its checksum and dropped whole, as LevelDB does, so that for the
//! store's user torn and lost are one; they are counted apart. A completed write is never lost.
//!
//! Faults are set at run time and counted when an operation meets them: slow, stall, full, write and read errors,
//! damage, rot. A stall stops the device, not the node's tasks.
//!
//! All draws are functions of (seed, node, operation number).

mod device;
mod fault;
mod trouble;
mod volume;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use eraft::env::random::Draw;
use eraft::types::NodeId;
use madsim::plugin::{self, Simulator};
use madsim::rand::GlobalRng;
use madsim::runtime::Runtime;
use madsim::time::TimeHandle;

pub use fault::{DiskCounters, Failure};
pub use volume::SimVolume;

use crate::timing::Spread;
use device::{Device, Directory, State};
use trouble::Death;

/// The speed of a device, and the probabilities of what becomes of writes in flight.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DiskConfig {
    /// A synced write of a batch, a file or a removal.
    pub write: Spread,
    /// Opening a store.
    pub open: Spread,
    /// Throughput: the time for the bytes comes on top of the drawn time.
    pub bytes_per_second: u64,
    /// Probability that an unacknowledged write survives the death of its process.
    pub survives_process_death: f64,
    /// Probability that the write which the device was working on at a power loss is complete.
    pub survives_power_loss: f64,
    /// Probability that this write is torn, and not missing, if it is not complete.
    pub torn_by_power_loss: f64,
    /// Probability that the next open finds a write that failed with an I/O error.
    pub kept_after_error: f64,
    /// Checksums are not compared, so rotten values are returned as they are. A planted bug.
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

/// The disks of all nodes, and what the scenario does to them.
pub struct DiskSim {
    time: TimeHandle,
    settings: Mutex<Settings>,
    devices: Mutex<BTreeMap<NodeId, Arc<Device>>>,
}

#[derive(Default)]
struct Settings {
    seed: u64,
    config: DiskConfig,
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

    /// Sets the seed of all draws and the properties of devices; call it before the first volume is opened.
    pub fn configure(&self, seed: u64, config: DiskConfig) {
        assert!(self.devices().is_empty(), "the disks are configured before they are used");
        *self.settings.lock().unwrap_or_else(PoisonError::into_inner) = Settings { seed, config };
    }

    /// The volume of member `node`, for the madsim node that is running: call it inside that node's init future. The
    /// volume ends with the death of that madsim node.
    pub fn volume(&self, node: NodeId) -> SimVolume {
        let device = self.device(node);
        let mut state = device.lock();
        state.owner = Some(plugin::node());
        state.announced = false;
        let incarnation = state.incarnation;
        drop(state);
        SimVolume::new(device, incarnation)
    }

    /// Announces that the next kill of `node` ends its process alone.
    pub fn process_death(&self, node: NodeId) {
        self.announce(node, Death::Process);
    }

    /// Announces that the next kill of `node` is a power loss.
    pub fn power_loss(&self, node: NodeId) {
        self.announce(node, Death::Power);
    }

    /// Announces that the next kill of `node` is a power loss that tears the write in progress.
    pub fn torn_write(&self, node: NodeId) {
        self.announce(node, Death::Torn);
    }

    /// Makes every operation that begins after this take `factor` times as long; 1 is normal.
    pub fn slow(&self, node: NodeId, factor: u32) {
        self.with(node, |device, state| device.slow(state, factor));
    }

    /// Stalls the device: it serves nothing for `duration`.
    pub fn stall(&self, node: NodeId, duration: Duration) {
        self.with(node, |device, state| device.stall(state, duration));
    }

    /// Makes writes to the store or file `target` (`None`: to anything) fail with I/O errors.
    pub fn fail_writes(&self, node: NodeId, target: Option<&str>, failure: Failure) {
        self.with(node, |_, state| state.set_failures(target, Some(failure), None));
    }

    /// Makes reads of the store or file `target` (`None`: of anything) fail.
    pub fn fail_reads(&self, node: NodeId, target: Option<&str>, failure: Failure) {
        self.with(node, |_, state| state.set_failures(target, None, Some(failure)));
    }

    /// Sets whether writes to the store or file `target` (`None`: to anything) find the device full.
    pub fn fill(&self, node: NodeId, target: Option<&str>, full: bool) {
        self.with(node, |_, state| state.wrong(target).full = full);
    }

    /// Damages the store `store` at `offset`: every open reports it until the store is removed. Returns false if there
    /// is no such store.
    pub fn damage(&self, node: NodeId, store: &str, offset: u64) -> bool {
        self.with(node, |_, state| match state.stores.get_mut(store) {
            Some(stored) => {
                stored.damage = Some(offset);
                true
            }
            None => false,
        })
    }

    /// Flips a bit of a value in the store `store`. Reads of the value fail until it is written anew. The last batch is
    /// never hit: in a log, damage there looks like a torn write. Returns false if there is no other value.
    pub fn rot(&self, node: NodeId, store: &str, draw: &mut Draw) -> bool {
        self.with(node, |_, state| state.stores.get_mut(store).is_some_and(|stored| stored.rot(draw)))
    }

    /// Turns a bit of the value of `key` in the store `store`, so that checksums match and reads return the other value.
    /// Returns false if there is no such value.
    pub fn turn_bit(&self, node: NodeId, store: &str, key: &[u8]) -> bool {
        self.with(node, |_, state| state.stores.get_mut(store).is_some_and(|stored| stored.turn_bit(key)))
    }

    /// Replaces the disk of `node` by an empty one. The node's process must have ended.
    pub fn replace(&self, node: NodeId) {
        self.with(node, |_, state| {
            state.stores.clear();
            state.files.clear();
        });
    }

    /// Puts an empty directory in the place of that of `node`, which [`Self::mount`] brings back. The node's process must
    /// have ended.
    pub fn unmount(&self, node: NodeId) {
        self.with(node, |_, state| {
            let (stores, files) = (std::mem::take(&mut state.stores), std::mem::take(&mut state.files));
            state.unmounted.get_or_insert(Directory { stores, files });
        });
    }

    /// Gives `node` its own directory again; what it has written elsewhere is gone. The node's process must have ended.
    pub fn mount(&self, node: NodeId) {
        self.with(node, |_, state| {
            if let Some(Directory { stores, files }) = state.unmounted.take() {
                (state.stores, state.files) = (stores, files);
            }
        });
    }

    /// Whether a value in `store` is rotten.
    pub fn is_rotten(&self, node: NodeId, store: &str) -> bool {
        self.with(node, |_, state| state.stores.get(store).is_some_and(|stored| !stored.rot.is_empty()))
    }

    /// The content of a small file; `None` if there is no such file.
    pub fn file(&self, node: NodeId, name: &str) -> Option<Vec<u8>> {
        self.with(node, |_, state| state.files.get(name).cloned())
    }

    /// Ends every fault of `node`'s disk; damage stays.
    pub fn heal(&self, node: NodeId) {
        self.with(node, |device, state| device.heal(state));
    }

    /// The durable content of a store, read behind its node's back; `None` if there is no such store.
    pub fn durable(&self, node: NodeId, store: &str) -> Option<Arc<BTreeMap<Bytes, Bytes>>> {
        self.with(node, |_, state| state.stores.get(store).map(|stored| stored.content.clone()))
    }

    /// The counters of `node`'s disk.
    pub fn counters(&self, node: NodeId) -> DiskCounters {
        self.with(node, |_, state| state.counters)
    }

    /// The counters of all disks together.
    pub fn counters_total(&self) -> DiskCounters {
        self.counters_where(|_| true)
    }

    /// The counters of the disks of these nodes together.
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
            let settings = self.settings.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::new(Device::new(node, settings.seed, settings.config, self.time.clone()))
        });
        device.clone()
    }

    fn devices(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Device>>> {
        self.devices.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
