//! The file by which one process gets its orders, and tells what came of them. `struct control` in `shim.c` is the other
//! side.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use eraft_sim::scenario::Stores;
use rustix::time::{ClockId, clock_gettime};

/// The offset of the clocks: a number that says which of the two counts, then both clocks.
const CLOCKS_AT: u64 = 8;
const CLOCK_BYTES: usize = 32;
const FILES_AT: u64 = 176;
const FILES_MAX: usize = 8_192;
const FILE_BYTES: usize = 16;
/// A rate in millionths: the clock runs true.
const TRUE_PPM: i64 = 1_000_000;

/// Something that the process is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Order {
    /// The stores that have no room, as bits.
    Full = 72,
    /// The stores whose next write or sync fails, as bits.
    Failing = 80,
    /// How many times as long a sync takes.
    Slowness = 88,
    /// Whether no sync completes.
    Stalled = 96,
}

/// Something that has happened, and how often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Count {
    /// Writes for which there was no room.
    Refused = 104,
    /// Writes and syncs that failed.
    Failed = 112,
    /// Syncs that took longer.
    Slowed = 120,
    /// Syncs that had to wait.
    Held = 128,
    /// Looks at a clock that ran too fast or too slow.
    Misread = 136,
    /// Looks at a wall clock that was set back.
    Misdated = 144,
    /// Syncs of the log.
    LogSyncs = 152,
    /// Syncs of the state.
    StateSyncs = 160,
    /// Files that were too many to be followed.
    LostTrack = 168,
}

/// The bits of stores, as the shim has them.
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

/// The orders of one process.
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
    /// Makes the file, with true clocks and a healthy disk.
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

    /// Gives an order.
    pub fn order(&self, order: Order, value: i64) -> io::Result<()> {
        self.write(order as u64, value)
    }

    /// How often something has happened.
    pub fn count(&self, count: Count) -> u64 {
        self.read(count as u64).unsigned_abs()
    }

    /// Changes the clock. The new one is written beside the old one, and then counts at once.
    fn set_clock(&self, change: impl FnOnce(Clock) -> Clock) -> io::Result<()> {
        let mut state = self.clock.lock().unwrap_or_else(PoisonError::into_inner);
        let (place, clock) = (1 - state.0, change(state.1));
        let numbers = [clock.base_ns, clock.ahead_ns, clock.rate_ppm, clock.behind_ns];
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        self.file.write_all_at(&bytes, CLOCKS_AT + place.unsigned_abs() * CLOCK_BYTES as u64)?;
        self.write(0, place)?;
        *state = (place, clock);
        Ok(())
    }

    /// Lets the clocks run `speed` times as fast.
    pub fn run_at(&self, speed: f64) -> io::Result<()> {
        self.set_clock(|clock| clock.bent(now_ns(), 0, (speed * TRUE_PPM as f64) as i64))
    }

    /// Lets the clocks jump ahead.
    pub fn jump(&self, ms: u64) -> io::Result<()> {
        let jump_ns = i64::try_from(ms).unwrap_or(0) * 1_000_000;
        self.set_clock(|clock| clock.bent(now_ns(), jump_ns, clock.rate_ppm))
    }

    /// Sets the wall clock back, by so much in all.
    pub fn set_back(&self, ms: u64) -> io::Result<()> {
        self.set_clock(|clock| Clock { behind_ns: i64::try_from(ms).unwrap_or(0) * 1_000_000, ..clock })
    }

    /// Ends everything that is wrong. Clocks stay as far ahead as they are, because no steady clock goes back.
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
