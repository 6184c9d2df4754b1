//! The lines of a recorded history, for code that reads them without the checker. `docs/check/HISTORIES.md` has the format.

use serde::Deserialize;
use serde_json::Value;

/// The fields of a line that the simulator needs. A missing field has its default; the header has no process.
#[derive(Deserialize)]
#[cfg_attr(not(madsim), allow(dead_code, reason = "used only by the simulation build"))]
#[serde(bound(deserialize = "K: Deserialize<'de> + Default"))]
pub(crate) struct Line<K = Value> {
    /// The logical process that asked or is answered.
    pub(crate) process: Option<u64>,
    /// `invoke`, `ok`, `fail` or `info`.
    #[serde(rename = "type", default)]
    pub(crate) kind: String,
    /// The request.
    #[serde(default)]
    pub(crate) f: String,
    /// Any bytes, or text where there is nothing else.
    #[serde(default)]
    pub(crate) key: K,
    #[serde(default)]
    pub(crate) value: Value,
    #[serde(default)]
    pub(crate) expected: Value,
    #[serde(default)]
    pub(crate) error: String,
    /// In nanoseconds.
    pub(crate) time: Option<u64>,
}
