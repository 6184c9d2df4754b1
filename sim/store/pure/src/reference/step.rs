//! A second implementation of sessions, idempotency records and mutations, written from `proto/kv.proto`.
//!
//! It shares no logic with the product's state machines. It also fixes the stored format, including hashes and refusal texts:
//! replicas of different versions diverge if any of it changes.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use eraft_base::limits::Limit;
use eraft_machine::kv::{ETag, change_hash, key_of};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{
    ClientId, Command, Execute, IdempotencyExpiry, IdempotencyRecord, Limits, MutationResult, RefusedReason,
    Session, SessionReply, SessionTable, Tags, Write, WriteKind, command,
};
use prost::Message;

use super::application;

pub(super) const USERS: &[u8] = b"k/";
pub(super) const APPLICATION: &[u8] = b"a/";
pub(super) const SESSIONS: &[u8] = b"s/";
pub(super) const TABLE: &[u8] = b"t";
pub(super) const RECORDS: &[u8] = b"ti";
pub(super) const QUEUE: &[u8] = b"tq";
pub const LEASES: &[u8] = b"tl";
pub const KEY_RECORDS: &[u8] = b"tm";
pub const PENDING: &[u8] = b"tx";
pub const STATE: &[u8] = b"tz";

/// The number of sessions that one `OpenSession` examines.
const SWEPT: usize = 32;
/// The longest retention of a closed session, in milliseconds and in log entries.
const CLOSED_KEPT: (u64, u64) = (120_000, 1_000);
/// The number of idempotency records that one command may delete.
const EXPIRED_MAX: u64 = 4;
/// The same for the leader's `Expire` command.
const EXPIRED_BY_LEADER_MAX: usize = 256;

pub type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The new value of each written key; `None` deletes the key.
pub type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The reply that a command must get.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Opened,
    Closed,
    /// The first result for this sequence number.
    Executed(MutationResult),
    /// The result that the session has kept for this sequence number.
    Cached(MutationResult),
    Refused(RefusedReason),
}

fn record_id(write: &Write) -> Option<Bytes> {
    let keyed = write.idempotency.as_ref()?;
    Some(hash(&[sized(keyed.caller.as_bytes()), sized(&write.key), sized(&keyed.key)].concat()))
}

/// The application of one command to the pairs below `prefix`.
pub struct Step<'a> {
    pairs: &'a Pairs,
    prefix: &'a [u8],
    position: u64,
    limits: Limits,
    table: SessionTable,
    changes: Changes,
}

impl<'a> Step<'a> {
    /// Returns the reply to `command` and its writes, without the prefix. Returns `None` for a command that no client of the
    /// simulator sends.
    pub fn apply(
        pairs: &'a Pairs,
        prefix: &'a [u8],
        position: u64,
        command: &Command,
    ) -> Option<(Reply, Changes)> {
        let (table, changes) = Default::default();
        let mut step = Self { pairs, prefix, position, limits: command.limits?, table, changes };
        step.table = step.load(TABLE).unwrap_or_default();
        step.table.time_ms = step.table.time_ms.max(command.time_ms);
        let queue_end = step.table.expiry_next;
        let reply = match command.operation.as_ref()? {
            command::Operation::OpenSession(open) => step.open(&session_key(open.client?)),
            command::Operation::CloseSession(close) => step.close(&session_key(close.client?)),
            command::Operation::Execute(execute) => step.execute(execute)?,
            command::Operation::Expire(expire) => step.expire_below(expire.below),
            command::Operation::Report(_)
            | command::Operation::Advertise(_)
            | command::Operation::Step(_) => {
                return None;
            }
        };
        step.expire(queue_end);
        step.changes.insert(TABLE.to_vec(), Some(step.table.encode_to_vec()));
        Some((reply, step.changes))
    }

    fn get(&self, key: &[u8]) -> Option<&'a [u8]> {
        self.pairs.get(&[self.prefix, key].concat()).map(Vec::as_slice)
    }

    fn load<M: Message + Default>(&self, key: &[u8]) -> Option<M> {
        M::decode(self.get(key)?).ok()
    }

    /// Returns the pairs whose keys start with `kind`, without the step's prefix.
    fn all(&self, kind: &[u8]) -> Vec<(&'a [u8], &'a [u8])> {
        let start = [self.prefix, kind].concat();
        let pairs = self.pairs.range::<[u8], _>((Included(&start[..]), Unbounded));
        let pairs = pairs.take_while(|(key, _)| key.starts_with(&start));
        pairs.map(|(key, value)| (&key[self.prefix.len()..], &value[..])).collect()
    }

    fn save(&mut self, key: &[u8], session: Session) {
        let session = Session { active_index: self.position, active_time_ms: self.table.time_ms, ..session };
        self.changes.insert(key.to_vec(), Some(session.encode_to_vec()));
    }

    fn open(&mut self, key: &[u8]) -> Reply {
        self.evict(key);
        match self.load::<Session>(key) {
            Some(session) if session.closed => return Reply::Refused(RefusedReason::RefusedSessionExpired),
            Some(session) => self.save(key, session),
            None if self.table.sessions >= self.limits.sessions_max => {
                return Reply::Refused(RefusedReason::RefusedSessionsFull);
            }
            None => {
                self.table.sessions += 1;
                self.save(key, Session::default());
            }
        }
        Reply::Opened
    }

    /// Evicts the idle sessions among those that follow the cursor, except for `opening`.
    fn evict(&mut self, opening: &[u8]) {
        let mut sessions = self.all(SESSIONS);
        let passed =
            sessions.partition_point(|(key, _)| key[SESSIONS.len()..] <= self.table.sweep_cursor[..]);
        sessions.rotate_left(passed);
        for (key, record) in sessions.into_iter().take(Limit::SessionSweep.of(SWEPT)) {
            self.table.sweep_cursor = Bytes::copy_from_slice(&key[SESSIONS.len()..]);
            let session = Session::decode(record).unwrap_or_default();
            let (most_ms, most_entries) = if session.closed { CLOSED_KEPT } else { (u64::MAX, u64::MAX) };
            let due_ms = session.active_time_ms.saturating_add(self.limits.session_idle_ms.min(most_ms));
            let due = session.active_index.saturating_add(self.limits.session_idle_entries.min(most_entries));
            if key != opening && self.table.time_ms >= due_ms && self.position >= due {
                self.table.sessions = self.table.sessions.saturating_sub(u64::from(!session.closed));
                self.changes.insert(key.to_vec(), None);
            }
        }
    }

    fn close(&mut self, key: &[u8]) -> Reply {
        if let Some(session) = self.load::<Session>(key).filter(|session| !session.closed) {
            self.table.sessions = self.table.sessions.saturating_sub(1);
            self.save(key, Session { closed: true, replies: Vec::new(), ..session });
        }
        Reply::Closed
    }

    fn execute(&mut self, execute: &Execute) -> Option<Reply> {
        let (key, operation) = (session_key(execute.client?), execute.mutation.as_ref()?.operation.as_ref()?);
        let Some(mut session) = self.load::<Session>(&key).filter(|session| !session.closed) else {
            return Some(Reply::Refused(RefusedReason::RefusedSessionExpired));
        };
        let (sequence, lowest) =
            (execute.sequence, session.acknowledged_below.max(execute.acknowledged_below));
        session.acknowledged_below = lowest;
        session.replies.retain(|reply| reply.sequence >= lowest);
        let reply = if sequence < lowest {
            Reply::Refused(RefusedReason::RefusedStaleSequence)
        } else if sequence - lowest >= self.limits.session_window {
            Reply::Refused(RefusedReason::RefusedAboveWindow)
        } else if let Some(first) = session.replies.iter().find(|reply| reply.sequence == sequence) {
            Reply::Cached(first.result.clone()?)
        } else if key_of(operation).is_some_and(|key| self.is_locked(key)) && !self.has_record(operation) {
            Reply::Refused(RefusedReason::RefusedLocked)
        } else {
            let result = self.deduplicate(operation)?;
            session.replies.push(SessionReply { sequence, result: Some(result.clone()) });
            session.replies.sort_by_key(|reply| reply.sequence);
            Reply::Executed(result)
        };
        self.save(&key, session);
        Some(reply)
    }

    /// A retry gets its first result without touching the key.
    fn has_record(&self, operation: &Operation) -> bool {
        let Operation::Write(write) = operation else { return false };
        record_id(write).is_some_and(|id| self.get(&[RECORDS, &id].concat()).is_some())
    }

    fn is_locked(&self, key: &[u8]) -> bool {
        let claims = self.load::<eraft_messages::txn::Pending>(PENDING).unwrap_or_default().claims;
        claims
            .iter()
            .flat_map(|claim| claim.written.iter().chain(&claim.read))
            .any(|hash| *hash == change_hash(key))
    }

    /// Executes `operation`, unless its idempotency key has a record.
    fn deduplicate(&mut self, operation: &Operation) -> Option<MutationResult> {
        let index = self.position;
        let write = if let Operation::Write(write) = operation { Some(write) } else { None };
        let Some((write, keyed)) = write.and_then(|write| Some((write, write.idempotency.as_ref()?))) else {
            return Some(MutationResult { result: Some(self.mutate(operation)?), index });
        };
        let id = record_id(write)?;
        let (key, fingerprint) = ([RECORDS, &id].concat(), fingerprint(write));
        match self.load::<IdempotencyRecord>(&key) {
            Some(record) if record.fingerprint == fingerprint => record.result,
            Some(_) => Some(MutationResult { result: Some(Did::IdempotencyKeyReused(true)), index }),
            None => {
                let result = Some(MutationResult { result: Some(self.mutate(operation)?), index });
                let record = IdempotencyRecord { fingerprint, result, is_copy: false };
                let time_ms = self.table.time_ms.saturating_add(keyed.keep_ms);
                let expiry =
                    IdempotencyExpiry { id, time_ms, index: index.saturating_add(keyed.keep_entries) };
                self.changes.insert(key, Some(record.encode_to_vec()));
                self.changes.insert(queue_key(self.table.expiry_next), Some(expiry.encode_to_vec()));
                self.table.expiry_next += 1;
                record.result
            }
        }
    }

    /// Deletes the idempotency records before the one with the number `below`, whatever their age.
    fn expire_below(&mut self, below: u64) -> Reply {
        let numbers = self.table.expiry_first..below.min(self.table.expiry_next);
        for number in numbers.take(Limit::ExpiredRecords.of(EXPIRED_BY_LEADER_MAX)) {
            let expiry: IdempotencyExpiry = self.load(&queue_key(number)).unwrap_or_default();
            self.delete_record(number, &expiry);
        }
        Reply::Closed
    }

    fn delete_record(&mut self, number: u64, expiry: &IdempotencyExpiry) {
        self.changes.extend([([RECORDS, &expiry.id].concat(), None), (queue_key(number), None)]);
        self.table.expiry_first = number + 1;
    }

    /// Deletes the expired idempotency records that earlier commands have queued before `queue_end`.
    fn expire(&mut self, queue_end: u64) {
        for number in self.table.expiry_first
            ..queue_end.min(self.table.expiry_first + Limit::ExpiredRecords.of(EXPIRED_MAX))
        {
            if self.table.expiry_due_ms > self.table.time_ms {
                return;
            }
            let expiry: IdempotencyExpiry = self.load(&queue_key(number)).unwrap_or_default();
            self.table.expiry_due_ms = expiry.time_ms;
            if expiry.time_ms > self.table.time_ms || expiry.index > self.position {
                return;
            }
            self.delete_record(number, &expiry);
        }
    }

    fn mutate(&mut self, operation: &Operation) -> Option<Did> {
        let (key, kind, value) = match operation {
            Operation::Put(put) => (&put.key, WriteKind::WritePut, &put.value[..]),
            Operation::Append(append) => (&append.key, WriteKind::WriteAppend, &append.value[..]),
            Operation::Delete(delete) => (&delete.key, WriteKind::WriteDelete, &[][..]),
            Operation::Cas(cas) => (&cas.key, WriteKind::WritePut, &cas.new[..]),
            Operation::Write(write) => (&write.key, write.kind(), &write.value[..]),
            Operation::Application(command) => return self.run_application(command),
            Operation::PutBatch(batch) => return Some(self.put_all(batch)),
            Operation::Change(_) | Operation::Step(_) => return None,
        };
        if let Some(refused) = too_large("key", key.len(), self.limits.key_bytes_max) {
            return Some(refused);
        }
        let key = [USERS, key].concat();
        let old = self.get(&key);
        let is_in = |tags: &Tags| old.is_some_and(|old| tags.any || tags.hashes.contains(&hash(old)));
        let holds = match operation {
            Operation::Cas(cas) => cas.expected.as_deref() == old,
            Operation::Write(write) => {
                write.if_match.iter().all(is_in) && !write.if_none_match.iter().any(is_in)
            }
            _ => true,
        };
        let new = match kind {
            _ if !holds => return Some(Did::CasMismatch(true)),
            WriteKind::WriteDelete if old.is_none() => return Some(Did::DeleteMissing(true)),
            WriteKind::WriteDelete => None,
            WriteKind::WritePut => Some(value.to_vec()),
            WriteKind::WriteAppend => Some([old.unwrap_or_default(), value].concat()),
        };
        let refused = too_large("value", new.as_ref().map_or(0, Vec::len), self.limits.value_bytes_max);
        if refused.is_none() {
            self.changes.insert(key, new);
        }
        refused.or(Some(Did::Done(true)))
    }

    fn put_all(&mut self, batch: &eraft_messages::kv::PutBatch) -> Did {
        let refused = batch.puts.iter().find_map(|put| {
            too_large("key", put.key.len(), self.limits.key_bytes_max)
                .or_else(|| too_large("value", put.value.len(), self.limits.value_bytes_max))
        });
        refused.unwrap_or_else(|| {
            self.changes
                .extend(batch.puts.iter().map(|put| ([USERS, &put.key].concat(), Some(put.value.to_vec()))));
            Did::Done(true)
        })
    }

    /// Runs the application on a plain map of its own keys.
    fn run_application(&mut self, command: &[u8]) -> Option<Did> {
        let own = |(key, value): (&[u8], &[u8])| (key[APPLICATION.len()..].to_vec(), value.to_vec());
        let (reply, batch) =
            application::run(&self.all(APPLICATION).into_iter().map(own).collect(), command)?;
        let refused = too_large("reply", reply.len(), self.limits.value_bytes_max);
        if refused.is_none() {
            self.changes
                .extend(batch.writes.into_iter().map(|(key, value)| ([APPLICATION, &key].concat(), value)));
        }
        refused.or(Some(Did::Application(reply.into())))
    }
}

/// Returns the key that a client knows as `key`, or `None` for the state machine's own keys.
pub fn client_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(USERS).or_else(|| key.strip_prefix(APPLICATION))
}

/// Whether `key` holds a record that a write adds or changes in a shard that keeps versions. The model does not predict those.
pub fn is_versioning(key: &[u8]) -> bool {
    matches!(key, [b't', b'd' | b'e' | b'm' | b'o' | b'z', ..])
}

/// Decodes `value` if `key` is the key of the session table.
pub fn table_in(key: &[u8], value: &[u8]) -> Option<SessionTable> {
    (key == TABLE).then(|| SessionTable::decode(value).ok())?
}

fn too_large(what: &str, bytes: usize, max: u64) -> Option<Did> {
    (bytes as u64 > max)
        .then(|| Did::Refused(format!("the {what} would have {bytes} bytes; at most {max} are allowed")))
}

fn session_key(client: ClientId) -> Vec<u8> {
    [SESSIONS, &client.high.to_be_bytes(), &client.low.to_be_bytes()].concat()
}

fn queue_key(number: u64) -> Vec<u8> {
    [QUEUE, &number.to_be_bytes()].concat()
}

/// Returns the SHA-256 hash of `bytes`.
pub fn hash(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(ETag::of(bytes).as_bytes())
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u64).to_be_bytes(), bytes].concat()
}

fn fingerprint(write: &Write) -> Bytes {
    let mut bytes = [&write.kind.to_be_bytes()[..], &sized(&write.value)].concat();
    for tags in [&write.if_match, &write.if_none_match] {
        bytes.push(tags.is_some().into());
        if let Some(tags) = tags {
            bytes.push(tags.any.into());
            bytes.extend((tags.hashes.len() as u64).to_be_bytes());
            bytes.extend(tags.hashes.iter().flat_map(|hash| sized(hash)));
        }
    }
    hash(&bytes)
}
