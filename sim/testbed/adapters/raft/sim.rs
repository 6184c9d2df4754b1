//! Registers that are replicated with TiKV's Raft. Writes go through the log, and reads use ReadIndex on any node. The test
//! `raft` transfers the leadership and compacts the log. The test `members` also adds and removes voters.

mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Network, NodeId, Out, Protocol, RequestId, SansIo, Sim, Start, oracles, reachable};
use raft::eraftpb::{
    ConfChange, ConfChangeType, Entry, EntryType, HardState, Message, MessageType, Snapshot,
};
use raft::{Config, RawNode, ReadState, SnapshotStatus, StateRole, Storage};
use storage::{Record, Store};

/// The registers, the voters, and the writes that have been applied. The network may duplicate a forwarded proposal.
type Machine = (Registers, BTreeSet<NodeId>, BTreeSet<RequestId>);

struct Replica<const CHANGES_MEMBERS: bool> {
    raft: RawNode<Store>,
    store: Store,
    machine: Machine,
    applied: u64,
    snapshot_every: u64,
    /// Whether a write is synced only if the crate asks for that.
    obeys_must_sync: bool,
    /// The first index whose state on disk has not been reported.
    first_unsynced: Option<u64>,
    has_reported_log: bool,
    /// The pending reads, with their read index once it is known.
    reads: BTreeMap<RequestId, (RegisterOp, Option<u64>)>,
    rejected: Vec<RequestId>,
    sent_snapshots: Vec<NodeId>,
}

fn snapshot(machine: &Machine, index: u64, term: u64) -> Snapshot {
    let (mut snapshot, voters) = (Snapshot::default(), machine.1.iter().copied().collect());
    snapshot.set_data(serde_json::to_vec(machine).expect("JSON").into());
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (index, term);
    #[cfg(not(feature = "new-api"))]
    metadata.mut_conf_state().set_nodes(voters);
    #[cfg(feature = "new-api")]
    metadata.mut_conf_state().set_voters(voters);
    snapshot
}

/// The text of an entry for the oracles. A new leader appends an entry without data.
fn content(entry: &Entry) -> String {
    let bytes =
        if entry.get_entry_type() == EntryType::EntryNormal { entry.get_data() } else { entry.get_context() };
    format!("term {} {}", entry.get_term(), String::from_utf8_lossy(bytes).replace('"', ""))
}

impl<const CHANGES_MEMBERS: bool> Protocol for Replica<CHANGES_MEMBERS> {
    type Message = Message;
    type Workload = Registers;

    fn start(node: Start<'_>) -> Self {
        // A spare also starts with the initial members, and learns of the changes from the log.
        let initial = (Registers::default(), node.members.iter().copied().collect(), BTreeSet::new());
        let store = Store::open(node.disk(), snapshot(&initial, 0, 0));
        let applied = store.state.borrow().base();
        let machine = serde_json::from_slice(store.state.borrow().snapshot.get_data()).expect("a snapshot");
        let config = Config {
            id: node.id,
            applied,
            election_tick: 15,
            heartbeat_tick: 3,
            // Without these two, a node that has missed its removal disrupts the others.
            pre_vote: CHANGES_MEMBERS || node.setting("pre_vote", [false, true]),
            check_quorum: CHANGES_MEMBERS || node.setting("check_quorum", [false, true]),
            max_size_per_msg: node.setting("max_size_per_msg", [1 << 20, 0]),
            ..Config::default()
        };
        let (raft, snapshot_every) = (open(&config, &store), node.setting("snapshot_every", [1_000, 3, 10]));
        let (has_reported_log, reads, rejected, sent_snapshots) = Default::default();
        Self {
            raft,
            store,
            machine,
            applied,
            snapshot_every,
            obeys_must_sync: node.setting("obeys_must_sync", [false, true]),
            first_unsynced: None,
            has_reported_log,
            reads,
            rejected,
            sent_snapshots,
        }
    }

    fn tick(&mut self) {
        // The transport cannot tell whether a datagram has arrived.
        self.sent_snapshots.drain(..).for_each(|to| self.raft.report_snapshot(to, SnapshotStatus::Finish));
        self.raft.tick();
    }

    fn receive(&mut self, _from: NodeId, message: Message) {
        // The errors are a dropped proposal, whose client times out, and a response from a removed node.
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

    fn action(&mut self, name: &str, subject: NodeId) {
        if name == "transfer_leader" {
            return self.raft.transfer_leader(subject);
        }
        let _ =
            self.raft.propose_conf_change(format!("{name} {subject}").into_bytes(), change(name, subject));
    }

    fn drain(&mut self, out: &mut Out<'_, Self>) {
        if !std::mem::replace(&mut self.has_reported_log, true) {
            self.report_log(0, out);
        }
        self.rejected.drain(..).for_each(|id| out.reject(id));
        while self.raft.has_ready() {
            self.handle_ready(out);
        }
        if self.applied >= self.store.state.borrow().base() + self.snapshot_every {
            self.compact(out);
        }
        self.reads.retain(|id, (op, index)| {
            let is_ready = index.is_some_and(|index| index <= self.applied);
            if is_ready {
                out.answer(*id, self.machine.0.apply(op));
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
        out.show("voters", &self.machine.1);
        out.show("pending reads", self.reads.keys());
    }

    fn describe(message: &Message) -> String {
        let Message { term, index, log_term, commit, reject, .. } = message;
        let (kind, count, context) =
            (message.get_msg_type(), message.get_entries().len(), message.get_context());
        let (verdict, context) = (if *reject { ", rejected" } else { "" }, context.escape_ascii());
        format!(
            "{kind:?} term {term}, index {index}@{log_term}, {count} entries, commit {commit}{verdict} {context}"
        )
    }
}

fn change(name: &str, subject: NodeId) -> ConfChange {
    let change_type = if name == "add" { ConfChangeType::AddNode } else { ConfChangeType::RemoveNode };
    let mut change = ConfChange::default();
    (change.change_type, change.node_id) = (change_type, subject);
    change
}

impl<const CHANGES_MEMBERS: bool> Replica<CHANGES_MEMBERS> {
    /// Reports the durable log from an index on.
    fn report_log(&self, first: u64, out: &mut Out<'_, Self>) {
        let state = self.store.state.borrow();
        let first = first.max(state.base() + 1);
        out.stored_snapshot(state.base());
        out.stored(first, state.entries.iter().filter(|entry| entry.get_index() >= first).map(content));
    }

    fn persist(
        &mut self,
        snapshot: &Snapshot,
        entries: &[Entry],
        hard_state: Option<HardState>,
        must_sync: bool,
        out: &mut Out<'_, Self>,
    ) {
        let snapshot = Some(snapshot.clone()).filter(|it| it.get_metadata().get_index() > 0);
        if let Some(snapshot) = &snapshot {
            reachable!("a snapshot is installed");
            self.machine = serde_json::from_slice(snapshot.get_data()).expect("a snapshot");
            self.applied = snapshot.get_metadata().get_index();
            self.machine.2.iter().for_each(|id| out.answer(*id, RegisterRet::Done));
        }
        let first = snapshot.as_ref().map(|_| 0).or(entries.first().map(Entry::get_index));
        if first.is_none() && hard_state.is_none() {
            return;
        }
        let syncs = must_sync || snapshot.is_some() || !self.obeys_must_sync;
        self.store.write(Record { snapshot, is_from_leader: true, entries: entries.to_vec(), hard_state });
        self.first_unsynced = self.first_unsynced.into_iter().chain(first).min();
        if syncs {
            self.sync(out);
        }
    }

    fn sync(&mut self, out: &mut Out<'_, Self>) {
        self.store.sync();
        if let Some(first) = self.first_unsynced.take() {
            self.report_log(first, out);
        }
    }

    fn compact(&mut self, out: &mut Out<'_, Self>) {
        let term = self.store.term(self.applied).expect("an applied entry");
        self.store.write(Record {
            snapshot: Some(snapshot(&self.machine, self.applied, term)),
            ..Record::default()
        });
        self.sync(out);
        out.stored_snapshot(self.applied);
    }

    fn send(&mut self, messages: Vec<Message>, out: &mut Out<'_, Self>) {
        for message in messages {
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.sent_snapshots.push(message.get_to());
            }
            out.send(message.get_to(), message);
        }
    }

    fn apply(&mut self, entries: Vec<Entry>, reads: Vec<ReadState>, out: &mut Out<'_, Self>) {
        for entry in entries {
            self.applied = entry.get_index();
            out.decided(self.applied, content(&entry));
            if entry.get_entry_type() != EntryType::EntryNormal {
                self.change_voters(&String::from_utf8_lossy(entry.get_context()), out);
            } else if let Ok((id, op)) = serde_json::from_slice::<(RequestId, RegisterOp)>(entry.get_data()) {
                if self.machine.2.insert(id) {
                    self.machine.0.apply(&op);
                }
                out.answer(id, RegisterRet::Done);
            }
        }
        for read in reads {
            let id = serde_json::from_slice(&read.request_ctx).expect("the ID of a read");
            self.reads.entry(id).and_modify(|(_, index)| *index = Some(read.index));
        }
    }

    /// Applies a change, unless it would leave fewer than three voters.
    fn change_voters(&mut self, text: &str, out: &mut Out<'_, Self>) {
        let (name, subject) = text.split_once(' ').expect("an action and its subject");
        let (subject, voters) = (subject.parse().expect("an ID"), &mut self.machine.1);
        if !(if name == "add" { voters.insert(subject) } else { voters.len() > 3 && voters.remove(&subject) })
        {
            return;
        }
        reachable!("the voters change");
        let _ = self.raft.apply_conf_change(&change(name, subject));
        // The crate leaves it to the application to stop a leader that has been removed.
        if name == "remove" && subject == self.raft.raft.id {
            self.raft.raft.become_follower(self.raft.raft.term, 0);
        }
        // A new voter rejects a snapshot that does not list it.
        if self.store.state.borrow().base() > 0 {
            self.compact(out);
        }
    }

    #[cfg(not(feature = "new-api"))]
    fn handle_ready(&mut self, out: &mut Out<'_, Self>) {
        let mut ready = self.raft.ready();
        self.persist(&ready.snapshot, &ready.entries, ready.hs.clone(), ready.must_sync, out);
        self.send(std::mem::take(&mut ready.messages), out);
        self.apply(ready.committed_entries.take().unwrap_or_default(), ready.read_states.clone(), out);
        self.raft.advance(ready);
    }

    #[cfg(feature = "new-api")]
    fn handle_ready(&mut self, out: &mut Out<'_, Self>) {
        let mut ready = self.raft.ready();
        self.send(ready.take_messages(), out);
        self.persist(ready.snapshot(), ready.entries(), ready.hs().cloned(), ready.must_sync(), out);
        self.send(ready.take_persisted_messages(), out);
        self.apply(ready.take_committed_entries(), ready.take_read_states(), out);
        let mut light = self.raft.advance(ready);
        if let Some(commit) = light.commit_index() {
            let hard_state = HardState { commit, ..self.store.state.borrow().hard_state.clone() };
            self.persist(&Snapshot::default(), &[], Some(hard_state), false, out);
        }
        self.send(light.take_messages(), out);
        self.apply(light.take_committed_entries(), Vec::new(), out);
        self.raft.advance_apply();
    }
}

#[cfg(not(feature = "new-api"))]
fn open(config: &Config, store: &Store) -> RawNode<Store> {
    let mut raft = RawNode::new(config, store.clone(), Vec::new()).expect("a valid configuration");
    // With an empty log, `RawNode::new` bootstraps and resets the term and the vote, even if they were stored.
    let stored = store.state.borrow().hard_state.clone();
    if stored != HardState::default() {
        raft.raft.load_state(&stored);
    }
    raft
}

#[cfg(feature = "new-api")]
fn open(config: &Config, store: &Store) -> RawNode<Store> {
    RawNode::new(config, store.clone(), &slog::Logger::root(slog::Discard, slog::o!()))
        .expect("a valid configuration")
}

fn sim<const CHANGES_MEMBERS: bool>(name: &str) -> Sim<SansIo<Replica<CHANGES_MEMBERS>>> {
    let sim = Sim::protocol(name).nodes([3, 5]).sparse_ids().network(Network::Datagrams);
    sim.check(oracles::recovers_with_minority_down(Duration::from_secs(5)))
}

fn main() -> ExitCode {
    let members =
        sim::<true>("members").spares(2).retries(true).actions(["transfer_leader", "add", "remove"]);
    eraft_testbed::main([
        sim::<false>("raft").actions(["transfer_leader"]).check(oracles::durable_on_majority()).into(),
        members.check(oracles::durable_on(2)).into(),
    ])
}
