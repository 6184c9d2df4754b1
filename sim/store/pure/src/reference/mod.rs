//! The reference model of the key-value store. The schedulers, the simulated clusters and the drills all compare the product
//! with it, so a new key operation is specified once, in `step.rs`.

pub mod application;
pub mod records;
mod step;
pub mod transaction;
pub mod words;

use eraft_base::errors::ErrorCode;
use eraft_machine::kv::{KvAnswer, KvQuery, KvReply, KvStatus};
use eraft_machine::view::{PageLimit, Pair};
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{ClientId, Command, Limits, RefusedReason};

use crate::diagnosis::Statement;
use crate::statement;
pub use step::{Changes, Pairs, Reply, Step, client_key, hash, table_in};
pub use step::{KEY_RECORDS, LEASES, PENDING, STATE, is_versioning};
use step::{TABLE, USERS};
use words::Names;

/// The largest session window that a command may carry.
const WINDOW_MAX: u64 = 1024;

/// The violated oracle, and a description of the difference.
pub type Mismatch = (&'static str, Statement);

/// A store that applies each command with the model.
pub struct Model {
    /// Its records, in the product's format.
    pub pairs: Pairs,
    /// The limits for commands that carry none.
    limits: Limits,
    names: fn(ClientId) -> Option<String>,
}

impl Model {
    pub fn new(limits: Limits) -> Self {
        Self { pairs: Pairs::new(), limits, names: words::unnamed }
    }

    /// Calls the clients by these `names` in mismatches, instead of by their session IDs.
    pub fn with_names(self, names: fn(ClientId) -> Option<String>) -> Self {
        Self { names, ..self }
    }

    /// Applies `command` at `position`, and compares the machine's `reply` with the model's.
    pub fn check_reply(&mut self, position: u64, command: &Command, reply: &KvReply) -> Result<(), Mismatch> {
        let limits = Some(command.limits.unwrap_or(self.limits))
            .filter(|it| (1..=WINDOW_MAX).contains(&it.session_window));
        let (expected, changes) =
            Step::apply(&self.pairs, b"", position, &Command { limits, ..command.clone() })
                .unwrap_or((Reply::Refused(RefusedReason::RefusedMalformed), Changes::new()));
        for (key, value) in changes {
            match value {
                Some(value) => self.pairs.insert(key, value),
                None => self.pairs.remove(&key),
            };
        }
        let is_expected = match (reply, &expected) {
            (KvReply::SessionOpened, Reply::Opened) | (KvReply::SessionClosed, Reply::Closed) => true,
            (KvReply::Mutation(result), Reply::Executed(expected) | Reply::Cached(expected)) => {
                result == expected
            }
            (KvReply::Refused { reason, detail }, Reply::Refused(expected)) => {
                reason == expected
                    && code_of(*reason).is_none_or(|code| ErrorCode::from_message(detail) == Some(code))
            }
            _ => false,
        };
        let oracle = match (reply, &expected) {
            _ if is_expected => return Ok(()),
            (_, Reply::Cached(_) | Reply::Refused(RefusedReason::RefusedStaleSequence)) => "kv.exactly_once",
            // A session that has ended no longer knows which of its requests were executed.
            (KvReply::Mutation(_), Reply::Refused(RefusedReason::RefusedSessionExpired)) => "kv.exactly_once",
            // The result of an earlier write with the same idempotency key, or its rejection.
            (_, Reply::Executed(result))
                if result.index != position
                    || matches!(result.result, Some(Did::IdempotencyKeyReused(_))) =>
            {
                "kv.exactly_once"
            }
            (KvReply::Mutation(_), Reply::Executed(_)) => "kv.linearizable",
            _ => "kv.sessions_bounded",
        };
        let actual = match (reply, &expected) {
            (KvReply::Refused { reason, detail }, Reply::Refused(expected)) if reason == expected => {
                format!("the text {detail:?}, which has the wrong error code,").into()
            }
            _ => words::reply(reply),
        };
        let difference = statement!(
            "the store answers {command} at position {position} with {actual} instead of {expected}",
            command = words::command(command, &self.names),
            actual,
            expected = words::expected_reply(&expected)
        );
        Err((oracle, difference))
    }

    pub fn status(&self) -> KvStatus {
        let table = self.pairs.get(TABLE).and_then(|value| table_in(TABLE, value)).unwrap_or_default();
        KvStatus { sessions: table.sessions, time_ms: table.time_ms }
    }

    /// Compares the machine's `answer` to `query` with the model's.
    pub fn check_answer(&self, query: &KvQuery, answer: &KvAnswer) -> Result<(), Mismatch> {
        let (oracle, expected) = match query {
            KvQuery::Get { key } => (
                "kv.linearizable",
                KvAnswer::Value { value: self.pairs.get(&[USERS, key].concat()).cloned() },
            ),
            KvQuery::Scan { prefix, after, limit } => {
                let is_wanted =
                    |key: &[u8]| key.starts_with(prefix) && after.iter().all(|after| key > &after[..]);
                // The limit counts the prefix with which user keys are stored.
                let stored =
                    self.pairs.iter().filter(|(key, _)| key.strip_prefix(USERS).is_some_and(is_wanted));
                let (pairs, all) =
                    first_page(stored.map(|(key, value)| (key.clone(), value.clone())), *limit);
                let pairs =
                    pairs.into_iter().map(|(key, value)| (key[USERS.len()..].to_vec(), value)).collect();
                ("kv.linearizable", KvAnswer::Pairs { pairs, all })
            }
            KvQuery::Status => ("kv.sessions_bounded", KvAnswer::Status(self.status())),
        };
        require!(
            *answer == expected,
            oracle,
            "the store answers {query} with {actual} instead of {expected}",
            query = words::query(query),
            actual = words::answer(answer),
            expected = words::answer(&expected)
        );
        Ok(())
    }

    /// Checks that the machine has `stored` exactly the model's records.
    pub fn check_stored(&self, stored: &Pairs) -> Result<(), Mismatch> {
        let oracle = |key| if client_key(key).is_some() { "kv.linearizable" } else { "kv.sessions_bounded" };
        for key in self.pairs.keys().chain(stored.keys()) {
            compare_named(key, stored.get(key), self.pairs.get(key), &self.names)
                .map_err(|difference| (oracle(key), statement!("the store {difference}", difference)))?;
        }
        Ok(())
    }
}

fn code_of(reason: RefusedReason) -> Option<ErrorCode> {
    match reason {
        RefusedReason::RefusedMalformed => None,
        RefusedReason::RefusedSessionExpired => Some(ErrorCode::SessionExpired),
        RefusedReason::RefusedSessionsFull => Some(ErrorCode::TooManySessions),
        _ => Some(ErrorCode::InvalidSequence),
    }
}

/// Compares the value that the product has left under `key` with the model's. The error is the predicate of a sentence.
pub fn compare(key: &[u8], actual: Option<&Vec<u8>>, expected: Option<&Vec<u8>>) -> Result<(), Statement> {
    compare_named(key, actual, expected, &words::unnamed)
}

/// [`compare`] for a caller that knows the `names` of the clients.
pub fn compare_named(
    key: &[u8],
    actual: Option<&Vec<u8>>,
    expected: Option<&Vec<u8>>,
    names: Names<'_>,
) -> Result<(), Statement> {
    // An empty session table need not be stored.
    let is_empty = |value: Option<&Vec<u8>>| key == TABLE && value.is_none_or(Vec::is_empty);
    if actual == expected || (is_empty(actual) && is_empty(expected)) {
        return Ok(());
    }
    let [actual, expected] =
        records::differences(key, [actual, expected].map(|value| value.map(Vec::as_slice)));
    Err(statement!(
        "leaves {record} with {actual} instead of {expected}",
        record = records::name(key, names),
        actual,
        expected
    ))
}

/// Returns the first of `pairs` that fit into `limit`, and whether the page has space for another one.
pub fn first_page(pairs: impl Iterator<Item = Pair>, limit: PageLimit) -> (Vec<Pair>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for (key, value) in pairs {
        bytes += key.len() + value.len();
        page.push((key, value));
        if page.len() >= limit.pairs_max || bytes >= limit.bytes_max {
            return (page, false);
        }
    }
    (page, true)
}
