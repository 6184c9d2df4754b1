//! Describes the transactions, keys, leases and log entries of one shard.

use eraft_messages::txn::{self as pb, Action, Decision, Failure, compare::Expected, step::Kind};

use super::stored;
pub(super) use crate::diagnosis::words::list;
use crate::diagnosis::{Key, Statement, Value};
use crate::reference::transaction::KeyState;
use crate::reference::words::short_hash;
use crate::statement;

/// `if "a" exists then put "a" = "1", else get "b"`.
pub(super) fn transaction(transaction: &pb::Transaction) -> Statement {
    let branch = |operations: &[pb::Operation]| {
        list(operations.iter().filter(|it| it.action() != Action::Attach).map(operation), "do nothing")
    };
    if transaction.compares.is_empty() {
        return branch(&transaction.then);
    }
    statement!(
        "if {condition} then {then}, else {otherwise}",
        condition = condition(transaction),
        then = branch(&transaction.then),
        otherwise = branch(&transaction.otherwise)
    )
}

/// `"a" exists`.
pub(super) fn condition(transaction: &pb::Transaction) -> Statement {
    let comparisons = transaction.compares.iter().map(|compare| {
        let predicate = match &compare.expected {
            Some(Expected::Version(version)) => format!("has version {version}").into(),
            Some(Expected::Created(version)) => format!("was created at version {version}").into(),
            Some(Expected::Value(value)) => statement!("is {value}", value = Value(Some(value))),
            Some(Expected::Etag(hash)) => format!("has the ETag {}", short_hash(hash)).into(),
            Some(Expected::Exists(true)) => "exists".into(),
            Some(Expected::Exists(false)) => "does not exist".into(),
            None => "is compared with nothing".into(),
        };
        statement!("{key} {predicate}", key = Key(&compare.key), predicate)
    });
    list(comparisons, "that is empty")
}

/// `put "a" = "1" with lease 2`.
pub(super) fn operation(operation: &pb::Operation) -> Statement {
    let key = Key(&operation.key);
    let value = Value(Some(&operation.value));
    let pb::Operation { lease, ttl_ms, .. } = *operation;
    match operation.action() {
        Action::Get => statement!("get {key}", key),
        Action::Put if lease != 0 => statement!("put {key} = {value} with lease {lease}", key, value),
        Action::Put if ttl_ms != 0 => statement!("put {key} = {value} for {ttl_ms} ms", key, value),
        Action::Put => statement!("put {key} = {value}", key, value),
        Action::PutKeepTtl => statement!("put {key} = {value} and keep its deadline", key, value),
        Action::Append => statement!("append {value} to {key}", key, value),
        Action::Delete => statement!("delete {key}", key),
        Action::Attach => format!("attach a key to lease {lease}").into(),
    }
}

/// `a commit`.
pub(super) fn decision(decision: Decision) -> &'static str {
    match decision {
        Decision::None => "no decision",
        Decision::Abort => "an abort",
        Decision::Then => "a commit",
        Decision::Otherwise => "a commit of the else branch",
    }
}

/// `success`, or the cause of a failure.
pub(super) fn outcome(failure: Failure) -> String {
    match failure {
        Failure::None => "success".to_owned(),
        _ => format!(
            "the error \"{}\"",
            failure.as_str_name().trim_start_matches("FAILURE_").replace('_', " ").to_lowercase()
        ),
    }
}

/// `"3" (version 4, created at version 2, lease 1)`, or `no value`.
pub(super) fn key_state(state: &KeyState) -> Statement {
    if *state == KeyState::default() {
        return "no value".into();
    }
    let KeyState { version, created, lease, .. } = *state;
    let lease = if lease == 0 { String::new() } else { format!(", lease {lease}") };
    statement!(
        "{value} (version {version}, created at version {created}{lease})",
        value = Value(state.value.as_ref())
    )
}

/// [`key_state`] for the result of an operation.
pub(super) fn item(item: &pb::Item) -> Statement {
    let pb::Item { version, created, lease, .. } = *item;
    let value = (version != 0 || !item.value.is_empty()).then(|| item.value.clone());
    key_state(&KeyState { value, version, created, lease, has_ttl: false })
}

/// [`key_state`] with the key's deadline.
pub(super) fn stored_key(key: &stored::Key) -> Statement {
    match key.deadline_ms {
        0 => key_state(&key.state),
        deadline_ms => statement!("{state} until {deadline_ms} ms", state = key_state(&key.state)),
    }
}

/// `lease 1 and lease 2`, or `no lease`.
pub(super) fn leases(leases: &[u64]) -> Statement {
    list(leases.iter().map(|lease| format!("lease {lease}")), "no lease")
}

/// `"a" for lease 1`, or `nothing`.
pub(super) fn keys_of_leases<'a, K: AsRef<[u8]> + 'a>(
    pairs: impl IntoIterator<Item = &'a (u64, K)>,
) -> Statement {
    list(
        pairs.into_iter().map(|(lease, key)| statement!("{key} for lease {lease}", key = Key(key))),
        "nothing",
    )
}

/// The log entry of a step, as the object of "applies".
pub(super) fn entry(kind: &Kind) -> Statement {
    let number = |id: Option<pb::TransactionId>| id.unwrap_or_default().low;
    let text = match kind {
        Kind::Execute(executed) => {
            return statement!("a transaction ({executed})", executed = transaction(executed));
        }
        Kind::Acquire(acquire) => {
            return statement!(
                "lease {lease}'s request for lock {key}",
                lease = acquire.lease,
                key = Key(&acquire.key)
            );
        }
        Kind::Prepare(prepare) => format!("the prepare of transaction {}", number(prepare.id)),
        Kind::Decide(decide) | Kind::Resolve(decide) => {
            format!("{} of transaction {}", decision(decide.decision()), number(decide.id))
        }
        Kind::Forget(id) => format!("the cleanup of transaction {}", id.low),
        Kind::Grant(grant) => format!("the grant of lease {}", grant.lease),
        Kind::Renew(renewed) => format!("the renewal of {}", leases(&renewed.leases)),
        Kind::Revoke(lease) => format!("the revocation of lease {lease}"),
        Kind::Release(ended) => format!("the deletion of the keys of {}", leases(&ended.leases)),
        Kind::Remove(ended) => format!("the removal of {}", leases(&ended.leases)),
        Kind::Track(_) => "the start of an event history".to_owned(),
        Kind::Untrack(slot) => format!("the deletion of event history {slot}"),
        Kind::Hold(_) => "a backup's hold on transactions".to_owned(),
        Kind::Tick(_) => "the leader's expiry tick".to_owned(),
        Kind::Heartbeat(id) => format!("a heartbeat of transaction {}", id.low),
    };
    text.into()
}
