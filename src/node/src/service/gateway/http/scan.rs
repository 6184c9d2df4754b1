//! The handler that lists keys, and the JSON form of a page.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::{Map, Value};

use super::{Api, json, url};
use crate::service::gateway::{Problem, SCAN_LIMIT_MAX, ScanPage};

/// The start of a position that holds a key in URL-safe base64. Any other position is the key itself.
const ENCODED: &str = "~base64~";

pub(super) async fn scan(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (Parts { uri, headers, mut extensions, .. }, _) = request.into_parts();
    let admitted = api.admit("scan", &headers, &mut extensions)?;
    // An empty parameter is the same as none, so that a loop can start with an empty position.
    let [prefix, after, limit] = url::parameters(uri.query(), ["prefix", "after", "limit"])?
        .map(|value| value.filter(|value| !value.is_empty()));
    let limit = limit.map(|limit| {
        let number = str::from_utf8(&limit).ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| url::invalid("limit", &limit, &format!("a number from 1 to {SCAN_LIMIT_MAX}")))
    });
    let (after, limit) = (after.map(key_at).transpose()?, limit.transpose()?);
    Ok(json(encode(&admitted.scan(prefix.unwrap_or_default(), after, limit).await?)))
}

fn encode(page: &ScanPage) -> String {
    let field = |name: &str, bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), Value::from(text)),
        Err(_) => (format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
    let item = |(key, value): &(Bytes, Bytes)| Map::from_iter([field("key", key), field("value", value)]);
    let items: Value = page.items.iter().map(item).collect();
    format!("{{\"items\":{items},\"next\":{}}}\n", Value::from(page.next.as_deref().map(position)))
}

/// Returns the position after `key`. A position is never empty, and has no character with a special meaning in a query,
/// so it works with and without URL encoding.
fn position(key: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._/:".contains(byte);
    match str::from_utf8(key) {
        Ok(text) if !key.is_empty() && key.iter().all(is_plain) => text.to_owned(),
        _ => format!("{ENCODED}{}", URL_SAFE_NO_PAD.encode(key)),
    }
}

fn key_at(position: Bytes) -> Result<Bytes, Problem> {
    let Some(encoded) = position.strip_prefix(ENCODED.as_bytes()) else { return Ok(position) };
    let key = URL_SAFE_NO_PAD.decode(encoded).map(Bytes::from);
    key.map_err(|_| url::invalid("after", &position, "a key, or the unchanged `next` of the previous page"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn scan_page_uses_base64_only_for_binary_data() {
        let items =
            vec![("a\"".into(), Bytes::from_static(b"\xff")), (Bytes::from_static(b"\xfe"), "é".into())];
        let expected = r#"{"items":[{"key":"a\"","value_base64":"/w=="},{"key_base64":"/g==","value":"é"}],"next":null}"#;
        assert_eq!(encode(&ScanPage { items, next: None }).trim_end(), expected);
    }

    proptest! {
        #[test]
        fn position_leads_back_to_its_key(
            key in prop_oneof![any::<Vec<u8>>(), "(~base64~)?[a-z/+% ]{0,4}".prop_map(String::into_bytes)],
        ) {
            let position = position(&key);
            prop_assert!(!position.is_empty());
            let [after] = url::parameters(Some(&format!("after={position}")), ["after"]).unwrap();
            prop_assert_eq!(key_at(after.unwrap()).unwrap(), key);
        }
    }
}
