//! Tests of the input formats of `import`.

use proptest::collection::vec;
use proptest::prelude::*;

use super::expiry::{Expiry, Fate};
use super::forms::{Event, Options, read};
use super::records::{Record, Source};
use super::{Escape, Format, ImportOptions, Line};
use crate::loader::{Deadlines, Lifetime};

const PAIR: &str = "{\"key\":\"a\",\"value\":\"1\"}\n";

fn options(form: Format) -> Options {
    Options {
        form,
        escape: None,
        allow_empty: false,
        allow_partial: false,
        keep_going: false,
        record_bytes_max: 4096,
        file: "in".to_owned(),
    }
}

fn events(options: &Options, input: impl std::io::Read) -> Vec<Event> {
    let mut events = Vec::new();
    read(input, options, &mut |event| {
        events.push(event);
        true
    });
    events
}

/// Returns the records, or the first error.
fn parse(options: &Options, input: impl std::io::Read) -> Result<Vec<Record>, String> {
    let results = events(options, input).into_iter().filter_map(|event| match event {
        Event::Record(record) => Some(Ok(record)),
        Event::Invalid(problem) => Some(Err(problem)),
        Event::IgnoredField(_) => None,
    });
    results.collect()
}

fn records(form: Format, text: &[u8]) -> Result<Vec<Record>, String> {
    parse(&options(form), text)
}

#[track_caller]
fn assert_rejected(form: Format, text: impl AsRef<[u8]>, words: &[&str]) {
    let error = records(form, text.as_ref()).unwrap_err();
    assert!(words.iter().all(|word| error.contains(word)), "{error}");
}

/// Returns the line, key and value of each record. A value that is not a string is shown as its type in brackets.
fn told(form: Format, text: &str) -> Vec<(u64, String, String)> {
    let text_of = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let records = records(form, text.as_bytes()).unwrap().into_iter();
    let value = |value: Result<_, _>| value.map_or_else(|kind| format!("[{kind}]"), text_of);
    records.map(|record| (record.line, text_of(record.key), value(record.value))).collect()
}

fn at(line: u64, key: &str, value: &str) -> (u64, String, String) {
    (line, key.to_owned(), value.to_owned())
}

proptest! {
    #[test]
    fn what_is_exported_is_imported_whatever_bytes_it_has(
        pairs in vec((vec(any::<u8>(), 0..5), vec(any::<u8>(), 0..9)), 0..5),
    ) {
        let line = |(key, value): &(Vec<u8>, Vec<u8>)| serde_json::to_string(&Line { key, value }).unwrap() + "\n";
        let text: String = pairs.iter().map(line).collect();
        let read = parse(&Options { allow_empty: true, ..options(Format::Eraft) }, text.as_bytes()).unwrap();
        let expected = (1..).zip(pairs).map(|(line, (key, value))| Record { line, key, value: Ok(value), expiry: Expiry::default(), source: Source::Other });
        prop_assert_eq!(read, expected.collect::<Vec<_>>());
    }

    #[test]
    fn no_bytes_make_it_panic(text in vec(any::<u8>(), 0..60), json in "[\\[{\"key:1,}\\]]{0,20}") {
        for form in [Format::Eraft, Format::Etcd, Format::Redis, Format::Rdbtools] {
            let options = Options { keep_going: true, ..options(form) };
            events(&options, &text[..]);
            events(&options, json.as_bytes());
        }
    }

    #[test]
    fn parser_reads_the_same_records_in_every_encoding(value in "[^\\pC\u{fffd}]{0,300}", bom in any::<bool>(), crlf in any::<bool>()) {
        let line = serde_json::json!({ "key": "k", "value": value }).to_string() + if crlf { "\r\n" } else { "\n" };
        // Concatenated files have a byte order mark in the middle.
        let text = format!("{}{line}", if bom { "\u{feff}" } else { "" }).repeat(5);
        let record = |line| Record { line, key: b"k".to_vec(), value: Ok(value.clone().into_bytes()), expiry: Expiry::default(), source: Source::Other };
        let utf16 = |bytes: fn(u16) -> [u8; 2]| format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            prop_assert_eq!(records(Format::Eraft, &bytes).unwrap(), (1..=5).map(record).collect::<Vec<_>>());
        }
    }

    #[test]
    fn raw_escape_preserves_every_byte(key in vec(any::<u8>(), 0..9), value in vec(any::<u8>(), 0..9)) {
        let raw = |bytes: &[u8]| serde_json::json!(bytes.iter().copied().map(char::from).collect::<String>());
        let dump = format!("[{{\r\n{}:{}}}]", raw(&key), raw(&value));
        let read = parse(&Options { escape: Some(Escape::Raw), ..options(Format::Rdbtools) }, dump.as_bytes());
        let read = Vec::from_iter(read.unwrap().into_iter().map(|record| (record.line, record.key, record.value)));
        prop_assert_eq!(read, [(2, key, Ok(value))]);
    }
}

#[test]
fn the_forms_of_others_are_read() {
    let etcd = r#"{"header":{"revision":5},"kvs":[{"key":"YQ==","create_revision":2,"value":"MQ=="},
        {"key":"Yg==","version":1,"lease":7}],"count":2}"#;
    assert_eq!(told(Format::Etcd, etcd), [at(1, "a", "1"), at(2, "b", "")]);
    assert!(records(Format::Etcd, etcd.as_bytes()).unwrap()[1].expiry.is_leased);
    assert_eq!(told(Format::Etcd, r#"{"header":{"revision":5}}"#), []);
    let dump = r#"{"db":0,"key":"a","ttl":-1,"type":"string","value":"1","size":1}
        {"db":0,"key":"l","ttl":-1,"type":"list","value":["x"],"size":1}"#;
    assert_eq!(told(Format::Redis, dump), [at(1, "a", "1"), at(2, "l", "[list]")]);
    let array = r#"[{"db":0,"key":"h","type":"hash","hash":{"f":"v"}},{"db":0,"key":"a","type":"string","value":"1"}]"#;
    assert_eq!(told(Format::Redis, array), [at(1, "h", "[hash]"), at(1, "a", "1")]);
    assert_eq!(
        told(Format::Rdbtools, r#"[{"a":"1","n":2,"l":["x"]}]"#),
        [at(1, "a", "1"), at(1, "n", "2"), at(1, "l", "[list or set]")]
    );
}

#[test]
fn a_mistake_is_told_with_its_line() {
    let told = |form, text: &str| records(form, text.as_bytes()).unwrap_err();
    let first = "{\"key\":\"a\",\"value\":\"1\"}\n";
    for (second, reason) in [
        ("{\"key\":\"b\"}", "missing field `value`"),
        ("{\"key\":\"b\",\"value\":1}", "value must be a string"),
        ("{\"key\":\"b\",\"value\":{\"base64\":\"?\"}}", "is not valid base64"),
        ("{\"key\":\"b\",", "EOF"),
        ("b", "expected value"),
    ] {
        let error = told(Format::Eraft, &format!("{first}{second}"));
        assert!(error.contains(reason) && error.contains("line 2"), "{second}: {error}");
    }
    assert!(
        told(
            Format::Redis,
            r#"{"db":0,"key":"a","type":"string","value":"1"} {"db":1,"key":"a","type":"none"}"#
        )
        .contains("one database at a time")
    );
    assert!(told(Format::Rdbtools, r#"[{"a":"1"},{"b":"1"}]"#).contains("--db"));
    assert!(told(Format::Etcd, r#"{"key":"a","value":"1"}"#).contains("not output of `etcdctl"));
}

#[test]
fn parser_rejects_malformed_text_instead_of_replacing_it() {
    assert_rejected(Format::Eraft, b"{\"key\":\"latin\",\"value\":\"\xe9\"}", &["key \"latin\"", "UTF-8"]);
    assert_rejected(
        Format::Eraft,
        b"\xef\xbb\xbf{\"key\":\"k\",\"value\":\"\xe9\"}",
        &["key \"k\"", "UTF-8"],
    );
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    for lines in [1, 1_000] {
        let start = utf16(&format!("\u{feff}{}{{\"key\":\"k\",\"value\":\"", PAIR.repeat(lines)));
        for rest in [&b"\x00\xdc\"\0}\0"[..], b"\x00\xd8\"\0}\0", b"\xfd\xff\"\0}\0", b"x"] {
            let place = format!("line {}: key \"k\": invalid UTF-16", lines + 1);
            assert_rejected(Format::Eraft, [&start[..], rest].concat(), &[&place]);
        }
    }
    assert_eq!(
        told(Format::Eraft, "\u{feff}{\"key\":\"k\",\"value\":\"\u{fffd}\"}"),
        [at(1, "k", "\u{fffd}")]
    );
    assert_rejected(Format::Eraft, r#"{"key":"a","value":"1","key":"b"}"#, &["\"key\" occurs twice"]);
}

#[test]
fn parser_rejects_redis_strings_that_the_dump_tool_may_have_altered() {
    let redis =
        |key: &str, value: &str| format!(r#"{{"db":0,"key":"{key}","type":"string","value":"{value}"}}"#);
    assert_rejected(
        Format::Redis,
        redis("id\\ufffd", "v"),
        &["key \"id\u{fffd}\"", "U+FFFD", "--escape raw"],
    );
    assert_rejected(Format::Redis, redis("blob", "\\ufffd"), &["key \"blob\"", "the value contains U+FFFD"]);
    assert_rejected(Format::Rdbtools, r#"[{"blob":"a\\xC0"}]"#, &["key \"blob\"", "\\xNN"]);
    assert_rejected(Format::Rdbtools, r#"[{"id\\x00":"v"}]"#, &["key \"id\\x00\"", "\\xNN"]);
    assert_rejected(Format::Rdbtools, r#"[{"raw":"caf\u00c3\u00a9"}]"#, &["key \"raw\"", "--escape raw"]);
    assert_eq!(told(Format::Rdbtools, r#"[{"caf\u00e9":"C:\\x64"}]"#), [at(1, "café", "C:\\x64")]);
}

#[test]
fn escape_none_accepts_literal_text_but_not_merged_keys() {
    let literal = Options { escape: Some(Escape::None), ..options(Format::Rdbtools) };
    assert_eq!(parse(&literal, &br#"[{"k":"\\xC0"}]"#[..]).unwrap()[0].value, Ok(b"\\xC0".to_vec()));
    let error = parse(&literal, &br#"[{"\\xC0":"1","\\xC0":"2"}]"#[..]).unwrap_err();
    assert!(error.contains("merged distinct binary keys"), "{error}");
}

#[test]
fn parser_decodes_base64_from_redis_dump_only_if_the_size_proves_it() {
    let dump =
        |size| format!(r#"{{"db":0,"key":"k","ttl":-1,"type":"string","value":"YWJj\n","size":{size}}}"#);
    assert_eq!(told(Format::Redis, &dump(3)), [at(1, "k", "abc")]);
    assert_eq!(told(Format::Redis, &dump(5)), [at(1, "k", "YWJj\n")]);
}

#[test]
fn parser_rejects_a_partial_etcd_dump_unless_its_next_page_follows() {
    let page = |rest: &str| format!(r#"{{"header":{{}},"kvs":[{{"key":"YQ==","value":"MQ=="}}],{rest}}}"#);
    let first = page(r#""more":true,"count":2"#);
    assert_rejected(Format::Etcd, &first, &["1 of 2 keys", "--allow-partial"]);
    assert_rejected(Format::Etcd, page(r#""more":true"#), &["partial"]);
    assert_rejected(Format::Etcd, page(r#""count":"3""#), &["1 of 3 keys"]);
    assert_rejected(Format::Etcd, r#"{"header":{},"count":4}"#, &["0 of 4 keys"]);
    assert_rejected(Format::Etcd, page(r#""more":true,"count":9"#) + &page(r#""count":1"#), &["1 of 9 keys"]);
    assert_eq!(told(Format::Etcd, &(first.clone() + &page(r#""count":1"#))).len(), 2);
    assert!(parse(&Options { allow_partial: true, ..options(Format::Etcd) }, first.as_bytes()).is_ok());
}

#[test]
fn parser_emits_no_record_of_a_keys_only_etcd_dump() {
    let dump = |last: &str| format!(r#"{{"kvs":[{{"key":"YQ=="}},{{"key":"Yg=="{last}}}],"count":2}}"#);
    let found = events(&options(Format::Etcd), dump("").as_bytes());
    assert!(matches!(&found[..], [Event::Invalid(error)] if error.contains("--keys-only")), "{found:?}");
    assert_eq!(told(Format::Etcd, &dump(r#","value":"MQ==""#)), [at(1, "a", ""), at(1, "b", "1")]);
}

#[test]
fn parser_rejects_empty_input() {
    for form in [Format::Eraft, Format::Etcd, Format::Redis, Format::Rdbtools] {
        for text in ["", " \r\n", "\u{feff}"] {
            assert_rejected(form, text, &["the input is empty", "--allow-empty"]);
        }
    }
}

#[test]
fn parser_says_what_it_expects_if_the_input_is_not_json_text() {
    for input in [
        &b"\x1f\x8b\x08\0"[..],
        b"REDIS0011\xfa",
        b"key,value\r\n",
        b"{\0\"\0",
        b"\0{\0\"",
        b"\xff\xfe\0\0{\0\0\0",
    ] {
        assert_rejected(
            Format::Eraft,
            input,
            &["not JSON text", "--from", "uncompressed", "byte order mark"],
        );
    }
}

#[test]
fn parser_names_the_format_of_foreign_json_and_the_command_that_works() {
    for (input, words) in [
        (&br#"{"header":{},"kvs":[]}"#[..], ["etcdctl", "eraft import in --from etcd"]),
        (br#"{"key":"YQ==","mod_revision":2,"value":"MQ=="}"#, ["\"mod_revision\"", "--from etcd"]),
        (br#"{"db":0,"key":"a","type":"string","value":"1"}"#, ["Redis dump", "--from redis"]),
        (br#"[{"key":"a","flags":0,"value":"MQ=="}]"#, ["consul kv export", "jq"]),
        (br#"{"key":"a","value":"MQ==","encoding":"base64"}"#, ["\"encoding\"", "{\"base64\""]),
    ] {
        assert_rejected(Format::Eraft, input, &words);
    }
    assert_rejected(
        Format::Rdbtools,
        r#"[{"db":0,"key":"a","type":"string","value":"1"}]"#,
        &["--from redis"],
    );
    assert_rejected(Format::Etcd, r#"{"header":{},"members":[]}"#, &["not output of `etcdctl get"]);
}

#[test]
fn parser_reports_a_harmless_unknown_field_once() {
    let found = events(&options(Format::Eraft), r#"{"key":"a","value":"1","note":[1]}"#.repeat(2).as_bytes());
    assert!(
        matches!(&found[..], [Event::IgnoredField(name), Event::Record(_), Event::Record(_)] if name == "\"note\"")
    );
}

#[test]
fn parser_limits_the_size_of_a_record_but_not_of_a_line() {
    use std::io::Read as _;
    let endless = br#"{"key":"huge","value":""#.chain(std::io::repeat(b'x'));
    let error = parse(&Options { keep_going: true, ..options(Format::Eraft) }, endless).unwrap_err();
    assert!(error.contains("key \"huge\"") && error.contains("exceeds the limit of 4.0 KiB"), "{error}");
    let kvs = vec![r#"{"key":"YQ==","value":"MQ=="}"#; 1_000].join(",");
    assert_eq!(told(Format::Etcd, &format!(r#"{{"kvs":[{kvs}]}}"#)).len(), 1_000);
    let list = vec!["\"element\""; 1_000].join(",");
    assert_eq!(told(Format::Rdbtools, &format!(r#"[{{"l":[{list}]}}]"#)), [at(1, "l", "[list or set]")]);
}

#[test]
fn parser_errors_are_short_and_free_of_control_characters() {
    let text = format!("\\u001b[2J\\u009b{}", "x".repeat(3_000));
    for input in [
        format!(r#"{PAIR}"{text}""#),
        format!(r#"{{"key":"{text}"}}"#),
        format!(r#"{{"key":"k","value":{{"hex":"{text}x"}}}}"#),
        format!(r#"{{"key":"k","value":"v","hex{text}":1}}"#),
    ] {
        let error = records(Format::Eraft, input.as_bytes()).unwrap_err();
        assert!(error.len() < 500 && !error.contains(char::is_control), "{error:?}");
    }
}

#[test]
fn parser_finds_further_errors_when_asked_to_keep_going() {
    let text = format!(
        "{{\"key\":\"b\"}}\n{PAIR}{{\"key\":\"open\n{PAIR}oops\n{{\"key\":1,\"value\":\"\"}}\n{PAIR}"
    );
    let found = events(&Options { keep_going: true, ..options(Format::Eraft) }, text.as_bytes());
    let summary = found.iter().map(|event| match event {
        Event::Invalid(error) => &error[..6],
        _ => "ok",
    });
    assert_eq!(summary.collect::<Vec<_>>(), ["line 1", "ok", "line 3", "ok", "line 5", "line 6", "ok"]);
}

/// The start of the year 2030.
const NOW_MS: u64 = 1_893_456_000_000;

/// Returns what becomes of the only key of `text` by default, and with `--keep-ttl`, `--restart-ttl`, `--skip-leased` and `--drop-ttl`.
fn fates(form: Format, text: &str) -> [String; 5] {
    let default = ImportOptions::default;
    let expiry = records(form, text.as_bytes()).unwrap().remove(0).expiry;
    let all = [
        default(),
        ImportOptions { keep_ttl: true, ..default() },
        ImportOptions { deadlines: Deadlines::Restart, ..default() },
        ImportOptions { skip_leased: true, ..default() },
        ImportOptions { deadlines: Deadlines::Drop, ..default() },
    ];
    all.map(|options| match expiry.fate(&options, NOW_MS) {
        Ok(Fate::Written(Lifetime::Permanent)) => "permanent".to_owned(),
        Ok(Fate::Written(Lifetime::For(ms))) => format!("for:{ms}"),
        Ok(Fate::Written(Lifetime::Until(ms))) => format!("until:{}", ms - NOW_MS),
        Ok(Fate::MadePermanent) => "dropped".to_owned(),
        Ok(Fate::SkippedAsExpired) => "expired".to_owned(),
        Ok(Fate::SkippedAsLeased) => "leased".to_owned(),
        Err(_) => "error".to_owned(),
    })
}

fn redis_fates(fields: &str) -> String {
    fates(Format::Redis, &format!(r#"{{"key":"a","type":"string","value":"v",{fields}}}"#)).join(" ")
}

const PERMANENT: &str = "permanent permanent permanent permanent permanent";
const EXPIRED: &str = "expired expired expired expired dropped";
const UNKNOWN: &str = "error error error error dropped";
const LEASED: &str = "error leased error leased dropped";

#[test]
fn redis_deadline_is_kept_and_a_remaining_time_needs_consent() {
    let until = |ms: u64| format!("until:{ms} ").repeat(4) + "dropped";
    for (fields, expected) in [
        (r#""ttl":600"#, "error for:600000 for:600000 error dropped"),
        (r#""ttl":1.5"#, "error for:1500 for:1500 error dropped"),
        (r#""ttl":-1"#, PERMANENT),
        (r#""ttl":0"#, EXPIRED),
        (r#""ttl":-2"#, EXPIRED),
        (r#""expiration":null"#, PERMANENT),
        (r#""expiration":"2030-01-01T00:00:01Z""#, until(1_000).as_str()),
        (r#""expiration":"2030-01-01T08:00:00.25+08:00""#, until(250).as_str()),
        (r#""expiration":"2029-12-31T20:31:00-03:30""#, until(60_000).as_str()),
        (r#""expiration":"2030-01-01T00:30:00+01:00""#, EXPIRED),
        (r#""expiration":"2041-01-01T00:00:00Z""#, UNKNOWN),
        (r#""expiration":"tomorrow""#, UNKNOWN),
        (r#""ttl":"1h""#, UNKNOWN),
        (r#""ttl":-3"#, UNKNOWN),
        (r#""ttl":400000000"#, UNKNOWN),
        (r#""pttl":5"#, UNKNOWN),
        (r#""expireAt":5"#, UNKNOWN),
        (r#""settled":true"#, PERMANENT),
    ] {
        assert_eq!(redis_fates(fields), expected, "{fields}");
    }
}

#[test]
fn own_deadline_is_kept_and_a_lease_needs_consent() {
    let times = |at_ms: u64| format!(r#""ttl_ms":5000,"expires_at_ms":{at_ms}"#);
    for (fields, expected) in [
        (r#""ttl_ms":null,"lease":null,"version":7,"created":7"#.to_owned(), PERMANENT),
        (times(NOW_MS + 2_000), "until:2000 until:2000 for:5000 until:2000 dropped"),
        (times(NOW_MS), "expired expired for:5000 expired dropped"),
        (times(NOW_MS + 9_000), "until:5000 until:5000 for:5000 until:5000 dropped"),
        (r#""ttl_ms":5"#.to_owned(), "error for:5 for:5 error dropped"),
        (r#""lease":"5f3a9c0e7b21d648""#.to_owned(), LEASED),
        (r#""lease_id":"07","ttl_ms":5"#.to_owned(), "error for:5 for:5 leased dropped"),
        (r#""expiry_error":"corrupt""#.to_owned(), UNKNOWN),
    ] {
        let line = format!(r#"{{"key":"a","value":"v",{fields}}}"#);
        assert_eq!(fates(Format::Eraft, &line).join(" "), expected, "{fields}");
    }
}

#[test]
fn formats_without_deadlines_need_consent() {
    let etcd = |lease| format!(r#"{{"kvs":[{{"key":"YQ==","value":"MQ==","lease":{lease}}}]}}"#);
    assert_eq!([0, 7].map(|lease| fates(Format::Etcd, &etcd(lease)).join(" ")), [PERMANENT, LEASED]);
    assert_eq!(fates(Format::Rdbtools, r#"[{"a":"1"}]"#).join(" "), UNKNOWN);
}

proptest! {
    #[test]
    fn redis_expiration_never_panics(time in "(2030-01-01T00:00:0[0-9é])?[-+:.Z0-9é]{0,9}") {
        let fates = redis_fates(&format!(r#""expiration":"{time}""#));
        prop_assert!(!fates.contains("permanent"));
    }
}

#[test]
fn dump_yields_only_the_keys_of_applications() {
    let dump = r#"{"what":"node","node":1}
        {"what":"entry","index":1,"content":[1]}
        {"what":"key","key":"k/a","value":"","user_key":"a"}
        {"what":"key","key":"k/b","value":"","user_key":"b","outdated":true}
        {"what":"key","key":"tz","value":"","internal":true}"#;
    let record = |(line, key, source)| {
        Event::Record(Record { line, key: vec![key], value: Ok(vec![]), expiry: Expiry::default(), source })
    };
    let expected = [(3, b'a', Source::Dump), (4, b'b', Source::OutdatedCopy)].map(record);
    assert_eq!(events(&options(Format::Eraft), dump.as_bytes()), expected);
    assert_rejected(Format::Eraft, dump.replace(r#","user_key":"a""#, ""), &["line 3", "of this version"]);
}
