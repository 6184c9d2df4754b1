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
