//! The `replica.*` faults and the oracle replica.drill.
//!
//! A drill runs one real node outside the run's cluster. Its peers and clients are scripted, and its network and disk have
//! no latency unless the drill adds some. The drill can therefore reach a limit exactly, and predict every reply, status
//! field and delay. Sizes, timeouts and cases vary with the seed.

mod bench;
mod drills;
mod expect;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::task::JoinHandle;
use madsim::time::timeout;

use super::{World, lock};
use crate::scenario::oracles::REPLICA_DRILL;
use crate::schedule::FaultEvent;
use bench::Bench;

/// A drill that takes longer waits for a reply that will never come.
const DRILL_MAX: Duration = Duration::from_secs(120);

/// The drills that a run has started.
#[derive(Default)]
pub(super) struct ReplicaDrills(Mutex<Vec<JoinHandle<()>>>);

impl World {
    /// Starts all drills of `fault`, each on its own machines.
    pub(super) fn start_replica_drills(self: &Arc<Self>, fault: &FaultEvent) {
        let mut tasks = lock(&self.replica_drills.0);
        for (number, &(name, drill)) in (0..).zip(drills::of(fault.kind())) {
            let (world, draw, serial) = (self.clone(), self.draws.draw(&fault.id, 1, number), tasks.len());
            tasks.push(self.spawn(async move {
                let (mut bench, machine) = Bench::new(&world, serial, draw);
                let machines = bench.machines();
                let running = machine.spawn(async move {
                    bench.serve_peers();
                    timeout(DRILL_MAX, drill(&mut bench)).await
                });
                let Ok(result) = running.await else { return };
                machines.into_iter().for_each(|id| world.handle.kill(id));
                let result = result.unwrap_or_else(|_| Err("the node does not respond".to_owned()));
                world.watcher.note("world", "drill", name);
                world.check(REPLICA_DRILL, result.err().map(|why| format!("in the drill {name}, {why}")));
            }));
        }
        self.count(fault.kind(), true);
    }

    /// Waits until all drills have ended.
    pub(super) async fn finish_replica_drills(&self) {
        let tasks = std::mem::take(&mut *lock(&self.replica_drills.0));
        for task in tasks {
            let _ = task.await;
        }
    }
}
