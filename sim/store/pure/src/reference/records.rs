//! Describes the records of a key-value store, and the differences between them.

use eraft_messages::kv::{self as pb, ClientId};
use eraft_messages::txn;
use prost::Message as _;

use super::step::{APPLICATION, QUEUE, RECORDS, SESSIONS, TABLE, USERS};
use super::words::{self, Names, short_hash};
use super::{KEY_RECORDS, LEASES, PENDING, STATE};
use crate::diagnosis::words::count;
use crate::diagnosis::{Key, Statement, Value};
use crate::statement;

/// The record under the store's `key`: `key "a"`, `the session of c1` or `the session table`.
pub fn name(key: &[u8], names: Names<'_>) -> Statement {
    let (kind, rest) = key.split_at(key.len().min(2));
    let number = <[u8; 8]>::try_from(rest).ok().map(u64::from_be_bytes);
    match (kind, number) {
        (USERS, _) => statement!("key {key}", key = Key(rest)),
        (APPLICATION, _) => statement!("the application's key {key}", key = Key(rest)),
        (SESSIONS, _) => {
            statement!("the session of {client}", client = words::client(client_id(rest), names))
        }
        (TABLE, _) => "the session table".into(),
        (RECORDS, _) => format!("idempotency record {}", short_hash(rest)).into(),
        (QUEUE, Some(number)) => format!("entry {number} of the idempotency records' expiry queue").into(),
        (KEY_RECORDS, _) => statement!("the version record of key {key}", key = Key(rest)),
        (LEASES, Some(lease)) => format!("the record of lease {lease}").into(),
        (PENDING, _) => "the list of prepared transactions".into(),
        (STATE, _) => "the shard's transaction state".into(),
        _ => statement!("the internal record {key}", key = Value(Some(key))),
    }
}

fn client_id(bytes: &[u8]) -> Option<ClientId> {
    let (high, low) = bytes.split_first_chunk()?;
    Some(ClientId { high: u64::from_be_bytes(*high), low: u64::from_be_bytes(low.try_into().ok()?) })
}

/// The `value` that is stored under `key`, or `no value`.
pub fn contents(key: &[u8], value: Option<&[u8]>) -> Statement {
    match value.and_then(|value| fields(key, value)) {
        Some(fields) => statement!("{fields}", fields),
        None => raw(value),
    }
}

/// The [`contents`] of two values of `key`, without the fields in which they agree.
pub fn differences(key: &[u8], values: [Option<&[u8]>; 2]) -> [Statement; 2] {
    let [Some(one), Some(other)] = values.map(|value| fields(key, value?)) else {
        return values.map(|value| contents(key, value));
    };
    let (one, other): (Vec<String>, Vec<String>) =
        one.into_iter().zip(other).filter(|(one, other)| one != other).unzip();
    if one.is_empty() { values.map(raw) } else { [one, other].map(|fields| statement!("{fields}", fields)) }
}

fn raw(value: Option<&[u8]>) -> Statement {
    statement!("{value}", value = Value(value))
}

/// One phrase for each field of a record. Returns `None` for a client's value, and for a record that cannot be decoded.
fn fields(key: &[u8], value: &[u8]) -> Option<Vec<String>> {
    let result = |result: &Option<pb::MutationResult>| words::result(&result.clone().unwrap_or_default());
    Some(match &key[..key.len().min(2)] {
        TABLE => {
            let table = pb::SessionTable::decode(value).ok()?;
            vec![
                count(table.sessions as usize, "open session"),
                format!("the time {} ms", table.time_ms),
                format!("the eviction cursor {}", raw(Some(&table.sweep_cursor))),
                format!("an expiry queue from entry {} to before {}", table.expiry_first, table.expiry_next),
                format!("no expiry before {} ms", table.expiry_due_ms),
                format!("key versions turned {}", if table.is_versioned { "on" } else { "off" }),
            ]
        }
        SESSIONS => {
            let session = pb::Session::decode(value).ok()?;
            let cached = session
                .replies
                .iter()
                .map(|it| format!("{} for request {}", result(&it.result), it.sequence));
            let cached = cached.collect::<Vec<_>>().join(", ");
            vec![
                format!("the state {}", if session.closed { "closed" } else { "open" }),
                format!("requests acknowledged below {}", session.acknowledged_below),
                if cached.is_empty() {
                    "no cached reply".to_owned()
                } else {
                    format!("the cached reply {cached}")
                },
                format!("its last use at position {} ({} ms)", session.active_index, session.active_time_ms),
            ]
        }
        RECORDS => {
            let record = pb::IdempotencyRecord::decode(value).ok()?;
            vec![
                format!("the request hash {}", short_hash(&record.fingerprint)),
                format!("the result {}", result(&record.result)),
            ]
        }
        QUEUE => {
            let expiry = pb::IdempotencyExpiry::decode(value).ok()?;
            vec![
                format!("idempotency record {}", short_hash(&expiry.id)),
                format!("an expiry at position {} and {} ms", expiry.index, expiry.time_ms),
            ]
        }
        KEY_RECORDS => {
            let record = txn::KeyRecord::decode(value).ok()?;
            vec![
                format!("version {}", record.version),
                format!("creation version {}", record.created),
                if record.lease == 0 { "no lease".to_owned() } else { format!("lease {}", record.lease) },
                match record.deadline_ms {
                    0 => "no deadline".to_owned(),
                    deadline_ms => format!("a deadline at {deadline_ms} ms"),
                },
            ]
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::compare;
    use super::*;

    #[test]
    fn compare_shows_only_the_fields_that_differ() {
        let table =
            |sessions| pb::SessionTable { sessions, time_ms: 7, ..Default::default() }.encode_to_vec();
        let difference = compare(TABLE, Some(&table(1)), Some(&table(2))).unwrap_err();
        assert_eq!(
            difference.text(),
            "leaves the session table with 1 open session instead of 2 open sessions"
        );
        assert_eq!(difference.diagnosis().expected.as_deref(), Some("2 open sessions"));
    }

    #[test]
    fn session_record_is_named_after_its_client() {
        let key = [SESSIONS, &0u64.to_be_bytes(), &3u64.to_be_bytes()].concat();
        let named = name(&key, &|id| Some(format!("c{}", id.low)));
        assert_eq!(named.text(), "the session of c3");
        assert_eq!(named.diagnosis().clients, ["c3"]);
    }
}
