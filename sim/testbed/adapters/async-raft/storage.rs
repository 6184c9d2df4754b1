//! async-raft's storage. The vote, the log, the state machine and its snapshot are in a journal.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::{Mutex, MutexGuard};

use anyhow::{Context, Result};
use async_raft::RaftStorage;
use async_raft::async_trait::async_trait;
use async_raft::raft::{Entry, EntryPayload, MembershipConfig};
use async_raft::storage::{CurrentSnapshotData, HardState, InitialState};
use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Node, RequestId};
use serde::{Deserialize, Serialize};

use crate::journal::Journal;
use crate::{Write, Written};

#[derive(Serialize, Deserialize)]
enum Record {
    HardState(HardState),
    Append(Vec<Entry<Write>>),
    Delete(u64, Option<u64>),
    Apply(Vec<(u64, Write)>),
    /// A snapshot, and the last entry that it replaces. `None` stands for the whole log.
    Snapshot(Snapshot, Option<u64>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Machine {
    applied: u64,
    registers: Registers,
    /// The writes that have been applied, so that a retry has no effect.
    written: BTreeSet<RequestId>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Snapshot {
    machine: Machine,
    term: u64,
    membership: MembershipConfig,
}

impl Snapshot {
    fn data(&self) -> CurrentSnapshotData<Cursor<Vec<u8>>> {
        let snapshot = Box::new(Cursor::new(serde_json::to_vec(self).expect("JSON")));
        CurrentSnapshotData {
            term: self.term,
            index: self.machine.applied,
            membership: self.membership.clone(),
            snapshot,
        }
    }
}

struct State {
    journal: Journal,
    hard_state: HardState,
    log: BTreeMap<u64, Entry<Write>>,
    machine: Machine,
    snapshot: Option<Snapshot>,
}

impl State {
    fn membership_at(&self, index: u64) -> Option<MembershipConfig> {
        self.log.range(..=index).rev().find_map(|(_, entry)| match &entry.payload {
            EntryPayload::ConfigChange(change) => Some(change.membership.clone()),
            EntryPayload::SnapshotPointer(pointer) => Some(pointer.membership.clone()),
            _ => None,
        })
    }

    fn replay(&mut self, record: Record) {
        match record {
            Record::HardState(state) => self.hard_state = state,
            Record::Append(entries) => self.log.extend(entries.into_iter().map(|entry| (entry.index, entry))),
            Record::Delete(start, stop) => {
                self.log.retain(|index, _| !(start..stop.unwrap_or(u64::MAX)).contains(index))
            }
            Record::Apply(writes) => {
                for (index, Write(id, op)) in writes {
                    self.machine.applied = index;
                    if self.machine.written.insert(id) {
                        self.machine.registers.apply(&op);
                    }
                }
            }
            Record::Snapshot(snapshot, through) => {
                let (index, membership) = (snapshot.machine.applied, snapshot.membership.clone());
                self.log.retain(|index, _| through.is_some_and(|through| *index > through));
                self.log.insert(
                    index,
                    Entry::new_snapshot_pointer(index, snapshot.term, String::new(), membership),
                );
                self.machine = snapshot.machine.clone();
                self.snapshot = Some(snapshot);
            }
        }
    }
}

pub struct Store(Mutex<State>, Node);

impl Store {
    pub fn open(node: &Node) -> std::io::Result<Self> {
        let (journal, records) = Journal::open(&node.data_dir())?;
        let (hard_state, (log, machine, snapshot)) =
            (InitialState::new_initial(node.id()).hard_state, Default::default());
        let mut state = State { journal, hard_state, log, machine, snapshot };
        records.into_iter().for_each(|record| state.replay(record));
        Ok(Self(Mutex::new(state), node.clone()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }

    fn write(&self, record: Record) -> Result<()> {
        let mut state = self.state();
        state.journal.write(&record);
        state.replay(record);
        Ok(())
    }

    pub fn read(&self, op: &RegisterOp) -> RegisterRet {
        self.state().machine.registers.apply(op)
    }
}

#[async_trait]
impl RaftStorage<Write, Written> for Store {
    type Snapshot = Cursor<Vec<u8>>;
    type ShutdownError = std::io::Error;

    async fn get_membership_config(&self) -> Result<MembershipConfig> {
        let membership = self.state().membership_at(u64::MAX);
        Ok(membership.unwrap_or_else(|| MembershipConfig::new_initial(self.1.id())))
    }

    async fn get_initial_state(&self) -> Result<InitialState> {
        let membership = self.get_membership_config().await?;
        let state = self.state();
        let (last_log_index, last_log_term) =
            state.log.values().next_back().map_or((0, 0), |entry| (entry.index, entry.term));
        let (last_applied_log, hard_state) = (state.machine.applied, state.hard_state.clone());
        Ok(InitialState { last_log_index, last_log_term, last_applied_log, hard_state, membership })
    }

    async fn save_hard_state(&self, state: &HardState) -> Result<()> {
        self.write(Record::HardState(state.clone()))
    }

    async fn get_log_entries(&self, start: u64, stop: u64) -> Result<Vec<Entry<Write>>> {
        Ok(self.state().log.range(start..stop.max(start)).map(|(_, entry)| entry.clone()).collect())
    }

    async fn delete_logs_from(&self, start: u64, stop: Option<u64>) -> Result<()> {
        self.write(Record::Delete(start, stop))
    }

    async fn append_entry_to_log(&self, entry: &Entry<Write>) -> Result<()> {
        self.write(Record::Append(vec![entry.clone()]))
    }

    async fn replicate_to_log(&self, entries: &[Entry<Write>]) -> Result<()> {
        self.write(Record::Append(entries.to_vec()))
    }

    async fn apply_entry_to_state_machine(&self, index: &u64, write: &Write) -> Result<Written> {
        self.replicate_to_state_machine(&[(index, write)]).await.map(|()| Written)
    }

    async fn replicate_to_state_machine(&self, writes: &[(&u64, &Write)]) -> Result<()> {
        writes.iter().for_each(|(index, write)| self.1.decided(**index, write));
        self.write(Record::Apply(writes.iter().map(|(index, write)| (**index, (*write).clone())).collect()))
    }

    async fn do_log_compaction(&self) -> Result<CurrentSnapshotData<Self::Snapshot>> {
        let snapshot = {
            let state = self.state();
            let (machine, index) = (state.machine.clone(), state.machine.applied);
            let term = state.log.get(&index).context("the applied entry is missing")?.term;
            Snapshot { machine, term, membership: state.membership_at(index).context("no membership")? }
        };
        let (data, through) = (snapshot.data(), snapshot.machine.applied);
        self.write(Record::Snapshot(snapshot, Some(through))).map(|()| data)
    }

    async fn create_snapshot(&self) -> Result<(String, Box<Self::Snapshot>)> {
        Ok(Default::default())
    }

    async fn finalize_snapshot_installation(
        &self,
        _: u64,
        _: u64,
        through: Option<u64>,
        _: String,
        data: Box<Self::Snapshot>,
    ) -> Result<()> {
        self.write(Record::Snapshot(serde_json::from_slice(data.get_ref())?, through))
    }

    async fn get_current_snapshot(&self) -> Result<Option<CurrentSnapshotData<Self::Snapshot>>> {
        Ok(self.state().snapshot.as_ref().map(Snapshot::data))
    }
}
