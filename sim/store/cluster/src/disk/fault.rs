//! Injectable disk faults, and counters of their effects.

use std::collections::BTreeMap;

use eraft_env::random::Draw;

/// Determines which operations fail.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Failure {
    /// No operation fails.
    #[default]
    Never,
    /// This many of the next operations fail.
    Next(u32),
    /// Each operation fails with this probability.
    Chance(f64),
}

impl Failure {
    /// Whether the operation of this `draw` fails. Takes one value from the draw in either case, so that later draws
    /// stay the same.
    pub(super) fn strikes(&mut self, draw: &mut Draw) -> bool {
        let probability = if let Self::Chance(probability) = self { *probability } else { 0.0 };
        let by_chance = draw.chance(probability);
        match self {
            Self::Next(left) if *left > 0 => {
                *left -= 1;
                true
            }
            _ => by_chance,
        }
    }
}

/// The faults of one store or file, or of the whole device.
#[derive(Clone, Debug, Default)]
pub(super) struct Wrong {
    pub(super) writes: Failure,
    pub(super) reads: Failure,
    pub(super) full: bool,
}

/// The faults of a device by store or file; `None` is the whole device.
pub(super) type Wrongs = BTreeMap<Option<String>, Wrong>;

/// Counts of the operations affected by each fault, and of the outcomes of writes in flight during a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounters {
    /// Writes that completed.
    pub writes: u64,
    /// Operations that a slow device served.
    pub slow: u64,
    /// Operations delayed by a stall.
    pub stalled: u64,
    /// Writes that failed with an I/O error.
    pub write_errors: u64,
    /// Writes that failed because the disk was full.
    pub full: u64,
    /// Reads that failed.
    pub read_errors: u64,
    /// Stores that were found corrupt when opened.
    pub damaged: u64,
    /// Reads of values affected by bit rot.
    pub rotten: u64,
    /// Unacknowledged writes lost entirely in a crash.
    pub lost: u64,
    /// Unacknowledged writes torn by a power failure and discarded at the next open.
    pub torn: u64,
    /// Unacknowledged writes that survived a crash.
    pub survived: u64,
    /// Process crashes.
    pub process_deaths: u64,
    /// Power failures.
    pub power_losses: u64,
}

impl DiskCounters {
    /// Adds `other`'s counts, for the sum over several devices.
    pub fn add(&mut self, other: &Self) {
        self.writes += other.writes;
        self.slow += other.slow;
        self.stalled += other.stalled;
        self.write_errors += other.write_errors;
        self.full += other.full;
        self.read_errors += other.read_errors;
        self.damaged += other.damaged;
        self.rotten += other.rotten;
        self.lost += other.lost;
        self.torn += other.torn;
        self.survived += other.survived;
        self.process_deaths += other.process_deaths;
        self.power_losses += other.power_losses;
    }
}
