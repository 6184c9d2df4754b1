//! Registers that are replicated with eraft's Raft core, for the planted bugs of the search benchmark. Each mutant is a test,
//! and `control` has none. Only the consequences of a bug are checked, so it needs several coinciding events.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use eraft_base::mutants::{CATALOGUE, Mutants};
use eraft_base::types::{self, Index};
use eraft_raft::{
    Base, Config, Effect, Entry, HardState, Input, Log, Membership, Message, Payload, Persist, Position,
    Raft, Timer, WriteId,
};
use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Disk, NodeId, Out, Protocol, RequestId, Rng, Sim, Start, Test};

struct Replica {
    raft: Raft,
    effects: Vec<Effect>,
    disk: Disk<Persist>,
    /// The last write, until the next tick syncs it, and the messages that wait for that.
    unsynced: Option<WriteId>,
    waiting: Vec<(NodeId, Message)>,
    timers: BTreeMap<Timer, Instant>,
    rng: Rng,
    registers: Registers,
    /// The writes that have been applied, so that a retry has no effect.
    written: BTreeSet<RequestId>,
    applied: Index,
    /// The pending reads, with their read index once it is known.
    reads: BTreeMap<RequestId, (RegisterOp, Option<Index>)>,
}

impl Protocol for Replica {
    type Message = Message;
    type Workload = Registers;

    fn start(node: Start<'_>) -> Self {
        let membership = Membership::of(node.members.iter().copied().map(types::NodeId));
        let (disk, mut hard) = (node.disk::<Persist>(), HardState::default());
        let mut log = Log::new(Base { position: Position::default(), membership });
        disk.sync();
        for write in disk.records() {
            hard = write.hard;
            write.truncate.into_iter().for_each(|from| log.truncate(from));
            write.append.into_iter().for_each(|entry| log.push(entry));
        }
        let config = Config {
            append_entries_max: node.setting("append_entries_max", [1_024, 1]),
            mutants: node.test_name().parse().map(Mutants::with).unwrap_or_default(),
            ..Config::new(types::NodeId(node.id))
        };
        let (mut effects, (unsynced, waiting, timers, registers, written, applied, reads)) =
            Default::default();
        let raft = Raft::new(config, hard, log, applied, &mut effects);
        Self {
            raft,
            effects,
            disk,
            unsynced,
            waiting,
            timers,
            rng: node.rng(),
            registers,
            written,
            applied,
            reads,
        }
    }

    fn tick(&mut self) {
        if let Some(write) = self.unsynced.take() {
            self.disk.sync();
            self.step(Input::Persisted(write));
        }
        let now = Instant::now();
        if let Some((&timer, _)) = self.timers.iter().find(|(_, due)| **due <= now) {
            self.timers.remove(&timer);
            self.step(Input::Timeout(timer));
        }
    }

    fn receive(&mut self, from: NodeId, message: Message) {
        self.step(Input::Message { from: types::NodeId(from), message });
    }

    fn request(&mut self, id: RequestId, op: RegisterOp) {
        let request = eraft_raft::RequestId(id);
        if let RegisterOp::Read { .. } = op {
            self.reads.insert(id, (op, None));
            self.step(Input::Read(request));
        } else {
            self.step(Input::Propose(vec![(request, serde_json::to_vec(&(id, op)).expect("JSON").into())]));
        }
    }

    fn action(&mut self, _: &str, subject: NodeId) {
        self.step(Input::Transfer { id: eraft_raft::RequestId(0), to: types::NodeId(subject) });
    }

    fn drain(&mut self, out: &mut Out<'_, Self>) {
        if self.unsynced.is_none() {
            self.waiting.drain(..).for_each(|(to, message)| out.send(to, message));
        }
        std::mem::take(&mut self.effects).into_iter().for_each(|effect| self.execute(effect, out));
        self.reads.retain(|id, (op, index)| {
            let is_ready = index.is_some_and(|index| index <= self.applied);
            if is_ready {
                out.answer(*id, self.registers.apply(op));
            }
            !is_ready
        });
        out.label(self.raft.role().name());
        out.show("term", self.raft.hard().term.0);
        out.show("last entry", format_args!("{}", self.raft.log().last()));
        out.show("commit", self.raft.commit().0);
    }

    fn describe(message: &Message) -> String {
        format!("{:?}, term {}", message.body, message.term)
    }
}

impl Replica {
    fn step(&mut self, input: Input) {
        self.raft.step(input, &mut self.effects);
    }

    fn execute(&mut self, effect: Effect, out: &mut Out<'_, Self>) {
        match effect {
            Effect::Persist(write) => {
                self.unsynced = Some(write.id);
                self.disk.append(write);
            }
            Effect::Send { to, message, after: Some(_) } if self.unsynced.is_some() => {
                self.waiting.push((to.0, message))
            }
            Effect::Send { to, message, .. } => out.send(to.0, message),
            Effect::Apply(entries) => entries.into_iter().for_each(|entry| self.apply(&entry, out)),
            Effect::ReadReady { id, index } => {
                _ = self.reads.entry(id.0).and_modify(|read| read.1 = Some(index))
            }
            Effect::Refused { id, .. } => {
                self.reads.remove(&id.0);
                out.reject(id.0);
            }
            Effect::Arm(timer) => {
                let millis = if timer == Timer::Heartbeat { 30 } else { 150 + self.rng.below(150) };
                self.timers.insert(timer, Instant::now() + Duration::from_millis(millis));
            }
            Effect::Disarm(timer) => _ = self.timers.remove(&timer),
            // The log is never compacted, and the membership never changes.
            _ => {}
        }
    }

    fn apply(&mut self, entry: &Entry, out: &mut Out<'_, Self>) {
        let write: Option<(RequestId, RegisterOp)> = match &entry.payload {
            Payload::Command(bytes) => Some(serde_json::from_slice(bytes).expect("a write")),
            _ => None,
        };
        self.applied = entry.index;
        out.decided(entry.index.0, (entry.term, write));
        if let Some((id, op)) = write {
            if self.written.insert(id) {
                self.registers.apply(&op);
            }
            out.answer(id, RegisterRet::Done);
        }
    }
}

fn main() -> ExitCode {
    let test = |name| Test::from(Sim::protocol::<Replica>(name).retries(true).actions(["transfer_leader"]));
    eraft_testbed::main(["control"].into_iter().chain(CATALOGUE.iter().map(|mutant| mutant.id)).map(test))
}
