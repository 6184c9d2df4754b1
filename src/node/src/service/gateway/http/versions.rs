//! Writes to one key that have a version condition, a time to live or a lease, and the headers of a key's state.

use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use bytes::Bytes;

use super::url;
use crate::service::gateway::coordination::KEEP_TTL_CONFLICT;
use crate::service::gateway::{Admitted, Change, Class, Problem, Tags, Write};
use eraft_base::errors::ErrorCode;
use eraft_client::store::{Compare, Item, LeaseId, Op, Transaction};

/// The query parameters of a write.
#[derive(Default, PartialEq)]
pub(super) struct WriteOptions {
    if_version: Option<u64>,
    ttl: Option<Duration>,
    lease: Option<LeaseId>,
    keep_ttl: bool,
}

impl WriteOptions {
    /// Returns `None` for a write without parameters, which needs no versions.
    pub fn parse(query: Option<&str>, is_put: bool) -> Result<Option<Box<Self>>, Problem> {
        let [if_version, ttl, lease, keep_ttl] =
            url::parameters(query, ["if_version", "ttl", "lease", "keep_ttl"])?;
        let keep_ttl = url::strict_switch("keep_ttl", keep_ttl)?;
        if !is_put && (ttl.is_some() || lease.is_some()) {
            return Err(Problem::invalid("only a PUT can set a lease or a time to live"));
        } else if !is_put && keep_ttl {
            return Err(Problem::invalid("only a PUT can have keep_ttl"));
        } else if keep_ttl && (ttl.is_some() || lease.is_some()) {
            return Err(Problem::invalid(KEEP_TTL_CONFLICT));
        } else if ttl.is_some() && lease.is_some() {
            return Err(Problem::invalid("a key cannot have both a lease and a time to live; remove one"));
        }
        let version = |text: Bytes| {
            let version = str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
            version.ok_or_else(|| url::invalid("if_version", &text, "a version, or 0 for a missing key"))
        };
        let options = Self {
            if_version: if_version.map(version).transpose()?,
            ttl: ttl.map(|ttl| url::duration("ttl", &ttl)).transpose()?,
            lease: lease.map(|lease| String::from_utf8_lossy(&lease).parse()).transpose()?,
            keep_ttl,
        };
        Ok((options != Self::default()).then(|| Box::new(options)))
    }

    fn transaction(&self, write: Write) -> Result<Transaction, Problem> {
        let Write { key, change, if_match, if_none_match, idempotency_key } = write;
        let unsupported = || {
            Problem::invalid(
                "with if_version, ttl, keep_ttl or lease, If-Match must be one ETag or *, and If-None-Match must be *",
            )
        };
        let mut compares =
            Vec::from_iter(self.if_version.map(|version| Compare::version(key.clone(), version)));
        match if_match {
            None => {}
            Some(Tags::Any) => compares.push(Compare::exists(key.clone())),
            Some(Tags::OneOf(tags)) => match tags[..] {
                // The header has only tags that match no value.
                [] => compares.extend([Compare::exists(key.clone()), Compare::missing(key.clone())]),
                [tag] => compares.push(Compare::etag(key.clone(), tag)),
                _ => return Err(unsupported()),
            },
        }
        match if_none_match {
            None => {}
            Some(Tags::Any) => compares.push(Compare::missing(key.clone())),
            Some(Tags::OneOf(_)) => return Err(unsupported()),
        }
        let operation = match (change, self.ttl, self.lease) {
            (Change::Put(value), Some(ttl), _) => Op::put_with_ttl(key, value, ttl),
            (Change::Put(value), _, Some(lease)) => Op::put_with_lease(key, value, lease),
            (Change::Put(value), ..) if self.keep_ttl => Op::put_keep_ttl(key, value),
            (Change::Put(value), ..) => Op::put(key, value),
            (Change::Append(value), ..) => Op::append(key, value),
            (Change::Delete, ..) => Op::delete(key),
        };
        let transaction = compares.into_iter().fold(Transaction::new(), Transaction::when).then(operation);
        Ok(idempotency_key.into_iter().fold(transaction, Transaction::idempotency_key))
    }

    /// Executes `write` as a transaction. Returns the key that it has written or deleted.
    pub async fn execute(&self, mut admitted: Admitted, write: Write) -> Result<Option<Item>, Problem> {
        let transaction = self.transaction(write)?;
        admitted.meter.begin();
        let result = admitted.commit(transaction).await.and_then(|mut committed| match committed.succeeded {
            true => Ok(committed.results.pop().flatten()),
            false => {
                let detail = "the key's current state does not satisfy the condition, so nothing was written";
                Err(Problem::new(Class::ConditionFailed, ErrorCode::ConditionFailed, detail))
            }
        });
        admitted.meter.end(result)
    }
}

/// Returns the headers that describe `item`.
pub(super) fn headers(item: &Item) -> impl Iterator<Item = (HeaderName, HeaderValue)> + use<> {
    let headers = [
        ("eraft-version", Some(item.version.into())),
        ("eraft-created", Some(item.created.into())),
        ("eraft-lease", item.lease.and_then(|lease| HeaderValue::try_from(lease.to_string()).ok())),
        ("eraft-ttl-ms", item.ttl.map(|ttl| (ttl.as_millis() as u64).into())),
    ];
    headers.into_iter().filter_map(|(name, value)| Some((HeaderName::from_static(name), value?)))
}
