//! Registers that are replicated with TiKV's Raft. Writes go through the log, and reads use ReadIndex on any node.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Disk, Network, NodeId, Out, Protocol, RequestId, Sim, Start, oracles};
use raft::eraftpb::{Entry, HardState, Message};
use raft::storage::MemStorage;
use raft::{Config, RawNode, ReadState, StateRole};

/// One atomic write to the disk.
type Record = (Vec<Entry>, Option<HardState>);

struct Replica {
    raft: RawNode<MemStorage>,
    storage: MemStorage,
    disk: Disk<Record>,
    registers: Registers,
    applied: u64,
    /// The network may duplicate a forwarded proposal, which must not be applied twice.
    written: BTreeSet<RequestId>,
    /// The pending reads, with their read index once it is known.
    reads: BTreeMap<RequestId, (RegisterOp, Option<u64>)>,
    rejected: Vec<RequestId>,
}

fn store(storage: &MemStorage, (entries, hard_state): Record) {
    storage.wl().append(&entries).expect("entries that continue the log");
    hard_state.into_iter().for_each(|state| storage.wl().set_hardstate(state));
}

impl Protocol for Replica {
    type Message = Message;
    type Workload = Registers;

    fn start(node: Start<'_>) -> Self {
        let config = Config {
            id: node.id,
            election_tick: 15,
            heartbeat_tick: 3,
            pre_vote: node.setting("pre_vote", [false, true]),
            check_quorum: node.setting("check_quorum", [false, true]),
            max_size_per_msg: node.setting("max_size_per_msg", [1 << 20, 0]),
            ..Config::default()
        };
        let (storage, disk) = (MemStorage::new(), node.disk());
        disk.records().into_iter().for_each(|record| store(&storage, record));
        let raft = open(config, &storage, node.members);
        let (registers, written, reads, rejected) = Default::default();
        Self { raft, storage, disk, registers, applied: 0, written, reads, rejected }
    }

    fn tick(&mut self) {
        self.raft.tick();
    }

    fn receive(&mut self, _from: NodeId, message: Message) {
        // The only error here is a dropped proposal, whose client times out.
        let _ = self.raft.step(message);
    }

    fn request(&mut self, id: RequestId, op: RegisterOp) {
        if let RegisterOp::Read { .. } = op {
            self.reads.insert(id, (op, None));
            self.raft.read_index(id.to_string().into_bytes());
        } else if self.raft.propose(Vec::new(), serde_json::to_vec(&(id, op)).expect("JSON")).is_err() {
            self.rejected.push(id);
        }
    }

    fn action(&mut self, _transfer_leader: &str, subject: NodeId) {
        self.raft.transfer_leader(subject);
    }

    fn drain(&mut self, out: &mut Out<'_, Self>) {
        self.rejected.drain(..).for_each(|id| out.reject(id));
        while self.raft.has_ready() {
            self.handle_ready(out);
        }
        self.reads.retain(|id, (op, index)| {
            let is_ready = index.is_some_and(|index| index <= self.applied);
            if is_ready {
                out.answer(*id, self.registers.apply(op));
            }
            !is_ready
        });
        out.label(match self.raft.raft.state {
            StateRole::Leader => "leader",
            StateRole::Follower => "follower",
            StateRole::Candidate | StateRole::PreCandidate => "candidate",
        });
        out.show("term", self.raft.raft.term);
        out.show("applied", self.applied);
        out.show("pending reads", self.reads.keys());
    }

    fn describe(message: &Message) -> String {
        let mut short = message.clone();
        short.clear_msg_type();
        format!("{:?} {short:?}", message.get_msg_type())
    }
}

impl Replica {
    fn persist(&mut self, record: Record) {
        if !record.0.is_empty() || record.1.is_some() {
            self.disk.append(record.clone());
            self.disk.sync();
            store(&self.storage, record);
        }
    }

    fn emit(
        &mut self,
        messages: Vec<Message>,
        entries: Vec<Entry>,
        reads: Vec<ReadState>,
        out: &mut Out<'_, Self>,
    ) {
        messages.into_iter().for_each(|message| out.send(message.get_to(), message));
        for entry in entries {
            // A new leader appends an entry without data.
            let write: Option<(RequestId, RegisterOp)> = serde_json::from_slice(entry.get_data()).ok();
            self.applied = entry.get_index();
            out.decided(self.applied, (entry.get_term(), write));
            if let Some((id, op)) = write.filter(|(id, _)| self.written.insert(*id)) {
                self.registers.apply(&op);
                out.answer(id, RegisterRet::Done);
            }
        }
        for read in reads {
            let id = serde_json::from_slice(&read.request_ctx).expect("the ID of a read");
            self.reads.entry(id).and_modify(|(_, index)| *index = Some(read.index));
        }
    }

    #[cfg(not(feature = "new-api"))]
    fn handle_ready(&mut self, out: &mut Out<'_, Self>) {
        let mut ready = self.raft.ready();
        self.persist((ready.entries.clone(), ready.hs.clone()));
        let (messages, entries) = (std::mem::take(&mut ready.messages), ready.committed_entries.take());
        self.emit(messages, entries.unwrap_or_default(), ready.read_states.clone(), out);
        self.raft.advance(ready);
    }

    #[cfg(feature = "new-api")]
    fn handle_ready(&mut self, out: &mut Out<'_, Self>) {
        let mut ready = self.raft.ready();
        self.emit(ready.take_messages(), ready.take_committed_entries(), ready.take_read_states(), out);
        self.persist((ready.entries().clone(), ready.hs().cloned()));
        self.emit(ready.take_persisted_messages(), Vec::new(), Vec::new(), out);
        let mut light = self.raft.advance(ready);
        self.emit(light.take_messages(), light.take_committed_entries(), Vec::new(), out);
        self.raft.advance_apply();
    }
}

#[cfg(not(feature = "new-api"))]
fn open(config: Config, storage: &MemStorage, members: &[NodeId]) -> RawNode<MemStorage> {
    let config = Config { peers: members.to_vec(), ..config };
    let mut raft = RawNode::new(&config, storage.clone(), Vec::new()).expect("a valid configuration");
    // With an empty log, `RawNode::new` bootstraps and resets the term and the vote, even if they were stored.
    let stored = raft::Storage::initial_state(storage).expect("memory is readable").hard_state;
    if stored != HardState::default() {
        raft.raft.load_state(&stored);
    }
    raft
}

#[cfg(feature = "new-api")]
fn open(config: Config, storage: &MemStorage, members: &[NodeId]) -> RawNode<MemStorage> {
    storage.wl().set_conf_state((members.to_vec(), Vec::new()).into());
    RawNode::new(&config, storage.clone(), &slog::Logger::root(slog::Discard, slog::o!()))
        .expect("a valid configuration")
}

fn main() -> ExitCode {
    Sim::protocol::<Replica>("raft")
        .nodes([3, 5])
        .sparse_ids()
        .network(Network::Datagrams)
        .actions(["transfer_leader"])
        .check(oracles::recovers_within(Duration::from_secs(5)))
        .main()
}
