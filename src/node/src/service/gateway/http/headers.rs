//! Parses the headers for conditions and idempotency.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;

use crate::service::gateway::{ETag, Problem, Tags};

/// Parses `If-Match`. As RFC 9110 requires, a weak tag never matches.
pub(super) fn if_match(headers: &HeaderMap) -> Result<Option<Tags>, Problem> {
    tags(headers, &IF_MATCH, false)
}

/// Parses `If-None-Match`. Weak tags count, because a proxy that compresses a response weakens its tag.
pub(super) fn if_none_match(headers: &HeaderMap) -> Result<Option<Tags>, Problem> {
    tags(headers, &IF_NONE_MATCH, true)
}

/// Rejects the conditions of a write that cannot evaluate them. RFC 9110 forbids executing it regardless.
pub(super) fn reject_conditions(headers: &HeaderMap) -> Result<(), Problem> {
    match [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| headers.contains_key(name)) {
        Some(name) => Err(Problem::invalid(format!(
            "{name}: only requests to /v1/kv/KEY and /v1/append/KEY support this header; remove it, or use the comparisons of a \
             transaction"
        ))),
        None => Ok(()),
    }
}

/// Parses a list of entity tags. Tags that this API cannot have issued are left out, so they match no value.
fn tags(headers: &HeaderMap, name: &HeaderName, weak_matches: bool) -> Result<Option<Tags>, Problem> {
    if !headers.contains_key(name) {
        return Ok(None);
    }
    let invalid = |cause| Problem::invalid(format!("{name}: {cause}; expected * or a list of quoted ETags"));
    let (mut tags, mut count, mut is_any) = (Vec::new(), 0, false);
    for value in headers.get_all(name) {
        let mut rest = value.as_bytes();
        while let Some(start) = rest.iter().position(|byte| !b", \t".contains(byte)) {
            let element = &rest[start..];
            let (is_weak, element) = element.strip_prefix(b"W/").map_or((false, element), |tag| (true, tag));
            let tag;
            if let Some(quoted) = element.strip_prefix(b"\"") {
                let end = quoted.iter().position(|byte| *byte == b'"');
                let end = end.ok_or_else(|| invalid("a closing quote is missing"))?;
                (tag, rest) = (&quoted[..end], &quoted[end + 1..]);
            } else {
                let end = element.iter().position(|byte| b", \t\"".contains(byte));
                (tag, rest) = element.split_at(end.unwrap_or(element.len()));
                is_any |= tag == b"*" && !is_weak;
            }
            if !matches!(rest.trim_ascii_start(), [] | [b',', ..]) {
                return Err(invalid("a comma is missing after an ETag"));
            }
            count += 1;
            let tag = str::from_utf8(tag).ok().and_then(|tag| tag.parse::<ETag>().ok());
            tags.extend(tag.filter(|_| weak_matches || !is_weak));
        }
    }
    match (count, is_any) {
        // An unset variable in a script must not turn a conditional write into an unconditional one.
        (0, _) => Err(invalid("the header is empty")),
        (1, true) => Ok(Some(Tags::Any)),
        (_, true) => Err(invalid("* cannot be part of a list")),
        (_, false) => Ok(Some(Tags::OneOf(tags))),
    }
}

/// Parses `Idempotency-Key`, which is a bare value or a quoted string as in RFC 8941.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<Bytes>, Problem> {
    let mut values = headers.get_all("idempotency-key").into_iter();
    let Some(value) = values.next().map(HeaderValue::as_bytes) else { return Ok(None) };
    if values.next().is_some() {
        return Err(Problem::invalid("idempotency-key: the header is repeated; send it once"));
    }
    let Some(mut rest) = value.strip_prefix(b"\"") else { return Ok(Some(Bytes::copy_from_slice(value))) };
    let mut key = Vec::with_capacity(rest.len());
    loop {
        match rest {
            [b'"'] => return Ok(Some(key.into())),
            [b'\\', byte @ (b'"' | b'\\'), tail @ ..]
            | [byte @ (..=b'!' | b'#'..=b'[' | b']'..), tail @ ..] => {
                key.push(*byte);
                rest = tail;
            }
            _ => {
                return Err(Problem::invalid(
                    "idempotency-key: the quoted string is malformed; end it with a quote, and write \\\" and \\\\ inside it",
                ));
            }
        }
    }
}

/// Returns the value of an `ETag` header.
pub(super) fn etag(tag: ETag) -> HeaderValue {
    HeaderValue::try_from(format!("\"{tag}\"")).expect("a tag consists of hexadecimal digits")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn headers(name: &'static str, values: &[&str]) -> HeaderMap {
        values
            .iter()
            .map(|value| (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap()))
            .collect()
    }

    #[test]
    fn tag_lists_accept_the_usual_spellings() {
        let (a, b) = (ETag::of(b"a"), ETag::of(b"b"));
        let strong = |values: &[&str]| if_match(&headers("if-match", values));
        let one_of = |tags: &[ETag]| Ok(Some(Tags::OneOf(tags.to_vec())));
        assert_eq!((strong(&[]), strong(&["*"])), (Ok(None), Ok(Some(Tags::Any))));
        assert_eq!(strong(&[&format!("\"x,y\" , \"{a}\","), &b.to_string()]), one_of(&[a, b]));
        assert_eq!(strong(&["\"*\""]), one_of(&[]));
        let weak = format!("W/\"{a}\"");
        assert_eq!(strong(&[&weak]), one_of(&[]));
        assert_eq!(if_none_match(&headers("if-none-match", &[&weak])), one_of(&[a]));
        for invalid in ["", ",", "\"a", "a\"", "\"a\" \"b\"", "*, \"a\""] {
            assert!(strong(&[invalid]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn idempotency_key_rejects_repetition_and_broken_quotes() {
        for invalid in [&["a", "a"][..], &["\"a"], &["\"a\"b\""], &["\"a\\b\""], &["\""]] {
            assert!(idempotency_key(&headers("idempotency-key", invalid)).is_err(), "{invalid:?}");
        }
    }

    proptest! {
        #[test]
        fn idempotency_key_is_the_same_quoted_and_bare(key in "[a-z][ -~]{0,20}") {
            let quoted = format!("\"{}\"", key.replace('\\', "\\\\").replace('"', "\\\""));
            for value in [&key, &quoted] {
                let parsed = idempotency_key(&headers("idempotency-key", &[value]));
                prop_assert_eq!(parsed, Ok(Some(key.clone().into())));
            }
        }

        #[test]
        fn tag_list_without_a_real_tag_matches_no_value(text in "[aW/\", é]{0,12}") {
            let parsed = if_none_match(&headers("if-none-match", &[&text]));
            prop_assert!(parsed.is_err() || parsed == Ok(Some(Tags::OneOf(Vec::new()))));
        }
    }
}
