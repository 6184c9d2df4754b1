//! The leader's background work. Every step is safe for any node to take at any time, except that only the leader can tick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::{Monitor, stamp, step_result};
use crate::replica::{Decision, Handle};
use crate::service::machines::shardkv::withheld::reason_not_to_serve;
use crate::service::pipeline::erased::AnyServed;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_client::internal::*;
use eraft_client::{Client, Store};
use eraft_env::park;
use eraft_env::timers::{Clock, Moment};
use eraft_machine::shardkv::data_of_key;
use eraft_machine::txn::{STATE_KEY, histories, is_locked, load_pending, load_state, ms_until_tick};
use eraft_machine::view::{View, ViewError, Within};
use eraft_proto::kv::{self, command};
use eraft_proto::txn as pb;
use eraft_proto::txn::step::Kind;

/// The time between two looks at the shards that have work.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time without a heartbeat after which a transaction is aborted.
const LOCK_PATIENCE: Duration = Duration::from_secs(2);

/// The time that a backup has to open its snapshots.
const HOLD_PATIENCE: Duration = Duration::from_secs(10);

/// The timeout of a tick, and of the cleanup after it.
const TICK_TIMEOUT: Duration = Duration::from_millis(500);

/// The time without a poll after which a history is deleted, if all its cursors are invalid and otherwise.
const OVERFLOWED_HISTORY_KEPT: Duration = Duration::from_secs(60);
const HISTORY_KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A piece of work in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Tick,
    EndHold(u64),
    /// The deletion of the history in this slot.
    Untrack(u32),
    /// The audit of leased keys in this data epoch.
    Audit(u64),
    /// The recovery of the transaction with this ID.
    Recover(u64, u64),
}

type TaskId = (Option<ShardId>, Task);

/// A shard that the group serves, and that keeps versions.
struct Seen {
    shard: Option<ShardId>,
    data_epoch: u64,
    state: pb::State,
    pending: pb::Pending,
}

pub(crate) struct Worker {
    pub machine: AnyServed,
    pub handle: Handle,
    pub clock: Clock,
    /// A client of the whole cluster.
    pub store: Store,
    /// A client of the controllers, in a shard group.
    pub ctrlers: Option<Arc<Client>>,
    pub monitor: Arc<Monitor>,
}

/// The tasks of one leadership.
#[derive(Default)]
struct Tasks<'a> {
    /// Since when each task has been necessary, as of the last look and of the present one.
    since: [BTreeMap<TaskId, Moment>; 2],
    /// When to look again at the shards whose work is not due yet.
    alarms: BTreeMap<Option<ShardId>, Moment>,
    started: BTreeSet<TaskId>,
    running: FuturesUnordered<BoxFuture<'a, TaskId>>,
}

impl<'a> Tasks<'a> {
    /// Records that a task is necessary `now`, and returns for how long it has been.
    fn age(&mut self, id: TaskId, now: Moment) -> Duration {
        let since = self.since[0].get(&id).copied().unwrap_or(now);
        self.since[1].insert(id, since);
        now.since(since)
    }

    fn look_again(&mut self, shard: Option<ShardId>, at: Moment) {
        self.alarms.entry(shard).and_modify(|alarm| *alarm = at.min(*alarm)).or_insert(at);
    }

    /// Runs the tasks until `end` completes.
    async fn run_until(&mut self, end: impl Future<Output = ()>) {
        let mut end = std::pin::pin!(end);
        loop {
            tokio::select! {
                biased;
                () = &mut end => break,
                Some(id) = self.running.next() => drop(self.started.remove(&id)),
            }
        }
    }

    /// Starts a task, unless it is running.
    fn start<F: Future + Send + 'a>(&mut self, id: TaskId, run: impl FnOnce() -> F) {
        if self.started.insert(id) {
            let task = run();
            self.running.push(Box::pin(async move {
                task.await;
                id
            }));
        }
    }
}

impl Worker {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        loop {
            let term = self.handle.leadership().begin().await;
            self.monitor.waits.reset(true);
            self.monitor.lock().cursors.clear();
            tokio::select! {
                biased;
                () = self.handle.leadership().end(term) => {}
                () = self.lead() => self.handle.leadership().end(term).await,
            }
            self.monitor.waits.reset(false);
            self.monitor.lock().shards.clear();
            self.monitor.lock().log_versions.clear();
        }
    }

    /// Returns only if the replica stops.
    async fn lead(&self) {
        let machine = self.machine.clone();
        let Some(shards) = self.handle.inspect(move |view| versioned_shards(&machine, view)).await else {
            return;
        };
        shards.into_iter().for_each(|shard| self.monitor.mark(shard));
        let mut tasks = Tasks::default();
        loop {
            match tasks.alarms.values().min().map(|alarm| alarm.since(self.clock.now())) {
                Some(left) => {
                    tasks
                        .run_until(async {
                            _ = self.clock.within(left, std::pin::pin!(self.monitor.wait())).await
                        })
                        .await
                }
                None => tasks.run_until(self.monitor.wait()).await,
            }
            let (mut marked, now) = (self.monitor.take_marked(), self.clock.now());
            marked.extend(tasks.alarms.iter().filter(|(_, alarm)| **alarm <= now).map(|(shard, _)| *shard));
            tasks.alarms.retain(|shard, _| !marked.contains(shard));
            let (machine, monitor, asked) = (self.machine.clone(), self.monitor.clone(), marked.clone());
            let Some(seen) = self.handle.inspect(move |view| look(&machine, &monitor, view, asked)).await
            else {
                return;
            };
            park!(self.store.buggify(), ParkShardsInspected);
            for shard in marked.iter().filter(|shard| self.monitor.waits.expire(**shard, now)) {
                tasks.look_again(*shard, now);
            }
            {
                let log_versions = &mut self.monitor.lock().log_versions;
                log_versions.retain(|shard, _| !marked.contains(shard));
                log_versions.extend(seen.iter().map(|seen| (seen.shard, seen.state.log_version)));
            }
            let statuses: Vec<_> =
                seen.into_iter().map(|seen| (seen.shard, self.plan(seen, &mut tasks))).collect();
            {
                let shards = &mut self.monitor.lock().shards;
                shards.retain(|shard, _| !marked.contains(shard));
                shards.extend(statuses);
            }
            tasks.since = [std::mem::take(&mut tasks.since[1]), BTreeMap::new()];
            tasks.run_until(self.clock.sleep(INTERVAL)).await;
        }
    }

    /// Starts the tasks that are due in a shard, and returns its status.
    fn plan<'a>(
        &'a self,
        Seen { shard, data_epoch, state, pending }: Seen,
        tasks: &mut Tasks<'a>,
    ) -> pb::Status {
        let (now, can_expire) = (self.clock.now(), state.leases + state.expiring_keys + state.queues > 0);
        if state.hold != 0 || pending != pb::Pending::default() {
            self.monitor.mark(shard);
        }
        // A copy gets no renewals and no decisions, so it would delete the keys of live leases and abort commits in other groups.
        let is_original = mutate!(self.handle.mutants(), shard.is_none() || !self.handle.may_be_a_copy(),
            FencingCopyEndsLeases => true);
        // The same holds for the old copy of a shard in a restored group.
        let may_work =
            is_original && shard.is_none_or(|shard| reason_not_to_serve(&self.handle, shard, true).is_none());
        let stamp = stamp(&self.handle, &self.clock);
        let tick_ms = can_expire.then(|| ms_until_tick(&state, stamp, data_epoch));
        tick_ms.into_iter().for_each(|ms| tasks.look_again(shard, now.after(Duration::from_millis(ms))));
        if may_work
            && (tick_ms == Some(0) || pending.overdue.iter().any(|it| !is_locked(&pending.claims, &it.key)))
        {
            tasks.start((shard, Task::Tick), || self.expire(shard, data_epoch));
        }
        histories(&state).for_each(|history| self.plan_history(shard, &history, tasks));
        if let (Some(id), Some(ctrlers), 1..) = (shard, &self.ctrlers, state.leased_keys) {
            if may_work {
                mutate!(self.handle.mutants(), tasks.start((shard, Task::Audit(data_epoch)), || self.keep_auditing(id, ctrlers)),
                    LeaseLostKeepsKeys => ());
            } else {
                self.monitor.mark(shard);
            }
        }
        let end_hold = (shard, Task::EndHold(state.hold));
        if may_work && state.hold != 0 && tasks.age(end_hold, now) >= Limit::BackupHold.of_time(HOLD_PATIENCE)
        {
            let end = Kind::Hold(pb::Hold { id: state.hold, ends: true });
            tasks.start(end_hold, || self.store.step(shard, end, now.after(HOLD_PATIENCE)));
        }
        let mut status = pb::Status {
            leases: state.leases,
            expiring_keys: state.expiring_keys + state.leased_keys,
            events: histories(&state)
                .map(|it| it.next_event.unwrap_or_default().number - it.first_event)
                .sum(),
            ..pb::Status::default()
        };
        let patience = Limit::LockPatience.of_time(LOCK_PATIENCE);
        for claim in pending.claims {
            let (pb::TransactionId { high, low }, is_decided) =
                (claim.id.unwrap_or_default(), claim.decision != 0);
            let id = (shard, Task::Recover(high, low));
            let age = tasks.age(id, now);
            let heartbeat = || self.monitor.waits.last_heartbeat(shard, pb::TransactionId { high, low });
            if may_work && age >= patience && heartbeat().is_none_or(|at| now.since(at) >= patience) {
                tasks.start(id, || self.store.recover(shard, claim));
            }
            if !is_decided {
                status.prepared += 1;
                status.oldest_prepared_ms = status.oldest_prepared_ms.max(age.as_millis() as u64);
            }
        }
        status
    }

    /// Deletes `history` once its watches have abandoned it.
    fn plan_history<'a>(&'a self, shard: Option<ShardId>, history: &pb::History, tasks: &mut Tasks<'a>) {
        let (now, slot, end) =
            (self.clock.now(), history.slot, history.next_event.unwrap_or_default().number);
        let (polled, highest) =
            *self.monitor.lock().cursors.entry(shard).or_default().entry(slot).or_insert((now, end));
        let due =
            polled.after(if highest < history.first_event { OVERFLOWED_HISTORY_KEPT } else { HISTORY_KEPT });
        tasks.look_again(shard, due);
        if due <= now {
            tasks.start((shard, Task::Untrack(slot)), || async move {
                let is_abandoned = || {
                    self.monitor.lock().cursors.get(&shard).and_then(|it| it.get(&slot))
                        == Some(&(polled, highest))
                };
                while is_abandoned()
                    && self.propose(shard, Kind::Untrack(slot)).await.is_some_and(|it| it.has_more)
                {
                }
                self.monitor.lock().cursors.entry(shard).or_default().remove(&slot);
            });
        }
    }

    /// Ticks until nothing is due. Whatever fails here comes up again in a later tick.
    async fn expire(&self, shard: Option<ShardId>, data_epoch: u64) {
        while let Some(result) = self.propose(shard, Kind::Tick(pb::Tick { data_epoch })).await {
            if !result.leases.is_empty() {
                // The keys may be in a group that is down, which must not delay the next tick.
                let (store, deadline) = (self.store.clone(), self.clock.now().after(TICK_TIMEOUT));
                eraft_env::spawn(async move { drop(store.release(shard, result.leases, deadline).await) });
            }
            if !result.has_more {
                break;
            }
        }
    }

    async fn propose(&self, shard: Option<ShardId>, kind: Kind) -> Option<pb::StepResult> {
        let stamp = Some(stamp(&self.handle, &self.clock));
        let step = pb::Step { stamp, idempotency: None, kind: Some(kind) };
        let operation = Some(command::Operation::Step(Box::new(step)));
        let command = kv::Command { time_ms: self.clock.wall_ms(), limits: self.machine.limits(), operation };
        park!(self.store.buggify(), ParkTickStamped);
        let proposed = self
            .handle
            .propose_timed(self.machine.entry(command, shard), self.clock.now().after(TICK_TIMEOUT));
        let (Decision::Done(reply, _), _) = proposed.await else { return None };
        step_result(&self.machine.told(reply).ok()?).cloned()
    }
}

/// Returns the shards that keep versions, whether the group serves them or not.
fn versioned_shards(machine: &AnyServed, view: &dyn View) -> Result<Vec<Option<ShardId>>, ViewError> {
    let mut shards = Vec::new();
    // The state is under the prefix of each shard's session table.
    for table in machine.own_prefixes_in(view)? {
        let Some(data) = table.strip_suffix(&STATE_KEY[..1]) else { continue };
        if load_state(&Within::new(view, data))?.is_some() {
            shards.push(data_of_key(&table).map(|(shard, ..)| shard));
        }
    }
    Ok(shards)
}

/// Reads the `shards` that the group serves, and ends the waits at the others.
fn look(
    machine: &AnyServed,
    monitor: &Monitor,
    view: &dyn View,
    shards: BTreeSet<Option<ShardId>>,
) -> Result<Vec<Seen>, ViewError> {
    let mut seen = Vec::new();
    for shard in shards {
        let Ok((prefix, data_epoch)) = machine.locate(view, shard)? else {
            monitor.waits.set_pending(shard, pb::Pending::default());
            monitor.signals.wake_all(shard);
            monitor.lock().cursors.remove(&shard);
            continue;
        };
        let within = Within::new(view, &prefix);
        let (state, pending) = (load_state(&within)?.unwrap_or_default(), load_pending(&within)?);
        monitor.waits.set_pending(shard, pending.clone());
        seen.push(Seen { shard, data_epoch, state, pending });
    }
    Ok(seen)
}
