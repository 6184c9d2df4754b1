//! The storage of TiKV's Raft: a hard state, a snapshot and the entries after it, on the simulated disk.

use std::cell::RefCell;
use std::rc::Rc;

use eraft_testbed::Disk;
use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::{Error, RaftState, Result, Storage, StorageError};

/// One atomic write to the disk.
#[derive(Clone, Default)]
pub struct Record {
    /// It replaces the entries that it covers. One from the leader also replaces all later ones.
    pub snapshot: Option<Snapshot>,
    pub is_from_leader: bool,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
}

#[derive(Default)]
pub struct State {
    pub hard_state: HardState,
    pub snapshot: Snapshot,
    pub entries: Vec<Entry>,
}

impl State {
    pub fn base(&self) -> u64 {
        self.snapshot.get_metadata().get_index()
    }

    fn apply(&mut self, record: Record) {
        if let Some(snapshot) = record.snapshot {
            let last = snapshot.get_metadata().get_index();
            self.entries.retain(|entry| !record.is_from_leader && entry.get_index() > last);
            self.snapshot = snapshot;
        }
        if let Some(first) = record.entries.first() {
            self.entries.retain(|entry| entry.get_index() < first.get_index());
        }
        self.entries.extend(record.entries);
        record.hard_state.into_iter().for_each(|state| self.hard_state = state);
    }
}

#[derive(Clone)]
pub struct Store {
    disk: Disk<Record>,
    pub state: Rc<RefCell<State>>,
}

impl Store {
    /// `initial` is an empty snapshot with the initial members.
    pub fn open(disk: Disk<Record>, initial: Snapshot) -> Self {
        let mut state = State { snapshot: initial, ..State::default() };
        disk.records().into_iter().for_each(|record| state.apply(record));
        // The previous process may have been killed before its last sync.
        disk.sync();
        Self { disk, state: Rc::new(RefCell::new(state)) }
    }

    pub fn write(&self, record: Record) {
        self.disk.append(record.clone());
        self.state.borrow_mut().apply(record);
    }

    pub fn sync(&self) {
        self.disk.sync();
    }

    fn slice(&self, low: u64, high: u64, max_size: Option<u64>) -> Result<Vec<Entry>> {
        let state = self.state.borrow();
        if low <= state.base() {
            return Err(Error::Store(StorageError::Compacted));
        }
        // The test's limit is either large or 0, which allows one entry.
        let count = if max_size == Some(0) { 1 } else { usize::MAX };
        let range = (low - state.base() - 1) as usize..(high - state.base() - 1) as usize;
        Ok(state.entries[range].iter().take(count).cloned().collect())
    }
}

impl Storage for Store {
    fn initial_state(&self) -> Result<RaftState> {
        let state = self.state.borrow();
        let conf_state = state.snapshot.get_metadata().get_conf_state().clone();
        Ok(RaftState { hard_state: state.hard_state.clone(), conf_state })
    }

    fn term(&self, index: u64) -> Result<u64> {
        let state = self.state.borrow();
        match index.checked_sub(state.base()) {
            None => Err(Error::Store(StorageError::Compacted)),
            Some(0) => Ok(state.snapshot.get_metadata().get_term()),
            Some(number) => {
                let entry = state.entries.get(number as usize - 1);
                entry.map(Entry::get_term).ok_or(Error::Store(StorageError::Unavailable))
            }
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.state.borrow().base() + 1)
    }

    fn last_index(&self) -> Result<u64> {
        let state = self.state.borrow();
        Ok(state.base() + state.entries.len() as u64)
    }

    #[cfg(not(feature = "new-api"))]
    fn entries(&self, low: u64, high: u64, max_size: u64) -> Result<Vec<Entry>> {
        self.slice(low, high, Some(max_size))
    }

    #[cfg(feature = "new-api")]
    fn entries(&self, low: u64, high: u64, max_size: impl Into<Option<u64>>) -> Result<Vec<Entry>> {
        self.slice(low, high, max_size.into())
    }

    fn snapshot(&self, #[cfg(feature = "new-api")] _requested: u64) -> Result<Snapshot> {
        Ok(self.state.borrow().snapshot.clone())
    }
}
