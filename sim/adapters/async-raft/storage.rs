//! async-raft's storage. The vote, the log and the state machine are in a journal.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::{Mutex, MutexGuard};

use anyhow::{Result, bail};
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
}

struct State {
    journal: Journal,
    hard_state: HardState,
    log: BTreeMap<u64, Entry<Write>>,
    applied: u64,
    registers: Registers,
    /// The writes that have been applied, so that a retry has no effect.
    written: BTreeSet<RequestId>,
}

impl State {
    fn replay(&mut self, record: Record) {
        match record {
            Record::HardState(state) => self.hard_state = state,
            Record::Append(entries) => self.log.extend(entries.into_iter().map(|entry| (entry.index, entry))),
            Record::Delete(start, stop) => {
                self.log.retain(|index, _| !(start..stop.unwrap_or(u64::MAX)).contains(index))
            }
            Record::Apply(writes) => {
                for (index, Write(id, op)) in writes {
                    self.applied = index;
                    if self.written.insert(id) {
                        self.registers.apply(&op);
                    }
                }
            }
        }
    }
}

pub struct Store(Mutex<State>, Node);

impl Store {
    pub fn open(node: &Node) -> std::io::Result<Self> {
        let (journal, records) = Journal::open(&node.data_dir())?;
        let (hard_state, (log, applied, registers, written)) =
            (InitialState::new_initial(node.id()).hard_state, Default::default());
        let mut state = State { journal, hard_state, log, applied, registers, written };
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
        self.state().registers.apply(op)
    }
}

#[async_trait]
impl RaftStorage<Write, Written> for Store {
    type Snapshot = Cursor<Vec<u8>>;
    type ShutdownError = std::io::Error;

    async fn get_membership_config(&self) -> Result<MembershipConfig> {
        let membership = self.state().log.values().rev().find_map(|entry| match &entry.payload {
            EntryPayload::ConfigChange(change) => Some(change.membership.clone()),
            _ => None,
        });
        Ok(membership.unwrap_or_else(|| MembershipConfig::new_initial(self.1.id())))
    }

    async fn get_initial_state(&self) -> Result<InitialState> {
        let membership = self.get_membership_config().await?;
        let state = self.state();
        let (last_log_index, last_log_term) =
            state.log.values().next_back().map_or((0, 0), |entry| (entry.index, entry.term));
        let (last_applied_log, hard_state) = (state.applied, state.hard_state.clone());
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
        bail!("the log is too short for snapshots")
    }

    async fn create_snapshot(&self) -> Result<(String, Box<Self::Snapshot>)> {
        bail!("the log is too short for snapshots")
    }

    async fn finalize_snapshot_installation(
        &self,
        _: u64,
        _: u64,
        _: Option<u64>,
        _: String,
        _: Box<Self::Snapshot>,
    ) -> Result<()> {
        bail!("the log is too short for snapshots")
    }

    async fn get_current_snapshot(&self) -> Result<Option<CurrentSnapshotData<Self::Snapshot>>> {
        Ok(None)
    }
}
