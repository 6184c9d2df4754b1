//! The disk of a sans-IO node.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::rng::Rng;

/// A write-ahead log of records. A power loss keeps the synced records and a random prefix of the others.
///
/// Clones refer to the same log. To recover, replay [`records`](Self::records) when the node starts.
#[derive(Clone)]
pub struct Disk<R> {
    log: Rc<RefCell<Log<R>>>,
    power: Rc<Cell<Power>>,
    activity: Rc<Cell<Activity>>,
}

/// The operations that a node has completed.
#[derive(Clone, Copy, Default)]
pub(super) struct Activity {
    pub has_written: bool,
    pub has_synced: bool,
}

struct Log<R> {
    records: Vec<R>,
    synced: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Power {
    #[default]
    On,
    FailsAtSync,
    Off,
}

impl<R: Clone> Disk<R> {
    /// Appends a record, which is not durable until the next [`sync`](Self::sync).
    pub fn append(&self, record: R) {
        if self.power.get() != Power::Off {
            self.log.borrow_mut().records.push(record);
            self.activity.set(Activity { has_written: true, ..self.activity.get() });
        }
    }

    /// Makes all records durable. If the fault `node.crash_at_sync` hits here, the node's later outputs are discarded.
    pub fn sync(&self) {
        let mut log = self.log.borrow_mut();
        match self.power.get() {
            Power::On => {
                log.synced = log.records.len();
                self.activity.set(Activity { has_synced: true, ..self.activity.get() });
            }
            Power::FailsAtSync | Power::Off => self.power.set(Power::Off),
        }
    }

    /// Returns all records, oldest first.
    pub fn records(&self) -> Vec<R> {
        self.log.borrow().records.clone()
    }
}

/// A log of any record type.
trait AnyLog: Any {
    /// Loses some unsynced records, and returns their number.
    fn lose_power(&self, rng: &mut Rng) -> usize;
}

impl<R: 'static> AnyLog for RefCell<Log<R>> {
    fn lose_power(&self, rng: &mut Rng) -> usize {
        let mut log = self.borrow_mut();
        let unsynced = (log.records.len() - log.synced) as u64;
        let kept = log.synced + if rng.percent(50) { 0 } else { rng.below(unsynced + 1) as usize };
        log.synced = kept;
        log.records.drain(kept..).count()
    }
}

/// All logs of one node.
#[derive(Default)]
pub(super) struct Device {
    logs: RefCell<Vec<Rc<dyn AnyLog>>>,
    power: Rc<Cell<Power>>,
    pub activity: Rc<Cell<Activity>>,
}

impl Device {
    pub fn open<R: 'static>(&self) -> Disk<R> {
        let mut logs = self.logs.borrow_mut();
        let existing = logs.iter().find_map(|log| (log.clone() as Rc<dyn Any>).downcast().ok());
        let log = existing.unwrap_or_else(|| {
            let log = Rc::new(RefCell::new(Log { records: Vec::new(), synced: 0 }));
            logs.push(log.clone());
            log
        });
        Disk { log, power: self.power.clone(), activity: self.activity.clone() }
    }

    /// Whether the power has failed during a sync.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.power.get() == Power::Off
    }

    pub fn power_on(&self, fails_at_sync: bool) {
        self.power.set(if fails_at_sync { Power::FailsAtSync } else { Power::On });
    }

    /// Ignores all writes, so that the destructors of a crashed node cannot flush anything.
    pub fn detach(&self) {
        self.power.set(Power::Off);
    }

    /// Loses some unsynced records, and returns their number.
    pub fn lose_power(&self, rng: &mut Rng) -> usize {
        self.logs.borrow().iter().map(|log| log.lose_power(rng)).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn disk_keeps_synced_records_and_any_prefix_of_the_rest() {
        let survivors = |seed| {
            let device = Device::default();
            let disk = device.open::<u8>();
            disk.append(1);
            disk.sync();
            disk.append(2);
            device.power_on(true);
            disk.append(3);
            disk.sync();
            disk.append(4);
            assert!(device.has_failed());
            device.lose_power(&mut Rng::new(seed, "test"));
            assert!(device.open::<u16>().records().is_empty());
            device.open::<u8>().records()
        };
        assert_eq!(
            (0..50).map(survivors).collect::<BTreeSet<_>>(),
            [vec![1], vec![1, 2], vec![1, 2, 3]].into()
        );
    }
}
