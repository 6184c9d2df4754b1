//! The idle workers of a test. One that holds a snapshot can run only the cases with that [start-up](crate::generation::start_up).

use std::collections::BTreeSet;

use eraft_testbed_os::process::Worker;

/// With the value 0, this variable makes every run begin at time 0.
pub(crate) const SNAPSHOTS_VARIABLE: &str = "ERAFT_TESTBED_SNAPSHOTS";

/// The key of a start-up, and whether its runs record their coverage.
pub(crate) type Snapshot = (u64, bool);

#[derive(Default)]
pub(crate) struct Workers {
    /// The one that has been idle longest comes first.
    idle: Vec<(Option<Snapshot>, Worker)>,
    /// The keys of the start-ups that have been run.
    seen: BTreeSet<u64>,
}

impl Workers {
    /// Notes a run with a start-up. Returns whether it should have a snapshot, which only pays for one that is repeated.
    pub fn is_repeated(&mut self, key: u64) -> bool {
        !self.seen.insert(key) && std::env::var_os(SNAPSHOTS_VARIABLE).is_none_or(|value| value != "0")
    }

    /// Takes a worker that holds the snapshot, or else one that holds none.
    pub fn take(&mut self, wanted: Option<Snapshot>) -> Option<Worker> {
        let find = |held| self.idle.iter().rposition(|(other, _)| *other == held);
        find(wanted).or_else(|| find(None)).map(|place| self.idle.remove(place).1)
    }

    /// A snapshot has the memory of all programs, so only a few more are kept than there are CPUs.
    pub fn put(&mut self, held: Option<Snapshot>, worker: Worker) {
        self.idle.push((held, worker));
        let holders: Vec<usize> =
            (0..self.idle.len()).filter(|place| self.idle[*place].0.is_some()).collect();
        if held.is_some() && holders.len() > 2 + std::thread::available_parallelism().map_or(1, usize::from) {
            self.idle.remove(holders[0]);
        }
    }

    pub fn clear(&mut self) {
        self.idle.clear();
    }
}
