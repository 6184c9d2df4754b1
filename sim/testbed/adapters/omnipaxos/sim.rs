//! Registers that are replicated with OmniPaxos. Reads and writes both go through the log.

mod storage;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Network, NodeId, Out, Protocol, RequestId, Sim, Start, oracles};
use omnipaxos::messages::Message;
use omnipaxos::storage::{Entry, NoSnapshot};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use storage::{Index, Store};

#[derive(Clone, Debug)]
struct Command(RequestId, RegisterOp);

impl Entry for Command {
    type Snapshot = NoSnapshot;
}

struct Replica {
    id: NodeId,
    paxos: OmniPaxos<Command, Store>,
    applied: Index,
    registers: Registers,
    /// The result of each request, so that a retry is not applied twice.
    results: BTreeMap<RequestId, RegisterRet>,
}

impl Protocol for Replica {
    type Message = Message<Command>;
    type Workload = Registers;

    fn start(node: Start<'_>) -> Self {
        let cluster =
            ClusterConfig { configuration_id: 1, nodes: node.members.to_vec(), flexible_quorum: None };
        let server = ServerConfig {
            pid: node.id,
            election_tick_timeout: node.setting("election_ticks", [10, 5, 20]),
            resend_message_tick_timeout: node.setting("resend_ticks", [20, 5, 50]),
            buffer_size: 16,
            ..ServerConfig::default()
        };
        let paxos =
            cluster.build_for_server(server, Store::open(node.disk())).expect("a valid configuration");
        Self { id: node.id, paxos, applied: 0, registers: Registers::default(), results: BTreeMap::new() }
    }

    fn tick(&mut self) {
        self.paxos.tick();
    }

    fn receive(&mut self, _from: NodeId, message: Self::Message) {
        self.paxos.handle_incoming(message);
    }

    fn reconnected(&mut self, peer: NodeId) {
        self.paxos.reconnected(peer);
    }

    fn request(&mut self, id: RequestId, op: RegisterOp) {
        self.paxos.append(Command(id, op)).expect("no reconfiguration is pending");
    }

    fn drain(&mut self, out: &mut Out<'_, Self>) {
        for message in self.outgoing() {
            out.send(message.get_receiver(), message);
        }
        for entry in self.paxos.read_decided_suffix(self.applied).unwrap_or_default() {
            let LogEntry::Decided(Command(id, op)) = entry else {
                panic!("{entry:?} is not a decided entry")
            };
            out.decided(self.applied as _, (id, op));
            out.answer(id, *self.results.entry(id).or_insert_with(|| self.registers.apply(&op)));
            self.applied += 1;
        }
        out.label(if self.leader() == Some(self.id) { "leader" } else { "follower" });
        out.show("leader", self.leader());
        out.show("decided", self.applied);
    }

    fn describe(message: &Self::Message) -> String {
        match message {
            Message::SequencePaxos(message) => format!("{:?}", message.msg),
            Message::BLE(message) => format!("Heartbeat {:?}", message.msg),
        }
    }
}

#[cfg(not(feature = "new-api"))]
impl Replica {
    fn outgoing(&mut self) -> Vec<Message<Command>> {
        self.paxos.outgoing_messages()
    }

    fn leader(&self) -> Option<NodeId> {
        self.paxos.get_current_leader()
    }
}

#[cfg(feature = "new-api")]
impl Replica {
    fn outgoing(&mut self) -> Vec<Message<Command>> {
        let mut messages = Vec::new();
        self.paxos.take_outgoing_messages(&mut messages);
        messages
    }

    fn leader(&self) -> Option<NodeId> {
        self.paxos.get_current_leader().map(|(leader, _)| leader)
    }
}

fn main() -> ExitCode {
    Sim::protocol::<Replica>("omnipaxos")
        .nodes([3, 5])
        .sparse_ids()
        .network(Network::Streams)
        .retries(true)
        .check(oracles::recovers_with_minority_down(Duration::from_secs(3)))
        .main()
}
