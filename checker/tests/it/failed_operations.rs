//! Checks that the reason names a failed operation if, and only if, a result observed its effect.

use eraft_checker::{AnyHistory, Format, Options, read_history};

fn read(text: &str) -> AnyHistory {
    read_history(text.as_bytes(), Format::Auto, None).unwrap()
}

fn reason(history: &AnyHistory) -> String {
    history.check(&Options::default()).reason.unwrap()
}

/// Formats an operation and its completion as Jepsen EDN.
fn asked(process: u64, request: &str, value: &str, end: &str, answer: &str) -> String {
    format!(
        "{{:process {process}, :type :invoke, :f {request}, :value {value}}}\n\
         {{:process {process}, :type {end}, :f {request}, :value {answer}}}\n"
    )
}

fn ok(request: &str, value: &str) -> String {
    asked(1, request, value, ":ok", value)
}

fn read_as(request: &str, value: &str, answer: &str) -> String {
    asked(1, request, value, ":ok", answer)
}

fn failed(request: &str, value: &str) -> String {
    asked(2, request, value, ":fail", value)
}

/// A read of a value whose write failed is attributed to that write, and not to an initial value.
#[test]
#[ignore = "nightly, optimized"]
fn reason_names_a_failed_operation_that_took_effect() {
    for (failed, read_request) in [
        (failed(":write", "2"), read_as(":read", "nil", "2")),
        (failed(":add", "2"), read_as(":read", "nil", "#{2}")),
        (failed(":txn", "[[:append 1 2]]"), read_as(":txn", "[[:r 1 nil]]", "[[:r 1 [2]]]")),
        (failed(":append", "[1 \"b\"]"), read_as(":get", "[1 nil]", "[1 \"b\"]")),
    ] {
        let reason = reason(&read(&[failed, read_request].concat()));
        assert!(
            reason.contains("the value matches a request of process 2 that was recorded as failed: "),
            "{reason}"
        );
        assert!(reason.contains("\", lines 1-2"), "{reason}");
        assert!(!reason.contains("--initial"), "{reason}");
    }
}

/// No failed operation is named if the value existed earlier or other operations explain it.
#[test]
#[ignore = "nightly, optimized"]
fn reason_omits_an_irrelevant_failed_operation() {
    let stale = [ok(":write", "2"), ok(":write", "3"), failed(":cas", "[1 2]"), read_as(":read", "nil", "2")];
    let covered = [
        ok(":put", "[1 \"banana\"]"),
        ok(":put", "[1 \"kiwi\"]"),
        failed(":append", "[1 \"a\"]"),
        read_as(":get", "[1 nil]", "[1 \"banana\"]"),
    ];
    let missing =
        [ok(":put", "[1 \"kiwi\"]"), failed(":delete", "[1 nil]"), read_as(":get", "[1 nil]", "[1 nil]")];
    let put_together = [
        ok(":append", "[1 \"1\"]"),
        ok(":append", "[1 \"2\"]"),
        ok(":append", "[1 \"3\"]"),
        failed(":append", "[1 \"12\"]"),
        read_as(":get", "[1 nil]", "[1 \"12\"]"),
    ];
    let removed = r#"{"format":"eraft-history","version":1,"model":"set"}
{"process":1,"type":"invoke","f":"add","value":"x"}
{"process":1,"type":"ok","changed":true}
{"process":1,"type":"invoke","f":"remove","value":"x"}
{"process":1,"type":"ok","changed":true}
{"process":2,"type":"invoke","f":"add","value":"x"}
{"process":2,"type":"fail"}
{"process":1,"type":"invoke","f":"contains","value":"x"}
{"process":1,"type":"ok","found":true}
"#;
    let begun = r#"{"format":"eraft-history","version":1,"model":"kv","initial":"banana"}
{"process":1,"type":"invoke","f":"append","key":"k","value":"X"}
{"process":1,"type":"ok"}
{"process":1,"type":"invoke","f":"put","key":"k","value":"kiwi"}
{"process":1,"type":"ok"}
{"process":2,"type":"invoke","f":"append","key":"k","value":"a"}
{"process":2,"type":"fail"}
{"process":1,"type":"invoke","f":"get","key":"k"}
{"process":1,"type":"ok","value":"bananaX"}
"#;
    for text in
        [&stale.concat(), &covered.concat(), &missing.concat(), &put_together.concat(), removed, begun]
    {
        let reason = reason(&read(text));
        assert!(!reason.contains("was recorded as failed"), "{reason}");
    }
}

/// An operation that was invoked only later explains nothing, and does not hide the one that does.
#[test]
#[ignore = "nightly, optimized"]
fn reason_names_a_failed_write_despite_a_later_equal_write() {
    let reason =
        reason(&read(&[failed(":write", "2"), read_as(":read", "nil", "2"), ok(":write", "2")].concat()));
    assert!(
        reason.contains("the value matches a request of process 2 that was recorded as failed"),
        "{reason}"
    );
    // Only appended values are concatenated.
    let digits =
        [ok(":write", "1"), ok(":write", "2"), failed(":write", "12"), read_as(":read", "nil", "12")];
    assert!(self::reason(&read(&digits.concat())).contains("was recorded as failed"));
    // Another operation may have written the same value, so none is named. There is no `--initial` hint either.
    let open = "{:process 3, :type :invoke, :f :append, :value [1 \"a\"]}\n";
    let twice = [open, &failed(":append", "[1 \"a\"]"), &read_as(":get", "[1 nil]", "[1 \"aa\"]")].concat();
    assert!(!self::reason(&read(&twice)).contains("--initial"));
    // A compare-and-set with a mismatch would not have written this value.
    let mismatch = [failed(":cas", "[3 4]"), failed(":read", "nil"), read_as(":read", "nil", "0")];
    assert!(self::reason(&read(&mismatch.concat())).contains("--initial"));
}

/// The failed operation is named for any line layout, and in the minimized history.
#[test]
#[ignore = "nightly, optimized"]
fn minimized_history_keeps_the_failed_operation() {
    let text = "{:process 1, :type :invoke, :f :read, :value nil}
                {:process 0, :type :invoke, :f :write, :value 1}
                {:process 0, :type :ok, :f :write, :value 1}
                {:process 1, :type :ok, :f :read, :value 1}
                {:process 2, :type :invoke, :f :write, :value 2}
                {:process 2, :type :fail, :f :write, :value 2}
                {:process 1, :type :invoke, :f :read, :value nil}
                {:process 1, :type :ok, :f :read, :value 2}";
    let one_line = read(&format!("[{}]", text.replace('\n', " ")));
    let mut small = Vec::new();
    one_line.minimize(&Options::default()).unwrap().write(&mut small).unwrap();
    for history in [read(text), one_line, read(std::str::from_utf8(&small).unwrap())] {
        let reason = reason(&history);
        assert!(
            reason.contains("the value matches a request of process 2 that was recorded as failed"),
            "{reason}"
        );
    }
}
