//! Encodes a key and its value in eraft's own JSON Lines format.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Serialize, Serializer};

/// One line of an export.
#[derive(Serialize)]
pub struct Line<'a> {
    /// The key.
    #[serde(serialize_with = "text")]
    pub key: &'a [u8],
    /// The value.
    #[serde(serialize_with = "text")]
    pub value: &'a [u8],
}

/// Serializes valid UTF-8 as a string and other bytes as `{"base64":"/wA="}`, so the two forms cannot be confused.
fn text<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => serializer.collect_map([("base64", BASE64.encode(bytes))]),
    }
}
