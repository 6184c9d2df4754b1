//! A reference model of the key-value store and its sessions. It follows the documented rules with plain maps, and shares
//! no code or constants with the state machine.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use eraft_machine::kv::{ETag, KvAnswer, KvLimits, KvQuery, KvReply};
use eraft_machine::view::{PageLimit, Pair};
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{self as pb, MutationResult, RefusedReason, WriteKind, command, mutation};

use crate::shards::clients::Wrong;

/// The number of sessions that opening a session examines for eviction.
const SWEPT: usize = 32;
/// The time and the number of entries for which a closed session is retained at most.
const CLOSED_RETENTION: (u64, u64) = (120_000, 1_000);
/// The number of idempotency records that one command expires at most.
const EXPIRED_PER_COMMAND: usize = 4;
const WINDOW_MAX: u64 = 1024;

type ClientId = (u64, u64);

#[derive(Default)]
struct Session {
    is_closed: bool,
    acknowledged_below: u64,
    results: BTreeMap<u64, MutationResult>,
    /// The time and the position of the session's latest command.
    active: (u64, u64),
}

/// A write with an idempotency key, and its result.
struct Recorded {
    write: pb::Write,
    result: MutationResult,
    /// The time and the position that must both be reached before the record expires.
    expires: (u64, u64),
}

pub(super) struct Reference {
    limits: pb::Limits,
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    sessions: BTreeMap<ClientId, Session>,
    /// The last session that was examined for eviction.
    cursor: Option<ClientId>,
    recorded: VecDeque<Recorded>,
    /// The highest timestamp so far, and the position of the current command.
    now: (u64, u64),
    /// Whether the current command is a retry.
    is_retry: bool,
}

fn refused(reason: RefusedReason) -> KvReply {
    KvReply::Refused { reason, detail: String::new() }
}

impl Reference {
    pub fn new(limits: KvLimits) -> Self {
        Self {
            limits: limits.into(),
            values: BTreeMap::new(),
            sessions: BTreeMap::new(),
            cursor: None,
            recorded: VecDeque::new(),
            now: (0, 0),
            is_retry: false,
        }
    }

    /// Applies `command` at `position`, and compares the machine's `reply` with the model's, ignoring error texts.
    pub fn check_reply(
        &mut self,
        position: u64,
        command: &pb::Command,
        mut reply: KvReply,
    ) -> Result<(), Wrong> {
        self.is_retry = false;
        let expected =
            self.apply(position, command).unwrap_or_else(|| refused(RefusedReason::RefusedMalformed));
        if let KvReply::Refused { detail: text, .. }
        | KvReply::Mutation(MutationResult { result: Some(Did::Refused(text)), .. }) = &mut reply
        {
            text.clear();
        }
        let oracle = match (&reply, &expected) {
            _ if reply == expected => return Ok(()),
            _ if self.is_retry => "kv.exactly_once",
            (KvReply::Mutation(_), KvReply::Mutation(_)) => "kv.linearizable",
            _ => "kv.sessions_bounded",
        };
        Err((oracle, format!("the reply at position {position} is {reply:?}, expected {expected:?}")))
    }

    /// Returns `None` if the command is malformed, in which case it has no effect.
    fn apply(&mut self, position: u64, command: &pb::Command) -> Option<KvReply> {
        let limits = command.limits.unwrap_or(self.limits);
        let operation = command.operation.as_ref()?;
        let client = match operation {
            command::Operation::OpenSession(open) => open.client,
            command::Operation::CloseSession(close) => close.client,
            command::Operation::Execute(execute) => execute.client,
            command::Operation::Report(_) | command::Operation::Expire(_) => None,
        };
        let client = client.filter(|_| (1..=WINDOW_MAX).contains(&limits.session_window))?;
        let client = (client.high, client.low);
        self.now = (self.now.0.max(command.time_ms), position);
        let expirable = self.recorded.len().min(EXPIRED_PER_COMMAND);
        let reply = match operation {
            command::Operation::OpenSession(_) => self.open(client, &limits),
            command::Operation::Execute(execute) => self.execute(client, execute, &limits)?,
            _ => {
                if let Some(session) = self.sessions.get_mut(&client).filter(|session| !session.is_closed) {
                    *session = Session { is_closed: true, active: self.now, ..Session::default() };
                }
                KvReply::SessionClosed
            }
        };
        let has_expired =
            |record: &&Recorded| record.expires.0 <= self.now.0 && record.expires.1 <= self.now.1;
        let expired = self.recorded.iter().take(expirable).take_while(has_expired).count();
        self.recorded.drain(..expired);
        Some(reply)
    }

    fn open_sessions(&self) -> u64 {
        self.sessions.values().filter(|session| !session.is_closed).count() as u64
    }

    fn open(&mut self, client: ClientId, limits: &pb::Limits) -> KvReply {
        let (mut swept, wrapped): (Vec<ClientId>, Vec<ClientId>) =
            self.sessions.keys().partition(|id| Some(**id) > self.cursor);
        swept.extend(wrapped);
        for id in swept.into_iter().take(SWEPT) {
            self.cursor = Some(id);
            let session = &self.sessions[&id];
            let (idle_ms, idle_entries) = (self.now.0 - session.active.0, self.now.1 - session.active.1);
            let is_old =
                idle_ms >= limits.session_idle_ms || (session.is_closed && idle_ms >= CLOSED_RETENTION.0);
            let is_far_back = idle_entries >= limits.session_idle_entries
                || (session.is_closed && idle_entries >= CLOSED_RETENTION.1);
            if is_old && is_far_back && id != client {
                self.sessions.remove(&id);
            }
        }
        match self.sessions.get(&client) {
            Some(session) if session.is_closed => refused(RefusedReason::RefusedSessionExpired),
            None if self.open_sessions() >= limits.sessions_max => {
                refused(RefusedReason::RefusedSessionsFull)
            }
            _ => {
                self.sessions.entry(client).or_default().active = self.now;
                KvReply::SessionOpened
            }
        }
    }

    fn execute(&mut self, client: ClientId, execute: &pb::Execute, limits: &pb::Limits) -> Option<KvReply> {
        let operation = execute.mutation.as_ref()?.operation.as_ref()?;
        let Some(session) = self.sessions.get_mut(&client).filter(|session| !session.is_closed) else {
            return Some(refused(RefusedReason::RefusedSessionExpired));
        };
        session.active = self.now;
        session.acknowledged_below = session.acknowledged_below.max(execute.acknowledged_below);
        session.results = session.results.split_off(&session.acknowledged_below);
        if execute.sequence < session.acknowledged_below {
            self.is_retry = true;
            return Some(refused(RefusedReason::RefusedStaleSequence));
        }
        if execute.sequence >= session.acknowledged_below + limits.session_window {
            return Some(refused(RefusedReason::RefusedAboveWindow));
        }
        if let Some(result) = session.results.get(&execute.sequence) {
            self.is_retry = true;
            return Some(KvReply::Mutation(result.clone()));
        }
        let result = self.mutate_once(operation, limits);
        self.sessions.get_mut(&client)?.results.insert(execute.sequence, result.clone());
        Some(KvReply::Mutation(result))
    }

    /// Executes a mutation, unless an earlier write of the same caller to the same key had its idempotency key.
    fn mutate_once(&mut self, operation: &mutation::Operation, limits: &pb::Limits) -> MutationResult {
        fn name(write: &pb::Write) -> Option<(&str, &Bytes, &Bytes)> {
            write
                .idempotency
                .as_ref()
                .map(|idempotency| (&idempotency.caller[..], &idempotency.key, &write.key))
        }
        let (time_ms, index) = self.now;
        let keyed = match operation {
            mutation::Operation::Write(write) => write.idempotency.as_ref().map(|it| (&**write, it)),
            _ => None,
        };
        if let Some((write, _)) = keyed
            && let Some(first) = self.recorded.iter().find(|first| name(&first.write) == name(write))
        {
            self.is_retry = true;
            let request = |write: &pb::Write| pb::Write { idempotency: None, ..write.clone() };
            return match request(write) == request(&first.write) {
                true => first.result.clone(),
                false => MutationResult { result: Some(Did::IdempotencyKeyReused(true)), index },
            };
        }
        let result = MutationResult { result: Some(self.mutate(operation, limits)), index };
        if let Some((write, idempotency)) = keyed {
            let expires = (time_ms + idempotency.keep_ms, index + idempotency.keep_entries);
            self.recorded.push_back(Recorded { write: write.clone(), result: result.clone(), expires });
        }
        result
    }

    fn mutate(&mut self, operation: &mutation::Operation, limits: &pb::Limits) -> Did {
        use mutation::Operation as Is;
        let (kind, key, value) = match operation {
            Is::Put(put) => (WriteKind::WritePut, &put.key, &put.value[..]),
            Is::Append(append) => (WriteKind::WriteAppend, &append.key, &append.value[..]),
            Is::Delete(delete) => (WriteKind::WriteDelete, &delete.key, &[][..]),
            Is::Cas(cas) => (WriteKind::WritePut, &cas.key, &cas.new[..]),
            Is::Write(write) => (write.kind(), &write.key, &write.value[..]),
            Is::PutBatch(_) => unreachable!("the scheduler sends no batches"),
            Is::Change(_) | Is::Application(_) => return Did::Refused(String::new()),
        };
        let old = self.values.get(&key[..]).map(Vec::as_slice);
        let matches = |tags: &pb::Tags| {
            old.is_some_and(|old| {
                tags.any || tags.hashes.iter().any(|hash| hash[..] == ETag::of(old).as_bytes()[..])
            })
        };
        let condition_holds = match operation {
            Is::Cas(cas) => cas.expected.as_deref() == old,
            Is::Write(write) => {
                write.if_match.iter().all(matches) && !write.if_none_match.iter().any(matches)
            }
            _ => true,
        };
        let kept = if kind == WriteKind::WriteAppend { old.unwrap_or_default() } else { &[] };
        let new = [kept, value].concat();
        if key.len() as u64 > limits.key_bytes_max {
            Did::Refused(String::new())
        } else if !condition_holds {
            Did::CasMismatch(true)
        } else if kind == WriteKind::WriteDelete {
            self.values.remove(&key[..]).map_or(Did::DeleteMissing(true), |_| Did::Done(true))
        } else if new.len() as u64 > limits.value_bytes_max {
            Did::Refused(String::new())
        } else {
            self.values.insert(key.to_vec(), new);
            Did::Done(true)
        }
    }

    pub fn check_answer(&self, query: &KvQuery, answer: &KvAnswer) -> Result<(), Wrong> {
        let (oracle, expected) = match (query, answer) {
            (KvQuery::Get { key }, _) => match self.values.get(&key[..]) {
                value if *answer == (KvAnswer::Value { value: value.cloned() }) => return Ok(()),
                value => ("kv.linearizable", format!("{value:?}")),
            },
            (KvQuery::Scan { prefix, after, limit }, KvAnswer::Pairs { pairs, all }) => {
                let is_after = |key: &[u8]| after.as_ref().is_none_or(|after| key > &after[..]);
                let wanted = self.values.iter().filter(|(key, _)| key.starts_with(prefix) && is_after(key));
                let wanted: Vec<Pair> =
                    wanted.take(pairs.len() + 1).map(|(key, value)| (key.clone(), value.clone())).collect();
                // The limit counts the two bytes with which user keys are prefixed in the store.
                let sizes = pairs.iter().map(|(key, value)| 2 + key.len() + value.len());
                if wanted.starts_with(pairs)
                    && is_valid_page(sizes, *limit, *all)
                    && (!all || wanted == *pairs)
                {
                    return Ok(());
                }
                ("kv.linearizable", format!("a page of {wanted:?}"))
            }
            (KvQuery::Status, KvAnswer::Status(status))
                if (status.sessions, status.time_ms) == (self.open_sessions(), self.now.0) =>
            {
                return Ok(());
            }
            _ => (
                "kv.sessions_bounded",
                format!("{} open sessions at {} ms", self.open_sessions(), self.now.0),
            ),
        };
        Err((oracle, format!("{query:?} returns {answer:?}, expected {expected}")))
    }

    /// Checks that the store has the model's values, and no more or fewer sessions, cached replies and idempotency records.
    pub fn check_stored(&self, pairs: Vec<(&[u8], &[u8])>) -> Result<(), Wrong> {
        use prost::Message as _;
        let under = |prefix: &'static [u8]| {
            pairs.iter().filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, *value)))
        };
        if !under(b"k/").eq(self.values.iter().map(|(key, value)| (&key[..], &value[..]))) {
            let values: Vec<_> = under(b"k/").collect();
            return Err(("kv.linearizable", format!("the store has {values:?}, expected {:?}", self.values)));
        }
        let cached = |(_, record): (_, &[u8])| pb::Session::decode(record).map_or(0, |it| it.replies.len());
        let found = [
            under(b"s/").count(),
            under(b"s/").map(cached).sum(),
            under(b"ti").count(),
            under(b"tq").count(),
        ];
        let replies = self.sessions.values().map(|session| session.results.len()).sum();
        let expected = [self.sessions.len(), replies, self.recorded.len(), self.recorded.len()];
        if found != expected {
            let what = "sessions, cached replies, idempotency records and expiry records";
            return Err((
                "kv.sessions_bounded",
                format!("the store has {found:?} {what}, expected {expected:?}"),
            ));
        }
        Ok(())
    }
}

/// Whether a page of pairs with these sizes respects `limit`, and has reached it unless it is the last page.
pub(super) fn is_valid_page(sizes: impl Iterator<Item = usize>, limit: PageLimit, is_last: bool) -> bool {
    let (mut pairs, mut bytes, mut is_full) = (0, 0, false);
    for size in sizes {
        if is_full {
            return false;
        }
        (pairs, bytes) = (pairs + 1, bytes + size);
        is_full = pairs >= limit.pairs_max || bytes >= limit.bytes_max;
    }
    is_full || is_last
}
