//! OmniPaxos's storage on the simulated disk. Each write is durable when it returns, as the `Storage` trait requires.

use eraft_testbed::Disk;
use omnipaxos::ballot_leader_election::Ballot;
use omnipaxos::storage::{NoSnapshot, StopSign, Storage, StorageResult};

use crate::Command;

#[cfg(not(feature = "new-api"))]
pub type Index = u64;
#[cfg(feature = "new-api")]
pub type Index = usize;

/// The result of an append: the length of the log before version 0.2.3, and nothing since.
#[cfg(not(feature = "new-api"))]
type Appended = u64;
#[cfg(feature = "new-api")]
type Appended = ();

#[derive(Clone)]
pub enum Change {
    /// Replaces the log from an index on, or appends to it.
    Entries(Option<Index>, Vec<Command>),
    Promise(Ballot),
    Accepted(Ballot),
    Decided(Index),
}

pub struct Store {
    /// Each record is one atomic write.
    disk: Disk<Vec<Change>>,
    log: Vec<Command>,
    promise: Option<Ballot>,
    accepted: Option<Ballot>,
    decided: Index,
}

impl Store {
    pub fn open(disk: Disk<Vec<Change>>) -> Self {
        let mut store = Self { disk, log: Vec::new(), promise: None, accepted: None, decided: 0 };
        store.disk.records().into_iter().flatten().for_each(|change| store.apply(change));
        store
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Entries(from, entries) => {
                self.log.truncate(from.map_or(usize::MAX, |from| from as _));
                self.log.extend(entries);
            }
            Change::Promise(ballot) => self.promise = Some(ballot),
            Change::Accepted(ballot) => self.accepted = Some(ballot),
            Change::Decided(index) => self.decided = index,
        }
    }

    fn write(&mut self, changes: Vec<Change>) -> StorageResult<()> {
        self.disk.append(changes.clone());
        self.disk.sync();
        changes.into_iter().for_each(|change| self.apply(change));
        Ok(())
    }

    fn append(&mut self, from: Option<Index>, entries: Vec<Command>) -> StorageResult<Appended> {
        let written = self.write(vec![Change::Entries(from, entries)]);
        #[cfg(not(feature = "new-api"))]
        let written = written.map(|()| self.log.len() as Index);
        written
    }
}

/// The workload neither compacts the log nor reconfigures the cluster, so there are no snapshots and no stop sign.
impl Storage<Command> for Store {
    #[cfg(feature = "new-api")]
    fn write_atomically(&mut self, ops: Vec<omnipaxos::storage::StorageOp<Command>>) -> StorageResult<()> {
        use omnipaxos::storage::StorageOp as Op;
        let change = |op| match op {
            Op::AppendEntry(entry) => Some(Change::Entries(None, vec![entry])),
            Op::AppendEntries(entries) => Some(Change::Entries(None, entries)),
            Op::AppendOnPrefix(from, entries) => Some(Change::Entries(Some(from), entries)),
            Op::SetPromise(ballot) => Some(Change::Promise(ballot)),
            Op::SetAcceptedRound(ballot) => Some(Change::Accepted(ballot)),
            Op::SetDecidedIndex(index) => Some(Change::Decided(index)),
            Op::SetStopsign(None) => None,
            _ => panic!("unexpected compaction or reconfiguration"),
        };
        self.write(ops.into_iter().filter_map(change).collect())
    }

    fn append_entry(&mut self, entry: Command) -> StorageResult<Appended> {
        self.append(None, vec![entry])
    }

    fn append_entries(&mut self, entries: Vec<Command>) -> StorageResult<Appended> {
        self.append(None, entries)
    }

    fn append_on_prefix(&mut self, from: Index, entries: Vec<Command>) -> StorageResult<Appended> {
        self.append(Some(from), entries)
    }

    fn set_promise(&mut self, ballot: Ballot) -> StorageResult<()> {
        self.write(vec![Change::Promise(ballot)])
    }

    fn get_promise(&self) -> StorageResult<Option<Ballot>> {
        Ok(self.promise)
    }

    fn set_decided_idx(&mut self, index: Index) -> StorageResult<()> {
        self.write(vec![Change::Decided(index)])
    }

    fn get_decided_idx(&self) -> StorageResult<Index> {
        Ok(self.decided)
    }

    fn set_accepted_round(&mut self, ballot: Ballot) -> StorageResult<()> {
        self.write(vec![Change::Accepted(ballot)])
    }

    fn get_accepted_round(&self) -> StorageResult<Option<Ballot>> {
        Ok(self.accepted)
    }

    fn get_entries(&self, from: Index, to: Index) -> StorageResult<Vec<Command>> {
        let range: std::ops::Range<usize> = from as _..to as _;
        Ok(self.log.get(range).unwrap_or_default().to_vec())
    }

    fn get_log_len(&self) -> StorageResult<Index> {
        Ok(self.log.len() as _)
    }

    fn get_suffix(&self, from: Index) -> StorageResult<Vec<Command>> {
        self.get_entries(from, self.log.len() as _)
    }

    fn set_stopsign(&mut self, sign: Option<StopSign>) -> StorageResult<()> {
        sign.map_or(Ok(()), |_| Err("unexpected reconfiguration".into()))
    }

    fn get_stopsign(&self) -> StorageResult<Option<StopSign>> {
        Ok(None)
    }

    fn trim(&mut self, _: Index) -> StorageResult<()> {
        Err("unexpected compaction".into())
    }

    fn set_compacted_idx(&mut self, _: Index) -> StorageResult<()> {
        Err("unexpected compaction".into())
    }

    fn get_compacted_idx(&self) -> StorageResult<Index> {
        Ok(0)
    }

    fn set_snapshot(&mut self, _: Option<NoSnapshot>) -> StorageResult<()> {
        Err("unexpected compaction".into())
    }

    fn get_snapshot(&self) -> StorageResult<Option<NoSnapshot>> {
        Ok(None)
    }
}
