//! Helpers for the commands that use versions, transactions and leases.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::common::client::ClientArgs;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::{duration, on_a_line, to_hex};
use crate::cli::keys::single::Text;
use eraft_client::store::{Item, LeaseId};
use eraft_client::{Error, Store};
use eraft_machine::txn::check_ttl;
use eraft_ops::advice_if_unavailable;

/// The advice after a write of unknown outcome that had no idempotency key.
pub(crate) const UNSAFE_TO_RETRY: &str = "a retry can apply it twice, even if a read does not show it yet; only `eraft txn \
                                          --idempotency-key` is safe to retry";

/// Parses a time to live.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    match check_ttl(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)) {
        Ok(()) if ttl.as_millis() > 0 => Ok(ttl),
        _ => Err("a time to live must be between 1ms and 3650days".to_owned()),
    }
}

/// Parses the ID of a lease.
pub(crate) fn lease_id(text: &str) -> Result<LeaseId, String> {
    // A truncated ID would name another lease, and revoking a lease that does not exist succeeds.
    let lease = text.parse().ok().filter(|_| text.len() == 16);
    lease.ok_or_else(|| "expected the 16 hexadecimal digits that `eraft lease grant` printed".to_owned())
}

impl ClientArgs {
    /// Runs `work` with a store, and closes the store afterwards.
    pub(crate) async fn with_store<T>(
        &self,
        fallback: Fallback,
        work: impl AsyncFnOnce(&Store) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let store = Store::from(self.connect(fallback).await?.client(None));
        let result = work(&store).await;
        store.close().await;
        result
    }
}

/// Converts the error of the request `what`. `retry` tells the user what to do if its outcome is unknown.
pub(crate) fn failed(what: &str, error: &Error, retry: &str) -> Failure {
    let cause = error.message();
    match error {
        Error::NotExecuted { is_retryable: false, .. } => {
            Failure::new(Code::Refused, format!("{what}: refused: {cause}"))
        }
        Error::NotExecuted { .. } => Failure::new(
            Code::Unavailable,
            format!("{what}: not executed: {cause}; {}", advice_if_unavailable(error.code())),
        ),
        _ => unknown(what, cause, retry),
    }
}

/// The failure of the request `what`, whose outcome is unknown.
pub(crate) fn unknown(what: &str, cause: &str, retry: &str) -> Failure {
    Failure::new(
        Code::Unknown,
        format!("{what}: outcome unknown: {cause}; it may have been executed, so {retry}"),
    )
}

/// Formats bytes for a column of plain output.
pub(crate) fn column(bytes: &[u8], hex: bool) -> String {
    if hex { to_hex(bytes) } else { on_a_line(bytes) }
}

/// Formats bytes for JSON output.
pub(crate) fn json_bytes(bytes: &[u8], hex: bool) -> Value {
    if hex { json!({ "hex": to_hex(bytes) }) } else { json!(Text(bytes)) }
}

/// Returns the version, lease and time to live of a key as a JSON object. A missing key has the version 0.
pub(crate) fn json_item(key: Value, item: Option<&Item>) -> Value {
    json!({
        "key": key,
        "version": item.map_or(0, |item| item.version),
        "created": item.map_or(0, |item| item.created),
        "lease": item.and_then(|item| item.lease).map(|lease| lease.to_string()),
        "ttl_ms": item.and_then(|item| item.ttl).map(|ttl| ttl.as_millis()),
    })
}
