//! The tests `ping-pong`, `idle` and `events`. `bench-testbed bare RUNS` runs the protocol of `events` in a bare event loop.

#[path = "../workloads.rs"]
mod workloads;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hint::black_box;
use std::process::ExitCode;
use std::time::Duration;

use eraft_testbed::workloads::NoOperations;
use eraft_testbed::{Node, NodeId, Out, Protocol, RequestId, Sim, Start, Test, oracles};
use tokio::{net, time};

const TICK_NS: u64 = 10_000_000;

/// Each of three nodes sends a number to the next one on every tick.
struct Ring {
    next: NodeId,
    count: u64,
    has_ticked: bool,
}

impl Protocol for Ring {
    type Message = u64;
    type Workload = NoOperations;

    fn start(node: Start<'_>) -> Self {
        Self { next: node.id % 3 + 1, count: 0, has_ticked: false }
    }

    fn tick(&mut self) {
        self.has_ticked = true;
    }

    fn receive(&mut self, _: NodeId, count: u64) {
        self.count = count + 1;
    }

    fn request(&mut self, _: RequestId, (): ()) {}

    fn drain(&mut self, out: &mut Out<'_, Self>) {
        if std::mem::take(&mut self.has_ticked) {
            out.send(self.next, self.count);
        }
    }
}

/// The same ticks and deliveries, without faults, digests or oracles.
fn bare() {
    let mut nodes = [2, 3, 1].map(|next| Ring { next, count: 0, has_ticked: false });
    let mut queue: BinaryHeap<_> = (0..3).map(|node| Reverse((0, node, None))).collect();
    while let Some(Reverse((at, node, message))) =
        queue.pop().filter(|next| u128::from(next.0.0) < workloads::LENGTH.as_nanos())
    {
        let ring: &mut Ring = black_box(&mut nodes[node]);
        match message {
            Some(count) => ring.receive(0, count),
            None => {
                ring.tick();
                queue.push(Reverse((at + TICK_NS, node, None)));
                queue.push(Reverse((at + TICK_NS / 4, ring.next as usize - 1, Some(ring.count))));
            }
        }
    }
}

fn calm<Kind>(sim: Sim<Kind>) -> Test
where
    Sim<Kind>: Into<Test>,
{
    let sim = sim.faults([]).fault_phase(Duration::from_millis(1)).latency(workloads::LATENCY_MAX);
    sim.check(oracles::recovers_within(workloads::LENGTH)).into()
}

fn main() -> ExitCode {
    if let [_, command, runs] = &std::env::args().collect::<Vec<_>>()[..]
        && command == "bare"
    {
        (0..runs.parse().expect("a number of runs")).for_each(|_| bare());
        return ExitCode::SUCCESS;
    }
    let ping_pong = |node: Node| async move {
        Ok(if node.id() == 1 { workloads::echo().await? } else { workloads::ping("n1:7000").await? })
    };
    eraft_testbed::main([
        calm(Sim::tokio("ping-pong").nodes(2, ping_pong)),
        calm(Sim::tokio("idle").nodes(workloads::IDLE_NODES, |_| async { Ok(workloads::idle().await?) })),
        calm(Sim::protocol::<Ring>("events").nodes(3).tick(Duration::from_nanos(TICK_NS))),
    ])
}
