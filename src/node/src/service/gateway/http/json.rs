//! The JSON forms of transactions and of the states of keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value};

use crate::service::gateway::{Problem, coordination};
use eraft_client::store::{Compare, Item, Op, Transaction};
use eraft_proto::api::{self as pb, compare::Expected, operation::Kind};

/// Returns the field `name` if `bytes` are text, and otherwise the field `name_base64`.
pub(super) fn bytes_field(name: &str, bytes: &[u8]) -> (String, Value) {
    match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), Value::from(text)),
        Err(_) => (format!("{name}_base64"), STANDARD.encode(bytes).into()),
    }
}

/// Returns the fields of a key's state, without the value.
pub(super) fn state_fields(item: &Item) -> impl Iterator<Item = (String, Value)> + use<> {
    let fields = [
        ("version", Some(item.version.into())),
        ("created", Some(item.created.into())),
        ("lease", item.lease.map(|lease| lease.to_string().into())),
        ("ttl_ms", item.ttl.map(|ttl| (ttl.as_millis() as u64).into())),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
}

/// A parsed body of `POST /v1/txn`.
#[derive(Debug)]
pub(super) struct Parsed {
    pub transaction: Transaction,
    /// Whether each operation of `then`, and of `else`, is a get.
    pub gets: [Vec<bool>; 2],
}

pub(super) fn transaction(body: &[u8]) -> Result<Parsed, Problem> {
    let value = serde_json::from_slice(body)
        .map_err(|error| Problem::invalid(format!("the body is not valid JSON: {error}")))?;
    let mut object = Object::new(value, &["compare", "then", "else"])?;
    let mut list = |name| {
        let list = object.take(name, "a list", |value| match value {
            Value::Array(list) => Some(list),
            _ => None,
        });
        list.map(|list| (name, list.unwrap_or_default()))
    };
    let (compares, then, otherwise) = (list("compare")?, list("then")?, list("else")?);
    let gets = [&then, &otherwise].map(|(_, list)| list.iter().map(|it| it["op"] == "get").collect());
    let transaction = coordination::extend(Transaction::new(), compares, compare, Transaction::when)?;
    let transaction = coordination::extend(transaction, then, operation, Transaction::then)?;
    let transaction = coordination::extend(transaction, otherwise, operation, Transaction::otherwise)?;
    Ok(Parsed { transaction, gets })
}

fn compare(value: Value) -> Result<Compare, Problem> {
    let names = ["key", "key_base64", "version", "created", "value", "value_base64", "etag", "exists"];
    let mut object = Object::new(value, &names)?;
    let expected = [
        object.take("version", "a whole number", |it| it.as_u64())?.map(Expected::Version),
        object.take("created", "a whole number", |it| it.as_u64())?.map(Expected::Created),
        object.bytes("value")?.map(Expected::Value),
        object.take("etag", "a string", text)?.map(Expected::Etag),
        object.take("exists", "true or false", |it| it.as_bool())?.map(Expected::Exists),
    ];
    let mut expected = expected.into_iter().flatten();
    let expected = expected.next().filter(|_| expected.next().is_none());
    coordination::compare(pb::Compare { key: object.key()?, expected })
}

fn operation(value: Value) -> Result<Op, Problem> {
    const KINDS: &str = r#""get", "put", "append" or "delete""#;
    let names = ["op", "key", "key_base64", "value", "value_base64", "lease", "ttl_ms", "keep_ttl"];
    let mut object = Object::new(value, &names)?;
    let kind = object.take("op", KINDS, |it| match it.as_str()? {
        "get" => Some(Kind::Get),
        "put" => Some(Kind::Put),
        "append" => Some(Kind::Append),
        "delete" => Some(Kind::Delete),
        _ => None,
    })?;
    let kind = kind.ok_or_else(|| Problem::invalid(format!("op is missing; expected {KINDS}")))?;
    let value = object.bytes("value")?;
    if value.is_some() != matches!(kind, Kind::Put | Kind::Append) {
        return Err(Problem::invalid("a put or an append needs a value, and a get or a delete has none"));
    }
    // An empty lease or a time of zero must not create a key that never expires.
    let lease = object.take("lease", "the ID of a lease", |it| text(it).filter(|id| !id.is_empty()))?;
    let ttl_ms = object.take("ttl_ms", "a whole number above 0", |it| it.as_u64().filter(|ms| *ms > 0))?;
    let kind = match (kind, object.take("keep_ttl", "true or false", |it| it.as_bool())?) {
        (Kind::Put, Some(true)) => Kind::PutKeepTtl,
        (_, Some(true)) => return Err(Problem::invalid("only a put can have keep_ttl")),
        _ => kind,
    };
    coordination::operation(pb::Operation {
        kind: kind.into(),
        key: object.key()?,
        value: value.unwrap_or_default(),
        lease: lease.unwrap_or_default(),
        ttl_ms: ttl_ms.unwrap_or_default(),
    })
}

fn text(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        _ => None,
    }
}

/// A JSON object without unknown fields.
struct Object(Map<String, Value>);

impl Object {
    fn new(value: Value, names: &[&str]) -> Result<Self, Problem> {
        let expected = || format!("expected an object with the fields {}", names.join(", "));
        let Value::Object(fields) = value else { return Err(Problem::invalid(expected())) };
        match fields.keys().find(|name| !names.contains(&name.as_str())) {
            Some(name) => {
                let name: String = name.chars().take(64).collect();
                Err(Problem::invalid(format!("unknown field {name:?}; {}", expected())))
            }
            None => Ok(Self(fields)),
        }
    }

    /// Removes and parses the field `name`, if the object has it.
    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: fn(Value) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let invalid = || Problem::invalid(format!("{name}: invalid value; expected {expected}"));
        self.0.remove(name).map(|value| parse(value).ok_or_else(invalid)).transpose()
    }

    /// Reverses [`bytes_field`].
    fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, Problem> {
        let decode = |value: Value| STANDARD.decode(value.as_str()?).ok();
        let decoded = self.take(&format!("{name}_base64"), "a string in standard base64", decode)?;
        match (self.take(name, "a string", text)?, decoded) {
            (Some(_), Some(_)) => {
                Err(Problem::invalid(format!("set either {name} or {name}_base64, not both")))
            }
            (text, decoded) => Ok(text.map(String::into_bytes).or(decoded).map(Bytes::from)),
        }
    }

    fn key(&mut self) -> Result<Bytes, Problem> {
        self.bytes("key")?.ok_or_else(|| Problem::invalid("the key is missing; set key or key_base64"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn parse(body: &Value) -> Result<Transaction, String> {
        transaction(body.to_string().as_bytes()).map(|it| it.transaction).map_err(|problem| problem.detail)
    }

    #[test]
    fn transaction_errors_name_their_place() {
        let put = |field: &str, value: Value| json!({"else": [{"op": "put", "key": "a", "value": "", field: value}]});
        for (body, place) in [
            (json!([]), "expected an object"),
            (json!({"otherwise": []}), "unknown field \"otherwise\""),
            (json!({"compare": null}), "compare: invalid value"),
            (json!({"compare": [{"key": "a"}]}), "compare[0]: set exactly one"),
            (json!({"compare": [{"key": "a", "version": 1, "exists": true}]}), "compare[0]: set exactly one"),
            (json!({"compare": [{"key": "a", "version": 1.5}]}), "compare[0]: version:"),
            (json!({"then": [{"op": "get", "key": "a"}, {"op": "get"}]}), "then[1]: the key is missing"),
            (json!({"then": [{"op": "put", "key": "a"}]}), "then[0]: a put or an append needs a value"),
            (json!({"then": [{"op": "get", "key": "a", "ttl_ms": 1}]}), "then[0]: only a put"),
            (put("ttl_ms", json!(0)), "else[0]: ttl_ms:"),
            (put("keep_ttl", json!(1)), "else[0]: keep_ttl:"),
            (json!({"then": [{"op": "get", "key": "a", "keep_ttl": true}]}), "then[0]: only a put"),
            (put("lease", json!("")), "else[0]: lease:"),
            (put("lease", json!("0")), "else[0]: invalid lease ID"),
            (put("key_base64", json!("YQ==")), "else[0]: set either key or key_base64"),
        ] {
            let detail = parse(&body).unwrap_err();
            assert!(detail.starts_with(place), "{body}: {detail}");
        }
    }

    /// JSON that has the API's names and values in arbitrary places.
    fn nearly_valid() -> impl Strategy<Value = Value> {
        let name = "op|key|(key|value)_base64|value|version|etag|exists|lease|ttl_ms|keep_ttl";
        let leaf = prop_oneof![
            "get|put|append|YQ==|é|1f|".prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<Option<bool>>().prop_map(Value::from),
        ];
        let element = proptest::collection::btree_map(name, leaf, 0..4).prop_map(Value::from_iter);
        proptest::collection::btree_map("compare|then|else", proptest::collection::vec(element, 0..2), 0..3)
            .prop_map(Value::from_iter)
    }

    proptest! {
        #[test]
        fn transaction_parser_keeps_any_key_and_value(
            key: Vec<u8>,
            value in prop_oneof![any::<Vec<u8>>(), any::<String>().prop_map(String::into_bytes)],
            version: u64,
        ) {
            let element = |fields: Vec<(String, Value)>| Map::from_iter(fields.into_iter().chain([bytes_field("key", &key)]));
            let body = json!({
                "compare": [element(vec![("version".into(), version.into())])],
                "else": [element(vec![("op".into(), "put".into()), bytes_field("value", &value)])],
            });
            let expected = Transaction::new().when(Compare::version(key.clone(), version));
            prop_assert_eq!(parse(&body), Ok(expected.otherwise(Op::put(key.clone(), value))));
        }

        #[test]
        fn transaction_parser_never_drops_an_element(body in nearly_valid()) {
            let is_empty = body.as_object().unwrap().values().all(|list| *list == json!([]));
            prop_assert_eq!(parse(&body) == Ok(Transaction::new()), is_empty);
        }
    }
}
