//! Cluster membership with foca (SWIM). A node that is declared down renews its identity and joins again. The test
//! `foca` checks convergence, and the test `invariants` checks what foca's documentation rules out.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use eraft_testbed::workloads::NoOperations;
use eraft_testbed::{Network, NodeId, Out, Protocol, RequestId, SansIo, Sim, Start, oracles};
use foca::{Codec, Config, Error, Foca, Identity, Notification, PostcardCodec, Runtime, Timer};
use rand::rngs::ThreadRng;
use serde::{Deserialize, Serialize};

/// The interval at which a node announces itself to the configured peers that it does not see.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Id {
    node: NodeId,
    generation: u64,
}

impl Identity for Id {
    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation + 1, ..*self })
    }

    fn has_same_prefix(&self, other: &Self) -> bool {
        self.node == other.node
    }
}

#[derive(Default)]
struct Effects {
    packets: Vec<(NodeId, Vec<u8>)>,
    timers: Vec<(Instant, Timer<Id>)>,
}

impl Runtime<Id> for Effects {
    fn notify(&mut self, _: Notification<Id>) {}

    fn send_to(&mut self, to: Id, data: &[u8]) {
        self.packets.push((to.node, data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Id>, after: Duration) {
        let due = Instant::now() + after;
        self.timers.insert(self.timers.partition_point(|(other, _)| *other <= due), (due, timer));
    }
}

struct Member {
    foca: Foca<Id, PostcardCodec, ThreadRng, foca::NoCustomBroadcast>,
    effects: Effects,
    peers: Vec<NodeId>,
    next_announce: Instant,
    has_incomplete_probe: bool,
    has_own_packet: bool,
}

impl Member {
    fn members(&self) -> impl Iterator<Item = &Id> {
        let members = self.foca.iter_members();
        #[cfg(feature = "new-api")]
        let members = members.map(foca::Member::id);
        members
    }

    fn visible(&self) -> BTreeSet<NodeId> {
        self.members().map(|id| id.node).chain([self.foca.identity().node]).collect()
    }
}

// foca's errors describe stale or unexpected packets and timers. Its own example logs them and continues.
impl Protocol for Member {
    type Message = Vec<u8>;
    type Workload = NoOperations;

    fn start(node: Start<'_>) -> Self {
        let size = u32::try_from(node.members.len()).ok().and_then(|size| size.try_into().ok());
        let id = Id { node: node.id, generation: node.restarts * 1_000 };
        let foca =
            Foca::new(id, Config::new_lan(size.expect("a cluster size")), rand::thread_rng(), PostcardCodec);
        Self {
            foca,
            effects: Effects::default(),
            peers: node.peers(),
            next_announce: Instant::now(),
            has_incomplete_probe: false,
            has_own_packet: false,
        }
    }

    fn tick(&mut self) {
        let now = Instant::now();
        while self.effects.timers.first().is_some_and(|(due, _)| *due <= now) {
            let (_, timer) = self.effects.timers.remove(0);
            self.has_incomplete_probe |=
                self.foca.handle_timer(timer, &mut self.effects) == Err(Error::IncompleteProbeCycle);
        }
        if self.next_announce <= now {
            self.next_announce = now + ANNOUNCE_EVERY;
            let visible = self.visible();
            for node in self.peers.iter().copied().filter(|peer| !visible.contains(peer)) {
                let _ = self.foca.announce(Id { node, generation: 0 }, &mut self.effects);
            }
        }
    }

    fn receive(&mut self, from: NodeId, packet: Vec<u8>) {
        self.has_own_packet |= from == self.foca.identity().node;
        let _ = self.foca.handle_data(&packet, &mut self.effects);
    }

    fn request(&mut self, _: RequestId, (): ()) {}

    fn drain(&mut self, out: &mut Out<'_, Self>) {
        self.effects.packets.drain(..).for_each(|(to, packet)| out.send(to, packet));
        let visible = self.visible();
        out.show("sees", &visible);
        out.show("generation", self.foca.identity().generation);
        out.state(&visible);
    }

    fn describe(packet: &Vec<u8>) -> String {
        let header =
            Codec::<Id>::decode_header(&mut PostcardCodec, packet.as_slice()).expect("a packet from foca");
        format!("{:?} to generation {}, {} bytes", header.message, header.dst.generation, packet.len())
    }
}

fn sim(name: &str) -> Sim<SansIo<Member>> {
    let sim = Sim::protocol(name).nodes([2, 3, 5]).network(Network::Datagrams);
    sim.tick(Duration::from_millis(50)).fault_phase(Duration::from_secs(30))
}

/// An invariant that fails with `text` if a node `is_broken`.
fn never(
    text: &'static str,
    is_broken: fn(&Member) -> bool,
) -> impl Fn(&[(NodeId, &Member)]) -> Result<(), String> {
    move |nodes| {
        nodes.iter().find(|(_, node)| is_broken(node)).map_or(Ok(()), |(id, _)| Err(format!("n{id} {text}")))
    }
}

fn main() -> ExitCode {
    let lists_itself = |node: &Member| node.members().any(|id| id.node == node.foca.identity().node);
    let converging = sim("foca").check(oracles::converges_within(Duration::from_secs(30)));
    let invariants = sim("invariants")
        .invariant(
            "probe_cycle",
            never("reports an incomplete probe cycle", |node| node.has_incomplete_probe),
        )
        .invariant("own_identity", never("lists an earlier identity of itself as a member", lists_itself))
        .invariant("own_packet", never("has sent a packet to itself", |node| node.has_own_packet));
    eraft_testbed::main([
        converging.check(oracles::messages_per_second_at_most(500)).into(),
        invariants.into(),
    ])
}
