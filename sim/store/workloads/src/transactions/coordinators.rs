//! Short-lived client processes that are killed or paused between two steps of a commit, or while they hold a lock. The
//! faults `client.crash` and `client.pause` do that too, but rarely at such a moment or for long enough.

use std::time::Duration;

use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_proto::txn::{self as pb, Action};
use eraft_sim_cluster::world::{Phase, World};
use eraft_sim_oracles::observer::transactions::Commit;
use eraft_sim_plan::scenario::places;
use madsim::task::NodeId;
use madsim::time::sleep;
use tokio::sync::oneshot;

use super::Caller;
use super::inputs::{key, only, operation};

/// Their numbers as clients, which no client of the workload has. Each blocks some keys for seconds, so a run has only a few.
pub(super) const NUMBERS: std::ops::Range<u64> = 80..83;
const HOLDERS: std::ops::Range<u64> = 83..85;
const HOLDER_TTL: Duration = Duration::from_millis(300);
/// The range of a pause. Leaders abort a transaction after two seconds.
const PAUSE_MS: (u64, u64) = (1_800, 3_500);
const DEADLINE_MS: u64 = 5_000;
/// The range of the time to live of a coordinator's leases, which end while its keys are locked.
const TTL_MS: (u64, u64) = (300, 1_500);
/// No reply reaches a client in less time, unless the scenario has no latency.
const POLL_EVERY: Duration = Duration::from_millis(1);

impl Caller {
    /// Starts the client process `number`, which keeps the run busy until it has done its `work`. Returns its machine.
    fn start_process<F: Future<Output = Caller> + Send>(
        &self,
        number: u64,
        work: impl FnOnce(Caller) -> F + Send + 'static,
    ) -> NodeId {
        let (world, shared, machine) =
            (self.world.clone(), self.shared.clone(), self.world.client_machine(number));
        machine.spawn(async move {
            let busy = shared.busy.clone();
            let caller = work(Caller::new(world, shared, number, 1, DEADLINE_MS)).await;
            caller.store.close().await;
            drop(busy);
            std::future::pending::<()>().await;
        });
        machine.id()
    }

    pub(super) fn interrupt_coordinator(&self, draw: &mut Draw) {
        let nth = self.record(|record| {
            record.coordinators += 1;
            record.coordinators - 1
        });
        if !NUMBERS.contains(&(NUMBERS.start + nth)) || !self.world.is_sharded() {
            return;
        }
        let (number, mut own) = (NUMBERS.start + nth, self.world.draws.draw("coordinator", nth, 0));
        let (begins, call) = oneshot::channel();
        let machine = self.start_process(number, move |caller| async move {
            let mut operations: Vec<_> =
                (0..2).map(|_| operation(Action::Append, key(&mut own, 1.0))).collect();
            for _ in 0..2 {
                let lease =
                    caller.grant(Duration::from_millis(own.between(TTL_MS.0, TTL_MS.1))).await.unwrap_or(0);
                operations.push(pb::Operation { lease, ..operation(Action::Put, key(&mut own, 0.0)) });
            }
            let _ = begins.send(caller.record(|record| record.calls.len()));
            caller.transact(only(operations), own.chance(0.5).then_some(false)).await;
            caller
        });
        let (world, draw) = (self.world.clone(), draw.clone());
        self.world.spawn(async move {
            if let Ok(call) = call.await {
                interrupt(&world, number, machine, call, draw).await;
            }
        });
    }

    /// Starts the holder of a lock, and delays the reply to a renewal. Soon afterwards, it gets no replies for a whole time to live.
    pub(super) fn interrupt_holder(&self, draw: &mut Draw) {
        let nth = self.record(|record| {
            record.holders += 1;
            record.holders - 1
        });
        let (number, mut own) = (HOLDERS.start + nth, self.world.draws.draw("holder", nth, 0));
        if !HOLDERS.contains(&number) {
            return;
        }
        let (running, mut ended) = oneshot::channel::<()>();
        self.start_process(number, move |caller| async move {
            caller.hold_lock(HOLDER_TTL, 3 * HOLDER_TTL, &mut own).await;
            drop(running);
            caller
        });
        let (world, shared, party) = (self.world.clone(), self.shared.clone(), Party::Client(number));
        let pauses = [HOLDER_TTL.mul_f64(draw.below(6) as f64 / 10.0), 2 * HOLDER_TTL];
        self.world.spawn(async move {
            let renewed = || {
                let lease = shared.record.lock().held.get(&number).copied()?;
                world.watcher.applied(|applied| Some(applied.leases.get(&lease)?.renewed))
            };
            let mut first = None;
            while first.is_none() || first == renewed() {
                if ended.try_recv() != Err(oneshot::error::TryRecvError::Empty) {
                    return;
                }
                first = first.or_else(renewed);
                sleep(POLL_EVERY).await;
            }
            for pause in pauses.into_iter().filter(|_| world.phases.now() == Phase::Safety) {
                let fault =
                    world.watcher.inject(&places::client_name(number), "is paused while it holds a lock");
                world.net.pause(party);
                sleep(pause).await;
                world.net.resume(party);
                fault.end();
                sleep(HOLDER_TTL / 20).await;
            }
        });
    }
}

async fn interrupt(world: &World, number: u64, machine: NodeId, call: usize, mut draw: Draw) {
    let (party, name) = (Party::Client(number), places::client_name(number));
    let until = async |ms: u64, is_reached: fn(Commit) -> bool| {
        let end = world.time.elapsed() + Duration::from_millis(ms);
        while world.time.elapsed() < end
            && !is_reached(world.watcher.applied(|applied| applied.commit_of(call)))
        {
            sleep(POLL_EVERY).await;
        }
    };
    let (moment, is_killed): (fn(Commit) -> bool, _) = match draw.below(5) {
        0 => (|commit| commit.prepared > 0, draw.chance(0.3)),
        1 | 2 => (|commit| commit.prepared >= commit.parts.max(1), draw.chance(0.2)),
        _ => (|commit| commit.is_decided, draw.chance(0.7)),
    };
    until(DEADLINE_MS, moment).await;
    if world.phases.now() != Phase::Safety {
        return;
    }
    if is_killed {
        world.watcher.remark(&name, "is killed by the workload while it coordinates a transaction");
        world.watcher.note(&name, "node.end", "process");
        world.net.process_death(party);
        return world.handle.kill(machine);
    }
    world.watcher.note(&name, "client.call", "stall");
    let fault = world.watcher.inject(&name, "is paused while it coordinates a transaction");
    world.net.pause(party);
    // Most continue just when a leader has given up on them, and so race with its recovery.
    match draw.chance(0.7) {
        true => until(PAUSE_MS.1, |commit| commit.is_aborted).await,
        false => sleep(Duration::from_millis(draw.between(PAUSE_MS.0, PAUSE_MS.1))).await,
    }
    world.net.resume(party);
    fault.end();
}
