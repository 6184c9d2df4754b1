//! Checks resource.sessions against a model of each session table that is built from the applied commands.
//!
//! - A session is evicted only if it has been idle for `session_idle_ms` and for `session_idle_entries`.
//! - Opening a session evicts every idle one, provided that one sweep covers the whole table.
//! - A new session is rejected exactly if `sessions_max` sessions are open.
//! - A session stores no reply that its client has acknowledged.
//! - The timestamps by which sessions expire are not ahead of the true time.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::limits::Limit;
use eraft_base::types::{Index, NodeId, ShardId};
use eraft_machine::session::{CLOSED_KEPT_ENTRIES, CLOSED_KEPT_MS, SESSION_PREFIX, SWEEP_SESSIONS};
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_proto::kv::{self, ClientId, command::Operation};
use eraft_proto::shardkv;
use eraft_raft::{Entry, Payload};
use eraft_sim_plan::scenario::Cluster;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::oracles::{RESOURCE_SESSIONS, Violation};
use eraft_sim_pure::statement;
use prost::Message as _;

use crate::observer::Loss;
use crate::observer::monitor::{Counts, Monitor, Notice, Run, count};
use crate::observer::wording;

/// Covers the rounding of timestamps to milliseconds.
const ROUNDING_MS: u64 = 2;

/// The limits of every session table.
#[derive(Clone, Copy, Debug)]
struct Limits {
    sessions_max: u64,
    idle_ms: u64,
    idle_entries: u64,
}

/// The position of a command. Indexes are comparable only within one log and one ownership period of a shard.
#[derive(Clone, Copy, Debug)]
struct Position {
    period: (Place, u64),
    index: Index,
}

/// The last command of a session.
#[derive(Clone, Copy, Debug)]
struct Activity {
    at: Position,
    time_ms: u64,
    is_closed: bool,
}

/// The writes of one command to session records, by session ID. `None` deletes the record.
type Records<'a> = Vec<(u128, Option<&'a [u8]>)>;

#[derive(Clone, Debug, Default)]
struct Table {
    time_ms: u64,
    sessions: BTreeMap<u128, Activity>,
    /// Whether its group has lost its disks. Only kv.model checks it from then on.
    is_lost: bool,
}

/// A table as it was before an entry.
#[derive(Debug)]
struct Earlier {
    place: Place,
    index: Index,
    shard: Option<u64>,
    table: Table,
}

/// The session tables of a run.
#[derive(Debug)]
pub(super) struct Sessions {
    limits: Limits,
    /// The wall-clock time at the start of the run, if no node's clock can be ahead.
    epoch: Option<Duration>,
    /// The last entry of each group that was checked; all replicas apply the same ones.
    seen: BTreeMap<Place, Index>,
    /// The table of each shard, and with `None` that of the controllers or the standalone group.
    tables: BTreeMap<Option<u64>, Table>,
    /// The earlier tables, oldest first; only in a run that may lose entries in a forced recovery.
    earlier: Option<Vec<Earlier>>,
    judged: u64,
}

impl Sessions {
    pub(super) fn new(cluster: &Cluster, epoch: Option<Duration>, may_recover: bool) -> Self {
        let limits = Limits {
            sessions_max: cluster.sessions_max,
            idle_ms: cluster.session_idle_ms,
            idle_entries: cluster.session_idle_entries,
        };
        let earlier = may_recover.then(Vec::new);
        Self { limits, epoch, seen: BTreeMap::new(), tables: BTreeMap::new(), earlier, judged: 0 }
    }

    fn rewind(&mut self, loss: &Loss) {
        self.seen.insert(loss.place, loss.kept);
        let is_undone = |it: &mut Earlier| it.place == loss.place && it.index > loss.kept;
        let undone: Vec<_> = self.earlier.iter_mut().flat_map(|all| all.extract_if(.., is_undone)).collect();
        if loss.kept > Index(0) {
            self.tables.extend(undone.into_iter().rev().map(|it| (it.shard, it.table)));
            return;
        }
        // The next owner of a shard may have copied any part of its table.
        for (shard, table) in &mut self.tables {
            table.is_lost |= shard.is_some_and(|shard| loss.has_shard(shard));
        }
    }

    fn applied(
        &mut self,
        now: Duration,
        place: Place,
        entry: &Entry,
        batch: &Batch,
    ) -> Result<(), Violation> {
        let seen = self.seen.entry(place).or_default();
        if entry.index <= *seen {
            return Ok(());
        }
        *seen = entry.index;
        let Some((shard, command)) = command_in(place, entry) else { return Ok(()) };
        let (mut born, mut records) = (None, Records::new());
        for (key, value) in &batch.writes {
            let (period, key) = match (shard, DataKey::of(key)) {
                (None, _) => (0, &key[..]),
                (Some(_), Some(data)) => (data.born, data.key),
                (Some(_), None) => continue,
            };
            born = Some(period);
            let id = key.strip_prefix(SESSION_PREFIX).and_then(|id| id.try_into().ok());
            records.extend(id.map(|id| (u128::from_be_bytes(id), value.as_deref())));
        }
        // A command that writes nothing may have been rejected before it reached the table.
        let Some(born) = born else { return Ok(()) };
        self.judged += 1;
        let at = Position { period: (place, born), index: entry.index };
        let true_ms = self.epoch.and_then(|epoch| u64::try_from((epoch + now).as_millis()).ok());
        let table = self.tables.entry(shard).or_default();
        if let Some(earlier) = &mut self.earlier {
            earlier.push(Earlier { place, index: entry.index, shard, table: table.clone() });
        }
        let result = match true_ms.and_then(|true_ms| command.time_ms.checked_sub(true_ms + ROUNDING_MS)) {
            Some(ahead_ms) => {
                Err(format!("has a timestamp that is {ahead_ms} ms ahead of every clock").into())
            }
            None if Exemption::LostSessions.applies(table.is_lost) => Ok(()),
            None => table.apply(at, &command, &records, self.limits),
        };
        result.map_err(|what| {
            let message = statement!(
                "entry {index} of {group} {what}",
                index = entry.index,
                group = wording::group(place),
                what
            );
            Violation::new(RESOURCE_SESSIONS, shard.map(ShardId).into_iter().fold(message, Statement::about))
        })
    }
}

impl Table {
    fn apply(
        &mut self,
        at: Position,
        command: &kv::Command,
        records: &Records<'_>,
        limits: Limits,
    ) -> Result<(), Statement> {
        let id_of =
            |client: Option<ClientId>| client.map(|id| u128::from(id.high) << 64 | u128::from(id.low));
        let (id, opens, closes) = match &command.operation {
            Some(Operation::OpenSession(open)) => (id_of(open.client), true, false),
            Some(Operation::CloseSession(close)) => (id_of(close.client), false, true),
            Some(Operation::Execute(execute)) => (id_of(execute.client), false, false),
            Some(Operation::Step(_)) => (None, false, false),
            _ => return Ok(()),
        };
        self.time_ms = self.time_ms.max(command.time_ms);
        let Some(id) = id else { return Ok(()) };
        let is_swept = opens && self.sessions.len() <= Limit::SessionSweep.of(SWEEP_SESSIONS);
        for (evicted, _) in records.iter().filter(|(_, record)| record.is_none()) {
            if let Some(last) = self.sessions.remove(evicted)
                && self.is_idle(last, at, limits) == Some(false)
            {
                return Err(statement!(
                    "evicted a session that {idleness}",
                    idleness = self.idleness(last, limits)
                ));
            }
        }
        let is_left = |(other, last): &(&u128, &Activity)| {
            **other != id && self.is_idle(**last, at, limits) == Some(true)
        };
        if is_swept && let Some((_, last)) = self.sessions.iter().find(is_left) {
            return Err(statement!(
                "did not evict a session that {idleness}",
                idleness = self.idleness(*last, limits)
            ));
        }

        let record = records.iter().find(|(written, _)| *written == id).and_then(|(_, record)| *record);
        let is_known = self.sessions.contains_key(&id);
        if opens && !is_known {
            let open = self.sessions.values().filter(|last| !last.is_closed).count() as u64;
            if record.is_some() != (open < limits.sessions_max) {
                let verb = if record.is_some() { "accepted" } else { "rejected" };
                return Err(statement!(
                    "{verb} a new session while {actual} were open; the limit is {expected}",
                    actual = open,
                    expected = limits.sessions_max
                ));
            }
        }
        let Some(record) = record.filter(|_| opens || is_known) else { return Ok(()) };
        self.sessions.insert(id, Activity { at, time_ms: self.time_ms, is_closed: closes });
        let Some(Operation::Execute(execute)) = &command.operation else { return Ok(()) };
        let replies = kv::Session::decode(record).unwrap_or_default().replies;
        match replies.iter().find(|reply| reply.sequence < execute.acknowledged_below) {
            Some(reply) => Err(statement!(
                "keeps the reply to request {sequence} in its session, although the client has \
                 acknowledged that reply",
                sequence = reply.sequence
            )),
            None => Ok(()),
        }
    }

    /// Whether a session may be evicted. `None` if that depends on entries in another group's log.
    fn is_idle(&self, last: Activity, at: Position, limits: Limits) -> Option<bool> {
        let (idle_ms, idle_entries) = retention(last, limits);
        if self.time_ms - last.time_ms < idle_ms {
            return Some(false);
        }
        (last.at.period == at.period).then(|| at.index.0 - last.at.index.0 >= idle_entries)
    }

    fn idleness(&self, last: Activity, limits: Limits) -> Statement {
        let (idle_ms, idle_entries) = retention(last, limits);
        statement!(
            "was last used {actual} ms earlier, by entry {index}; sessions expire after {expected} ms and \
             {idle_entries} entries",
            actual = self.time_ms - last.time_ms,
            index = last.at.index,
            expected = idle_ms
        )
    }
}

/// Returns the time and the number of entries for which an unused session is kept.
fn retention(last: Activity, limits: Limits) -> (u64, u64) {
    match last.is_closed {
        true => (limits.idle_ms.min(CLOSED_KEPT_MS), limits.idle_entries.min(CLOSED_KEPT_ENTRIES)),
        false => (limits.idle_ms, limits.idle_entries),
    }
}

/// Returns the client command in `entry`, and its shard if the group serves shards.
pub(in crate::observer) fn command_in(place: Place, entry: &Entry) -> Option<(Option<u64>, kv::Command)> {
    let Payload::Command(command) = &entry.payload else { return None };
    let (shard, command) = match place {
        Place::Alone | Place::Ctrlers => (None, command.clone()),
        Place::Group(_) => match shardkv::Command::decode(command.clone()).ok()?.operation? {
            shardkv::command::Operation::Client(client) => (Some(client.shard), client.command),
            _ => return None,
        },
    };
    Some((shard, kv::Command::decode(command).ok()?))
}

impl Monitor for Sessions {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { entry, batch, .. } = event else { return Ok(()) };
        self.applied(run.now, Place::of(node), entry, batch)
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Lost { loss, .. } = notice {
            self.rewind(loss);
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(RESOURCE_SESSIONS, self.judged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { sessions_max: 2, idle_ms: 100, idle_entries: 10 };

    /// Applies an OpenSession for session `id` to a table in which session 1 was last used at index 1 and time 0.
    fn open(
        index: u64,
        time_ms: u64,
        id: u64,
        records: &Records<'_>,
        limits: Limits,
    ) -> Result<(), Statement> {
        let mut table = Table::default();
        let mut apply = |index, time_ms, low, records: &Records<'_>| {
            let operation =
                Operation::OpenSession(kv::OpenSession { client: Some(ClientId { high: 0, low }) });
            let command = kv::Command { time_ms, limits: None, operation: Some(operation) };
            table.apply(
                Position { period: (Place::Alone, 0), index: Index(index) },
                &command,
                records,
                limits,
            )
        };
        apply(1, 0, 1, &vec![(1, Some(&[]))]).unwrap();
        apply(index, time_ms, id, records)
    }

    #[test]
    fn sessions_are_evicted_exactly_when_idle_by_time_and_entries() {
        let (evicts, keeps): (Records<'_>, Records<'_>) =
            (vec![(1, None), (2, Some(&[]))], vec![(2, Some(&[]))]);
        assert_eq!(open(11, 100, 2, &evicts, LIMITS), Ok(()));
        assert!(open(11, 100, 2, &keeps, LIMITS).unwrap_err().text().starts_with("did not evict"));
        for (index, time_ms) in [(10, 100), (11, 99)] {
            assert_eq!(open(index, time_ms, 2, &keeps, LIMITS), Ok(()));
            let error = open(index, time_ms, 2, &evicts, LIMITS).expect_err("resource.sessions is violated");
            assert!(error.text().starts_with("evicted"), "{error}");
        }
    }

    #[test]
    fn sessions_are_rejected_exactly_at_the_limit() {
        let full = Limits { sessions_max: 1, ..LIMITS };
        assert_eq!(open(2, 1, 2, &Vec::new(), full), Ok(()));
        assert!(open(2, 1, 2, &vec![(2, Some(&[]))], full).unwrap_err().text().starts_with("accepted"));
        assert!(open(2, 1, 2, &Vec::new(), LIMITS).unwrap_err().text().starts_with("rejected"));
    }

    const GROUP: Place = Place::Group(eraft_base::types::GroupId(100));

    /// Returns tables that hold one session each, after entry 1 has opened one in shard 0 and entry 2 one in shard 1.
    fn full_tables() -> Sessions {
        let mut sessions = Sessions::new(&Cluster { sessions_max: 1, ..Cluster::default() }, None, true);
        accept(&mut sessions, 1, 0).unwrap();
        accept(&mut sessions, 2, 1).unwrap();
        sessions
    }

    /// Applies entry `index`, which opens a new session in `shard`.
    fn accept(sessions: &mut Sessions, index: u64, shard: u16) -> Result<(), Violation> {
        let low = sessions.judged + 1;
        let operation = Operation::OpenSession(kv::OpenSession { client: Some(ClientId { high: 0, low }) });
        let command =
            kv::Command { time_ms: 0, limits: None, operation: Some(operation) }.encode_to_vec().into();
        let operation = shardkv::command::Operation::Client(shardkv::Client { shard: shard.into(), command });
        let payload =
            Payload::Command(shardkv::Command { operation: Some(operation) }.encode_to_vec().into());
        let mut batch = Batch::new();
        let id = u128::from(low).to_be_bytes();
        batch.put([&b"d/"[..], &shard.to_be_bytes(), &[0; 8], SESSION_PREFIX, &id].concat(), Vec::new());
        let entry = Entry { index: Index(index), term: eraft_base::types::Term(1), payload };
        sessions.applied(Duration::ZERO, GROUP, &entry, &batch)
    }

    /// Returns the loss of the entries after `kept`, which have written to shard 1.
    fn loss_after(kept: u64) -> Loss {
        let mut loss = Loss::new(GROUP, Index(kept), Duration::ZERO, Duration::ZERO);
        loss.restored.insert((1, SESSION_PREFIX.into()), None);
        loss
    }

    #[test]
    fn sessions_stay_checked_after_a_forced_recovery() {
        let mut sessions = full_tables();
        sessions.rewind(&loss_after(1));
        accept(&mut sessions, 2, 1).expect("the lost session has left room");
        assert_eq!(accept(&mut sessions, 3, 1).unwrap_err().oracle, RESOURCE_SESSIONS);
    }

    #[test]
    fn sessions_skip_only_the_tables_on_lost_disks() {
        let mut sessions = full_tables();
        sessions.rewind(&loss_after(0));
        assert!(Exemption::LostSessions.is_used_by(|| accept(&mut sessions, 1, 1).unwrap()));
        assert_eq!(accept(&mut sessions, 2, 0).unwrap_err().oracle, RESOURCE_SESSIONS);
    }
}
