//! The control file through which a node's shim receives fault settings and reports counters.
//! `struct control` in `torture/shim/src/shim.c` defines the same layout.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use eraft_sim_plan::scenario::Stores;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// The offset of the clocks: a number that says which of the two counts, then both clocks.
const CLOCKS_AT: u64 = 8;
const CLOCK_BYTES: usize = 32;
const FILES_AT: u64 = 176;
const FILES_MAX: usize = 8_192;
const FILE_BYTES: usize = 16;
/// A rate in millionths: the clock runs true.
const TRUE_PPM: i64 = 1_000_000;

/// A disk fault setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Order {
    /// A bit mask of the stores whose disk is full.
    Full = 72,
    /// A bit mask of the stores whose next write or fsync fails.
    Failing = 80,
    /// The factor by which fsync is slowed.
    Slowness = 88,
    /// Whether fsync blocks indefinitely.
    Stalled = 96,
}

/// An event counter maintained by the shim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Count {
    /// Writes rejected because the disk was full.
    Refused = 104,
    /// Writes and fsyncs that failed.
    Failed = 112,
    /// Fsyncs that were slowed.
    Slowed = 120,
    /// Fsyncs that were stalled.
    Held = 128,
    /// Reads of a clock that ran too fast or too slow.
    Misread = 136,
    /// Reads of a wall clock that was set back.
    Misdated = 144,
    /// Fsyncs of the log store.
    LogSyncs = 152,
    /// Fsyncs of the state store.
    StateSyncs = 160,
    /// Files that were not tracked because the table was full.
    LostTrack = 168,
}

/// Converts `stores` to the shim's bit mask.
pub fn stores_bits(stores: Stores) -> i64 {
    match stores {
        Stores::Both => 7,
        Stores::Log => 1,
        Stores::State => 2,
    }
}

/// How a process's clocks differ from true time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Clock {
    base_ns: i64,
    ahead_ns: i64,
    rate_ppm: i64,
    behind_ns: i64,
}

impl Clock {
    /// How far it is ahead at `now_ns`.
    fn ahead_at(&self, now_ns: i64) -> i64 {
        let gained =
            i128::from(now_ns - self.base_ns) * i128::from(self.rate_ppm - TRUE_PPM) / i128::from(TRUE_PPM);
        self.ahead_ns + i64::try_from(gained).unwrap_or(0)
    }

    /// The same clock, which from `now_ns` on runs at `rate_ppm` and has jumped ahead.
    fn bent(self, now_ns: i64, jump_ns: i64, rate_ppm: i64) -> Self {
        Self { base_ns: now_ns, ahead_ns: self.ahead_at(now_ns) + jump_ns, rate_ppm, ..self }
    }
}

/// The control file of one process.
#[derive(Debug)]
pub struct Control {
    file: File,
    clock: Mutex<(i64, Clock)>,
}

fn now_ns() -> i64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

impl Control {
    /// Creates the control file, with accurate clocks and a healthy disk.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        file.set_len(FILES_AT + (FILES_MAX * FILE_BYTES) as u64)?;
        let clock = Clock { base_ns: now_ns(), ahead_ns: 0, rate_ppm: TRUE_PPM, behind_ns: 0 };
        let control = Self { file, clock: Mutex::new((1, clock)) };
        control.set_clock(|clock| clock)?;
        Ok(control)
    }

    fn write(&self, at: u64, value: i64) -> io::Result<()> {
        self.file.write_all_at(&value.to_ne_bytes(), at)
    }

    fn read(&self, at: u64) -> i64 {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes, at).map_or(0, |()| i64::from_ne_bytes(bytes))
    }

    /// Changes a fault setting.
    pub fn order(&self, order: Order, value: i64) -> io::Result<()> {
        self.write(order as u64, value)
    }

    /// Reads an event counter.
    pub fn count(&self, count: Count) -> u64 {
        self.read(count as u64).unsigned_abs()
    }

    /// Changes the clock atomically, by writing the inactive slot and then switching to it.
    fn set_clock(&self, change: impl FnOnce(Clock) -> Clock) -> io::Result<()> {
        let mut state = self.clock.lock();
        let (place, clock) = (1 - state.0, change(state.1));
        let numbers = [clock.base_ns, clock.ahead_ns, clock.rate_ppm, clock.behind_ns];
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        self.file.write_all_at(&bytes, CLOCKS_AT + place.unsigned_abs() * CLOCK_BYTES as u64)?;
        self.write(0, place)?;
        *state = (place, clock);
        Ok(())
    }

    /// Makes the clocks run at `speed` times the real rate.
    pub fn run_at(&self, speed: f64) -> io::Result<()> {
        self.set_clock(|clock| clock.bent(now_ns(), 0, (speed * TRUE_PPM as f64) as i64))
    }

    /// Moves the clocks forward by `ms` milliseconds.
    pub fn jump(&self, ms: u64) -> io::Result<()> {
        let jump_ns = i64::try_from(ms).unwrap_or(0) * 1_000_000;
        self.set_clock(|clock| clock.bent(now_ns(), jump_ns, clock.rate_ppm))
    }

    /// Sets the wall clock's total backward offset to `ms` milliseconds.
    pub fn set_back(&self, ms: u64) -> io::Result<()> {
        self.set_clock(|clock| Clock { behind_ns: i64::try_from(ms).unwrap_or(0) * 1_000_000, ..clock })
    }

    /// Clears all faults. The clocks keep any forward offset, because a monotonic clock must not go back.
    pub fn heal(&self) -> io::Result<()> {
        [Order::Full, Order::Failing, Order::Slowness, Order::Stalled]
            .into_iter()
            .try_for_each(|order| self.order(order, 0))?;
        self.set_clock(|clock| Clock { behind_ns: 0, ..clock.bent(now_ns(), 0, TRUE_PPM) })
    }

    /// How many bytes of each file are synced, by its inode.
    pub(super) fn synced(&self) -> BTreeMap<u64, u64> {
        let mut bytes = vec![0; FILES_MAX * FILE_BYTES];
        if self.file.read_exact_at(&mut bytes, FILES_AT).is_err() {
            return BTreeMap::new();
        }
        let number = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_ne_bytes);
        let files = bytes.chunks(FILE_BYTES).map(|file| (number(&file[..8]), number(&file[8..])));
        files.filter(|(inode, _)| *inode != 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::lose_power;

    #[test]
    fn a_bent_clock_never_goes_back() {
        let true_clock = Clock { base_ns: 100, ahead_ns: 0, rate_ppm: TRUE_PPM, behind_ns: 0 };
        let slow = true_clock.bent(1_000, 0, 800_000);
        assert_eq!((slow.ahead_at(1_000), slow.ahead_at(2_000)), (0, -200));
        let fast = slow.bent(2_000, 50, 1_500_000);
        assert_eq!((fast.ahead_at(2_000), fast.ahead_at(3_000)), (-150, 350));
        assert_eq!(fast.bent(3_000, 0, TRUE_PPM).ahead_at(9_000), 350);
    }

    #[test]
    fn a_loss_of_power_takes_nothing_if_nobody_knows_what_was_synced_and_says_so() {
        let home = tempfile::tempdir().unwrap();
        let control = Control::create(&home.path().join("control")).unwrap();
        assert_eq!(lose_power(&control, home.path(), None).unwrap(), 0);
        control.write(Count::LostTrack as u64, 1).unwrap();
        assert!(lose_power(&control, home.path(), None).unwrap_err().to_string().contains("too many files"));
    }

    #[test]
    fn orders_and_counts_are_where_the_shim_has_them() {
        let home = tempfile::tempdir().unwrap();
        let control = Control::create(&home.path().join("control")).unwrap();
        control.order(Order::Full, stores_bits(Stores::State)).unwrap();
        assert_eq!((control.read(72), control.count(Count::Refused)), (2, 0));
        control.heal().unwrap();
        assert_eq!((control.read(72), control.synced()), (0, BTreeMap::new()));
    }
}
