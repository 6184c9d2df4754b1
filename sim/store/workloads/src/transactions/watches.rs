//! Prefix watches. watch.events requires that a watch delivers exactly the applied writes of each key, in their order, also after
//! another client has resumed it from a cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_client::store::{self, Cursor};
use eraft_client::{Error, ErrorCode};
use eraft_proto::txn::Event;
use eraft_sim_cluster::world::Phase;
use eraft_sim_oracles::observer::transactions::{Applied, LISTS, PREFIX, SHARED};
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::WATCH_EVENTS;
use eraft_sim_pure::reference::transaction::KeyState;
use eraft_sim_pure::statement;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use madsim::time::{sleep, timeout};

use super::inputs::{MUTEX, REGISTERS};
use super::{Caller, words};

const PREFIXES: [&str; 7] = [PREFIX, PREFIX, LISTS, REGISTERS, "t/r1", MUTEX, SHARED];
/// Some runs with a forced recovery watch each of these keys once instead, and write them only at the end. A cursor then stays
/// the same although the start of its watch is lost.
pub(super) const QUIET_KEYS: [&str; POSITIONS_MAX] =
    ["t/qa", "t/qb", "t/qc", "t/qd", "t/qe", "t/qf", "t/qg", "t/qh", "t/qi", "t/qj", "t/qk", "t/ql"];
const QUIET_SHARE: f64 = 0.3;
/// The number of positions that are kept for resuming.
const POSITIONS_MAX: usize = 12;
/// The longest duration of one watch during the faults, and the longest pause between two.
const WATCH_MS_MAX: u64 = 800;

/// The number of overlapping watches of one client, and the longest pause between two such sets.
const TOGETHER: usize = 3;
const TOGETHER_PAUSE_MS_MAX: u64 = 3_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Stream,
    /// A stream that ends once it has delivered all writes.
    CatchUp,
    /// The requests behind the HTTP API, each of which waits for up to this time.
    LongPolls(Duration),
    /// A gRPC stream from this node.
    Gateway(NodeId),
}

/// A cursor, and what has to follow it.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) prefix: &'static str,
    cursor: Cursor,
    begun: Duration,
    /// For each key, the numbers of the changes that may come next. There are several until the key's first event, if the key
    /// changed while the watch was starting.
    next: BTreeMap<Bytes, BTreeSet<usize>>,
}

impl Position {
    /// Returns the position of a watch that was requested at `begun` and has just started.
    fn new(prefix: &'static str, cursor: Cursor, begun: Duration, applied: &Applied) -> Self {
        let next = |key: Bytes| {
            let changes = applied.changes(&key);
            (key, (changes.partition_point(|change| change.at < begun).max(1)..=changes.len()).collect())
        };
        Self {
            prefix,
            cursor,
            begun,
            next: applied
                .keys
                .keys()
                .filter(|key| key.starts_with(prefix.as_bytes()))
                .cloned()
                .map(next)
                .collect(),
        }
    }

    /// The error says what is wrong with `event`, as the predicate of a sentence about the watch.
    fn advance(&mut self, event: &Event, applied: &Applied) -> Result<(), Statement> {
        let (prefix, changes) = (self.prefix, applied.changes(&event.key));
        let failure = |what: Statement| {
            let Event { value, version, .. } = event.clone();
            let delivered = KeyState { value, version, created: version, ..KeyState::default() };
            statement!(
                "delivered {actual} for {key}, {what}",
                actual = words::state(&delivered),
                key = Key(&event.key),
                what
            )
        };
        if !event.key.starts_with(prefix.as_bytes()) {
            return Err(failure("which is not under its prefix".into()));
        }
        let mut due = self.due(&event.key, applied);
        // A lost deletion and a later one can look alike.
        let next: BTreeSet<_> =
            due.iter().filter(|number| describes(event, applied, **number)).map(|it| it + 1).collect();
        if next.is_empty() {
            return Err(failure(match due.pop_last().and_then(|number| changes.get(number)) {
                Some(due) => statement!(
                    "but the key's next write was {expected}; a watch must deliver every write, in order",
                    expected = words::state(&due.written)
                ),
                None => "but the key has no further write".into(),
            }));
        }
        self.next.insert(event.key.clone(), next);
        Ok(())
    }

    /// Returns the numbers of the changes of `key` that may come next. A watch may skip lost changes if it has delivered none of them.
    fn due(&self, key: &Bytes, applied: &Applied) -> BTreeSet<usize> {
        let mut due = self.next.get(key).cloned().unwrap_or_else(|| [1].into());
        let changes = applied.changes(key);
        for restored in (1..changes.len()).filter(|number| applied.restored_by(key, *number).is_some()) {
            if due.range(..=restored).any(|next| changes[next - 1].written == changes[restored].written) {
                due.insert(restored + 1);
            }
        }
        due
    }

    /// Returns a key with a write that has not been delivered.
    pub(super) fn behind<'a>(&self, applied: &'a Applied) -> Option<&'a Bytes> {
        let mut watched = applied.keys.iter().filter(|(key, _)| key.starts_with(self.prefix.as_bytes()));
        let (key, _) = watched.find(|(key, changes)| !self.due(key, applied).contains(&changes.len()))?;
        Some(key)
    }
}

/// Whether `event` describes the change with this `number`. The version of a deletion is not stored, but lies between its neighbors.
fn describes(event: &Event, applied: &Applied, number: usize) -> bool {
    let changes = applied.changes(&event.key);
    let Some(change) = changes.get(number).filter(|change| change.written.value == event.value) else {
        return false;
    };
    match event.value {
        _ if applied.restored_by(&event.key, number).is_some() => false,
        Some(_) => change.written.version == event.version,
        None => {
            changes[number - 1].state().version < event.version
                && changes.get(number + 1).is_none_or(|next| {
                    event.version < next.written.version
                        || applied.restored_by(&event.key, number + 1).is_some()
                })
        }
    }
}

/// Whether the events of a watch that has `begun` may be gone, once its history is `behind` events ahead of its cursor.
fn may_be_gone(begun: Duration, behind: u64, events_max: u64, applied: &Applied) -> bool {
    let last_loss = applied.recovered.max(applied.losses.last().map(|loss| loss.at));
    Exemption::LostEvents.applies(last_loss >= Some(begun))
        || Exemption::WatchOverflow.applies((1..behind).contains(&events_max))
}

impl Caller {
    /// Starts or resumes one watch after another, until the faults end.
    pub(super) async fn keep_watching(&self, start: u64) {
        let is_quiet = self.world.plans(ActionKind::OpsRecover)
            && self.world.draws.draw("quiet watches", 0, 0).chance(QUIET_SHARE);
        for round in 0.. {
            let mut draw = self.world.draws.draw(&format!("prefix watch {start}"), self.number, round);
            sleep(Duration::from_millis(draw.below(WATCH_MS_MAX))).await;
            if self.world.phases.now() != Phase::Safety {
                return;
            }
            let mut position = self.record(|record| draw.pick(record.positions.make_contiguous()).cloned());
            position.take_if(|_| is_quiet || draw.chance(0.3));
            let prefix = match &position {
                Some(position) => Some(position.prefix),
                None if is_quiet => self.record(|record| {
                    record.quiet_watches += 1;
                    QUIET_KEYS.get(record.quiet_watches - 1).copied()
                }),
                None => draw.pick(&PREFIXES).copied(),
            };
            let Some(prefix) = prefix else { return };
            let duration = Duration::from_millis(draw.below(WATCH_MS_MAX));
            let ended = timeout(duration, self.watch(prefix, &mut position, Mode::Stream)).await;
            if !matches!(ended, Ok(Err(error)) if error.code() == ErrorCode::EventsGone) {
                self.record(|record| {
                    record.positions.extend(position);
                    record.positions.drain(..record.positions.len().saturating_sub(POSITIONS_MAX));
                });
            }
        }
    }

    /// Runs several watches of nested and disjoint prefixes concurrently, which share the client's long polls.
    pub(super) async fn watch_together(self, start: u64) {
        let rounds = async {
            for round in 0..u64::MAX {
                let mut draw =
                    self.world.draws.draw(&format!("overlapping watches {start}"), self.number, round);
                sleep(Duration::from_millis(draw.below(TOGETHER_PAUSE_MS_MAX))).await;
                let (caller, gateway) = (&self, self.gateway(&mut draw).filter(|_| draw.chance(0.25)));
                let watch = |_| {
                    let prefix = *draw.pick(&PREFIXES).expect("there are prefixes");
                    let wait = Duration::from_millis(draw.below(WATCH_MS_MAX / 4));
                    let mode = if draw.chance(0.3) { Mode::LongPolls(wait) } else { Mode::Stream };
                    let mode = gateway.map_or(mode, Mode::Gateway);
                    let duration = Duration::from_millis(draw.between(WATCH_MS_MAX / 2, 2 * WATCH_MS_MAX));
                    timeout(duration, async move { caller.watch(prefix, &mut None, mode).await })
                };
                let watches: Vec<_> = (0..TOGETHER).map(watch).collect();
                join_all(watches).await;
            }
        };
        if self.number == 1 {
            self.during_faults(rounds).await;
        }
    }

    /// Returns the batches of a watch, each with its cursor, up to the first error.
    pub(super) fn batches(
        &self,
        prefix: Bytes,
        after: Option<Cursor>,
        mode: Mode,
    ) -> BoxStream<'static, Result<(Vec<Event>, Cursor), Error>> {
        let store = self.store.clone();
        let batches = match mode {
            Mode::Stream | Mode::CatchUp => store.watch_prefix(prefix, after).boxed(),
            Mode::Gateway(node) => return self.watch_at(node, prefix, after).map(Ok).boxed(),
            Mode::LongPolls(wait) => {
                let poll = move |after| {
                    let (store, prefix) = (store.clone(), prefix.clone());
                    async move {
                        let batch = store.poll_prefix(prefix, after, wait).await?;
                        let cursor = batch.cursor.clone();
                        Ok(Some((batch, Some(cursor))))
                    }
                };
                stream::try_unfold(after, poll).boxed()
            }
        };
        let event =
            |it: store::Event| Event { key: it.key, value: it.value, version: it.version, checksum: 0 };
        batches.map_ok(move |batch| (batch.events.into_iter().map(event).collect(), batch.cursor)).boxed()
    }

    /// Resumes a watch until it has delivered all writes, or its events are gone.
    pub(super) async fn catch_up(&self, position: &mut Option<Position>) {
        let prefix = position.as_ref().map_or(PREFIX, |position| position.prefix);
        while self
            .watch(prefix, position, Mode::CatchUp)
            .await
            .is_err_and(|error| error.code() != ErrorCode::EventsGone)
        {
            sleep(eraft_sim_cluster::world::AGAIN).await;
        }
    }

    /// Checks the events after `position` and advances it.
    async fn watch(
        &self,
        prefix: &'static str,
        position: &mut Option<Position>,
        mode: Mode,
    ) -> Result<(), Error> {
        // A cursor must survive its text form.
        let after = position.as_ref().map(|position| position.cursor.to_string().parse()).transpose()?;
        let (begun, mut watch) = (self.now(), self.batches(prefix.into(), after, mode));
        while let Some(item) = watch.next().await {
            let (events, cursor) =
                item.inspect_err(|error| self.check_error(prefix, position.as_ref(), error))?;
            self.world.judged(WATCH_EVENTS, events.len() as u64);
            self.note("client.result", &format!("watch {prefix}: {} events up to {cursor}", events.len()));
            // A client that had stopped after the previous item would never get these events.
            if !events.is_empty() && position.as_ref().is_some_and(|position| position.cursor == cursor) {
                self.report_watch(prefix, "delivers events that its previous cursor already covered".into());
            }
            let is_behind = self.world.watcher.applied(|applied| {
                let position =
                    position.get_or_insert_with(|| Position::new(prefix, cursor.clone(), begun, applied));
                position.cursor = cursor;
                events.iter().try_for_each(|event| position.advance(event, applied))?;
                Ok(position.behind(applied).is_some())
            });
            match is_behind {
                Ok(false) if mode == Mode::CatchUp => break,
                Ok(_) => {}
                Err(what) => self.report_watch(prefix, what),
            }
        }
        Ok(())
    }

    /// Reports `what` this client's watch of `prefix` has done.
    pub(super) fn report_watch(&self, prefix: &str, what: Statement) {
        let message = statement!(
            "the watch of {client} on the prefix {prefix} {what}",
            client = self.name(),
            prefix = Value(Some(prefix)),
            what
        );
        self.report((WATCH_EVENTS, message));
    }

    /// Events can only be gone if the watched history has overflowed since the cursor of `position`, or if the watch has begun
    /// before a forced recovery or a loss of disks.
    fn check_error(&self, prefix: &str, position: Option<&Position>, error: &Error) {
        self.note("client.result", &format!("watch {prefix}: {error}"));
        let is_explained = |Position { begun, cursor, .. }: &Position| {
            self.world.watcher.applied(|applied| {
                let behind = applied.records.events_after(&cursor.to_string());
                may_be_gone(*begun, behind, self.events_max(), applied)
            })
        };
        if error.code() == ErrorCode::EventsGone && !position.is_some_and(is_explained) {
            self.report_watch(
                prefix,
                "failed because its events are gone, although no event history has overflowed".into(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn may_be_gone_holds_only_for_a_watch_from_before_a_recovery() {
        let mut applied = Applied::default();
        applied.recovered = Some(Duration::from_millis(10));
        let is_excused = |begun_ms| may_be_gone(Duration::from_millis(begun_ms), 0, 8, &applied);
        assert!(Exemption::LostEvents.is_used_by(|| assert!(is_excused(10))));
        assert!(!is_excused(11));
    }

    #[test]
    fn may_be_gone_holds_only_once_the_history_has_overflowed() {
        let is_excused = |behind| may_be_gone(Duration::ZERO, behind, 8, &Applied::default());
        assert!(Exemption::WatchOverflow.is_used_by(|| assert!(is_excused(9))));
        assert!(!is_excused(8));
    }
}
