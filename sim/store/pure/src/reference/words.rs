//! Describes the commands, queries and replies of the key-value store.

use eraft_base::types::ConfigNum;
use eraft_machine::kv::{KvAnswer, KvQuery, KvReply};
use eraft_machine::view::PageLimit;
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{self as pb, ClientId, MutationResult, RefusedReason, WriteKind, command};

use super::Reply;
use crate::diagnosis::words::count;
use crate::diagnosis::{Client, Key, Statement, Value};
use crate::statement;

/// The number of pairs of a scan that a message shows.
const SHOWN_PAIRS_MAX: usize = 6;

/// Finds the name of the client with a session ID.
pub type Names<'a> = &'a dyn Fn(ClientId) -> Option<String>;

/// The [`Names`] of a caller that knows no client.
pub fn unnamed(_: ClientId) -> Option<String> {
    None
}

/// `c1`, or the session ID if the client has no name.
pub fn client(id: Option<ClientId>, names: Names<'_>) -> Statement {
    let Some(id) = id else { return "an anonymous client".into() };
    match names(id) {
        Some(name) => statement!("{client}", client = Client(name)),
        None => format!("client {:016x}{:016x}", id.high, id.low).into(),
    }
}

/// `c1's request 2 (put "a" = "x")`.
pub fn command(command: &pb::Command, names: Names<'_>) -> Statement {
    match &command.operation {
        Some(command::Operation::OpenSession(open)) => {
            statement!("{client}'s request to open its session", client = client(open.client, names))
        }
        Some(command::Operation::CloseSession(close)) => {
            statement!("{client}'s request to close its session", client = client(close.client, names))
        }
        Some(command::Operation::Execute(execute)) => {
            let operation = execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
            statement!(
                "{client}'s request {sequence} ({mutation})",
                client = client(execute.client, names),
                sequence = execute.sequence,
                mutation = operation.map_or_else(|| "no mutation".into(), mutation)
            )
        }
        Some(command::Operation::Expire(expire)) => {
            format!("the leader's command to delete the idempotency records below number {}", expire.below)
                .into()
        }
        Some(command::Operation::Step(_)) => "a transaction step".into(),
        Some(command::Operation::Report(_)) => "a group's progress report".into(),
        Some(command::Operation::Advertise(_)) => "a group's report of its addresses".into(),
        None => "an empty command".into(),
    }
}

/// `put "a" = "x"`.
pub fn mutation(operation: &Operation) -> Statement {
    match operation {
        Operation::Put(put) => write(WriteKind::WritePut, &put.key, &put.value),
        Operation::Append(append) => write(WriteKind::WriteAppend, &append.key, &append.value),
        Operation::Delete(delete) => write(WriteKind::WriteDelete, &delete.key, &[]),
        Operation::Cas(cas) => statement!(
            "{put} if it has {old}",
            put = write(WriteKind::WritePut, &cas.key, &cas.new),
            old = Value(cas.expected.as_ref())
        ),
        Operation::Write(conditional) => conditional_write(conditional),
        Operation::PutBatch(batch) => {
            let keys: Vec<_> = batch.puts.iter().take(SHOWN_PAIRS_MAX).map(|put| Key(&put.key)).collect();
            statement!(
                "put {size} in one batch, starting with {keys}",
                size = count(batch.puts.len(), "key"),
                keys
            )
        }
        Operation::Step(step) => {
            format!("the transaction step: {}", eraft_machine::txn::words_of(step)).into()
        }
        Operation::Change(_) => "a config change".into(),
        Operation::Application(bytes) => {
            statement!("the application command {bytes}", bytes = Value(Some(bytes)))
        }
    }
}

fn write(kind: WriteKind, key: &[u8], value: &[u8]) -> Statement {
    let key = Key(key);
    let value = Value(Some(value));
    match kind {
        WriteKind::WritePut => statement!("put {key} = {value}", key, value),
        WriteKind::WriteAppend => statement!("append {value} to {key}", key, value),
        WriteKind::WriteDelete => statement!("delete {key}", key),
    }
}

fn conditional_write(request: &pb::Write) -> Statement {
    let mut text = write(request.kind(), &request.key, &request.value);
    for (header, tags) in [("if-match", &request.if_match), ("if-none-match", &request.if_none_match)] {
        let Some(tags) = tags else { continue };
        let hashes = tags.hashes.iter().map(|hash| short_hash(hash));
        let tags: Vec<String> = tags.any.then(|| "*".to_owned()).into_iter().chain(hashes).collect();
        text = statement!("{text}, {header}: {tags}", text, tags);
    }
    let Some(pb::Idempotency { key, caller, keep_ms, keep_entries, .. }) = &request.idempotency else {
        return text;
    };
    let caller = if caller.is_empty() { String::new() } else { format!(" of caller {caller:?}") };
    statement!(
        "{text}, idempotency key {key}{caller}, kept for {keep_ms} ms and {keep_entries} entries",
        text,
        key = Value(Some(key))
    )
}

/// The first four bytes of `hash`, in hexadecimal.
pub fn short_hash(hash: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&hash[..hash.len().min(4)])
}

/// `success (executed at position 5)`.
pub fn result(result: &MutationResult) -> Statement {
    statement!(
        "{outcome} (executed at position {position})",
        outcome = outcome(result.result.as_ref()),
        position = result.index
    )
}

/// `success`, or another result of a mutation.
pub fn outcome(result: Option<&Did>) -> Statement {
    match result {
        Some(Did::Done(_)) => "success".into(),
        Some(Did::CasMismatch(_)) => "the result \"condition failed\"".into(),
        Some(Did::DeleteMissing(_)) => "the result \"key not found\"".into(),
        Some(Did::Refused(why)) => format!("the error {why:?}").into(),
        Some(Did::IdempotencyKeyReused(_)) => "the error \"idempotency key reused\"".into(),
        Some(Did::Step(_)) => "the result of a transaction step".into(),
        Some(Did::Config(num)) => statement!("config {num}", num = ConfigNum(*num)),
        Some(Did::Application(reply)) => {
            statement!("the application's reply {reply}", reply = Value(Some(reply)))
        }
        None => "an empty result".into(),
    }
}

/// `a rejection (the session is not open)`.
pub fn rejection(reason: RefusedReason) -> Statement {
    let cause = match reason {
        RefusedReason::RefusedSessionExpired => "the session is not open".to_owned(),
        RefusedReason::RefusedStaleSequence => "the client has already acknowledged this request".to_owned(),
        RefusedReason::RefusedAboveWindow => "the request is beyond the session's window".to_owned(),
        RefusedReason::RefusedSessionsFull => "too many sessions are open".to_owned(),
        RefusedReason::RefusedMalformed => "the command is malformed".to_owned(),
        RefusedReason::RefusedLocked => "a transaction has locked the key".to_owned(),
        other => other.as_str_name().trim_start_matches("REFUSED_").replace('_', " ").to_lowercase(),
    };
    format!("a rejection ({cause})").into()
}

/// The reply of a state machine.
pub fn reply(reply: &KvReply) -> Statement {
    match reply {
        KvReply::SessionOpened => expected_reply(&Reply::Opened),
        KvReply::SessionClosed => expected_reply(&Reply::Closed),
        KvReply::Mutation(outcome) => result(outcome),
        KvReply::Refused { reason, .. } => rejection(*reason),
    }
}

/// The reply of the model.
pub fn expected_reply(reply: &Reply) -> Statement {
    match reply {
        Reply::Opened => "an open session".into(),
        Reply::Closed => "a closed session".into(),
        Reply::Executed(outcome) => result(outcome),
        Reply::Cached(first) => {
            statement!("the cached result of its first attempt, {first}", first = result(first))
        }
        Reply::Refused(reason) => rejection(*reason),
    }
}

/// `a get of "a"`.
pub fn query(query: &KvQuery) -> Statement {
    match query {
        KvQuery::Get { key } => statement!("a get of {key}", key = Key(key)),
        KvQuery::Scan { prefix, after, limit } => {
            let start =
                after.as_ref().map(|key| statement!(" after {key}", key = Key(key))).unwrap_or_default();
            statement!(
                "a scan of the prefix {prefix}{start} for {limit}",
                prefix = Value(Some(prefix)),
                start,
                limit = page_limit(*limit)
            )
        }
        KvQuery::Status => "a status query".into(),
    }
}

/// `up to 2 pairs or 40 bytes`.
pub fn page_limit(limit: PageLimit) -> String {
    format!("up to {} or {}", count(limit.pairs_max, "pair"), count(limit.bytes_max, "byte"))
}

/// The answer to a query.
pub fn answer(answer: &KvAnswer) -> Statement {
    match answer {
        KvAnswer::Value { value } => statement!("{value}", value = Value(value.as_ref())),
        KvAnswer::Pairs { pairs, all } => {
            let page = if *all { "a last page" } else { "a full page" };
            let shown = pairs.iter().take(SHOWN_PAIRS_MAX);
            let shown: Vec<Statement> = shown
                .map(|(key, value)| statement!("{key} = {value}", key = Key(key), value = Value(Some(value))))
                .collect();
            match pairs.len() {
                0 if *all => "an empty last page".into(),
                0 => "an empty page that announces more".into(),
                1..=SHOWN_PAIRS_MAX => statement!("{page} of {shown}", shown),
                size => statement!("{page} of {size} pairs that starts with {shown}", shown),
            }
        }
        KvAnswer::Status(status) => {
            format!("{} at {} ms", count(status.sessions as usize, "open session"), status.time_ms).into()
        }
    }
}

/// The limits of a store or of one command.
pub fn limits(limits: &pb::Limits) -> String {
    format!(
        "keys of up to {} bytes, values of up to {} bytes, at most {} with a window of {}, and eviction after {} ms and {} \
         entries of idleness",
        limits.key_bytes_max,
        limits.value_bytes_max,
        count(limits.sessions_max as usize, "session"),
        count(limits.session_window as usize, "request"),
        limits.session_idle_ms,
        limits.session_idle_entries
    )
}
