//! Tests of the initial value in a history's header.

use eraft_checker::{Format, Options, Report, Source, Value, Verdict, read_history};

#[test]
#[ignore = "nightly, optimized"]
fn header_sets_the_initial_value_of_every_key() {
    let text = |header: &str, read: &str| {
        format!(
            r#"{header}
{{"process":1,"type":"invoke","f":"append","key":"a","value":"1"}}
{{"process":1,"type":"ok"}}
{{"process":2,"type":"invoke","f":"get","key":"a"}}
{{"process":2,"type":"ok","value":"{read}"}}
{{"process":2,"type":"invoke","f":"get","key":"b"}}
{{"process":2,"type":"ok","value":"0"}}
"#
        )
    };
    let header = r#"{"format":"eraft-history","version":1,"model":"kv","initial":"0"}"#;
    for (read, verdict) in [("01", Verdict::Linearizable), ("1", Verdict::Violation)] {
        let history = read_history(text(header, read).as_bytes(), Format::Auto, None).unwrap();
        assert_eq!(history.check(&Options::default()).verdict, verdict);
        let mut written = Vec::new();
        history.write(&mut written).unwrap();
        let again = read_history(&written[..], Format::Auto, None).unwrap();
        assert_eq!(again.check(&Options::default()).verdict, verdict);
        let followed = eraft_checker::follow_jsonl(&written[..], None, Default::default()).unwrap();
        assert_eq!(followed.verdict, verdict);
    }
    let elsewhere = header.replace("kv", "counter");
    let error = read_history(elsewhere.as_bytes(), Format::Auto, None).unwrap_err();
    assert_eq!((error.line, error.column), (1, 57), "{error}");
}

#[test]
#[ignore = "nightly, optimized"]
fn header_sets_the_initial_value_of_a_register() {
    let text = |model: &str, initial: &str| {
        format!(
            "{{\"format\":\"eraft-history\",\"version\":1,\"model\":\"{model}\"{initial}}}\n\
             {{\"process\":1,\"type\":\"invoke\",\"f\":\"read\"}}\n{{\"process\":1,\"type\":\"ok\",\"value\":\"0\"}}\n"
        )
    };
    let told = ",\"initial\":\"0\"";
    for model in ["register", "cas-register"] {
        for (initial, option, verdict) in [
            (told, None, Verdict::Linearizable),
            (told, Some("0"), Verdict::Linearizable),
            ("", Some("0"), Verdict::Linearizable),
            ("", Some("1"), Verdict::Violation),
            ("", None, Verdict::Violation),
        ] {
            let text = text(model, initial);
            let source = Source { initial: option.map(Value::from), ..Source::default() };
            let history = source.read(&mut text.as_bytes()).unwrap();
            let report = history.check(&Options::default());
            assert_eq!(report.verdict, verdict, "{text} {option:?}");
            let followed = source.follow(&mut text.as_bytes(), Default::default()).unwrap();
            assert_eq!(followed.verdict, verdict, "{text} {option:?}");
            let hints =
                |report: &Report| report.reason.as_ref().is_some_and(|reason| reason.contains("--initial"));
            let unknown = verdict == Verdict::Violation && option.is_none();
            assert_eq!((hints(&report), hints(&followed)), (unknown, unknown), "{report:?} {followed:?}");
            let mut written = Vec::new();
            history.write(&mut written).unwrap();
            let again = read_history(&written[..], Format::Auto, None).unwrap();
            assert_eq!(again.check(&Options::default()).verdict, verdict, "it is written down");
        }
        let source = Source { initial: Some("1".into()), ..Source::default() };
        let error = source.read(&mut text(model, told).as_bytes()).unwrap_err();
        assert!(error.message.contains("conflicts with the header"), "{error}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn unknown_header_field_is_rejected() {
    let header =
        |more: &str| format!("{{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\",{more}}}");
    let read = |text: &str| read_history(text.as_bytes(), Format::Auto, None).map(|_| ());
    let error = read(&header("\"inital\":\"0\"")).unwrap_err();
    assert_eq!((error.line, error.column), (1, 59), "{error}");
    assert!(error.message.contains("unknown field `inital`"), "{error}");
    assert_eq!(read(&header("\"seed\":7,\"scenario\":\"a\",\"about\":{\"any\":[1]}")), Ok(()));
}

/// Returns the report of `text`, after comparing its verdict with those of following it and of a rewritten copy.
pub fn report_in_every_mode(text: &str) -> Report {
    let history = read_history(text.as_bytes(), Format::Auto, None).unwrap();
    let report = history.check(&Options::default());
    let mut written = Vec::new();
    history.write(&mut written).unwrap();
    let again = read_history(&written[..], Format::Auto, None).unwrap().check(&Options::default());
    let followed = eraft_checker::follow_jsonl(text.as_bytes(), None, Default::default()).unwrap();
    assert_eq!([again.verdict, followed.verdict], [report.verdict; 2], "{text}");
    report
}

const NAMED_BANK: &str = r#"{"format":"eraft-history","version":1,"model":"bank","accounts":{"rent":50,"savings":0}}
{"process":0,"type":"invoke","f":"transfer","from":"rent","to":"savings","amount":20}
{"type":"note","text":"a failover","from":"n1"}
{"process":0,"type":"ok","moved":true}
{"process":0,"type":"invoke","f":"read"}
{"process":0,"type":"ok","balances":{"savings":20,"rent":30}}
"#;

#[test]
fn bank_accounts_may_have_names() {
    for (source, target) in [("rent", "savings"), ("1", "2"), ("7", "savings"), ("01", "1")] {
        let text = NAMED_BANK.replace("rent", source).replace("savings", target);
        assert_eq!(report_in_every_mode(&text).verdict, Verdict::Linearizable, "{text}");
    }
    let doubled = report_in_every_mode(&NAMED_BANK.replace(r#"20,"rent":30"#, r#"40,"rent":10"#));
    assert_eq!(doubled.verdict, Verdict::Violation);
    let reason = doubled.reason.unwrap();
    assert!(reason.contains(r#"{"rent": 10, "savings": 40}"#), "{reason}");
    for (right, wrong, message) in [
        (r#""to":"savings""#, r#""to":"saving""#, r#"2:59: the bank has no account "saving""#),
        (r#""to":"savings""#, r#""to":1"#, r#"2:59: the bank has no account "1""#),
        (r#""savings":20"#, r#""rent":20"#, "duplicate account rent"),
        ("amount", "amuont", "unknown field `amuont`"),
    ] {
        let error =
            read_history(NAMED_BANK.replace(right, wrong).as_bytes(), Format::Auto, None).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[test]
fn bank_events_are_parsed_strictly() {
    let numbered = NAMED_BANK.replace("rent", "1").replace("savings", "2");
    let unquoted = numbered.replace(r#""from":"1","to":"2""#, r#""from":1,"to":2"#);
    let assert_refused = |text: String, message: &str| {
        let error = read_history(text.as_bytes(), Format::Auto, None).unwrap_err();
        assert!(error.message.contains(message), "{error}");
        let error = eraft_checker::follow_jsonl(text.as_bytes(), None, Default::default()).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    };
    for text in [NAMED_BANK, &numbered, &unquoted] {
        assert_eq!(report_in_every_mode(text).verdict, Verdict::Linearizable, "{text}");
        for (field, value) in [("amount", "10"), ("moved", "false"), ("to", "1"), ("balances", "{}")] {
            let twice = text.replace(&format!("{field:?}:"), &format!("{field:?}:{value},{field:?}:"));
            assert_refused(twice, &format!("duplicate field `{field}`"));
        }
    }
    for name in ["01", "+1"] {
        let message = format!("the bank has no account {name:?}");
        assert_refused(numbered.replace(r#""1":30"#, &format!(r#""1":30,"{name}":99"#)), &message);
        assert_refused(numbered.replace(r#""from":"1""#, &format!(r#""from":"{name}""#)), &message);
    }
}

#[test]
fn read_of_an_unknown_account_is_a_violation() {
    for (balances, shown) in [
        (r#""rent":30,"ghost":0,"2":7"#, r#"{"2": 7, "ghost": 0, "rent": 30, "savings": 20}"#),
        (r#""ghost":30"#, r#"{"ghost": 30, "savings": 20}"#),
    ] {
        let text = NAMED_BANK.replace(r#""rent":30"#, balances);
        let followed = eraft_checker::follow_jsonl(text.as_bytes(), None, Default::default()).unwrap();
        for report in [report_in_every_mode(&text), followed] {
            assert_eq!(report.verdict, Verdict::Violation);
            assert!(report.reason.as_ref().unwrap().contains(shown), "{report:?}");
        }
    }
}

const USED_KEYS: &str = r#"{"format":"eraft-history","version":1,"model":"kv","initial_from_reads":true}
{"process":1,"type":"invoke","f":"get","key":"a"}
{"process":2,"type":"invoke","f":"get","key":"a"}
{"process":2,"type":"ok","value":"old"}
{"process":2,"type":"invoke","f":"append","key":"a","value":"+"}
{"process":1,"type":"ok","value":"old+"}
{"process":2,"type":"ok"}
{"process":1,"type":"invoke","f":"get","key":"b"}
{"process":1,"type":"ok","value":null}
{"process":1,"type":"invoke","f":"get","key":"c"}
{"process":1,"type":"ok","value":"other"}
"#;

#[test]
fn initial_from_reads_trusts_only_the_first_read_of_each_key() {
    assert_eq!(report_in_every_mode(USED_KEYS).verdict, Verdict::Linearizable);
    for (key, value) in [("a", "old"), ("a", "old++"), ("b", "other"), ("c", "old")] {
        let read = format!(
            "{{\"process\":3,\"type\":\"invoke\",\"f\":\"get\",\"key\":{key:?}}}\n{{\"process\":3,\"type\":\"ok\",\"value\":{value:?}}}\n"
        );
        assert_eq!(
            report_in_every_mode(&(USED_KEYS.to_owned() + &read)).verdict,
            Verdict::Violation,
            "{read}"
        );
    }
    for (right, wrong, line) in [(r#""key":"a","value""#, r#""key":"d","value""#, 5), ("kv", "register", 1)] {
        let error = read_history(USED_KEYS.replace(right, wrong).as_bytes(), Format::Auto, None).unwrap_err();
        assert!(error.line == line && error.message.contains("initial_from_reads"), "{error}");
    }
}

#[test]
fn overlapping_first_reads_must_agree() {
    let start: String = USED_KEYS.split_inclusive('\n').take(3).collect();
    let ok = |process, value| format!("{{\"process\":{process},\"type\":\"ok\",\"value\":{value}}}\n");
    let old = ok(2, r#""old""#);
    let missing = ok(1, "null");
    let write = |request| format!("{{\"process\":2,\"type\":\"invoke\",\"key\":\"a\",{request}}}\n");
    for (events, verdict) in [
        (format!("{old}{missing}"), Verdict::Violation),
        (format!("{missing}{old}"), Verdict::Violation),
        (format!("{old}{}{missing}", write(r#""f":"append","value":"+""#)), Verdict::Violation),
        (format!("{old}{}{missing}", write(r#""f":"delete""#)), Verdict::Linearizable),
        (format!("{old}{}", ok(1, r#""old""#)), Verdict::Linearizable),
    ] {
        let report = report_in_every_mode(&(start.clone() + &events));
        assert_eq!(report.verdict, verdict, "{events}");
        assert!(!report.reason.unwrap_or_default().contains("--initial"), "{events}");
    }
    let without = start.replace(r#","initial_from_reads":true"#, "") + &missing + &old;
    assert!(report_in_every_mode(&without).reason.unwrap().contains("--initial"));
}
