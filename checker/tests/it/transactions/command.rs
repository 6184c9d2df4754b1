//! Tests of `eraft-check` with histories of transactions.

use std::fs;
use std::process::Output;

use tempfile::TempDir;

use super::{TORN_READ, edn};
use crate::browser::{browser, document};
use crate::cli::{command, stderr, stdout};

/// A write skew among other transactions. One key is markup with an escape character.
const SKEW: &str = r#"[:append 5 1] [:append 6 1]; [:r 5 [1]] [:r "<img src=x>\u001b" []] [:append 2 1] | [:r 2 []] [:append "<img src=x>\u001b" 1]; [:r 6 [1]]"#;

fn run(short: &str, args: &[&str]) -> (Output, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("history.edn"), edn(short)).unwrap();
    (command().current_dir(folder.path()).arg(".").args(args).output().unwrap(), folder)
}

#[test]
#[ignore = "nightly, optimized"]
fn exit_code_and_output_follow_the_model() {
    for (short, args, code, expected) in [
        (SKEW, &[][..], 1, "still satisfies: strong-snapshot-isolation"),
        (SKEW, &["--consistency", "snapshot-isolation"], 0, "found, but allowed: G2-item"),
        (SKEW, &["--consistency", "snapshot-isolation,repeatable-read"], 1, "violates repeatable-read:"),
        (SKEW, &["--model", "list-append", "-o", "table"], 1, "T1 = process 101, lines 3-5"),
        (SKEW, &["-o", "json"], 1, r#""anomaly":"G2-item""#),
        (SKEW, &["-o", "junit"], 1, r#"classname="isolation""#),
        (SKEW, &["-o", "github"], 1, "line=3,title=isolation anomaly::"),
        (SKEW, &["--consistency", "serialisable"], 2, "expected one of read-uncommitted,"),
        ("[:w 1 1] [:w 2 1]; [:r 1 1]", &["--witness", "w"], 2, "omit --witness"),
        ("[:w 1 1] [:w 2 1]", &["--model", "rw-register"], 5, "nothing was checked"),
        ("[:w 1 1] [:w 2 1] fail", &[], 5, "nothing was checked"),
        (
            SKEW,
            &["--consistency", "snapshot-isolation", "--require-proof"],
            0,
            "proved that the history satisfies",
        ),
        (TORN_READ, &["--consistency", "snapshot-isolation"], 1, "T3 = process 102, lines 3-6"),
        (TORN_READ, &["--steps", "1"], 5, "retry with a higher limit: --steps 100"),
        (TORN_READ, &["--steps", "1", "-o", "json"], 5, r#""unproved":["strict-serializable"]"#),
        ("[:w 1 1]; [:r 1]; [:r 1 1]", &[], 1, "violation: 3 operations"),
        ("[:w 1 1]; [:r 1 1]", &[], 0, "linearizable: 2 operations"),
        ("[:w 1 1]; [:r 1 1]", &["--consistency", "serializable"], 0, "valid: 2 rw-register transactions"),
    ] {
        let (output, _) = run(short, args);
        let text = [stdout(&output), stderr(&output)].concat();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
        assert!(text.contains(expected) && !text.contains('\u{1b}'), "{args:?}: {text}");
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn lone_failed_completion_is_undecided() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("history.edn");
    fs::write(&file, "{:type :fail, :f :txn, :process 0, :value [[:append :x 1]]}").unwrap();
    let output = command().arg(file).args(["--consistency", "read-committed"]).output().unwrap();
    assert_eq!(output.status.code(), Some(5), "{}", stderr(&output));
}

#[test]
#[ignore = "nightly, optimized"]
fn minimized_history_has_only_the_cycle() {
    let (_, folder) = run(SKEW, &["--minimize", "small.jsonl"]);
    let again =
        |args: &[&str]| command().current_dir(folder.path()).arg("small.jsonl").args(args).output().unwrap();
    let output = again(&[]);
    assert!(stdout(&output).contains("violation: 2 list-append transactions"), "{}", stdout(&output));
    assert!(stdout(&output).contains(" 2 keys") && stdout(&output).contains("found G2-item"));
    assert!(stderr(&again(&["--follow"])).contains("--follow cannot check transactions"));
}

#[test]
#[ignore = "nightly, optimized"]
fn page_draws_the_cycle_and_keeps_keys_as_text() {
    let (_, folder) = run(SKEW, &["--html", "why.html"]);
    let page = folder.path().join("why.html");
    assert!(fs::read_to_string(&page).unwrap().contains("<h1>Violates strict-serializable</h1>"));
    let Some(browser) = browser() else { return };
    let dom = document(&browser, &page, "");
    assert!(dom.contains("data-ready=\"yes\"") && dom.contains("data-shown=\"4\""), "{dom:.400}");
    assert_eq!((dom.matches("<circle").count(), dom.matches("<g class=\"rw\"").count()), (2, 2));
    assert!(dom.contains("&lt;img src=x&gt;") && !dom.contains("<img"));
}
