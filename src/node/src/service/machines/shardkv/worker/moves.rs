//! Migrates shards, with bounded concurrency.
//!
//! Pending tasks are derived from the group's state ([`Task`]). This module tracks only the tasks in flight, and
//! discards them when leadership is lost. A failed task is looked up again after a backoff.
//!
//! Each source has a few *places* (slots) for tasks in flight (`errands_per_source_max`). A shard whose transfer has
//! not started also waits for its [`Turn`] at the source, because the source freezes a shard or starts its journal as
//! soon as it is requested.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::concerns::{Concerns, TOLD_AFTER, TOLD_AFTER_FAILURES, Topic};
use super::registration::explain;
use super::sources::{Origin, Source, Turn};
use super::space::is_cutover;
use super::{Failed, Worker};
use crate::service::machines::txn;
use eraft_base::addresses::Addresses;
use eraft_base::mutants::mutate;
use eraft_base::types::{GroupId, ShardId};
use eraft_client::internal::*;
use eraft_client::{Handover, Outcome, Refused};
use eraft_env::buggify::Point;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_machine::StateDigest;
use eraft_machine::shardkv::{
    Answered, BEHIND_ALL, Held, Pulled, ShardAnswer, ShardQuery, ShardReply, Task, TaskId, Tasks, TenureId,
    decode_cursor, due_or_begun,
};
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::pulled;

/// A task that has failed and waits to be tried again.
struct Waiting {
    until: Moment,
    failures: u32,
    /// The time of the first of them.
    since: Moment,
    /// The reason of the last one.
    reason: String,
    /// Set if the source may have stopped serving the shard: then the next attempt needs no other turn, and no place.
    turn: Option<Turn>,
    /// Whether the other shards of the source wait for this one.
    is_first: bool,
}

/// Returns the notices at `now` for persistently failing tasks, grouped by kind and source. `all` is the set of pending
/// tasks.
fn concerns(waiting: &BTreeMap<TaskId, Waiting>, all: &BTreeSet<TaskId>, now: Moment) -> Concerns {
    let is_told =
        |waiting: &Waiting| waiting.failures >= TOLD_AFTER_FAILURES || now.since(waiting.since) >= TOLD_AFTER;
    let mut found = BTreeMap::new();
    for (id, waiting) in waiting.iter().filter(|(_, waiting)| is_told(waiting)) {
        let kind = (id.source, id.tells);
        let behind = all.iter().filter(|other| waiting.is_first && (other.source, other.tells) == kind);
        let (shards, _) = found.entry(kind).or_insert_with(|| (BTreeSet::new(), waiting.reason.as_str()));
        shards.insert(id.shard);
        shards.extend(behind.map(|other| other.shard));
    }
    let mut concerns = Concerns::new();
    for ((source, confirms), (shards, reason)) in found {
        let names: Vec<String> = shards.iter().map(ShardId::to_string).collect();
        let of = format!("{} {}", if names.len() == 1 { "shard" } else { "shards" }, names.join(", "));
        let words = match source {
            Some(group) if confirms => {
                format!("group {group} has not deleted its old copy of {of}: {reason}")
            }
            Some(group) => format!("cannot pull {of} from group {group}: {reason}"),
            None => format!("cannot delete the old copy of {of}: {reason}"),
        };
        concerns.insert(Topic::Shards { source, confirms }, words);
    }
    concerns
}

/// Returns the tasks of `todo` to start beside those `under_way`. A shard that its source may have frozen goes first and
/// needs no place, because the tasks that hold the places may be waiting for the end of its turn.
fn starts(
    todo: Vec<(ShardId, Task)>,
    waiting: &BTreeMap<TaskId, Waiting>,
    under_way: &BTreeSet<TaskId>,
    places: usize,
) -> Vec<(ShardId, Task)> {
    let may_stand_still = |(shard, task): &(ShardId, Task)| {
        waiting.get(&task.id(*shard)).is_some_and(|waiting| waiting.turn.is_some())
    };
    let (mut starts, others): (Vec<_>, Vec<_>) = todo.into_iter().partition(may_stand_still);
    starts.extend(due_or_begun(&others, under_way, places));
    starts
}

/// A pull that takes long is logged this often.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// What has come of a shard since that was logged last.
pub(super) struct Progress {
    pub since: Moment,
    pub bytes: u64,
}

impl Progress {
    pub fn is_due(&self, now: Moment) -> bool {
        now.since(self.since) >= LOGGED_EVERY
    }
}

/// One attempt to pull a shard.
pub(super) struct Pull<'a> {
    pub source: &'a Source,
    pub shard: ShardId,
    pub task: &'a Task,
    pub handover: Handover,
    /// Whether the controllers can record the end of the handover.
    pub is_recordable: bool,
    /// Whether they have done so for this attempt.
    pub is_recorded: AtomicBool,
}

/// The request for one chunk.
#[derive(Clone)]
pub(super) struct Wanted {
    /// The last key or the cursor.
    pub after: Vec<u8>,
    pub live: Option<pb::LivePull>,
    /// Whether the chunk is part of a cutover, which the rate limit must not delay.
    pub is_urgent: bool,
}

impl Worker {
    /// Runs the migration tasks of all shards. Never returns.
    pub(super) async fn move_shards(&self) {
        let clock = &self.surroundings.clock;
        let (look_min, look_max) = self.options.look_ms;
        let mut running = FuturesUnordered::new();
        let mut under_way: BTreeSet<TaskId> = BTreeSet::new();
        let mut waiting: BTreeMap<TaskId, Waiting> = BTreeMap::new();
        loop {
            let mut applied = std::pin::pin!(self.handle.applied());
            applied.as_mut().enable();
            let Tasks { mut todo, addresses } = self.tasks().await;
            let now = clock.now();
            let ids: BTreeSet<TaskId> = todo.iter().map(|(shard, task)| task.id(*shard)).collect();
            let advanced = std::mem::take(&mut *self.advanced());
            waiting.retain(|id, _| ids.contains(id) && !advanced.contains(id));
            self.reservations().retain(|id, _| ids.contains(id) || under_way.contains(id));
            self.tell(|topic| matches!(topic, Topic::Shards { .. }), concerns(&waiting, &ids, now));
            todo.retain(|(shard, task)| {
                waiting.get(&task.id(*shard)).is_none_or(|waiting| waiting.until <= now)
            });
            let is_full = self.surroundings.buggify.forces(Point::FullPulls);
            let places = if is_full { 1 } else { self.options.errands_per_source_max };
            for (shard, task) in starts(todo, &waiting, &under_way, places) {
                let id = task.id(shard);
                let source = id.source.and_then(|source| Some((source, addresses.get(&source)?.clone())));
                let mut turn = waiting.get_mut(&id).and_then(|waiting| waiting.turn.take());
                under_way.insert(id);
                running.push(async move {
                    let ended = self.perform(shard, task, source, &mut turn).await;
                    (id, ended, turn)
                });
            }
            let next = waiting.values().map(|waiting| waiting.until).filter(|until| *until > now).min();
            let wake = next.unwrap_or(Moment(Duration::MAX)).min(now.after(Duration::from_millis(look_max)));
            let changed = async {
                applied.await;
                clock.sleep(Duration::from_millis(look_min)).await;
            };
            tokio::select! {
                biased;
                Some((id, ended, turn)) = running.next(), if !running.is_empty() => {
                    under_way.remove(&id);
                    if self.advanced().remove(&id) {
                        waiting.remove(&id);
                    }
                    match ended {
                        Ok(()) => drop(waiting.remove(&id)),
                        Err(Failed { reason, .. }) => {
                            let now = clock.now();
                            let (before, since) =
                                waiting.get(&id).map_or((0, now), |waiting| (waiting.failures, waiting.since));
                            let failures = before + 1;
                            tracing::debug!(
                                target: "eraft::service::shardkv::worker::moves",
                                group = %self.group, ?id, failures, reason,
                                "a shard migration is blocked"
                            );
                            let until = now.after(self.pause(failures));
                            let is_first = matches!(turn, Some(Turn::Held { .. }));
                            waiting.insert(id, Waiting { until, failures, since, reason, turn, is_first });
                        }
                    }
                }
                () = self.nudge.notified() => {}
                () = changed => {}
                () = clock.sleep_until(wake) => {}
            }
        }
    }

    pub(super) fn advanced(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.advanced.lock().expect("nothing panics while it holds the set")
    }

    async fn tasks(&self) -> Tasks {
        match self.look(ShardQuery::Chores).await {
            Ok(ShardAnswer::Chores(tasks)) => tasks,
            _ => Tasks::default(), // the node is overloaded or stopping
        }
    }

    pub(super) fn origin(&self) -> Origin {
        let cluster = self.handle.identities().of_cluster().id;
        Origin { cluster, controllers: self.ctrlers.epochs().controllers.named() }
    }

    /// Does one task. `source` is the group that it needs, with its addresses. A pull leaves its `turn` if it has to keep that.
    async fn perform(
        &self,
        shard: ShardId,
        task: Task,
        source: Option<(GroupId, Addresses)>,
        turn: &mut Option<Turn>,
    ) -> Result<(), Failed> {
        let from = source.map(|(group, addresses)| self.sources.of(self.origin(), group, addresses));
        let unknown = || "the source group's addresses are unknown".to_owned();
        match &task {
            Task::Pull { by, source, after } => {
                let from = from.ok_or_else(unknown)?;
                let ended = self.pull(&from, shard, &task, (*by, *source), after.clone(), turn).await;
                let keeps_turn =
                    |failed: &Failed| !failed.is_refused && from.keeps_turns(self.surroundings.clock.now());
                if !ended.as_ref().is_err_and(keeps_turn) {
                    *turn = None;
                }
                if ended.as_ref().is_err_and(|failed| failed.is_refused) {
                    self.reservations().remove(&task.id(shard));
                }
                ended
            }
            Task::Tell { by, source } => {
                let from = from.ok_or_else(unknown)?;
                let (handover, _) = self.handover(*by, *source).await?;
                let confirm = || from.confirm(shard, handover);
                let mut confirmed = confirm().await;
                if let Outcome::Refused(Refused { unavailable: false, .. }) = confirmed {
                    // A source that was started on an older copy of its disks may serve the shard again. It stops when it is
                    // asked for the data.
                    self.size(&from, shard, handover, None).await?;
                    confirmed = confirm().await;
                }
                confirmed.into_result()?;
                park!(self.surroundings.buggify, ParkArrivalConfirmed);
                if self.surroundings.buggify.forces(Point::RepeatedConfirm) {
                    confirm().await.into_result()?;
                }
                self.complete(&task, shard, Some(Answered::Confirmed)).await.map(drop)
            }
            Task::Delete { .. } => {
                let clock = &self.surroundings.clock;
                let (began, served) = (clock.now(), self.live.requests());
                self.complete(&task, shard, None).await?;
                let pause = self.live.pause_after(clock.now().since(began));
                if !pause.is_zero() && self.live.requests() != served {
                    clock.sleep(pause).await;
                }
                Ok(())
            }
        }
    }

    /// Asks the controllers for the identities of both sides of a move. Fails if they do not record this group's. The answer
    /// is not cached, because either group may have been recovered since. Also returns whether they can record the end of the move.
    pub(super) async fn handover(&self, by: TenureId, source: TenureId) -> Result<(Handover, bool), Failed> {
        let sender = self.handle.identities();
        let asked = self.ctrlers.registry(sender, &[self.group, source.group]).await;
        let (registry, _) =
            asked.map_err(|reason| format!("the controllers cannot verify the move: {reason}"))?;
        let checked = mutate!(self.handle.mutants(), registry.of(self.group).check(sender.of_group()),
            FencingOwnerUnchecked => Ok(()));
        if let Err(recorded) = checked {
            return Err(Failed {
                reason: explain(self.group, sender.of_group(), recorded),
                is_refused: true,
            });
        }
        park!(self.surroundings.buggify, ParkHandoverVerified);
        // The source may have lost the shard's versions.
        self.adopt_version_floor(&registry).await?;
        let expected = registry.of(source.group).current();
        Ok((Handover { source, by, sender, expected }, registry.accepts_handovers))
    }

    /// Proposes the command that follows from `task` and the answer to it.
    pub(super) async fn complete(
        &self,
        task: &Task,
        shard: ShardId,
        answered: Option<Answered>,
    ) -> Result<ShardReply, Failed> {
        match task.command(shard, answered) {
            Some(command) => {
                let reply = self.propose(command).await?;
                park!(self.surroundings.buggify, ParkMigrationStepApplied);
                Ok(reply)
            }
            None => Err("unexpected response type".to_owned().into()),
        }
    }

    /// Pulls and inserts a shard chunk by chunk. While one chunk goes through the log, the next one is pulled.
    ///
    /// Unless the copy is live, the source freezes a shard when it is requested. Shards are therefore requested one at a
    /// time, so that each is unavailable only while its own data is copied. If the first request got no response, the
    /// shard may already be frozen, so it keeps its `turn` for the next attempt.
    async fn pull(
        &self,
        source: &Source,
        shard: ShardId,
        task: &Task,
        (by, from): (TenureId, TenureId),
        after: Vec<u8>,
        turn: &mut Option<Turn>,
    ) -> Result<(), Failed> {
        if after.is_empty() && turn.is_none() {
            *turn = Some(source.turn().await);
        }
        let cursor = decode_cursor(&after);
        // A source with corrupt data makes every copy restart.
        if let Some(cursor) = cursor.as_ref().filter(|cursor| cursor.change == 0) {
            self.surroundings
                .clock
                .sleep(self.pause(u32::try_from(cursor.restarts).unwrap_or(u32::MAX)))
                .await;
        }
        let (handover, is_recordable) = self.handover(by, from).await?;
        self.learn_handovers().await?;
        // A group that replays configs after a loss of data must not serve a shard that has already moved on. A live copy would
        // do that, also if it starts after the replay.
        let has_moved_on = self.data_lost && {
            let config = self.follower().await?.config;
            config.and_then(|config| config.placement(shard).copied()).is_none_or(|now| now.epoch != by.epoch)
        };
        let may_start = || {
            after.is_empty()
                && !self.handle.is_replaying()
                && !has_moved_on
                && self.live.is_allowed(&self.surroundings)
        };
        let live = (cursor.is_some() || may_start()).then(pb::LivePull::default);
        let pull = Pull { source, shard, task, handover, is_recordable, is_recorded: AtomicBool::new(false) };
        self.admit_pull(&pull, &after).await?;
        if source.is_silent() {
            self.size(source, shard, handover, live).await?;
        }
        let mut progress = Progress { since: self.surroundings.clock.now(), bytes: 0 };
        let is_urgent = cursor.is_some_and(|cursor| cursor.phase() == pb::CopyPhase::Cutover);
        let mut chunk = self.pull_chunk(&pull, Wanted { after, live, is_urgent }).await?;
        if chunk.live.is_some() {
            return self.copy_live(pull, chunk, turn).await;
        }
        loop {
            let last = chunk.pairs.last().map(|pair| pair.key.to_vec());
            let is_whole = chunk.whole.is_some();
            if is_whole {
                *turn = Some(Turn::Over);
            }
            progress.bytes += bytes_of(&chunk) as u64;
            if progress.is_due(self.surroundings.clock.now()) {
                let total = self.size(source, shard, handover, None).await.map_or(0, |size| size.bytes);
                self.log(&pull, total, &mut progress).await;
            }
            self.release_chunk(&pull, bytes_of(&chunk) as u64);
            let inserted = self.complete(task, shard, Some(Answered::Chunk(chunk)));
            let (inserted, next) = match last.filter(|_| !is_whole) {
                Some(after) => {
                    let next = self.pull_chunk(&pull, Wanted { after, live: None, is_urgent: false });
                    futures_util::future::join(inserted, next).await
                }
                None => return self.is_inserted(shard, inserted.await).map(drop),
            };
            // If another leader has inserted this chunk first, end here. The next step is then looked up again.
            if !self.is_inserted(shard, inserted)? {
                return Ok(());
            }
            chunk = next?;
        }
    }

    /// Whether this proposal has inserted the chunk.
    pub(super) fn is_inserted(
        &self,
        shard: ShardId,
        inserted: Result<ShardReply, Failed>,
    ) -> Result<bool, Failed> {
        match inserted {
            Ok(reply) => Ok(reply == ShardReply::Inserted(true)),
            Err(failed) => {
                let reason = &failed.reason;
                tracing::warn!(
                    target: "eraft::service::shardkv::worker::moves",
                    group = %self.group, %shard, reason,
                    "a chunk of a migrating shard was not stored"
                );
                Err(failed)
            }
        }
    }

    /// Waits until the rate limit allows another chunk.
    pub(super) async fn await_rate(&self) {
        let clock = &self.surroundings.clock;
        let free = self.rate.lock().expect("nothing panics while it counts").free();
        if free > clock.now() {
            clock.sleep_until(free).await;
        }
    }

    /// Pulls one chunk. The source reads the last one only after the controllers have recorded the handover, so a source that is
    /// restored after that read finds the record.
    pub(super) async fn pull_chunk(&self, pull: &Pull<'_>, wanted: Wanted) -> Result<pb::Chunk, Failed> {
        // A live copy records the handover before the freeze, where that adds nothing to the shard's downtime.
        if is_cutover(&wanted.after) {
            self.record_handover(pull).await?;
        }
        let chunk = self.request_chunk(pull, wanted.clone()).await?;
        // Any other copy does so at its first frozen chunk, so that an outage of the controllers does not stop it later.
        let is_frozen = chunk.live.as_ref().is_none_or(|live| live.is_frozen);
        if is_frozen && self.record_handover(pull).await? && chunk.whole.is_some() {
            return self.request_chunk(pull, Wanted { is_urgent: true, ..wanted }).await;
        }
        Ok(chunk)
    }

    async fn request_chunk(&self, pull: &Pull<'_>, wanted: Wanted) -> Result<pb::Chunk, Failed> {
        let (&Pull { source, shard, handover, .. }, Wanted { after, live, is_urgent }) = (pull, wanted);
        let by = handover.by;
        self.check_writable(&after)?;
        let clock = &self.surroundings.clock;
        if !is_urgent {
            self.await_rate().await;
        }
        let (client, limits) = source.for_data();
        // Single pairs would catch up with a live shard only once its writers have all but stopped.
        let is_behind = live.is_some_and(|live| live.write_interval_us >= 4_000);
        let is_short = !is_behind && self.surroundings.buggify.forces(Point::ShortPull);
        let pairs_max = if is_short { 1 } else { limits.pairs_max() };
        let asked = clock.now();
        let log_version = txn::log_version(&self.handle);
        let answer = client.pull(log_version, shard, handover, &after, pairs_max, live).await.into_result();
        let now = clock.now();
        match &answer {
            Ok(_) => source.answered(limits, now.since(asked)),
            Err(_) => source.did_not_answer(now),
        }
        let (answer, client_requests) = answer?;
        park!(self.surroundings.buggify, ParkChunkPulled);
        source.set_client_requests(client_requests);
        match answer {
            pulled::What::Chunk(_) if self.surroundings.buggify.forces(Point::LostChunk) => {
                source.did_not_answer(now);
                Err("the chunk was dropped by fault injection".to_owned().into())
            }
            // The source's operator has declared the frozen data lost, and the source has restarted from empty state.
            pulled::What::Chunk(chunk) if !after.is_empty() && is_of_nothing(&chunk) => {
                self.what_has_arrived(shard, by, &after).await
            }
            pulled::What::Chunk(chunk) => {
                let mut rate = self.rate.lock().expect("nothing panics while it counts");
                rate.pulled(bytes_of(&chunk), now);
                Ok(chunk)
            }
            pulled::What::NotYet(reason) => Err(Failed { reason, is_refused: true }),
            pulled::What::Gone(_) if self.data_lost => self.what_has_arrived(shard, by, &after).await,
            pulled::What::Gone(_) => {
                let reason = format!(
                    "the source reports that it already handed over all of the data, but the data is missing \
                     here: group {} has lost data. Start its nodes with their original disks or, if those are \
                     permanently lost, with --data-lost",
                    self.group
                );
                Err(Failed { reason, is_refused: true })
            }
        }
    }

    /// Asks how much there is of a shard. Unless the request is `live`, the source freezes the shard for that. The answer
    /// is small: a source that does not give it is gone, and not slow.
    pub(super) async fn size(
        &self,
        source: &Source,
        shard: ShardId,
        handover: Handover,
        live: Option<pb::LivePull>,
    ) -> Result<StateDigest, Failed> {
        let log_version = txn::log_version(&self.handle);
        let (answer, _) =
            source.for_small().pull(log_version, shard, handover, BEHIND_ALL, 1, live).await.into_result()?;
        let whole = if let pulled::What::Chunk(chunk) = &answer { chunk.whole } else { None };
        let size: StateDigest = whole.and_then(|whole| whole.content).unwrap_or_default().into();
        source.is_there(size);
        match answer {
            pulled::What::NotYet(reason) => Err(Failed { reason, is_refused: true }),
            pulled::What::Chunk(_) | pulled::What::Gone(_) => Ok(size),
        }
    }

    /// Logs how far a shard has got that takes long to come, and how fast it comes. The shard has `of` bytes.
    pub(super) async fn log(&self, pull: &Pull<'_>, of: u64, progress: &mut Progress) {
        let &Pull { shard, handover, .. } = pull;
        let clock = &self.surroundings.clock;
        let took = clock.now().since(progress.since);
        let bytes_per_second = progress.bytes * 1_000 / u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let here = self.held(shard, handover.by).await.map_or(0, |held| held.content.bytes);
        let (node, from) = (self.node, handover.source.group);
        tracing::info!(target: "eraft::node", %node, %shard, %from, bytes = here, of, bytes_per_second, "a shard migration is in progress");
        *progress = Progress { since: clock.now(), bytes: 0 };
    }

    /// The last chunk of a shard of which there is nothing more to be had than what has arrived up to the key `after`.
    async fn what_has_arrived(
        &self,
        shard: ShardId,
        by: TenureId,
        after: &[u8],
    ) -> Result<pb::Chunk, Failed> {
        match self.look(ShardQuery::Rest { shard, by, after: after.to_vec() }).await? {
            ShardAnswer::Pulled(Pulled::Chunk(chunk)) => {
                let keys = self.held(shard, by).await.map_or(0, |held| held.user_keys);
                tracing::warn!(
                    target: "eraft::node", node = %self.node, %shard, keys,
                    "the source group has lost the rest of a migrating shard; keeping the keys received so far"
                );
                Ok(chunk)
            }
            ShardAnswer::Pulled(Pulled::NotYet(reason)) => Err(reason.into()),
            _ => Err("unexpected response type".to_owned().into()),
        }
    }

    /// What this group has of a shard since the tenure `by`.
    pub(super) async fn held(&self, shard: ShardId, by: TenureId) -> Option<Held> {
        let Ok(ShardAnswer::Held(held)) = self.look(ShardQuery::Held).await else { return None };
        held.into_iter().find(|held| held.shard == shard && held.born == by.epoch)
    }
}

/// The bytes of the keys and values of `chunk`.
pub(super) fn bytes_of(chunk: &pb::Chunk) -> usize {
    chunk.pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}

/// Whether `chunk` says that the whole shard is empty. In a live copy, the source must also have lost its journal.
fn is_of_nothing(chunk: &pb::Chunk) -> bool {
    match &chunk.live {
        Some(live) => live.is_frozen && live.sequence == 0 && live.source.unwrap_or_default().keys == 0,
        None => chunk.whole.is_some_and(|whole| whole.content.unwrap_or_default().keys == 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::ConfigNum;

    fn id(source: u64, shard: u64, confirms: bool) -> TaskId {
        let (source, born, shard) = (Some(GroupId(source)), ConfigNum(2), ShardId(shard));
        TaskId { source, born, shard, tells: confirms }
    }

    fn waits(failures: u32) -> Waiting {
        let (until, since, reason) = (Moment::default(), Moment::default(), "no answer".to_owned());
        Waiting { until, failures, since, reason, turn: None, is_first: false }
    }

    /// Regression: a shard whose source no longer had its data stayed in `Pulling` with no explanation in the
    /// log or the status.
    #[test]
    fn what_goes_on_failing_is_told_once_for_each_source() {
        let mut waiting = BTreeMap::from([
            (id(1, 3, false), waits(TOLD_AFTER_FAILURES)),
            (id(1, 4, false), waits(TOLD_AFTER_FAILURES + 1)),
            (id(1, 5, false), waits(1)),
            (id(2, 6, true), waits(TOLD_AFTER_FAILURES)),
        ]);
        let all: BTreeSet<TaskId> =
            [3, 4, 5, 7].map(|shard| id(1, shard, false)).into_iter().chain([id(2, 6, true)]).collect();
        let told = |waiting: &BTreeMap<_, _>, now| -> Vec<String> {
            concerns(waiting, &all, Moment(now)).into_values().collect()
        };
        let of_two = "group 2 has not deleted its old copy of shard 6: no answer";
        assert_eq!(
            told(&waiting, Duration::ZERO),
            ["cannot pull shards 3, 4 from group 1: no answer", of_two]
        );
        let long = "cannot pull shards 3, 4, 5 from group 1: no answer";
        assert_eq!(told(&waiting, TOLD_AFTER), [long, of_two]);
        waiting.get_mut(&id(1, 3, false)).expect("it waits").is_first = true;
        let behind = "cannot pull shards 3, 4, 5, 7 from group 1: no answer";
        assert_eq!(told(&waiting, Duration::ZERO), [behind, of_two], "those behind it wait as well");
    }

    /// Regression: when the answer to the first pull of a shard was lost, the shard stayed frozen until all shards before it
    /// in the queue had arrived, however large they were.
    #[test]
    fn a_shard_that_may_stand_still_goes_on_though_all_places_are_taken() {
        let tenure = |group, epoch| TenureId { group: GroupId(group), epoch: ConfigNum(epoch) };
        let pull = |shard| {
            let task = Task::Pull { by: tenure(9, 2), source: tenure(1, 1), after: Vec::new() };
            (ShardId(shard), task)
        };
        let todo: Vec<_> = (0..6).map(pull).collect();
        let under_way: BTreeSet<TaskId> = (0..4).map(|shard| id(1, shard, false)).collect();
        let mut waiting = BTreeMap::from([(id(1, 5, false), waits(1))]);
        assert_eq!(starts(todo.clone(), &waiting, &under_way, 4), []);
        waiting.get_mut(&id(1, 5, false)).expect("it waits").turn = Some(Turn::Over);
        assert_eq!(starts(todo, &waiting, &under_way, 4), [pull(5)]);
    }
}
