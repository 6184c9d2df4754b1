//! The handler that lists keys, and the JSON form of a page.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde_json::{Map, Value};

use super::json::{bytes_field, state_fields};
use super::{Api, json, url};
use crate::service::gateway::{Problem, SCAN_LIMIT_MAX, ScanPage};
use eraft_client::internal::*;
use eraft_client::store::Item;
use eraft_proto::txn::Form;

/// The start of a position that holds a key in URL-safe base64. Any other position is the key itself.
const ENCODED: &str = "~base64~";

pub(super) async fn scan(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (Parts { uri, headers, mut extensions, .. }, _) = request.into_parts();
    let admitted = api.admit("scan", &headers, &mut extensions)?;
    let [prefix, after, limit, versions, keys_only] =
        url::parameters(uri.query(), ["prefix", "after", "limit", "versions", "keys_only"])?;
    let form = match (url::switch("versions", versions)?, url::switch("keys_only", keys_only)?) {
        (false, false) => Form::Values,
        (false, true) => Form::Keys,
        (true, false) => Form::Items,
        (true, true) => Form::Versions,
    };
    // An empty parameter is the same as none, so that a loop can start with an empty position.
    let [after, limit] = [after, limit].map(|value| value.filter(|value| !value.is_empty()));
    let limit = limit.map(|limit| {
        let number = str::from_utf8(&limit).ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| url::invalid("limit", &limit, &format!("a number from 1 to {SCAN_LIMIT_MAX}")))
    });
    let (after, limit) = (after.map(key_at).transpose()?, limit.transpose()?);
    Ok(json(encode(admitted.scan_as(form, prefix.unwrap_or_default(), after, limit).await?, form)?))
}

fn encode(page: ScanPage, form: Form) -> Result<String, Problem> {
    let item = |(key, mut value): (Bytes, Bytes)| {
        let mut fields = Map::from_iter([bytes_field("key", &key)]);
        if matches!(form, Form::Items | Form::Versions) {
            let item = Item::decode(value)?;
            fields.extend(state_fields(&item));
            value = item.value;
        }
        fields.extend(matches!(form, Form::Values | Form::Items).then(|| bytes_field("value", &value)));
        Ok(fields)
    };
    let items = page.items.into_iter().map(item).collect::<Result<Value, Problem>>()?;
    Ok(format!("{{\"items\":{items},\"next\":{}}}\n", Value::from(page.next.as_deref().map(position))))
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
        assert_eq!(encode(ScanPage { items, next: None }, Form::Values).unwrap().trim_end(), expected);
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
