//! openraft's log store and state machine. The vote, the log and the latest snapshot are in a journal.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Node, NodeId, RequestId};
use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    EmptyNode, Entry, EntryPayload, LogId, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot,
    SnapshotMeta, StorageError, StoredMembership, Vote,
};
use serde::{Deserialize, Serialize};

use crate::Types;
use crate::journal::Journal;

type Stored<T> = Result<T, StorageError<NodeId>>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Machine {
    applied: Option<LogId<NodeId>>,
    membership: StoredMembership<NodeId, EmptyNode>,
    registers: Registers,
    /// The writes that have been applied, so that a retry has no effect.
    written: BTreeSet<RequestId>,
}

impl Machine {
    fn snapshot(&self) -> Snapshot<Types> {
        let snapshot_id = format!("{:?}", self.applied);
        let meta =
            SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone(), snapshot_id };
        Snapshot { meta, snapshot: Box::new(Cursor::new(serde_json::to_vec(self).expect("JSON"))) }
    }
}

#[derive(Serialize, Deserialize)]
enum Record {
    Vote(Vote<NodeId>),
    Append(Vec<Entry<Types>>),
    Committed(Option<LogId<NodeId>>),
    Truncate(u64),
    Purge(LogId<NodeId>),
    Snapshot(Machine),
}

struct State {
    journal: Journal,
    vote: Option<Vote<NodeId>>,
    log: BTreeMap<u64, Entry<Types>>,
    committed: Option<LogId<NodeId>>,
    purged: Option<LogId<NodeId>>,
    snapshot: Option<Machine>,
    machine: Machine,
}

/// The parts of an entry that the oracles compare.
fn content(entry: &Entry<Types>) -> (u64, Option<(RequestId, RegisterOp)>) {
    (
        entry.log_id.leader_id.term,
        if let EntryPayload::Normal(write) = entry.payload { Some(write) } else { None },
    )
}

impl State {
    /// Reports the durable snapshot, and the log from an index on.
    fn report(&self, node: &Node, first: u64) {
        self.snapshot.iter().filter_map(|it| it.applied).for_each(|last| node.stored_snapshot(last.index));
        let first = first.max(self.purged.map_or(0, |last| last.index + 1));
        node.stored(first, self.log.range(first..).map(|(_, entry)| content(entry)));
    }

    fn replay(&mut self, record: Record) {
        match record {
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Append(entries) => {
                self.log.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)))
            }
            Record::Committed(id) => self.committed = id,
            Record::Truncate(index) => _ = self.log.split_off(&index),
            Record::Purge(id) => (self.log, self.purged) = (self.log.split_off(&(id.index + 1)), Some(id)),
            Record::Snapshot(machine) => self.snapshot = Some(machine),
        }
    }
}

#[derive(Clone)]
pub struct Store(Arc<Mutex<State>>, Node);

impl Store {
    pub fn open(node: Node) -> std::io::Result<Self> {
        let (journal, records) = Journal::open(&node.data_dir())?;
        let (vote, log, committed, purged, snapshot, machine) = Default::default();
        let mut state = State { journal, vote, log, committed, purged, snapshot, machine };
        records.into_iter().for_each(|record| state.replay(record));
        state.machine = state.snapshot.clone().unwrap_or_default();
        state.report(&node, 0);
        Ok(Self(Arc::new(Mutex::new(state)), node))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }

    fn write(&self, record: Record) -> Stored<()> {
        let mut state = self.state();
        let first_changed = match &record {
            Record::Append(entries) => entries.first().map(|entry| entry.log_id.index),
            Record::Truncate(index) => Some(*index),
            Record::Snapshot(_) => Some(u64::MAX),
            Record::Vote(_) | Record::Committed(_) | Record::Purge(_) => None,
        };
        state.journal.write(&record);
        state.replay(record);
        first_changed.into_iter().for_each(|first| state.report(&self.1, first));
        Ok(())
    }

    /// The ID of the last membership entry that has been applied, unless the state machine is not at `applied`.
    pub fn membership_at(&self, applied: Option<LogId<NodeId>>) -> Option<Option<LogId<NodeId>>> {
        let machine = &self.state().machine;
        (machine.applied == applied).then(|| *machine.membership.log_id())
    }

    pub fn read(&self, op: &RegisterOp) -> RegisterRet {
        self.state().machine.registers.apply(op)
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> Stored<Vec<Entry<Types>>> {
        Ok(self.state().log.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Stored<LogState<Types>> {
        let state = self.state();
        let last_log_id = state.log.last_key_value().map(|(_, entry)| entry.log_id).or(state.purged);
        Ok(LogState { last_purged_log_id: state.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<NodeId>) -> Stored<()> {
        self.write(Record::Vote(*vote))
    }

    async fn read_vote(&mut self) -> Stored<Option<Vote<NodeId>>> {
        Ok(self.state().vote)
    }

    /// The state machine is not durable, so openraft needs this to restore it before it serves reads again.
    async fn save_committed(&mut self, committed: Option<LogId<NodeId>>) -> Stored<()> {
        self.write(Record::Committed(committed))
    }

    async fn read_committed(&mut self) -> Stored<Option<LogId<NodeId>>> {
        Ok(self.state().committed)
    }

    async fn append<I: IntoIterator<Item = Entry<Types>> + Send>(
        &mut self,
        entries: I,
        flushed: LogFlushed<Types>,
    ) -> Stored<()> {
        self.write(Record::Append(entries.into_iter().collect())).map(|()| flushed.log_io_completed(Ok(())))
    }

    async fn truncate(&mut self, from: LogId<NodeId>) -> Stored<()> {
        self.write(Record::Truncate(from.index))
    }

    async fn purge(&mut self, through: LogId<NodeId>) -> Stored<()> {
        // Entries must stay on disk until the snapshot that replaces them is there too.
        while self.state().snapshot.as_ref().and_then(|snapshot| snapshot.applied) < Some(through) {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        self.write(Record::Purge(through))
    }
}

impl RaftSnapshotBuilder<Types> for Store {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let machine = self.state().machine.clone();
        self.write(Record::Snapshot(machine.clone())).map(|()| machine.snapshot())
    }
}

impl RaftStateMachine<Types> for Store {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Stored<(Option<LogId<NodeId>>, StoredMembership<NodeId, EmptyNode>)> {
        let machine = &self.state().machine;
        Ok((machine.applied, machine.membership.clone()))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, entries: I) -> Stored<Vec<()>> {
        let machine = &mut self.state().machine;
        let apply = |entry: Entry<Types>| {
            self.1.decided(entry.log_id.index, content(&entry));
            let Entry { log_id, payload } = entry;
            machine.applied = Some(log_id);
            match payload {
                EntryPayload::Normal((id, op)) if machine.written.insert(id) => {
                    _ = machine.registers.apply(&op)
                }
                EntryPayload::Membership(members) => {
                    machine.membership = StoredMembership::new(Some(log_id), members)
                }
                EntryPayload::Normal(_) | EntryPayload::Blank => {}
            }
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<NodeId, EmptyNode>,
        data: Box<Cursor<Vec<u8>>>,
    ) -> Stored<()> {
        let machine: Machine = serde_json::from_slice(data.get_ref()).expect("a snapshot from a peer");
        self.state().machine = machine.clone();
        self.write(Record::Snapshot(machine))
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self.state().snapshot.as_ref().map(Machine::snapshot))
    }
}
