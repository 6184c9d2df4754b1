//! Parses the key and the query parameters of a URL.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use crate::service::gateway::Problem;

/// The parameters whose bare name, as in `?stale`, means `true`.
const SWITCHES: [&str; 6] = ["keep_ttl", "stale", "versions", "keys_only", "dry_run", "allow_empty_prefix"];

/// Decodes percent-encoded `text`. `what` names the text in error messages.
fn decode(text: &str, what: &str) -> Result<Bytes, Problem> {
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    match text.match_indices('%').find(|(at, _)| !is_escape(&text[at + 1..])) {
        Some((at, _)) => Err(Problem::invalid(format!(
            "{what}: the % at offset {at} is not followed by two hexadecimal digits; write a percent sign as %25"
        ))),
        None => Ok(Cow::from(percent_encoding::percent_decode_str(text)).into_owned().into()),
    }
}

/// Returns the key in a path of the form `/v1/ROUTE/KEY`. The path is not normalized.
pub(super) fn key(path: &str) -> Result<Bytes, Problem> {
    decode(path.splitn(4, '/').nth(3).unwrap_or_default(), "the key")
}

/// Returns the values of the parameters `names`. Any other parameter, and any repetition, is an error.
pub(super) fn parameters<const N: usize>(
    query: Option<&str>,
    names: [&str; N],
) -> Result<[Option<Bytes>; N], Problem> {
    let mut values = [const { None }; N];
    for parameter in query.unwrap_or_default().split('&').filter(|parameter| !parameter.is_empty()) {
        let bare = || (parameter, if SWITCHES.contains(&parameter) { "true" } else { "" });
        let (name, value) = parameter.split_once('=').unwrap_or_else(bare);
        let Some(index) = names.iter().position(|known| *known == name) else {
            let known = if N == 0 { "none".to_owned() } else { names.join(", ") };
            return Err(Problem::invalid(format!(
                "unknown query parameter {name:?}; this request supports: {known}. In a key, write ? as %3F and & as %26"
            )));
        };
        if values[index].replace(decode(&value.replace('+', " "), name)?).is_some() {
            return Err(Problem::invalid(format!("the query parameter {name:?} is repeated; pass it once")));
        }
    }
    Ok(values)
}

/// The error for a parameter whose value is not what was `expected`.
pub(super) fn invalid(name: &str, value: &[u8], expected: &str) -> Problem {
    Problem::invalid(format!(
        "{name}: invalid value {:?}; expected {expected}",
        String::from_utf8_lossy(value)
    ))
}

/// Parses a switch of a read. `name=`, which an unset variable produces, is the same as an absent switch.
pub(super) fn switch(name: &str, value: Option<Bytes>) -> Result<bool, Problem> {
    strict_switch(name, value.filter(|value| !value.is_empty()))
}

/// Parses a switch that decides whether keys are deleted or expire. `name=` is an error, because either guess at its meaning can be harmful.
pub(super) fn strict_switch(name: &str, value: Option<Bytes>) -> Result<bool, Problem> {
    let Some(value) = value else { return Ok(false) };
    match &value.to_ascii_lowercase()[..] {
        b"true" | b"1" | b"yes" | b"on" => Ok(true),
        b"false" | b"0" | b"no" | b"off" => Ok(false),
        _ => Err(invalid(name, &value, &format!("{name}=true or {name}=false"))),
    }
}

/// Parses a duration with units, or a number of seconds.
pub(super) fn duration(name: &str, value: &[u8]) -> Result<Duration, Problem> {
    let parsed = str::from_utf8(value).ok().and_then(|text| match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        // humantime panics if the fractions of a second overflow the largest duration.
        Err(_) if text.as_bytes().windows(12).any(|digits| digits.iter().all(u8::is_ascii_digit)) => None,
        Err(_) => humantime::parse_duration(text).ok(),
    });
    parsed.ok_or_else(|| invalid(name, value, "a duration such as 30s, 500ms or 2m, or a number of seconds"))
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn plus_is_a_space_only_in_the_query() {
        assert_eq!(key("/v1/kv/a+b//../c%2F/").unwrap(), "a+b//../c//");
        assert_eq!(
            parameters(Some("a=b+c%2B&&b"), ["a", "b", "c"]).unwrap(),
            [Some("b c+".into()), Some("".into()), None]
        );
    }

    #[test]
    fn url_errors_name_their_place() {
        for (query, place) in
            [("a=%", "a: the % at offset 0"), ("a=x%4g", "offset 1"), ("b", "\"b\""), ("a&a", "repeated")]
        {
            let detail = parameters(Some(query), ["a"]).unwrap_err().detail;
            assert!(detail.contains(place), "{query}: {detail}");
        }
    }

    #[test]
    fn duration_accepts_units_and_bare_seconds() {
        for (text, ms) in
            [("30", 30_000), ("0.5", 500), ("0", 0), ("1m30s", 90_000), ("250ms", 250), ("1.5s", 1500)]
        {
            assert_eq!(duration("wait", text.as_bytes()), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "-1", "NaN", "inf", "1e99", "soon", "18446744073709551615s 1000000000ns"] {
            assert!(duration("wait", text.as_bytes()).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_survive_percent_encoding(bytes: Vec<u8>) {
            let encoded = percent_encode(&bytes, NON_ALPHANUMERIC);
            prop_assert_eq!(key(&format!("/v1/kv/{encoded}")).unwrap(), &bytes);
            prop_assert_eq!(parameters(Some(&format!("a={encoded}")), ["a"]).unwrap(), [Some(bytes.into())]);
        }

        #[test]
        fn url_parsers_never_panic(text in "[a%=&+é0-9smh. ]{0,24}") {
            let _ = (key(&format!("/v1/kv/{text}")), parameters(Some(&text), ["a"]), duration("a", text.as_bytes()));
        }
    }
}
