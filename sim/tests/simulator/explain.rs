//! The picture of a run in a real browser: it opens without an error, zooms, filters, is clicked and follows the keyboard;
//! of a group, of a history that is not linearizable and of a sharded store; light and dark.
//!
//! `browser.rs` says what happens where there is no browser.
#![cfg(madsim)]

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::Command;

use browser::{browser, document, document_with};
use eraft_testbed_core::trace::{Reader, Record};
use serde_json::Value;

use crate::browser;

/// A picture is one file that people send each other.
const PAGE_BYTES_MAX: u64 = 5 << 20;
/// Everything that happened.
const ALL: &str = "#left=0&right=100000000";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn eraft_sim(arguments: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    let output = command.current_dir(root()).args(arguments).output().expect("the binary runs");
    assert!(output.status.code().is_some_and(|code| code < 2), "{arguments:?}: {output:?}");
}

/// The page of the first seed of `scenario` that the planted bug makes fail.
fn page_of(directory: &Path, scenario: &str, mutant: &str) -> PathBuf {
    page_and_artifact_of(directory, scenario, mutant).0
}

fn page_and_artifact_of(directory: &Path, scenario: &str, mutant: &str) -> (PathBuf, PathBuf) {
    let (found, page) = (directory.join("found"), directory.join("page.html"));
    eraft_sim(&["fuzz", scenario, "--seeds", "0..20", "--mutant", mutant, "--out", found.to_str().unwrap()]);
    let files = std::fs::read_dir(&found).unwrap().map(|entry| entry.unwrap().path());
    let artifact =
        files.into_iter().find(|path| path.extension().is_some_and(|end| end == "json")).expect("a finding");
    eraft_sim(&["explain", artifact.to_str().unwrap(), "--html", page.to_str().unwrap()]);
    assert!(std::fs::metadata(&page).unwrap().len() < PAGE_BYTES_MAX);
    (page, artifact)
}

/// From where to where the view goes, in microseconds.
fn view(document: &str) -> (i64, i64) {
    let view = says(document, "view");
    let (left, right) = view.split_once(' ').unwrap();
    (left.parse().unwrap(), right.parse().unwrap())
}

/// The client that asked for the operation that cannot be placed, and when (in microseconds), found without the help of
/// `explain`: the artifact names its lines in the history, and the trace says which client asked at that very moment.
fn unplaceable(directory: &Path, artifact: &Path) -> (String, u64) {
    let (history, trace) = (directory.join("history.jsonl"), directory.join("trace"));
    let [history_file, trace_file] = [&history, &trace].map(|path| path.to_str().unwrap());
    let artifact_file = artifact.to_str().unwrap();
    eraft_sim(&["replay", artifact_file, "--history", history_file, "--trace", trace_file]);
    let artifact: Value = serde_json::from_reader(File::open(artifact).unwrap()).unwrap();
    let mut evidence = artifact["diagnosis"]["evidence"].as_array().unwrap().iter().filter_map(Value::as_str);
    let evidence = evidence.find(|sentence| sentence.starts_with("impossible: ")).unwrap();
    let digits = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>();
    let line: usize = digits(evidence.rsplit("(history lines ").next().unwrap()).parse().unwrap();
    let history = std::fs::read_to_string(history).unwrap();
    // The first line is the header.
    let events = history.lines().skip(1).map(|event| serde_json::from_str::<Value>(event).unwrap());
    let times: Vec<u64> = events.map(|event| event["time"].as_u64().unwrap()).collect();
    let mut trace = Reader::new(BufReader::new(File::open(trace).unwrap())).unwrap();
    let records = std::iter::from_fn(|| trace.read().unwrap());
    let asked: Vec<Record> = records.filter(|record| record.kind == "client.invoke").collect();
    // The history has the time of day. It may begin earlier than the trace, but has everything that is asked there.
    let mut shifts = times.iter().map(|time| time - asked[0].at_ns);
    let shift =
        shifts.find(|shift| asked.iter().take(9).all(|record| times.contains(&(record.at_ns + shift))));
    let at_ns = times[line - 2] - shift.expect("both are of the same run");
    let record = asked.iter().find(|record| record.at_ns == at_ns).expect("somebody asks at that moment");
    assert!(evidence.starts_with(&format!("impossible: {}'s ", record.node)), "{evidence}");
    (record.node.clone(), at_ns / 1_000)
}

pub(crate) fn number(document: &str, name: &str) -> u64 {
    says(document, name).parse().unwrap_or_else(|_| panic!("data-{name} is no number"))
}

pub(crate) fn says(document: &str, name: &str) -> String {
    let start = document.find(&format!("data-{name}=\"")).unwrap_or_else(|| panic!("no data-{name}"));
    document[start..].split('"').nth(1).unwrap_or_default().to_owned()
}

#[test]
fn the_picture_opens_zooms_filters_and_follows_the_keyboard() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page = page_of(directory.path(), "sim/tests/data/short.toml", "replication.quorum_off_by_one");
    let look = |hash: &str| document(&browser, &page, hash);
    let all = look(ALL);
    assert_eq!(says(&all, "ready"), "yes");
    assert!(number(&all, "visible") > 20 && number(&all, "lanes") > 3 && number(&all, "bands") > 2);
    assert!(all.contains("is violated") && all.contains("cargo sim replay"));
    let span = |document: &str| {
        let (left, right) = view(document);
        right - left
    };
    let zoomed = look(&format!("{ALL}&press=%2B%2B%2B"));
    assert!(span(&zoomed) < span(&all) / 3, "{} of {}", span(&zoomed), span(&all));
    let votes = look(&format!("{ALL}&kinds=votes"));
    let (few, many) = (number(&votes, "visible"), number(&all, "visible"));
    assert!(few > 0 && few < many, "{few} of {many}");
    assert_eq!(number(&look(&format!("{ALL}&kinds=votes&search=nothing_of_this_name")), "visible"), 0);
    assert_eq!(view(&look("#from=0.1&to=0.3")), (100_000, 300_000), "who asks for a time sees it");
    // The evidence, and the state of a node beside it.
    let selected = look("#press=e");
    assert_eq!(says(&selected, "selected"), "event");
    assert!(selected.contains("commit") && selected.contains("<th>role</th>"));
}

#[test]
fn a_click_on_a_message_shows_the_state_of_both_nodes() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page = page_of(directory.path(), "sim/tests/data/short.toml", "replication.quorum_off_by_one");
    let click = format!("{ALL}&kinds=votes,appends&click=message");
    let clicked = document(&browser, &page, &click);
    let small = document_with(&browser, &page, &click, &["--window-size=1000,700"]);
    for (document, window) in [(&clicked, "large"), (&small, "small")] {
        assert_eq!(number(document, "hidden"), 0, "pixels of the details are out of a {window} window");
    }
    assert_eq!(says(&clicked, "selected"), "message");
    let titles: Vec<&str> =
        clicked.split("<th>").skip(1).filter_map(|rest| rest.split("</th>").next()).collect();
    let node_of = |end: &str| titles.iter().find_map(|title| title.strip_suffix(end)).unwrap_or_default();
    let (from, to) = (node_of(" when sent"), node_of(" before"));
    assert!(from.starts_with('n') && to.starts_with('n') && from != to, "{titles:?}");
    assert_eq!(node_of(" after"), to);
    assert!(clicked.contains("<td>follower</td>") || clicked.contains("<td class=\"changed\">follower</td>"));
}

#[test]
#[ignore = "slower"]
fn the_picture_is_dark_where_people_want_it_dark_and_when_they_ask() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page = page_of(directory.path(), "sim/tests/data/short.toml", "replication.quorum_off_by_one");
    let (light, dark) = ("#1b2130", "#e7ebf3");
    assert_eq!(says(&document(&browser, &page, ALL), "ink"), light);
    assert_eq!(says(&document(&browser, &page, &format!("{ALL}&press=t")), "ink"), dark);
    let prefers = ["--blink-settings=preferredColorScheme=0"];
    assert_eq!(says(&document_with(&browser, &page, ALL, &prefers), "ink"), dark);
}

/// Regression: the timeline of a non-linearizable history highlighted another client's operation, because it
/// matched operations to trace events by their text.
#[test]
#[ignore = "slower"]
fn of_a_history_that_is_not_linearizable_the_operations_that_do_not_fit_are_shown() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let scenario = "sim/tests/data/unplaceable.toml";
    let (page, artifact) = page_and_artifact_of(directory.path(), scenario, "kv.dedup_without_session");
    let all = document(&browser, &page, ALL);
    assert!(all.contains("<h1>kv.linearizable</h1>"), "the page is about another oracle");
    assert!(number(&all, "conflicts") > 0 && all.contains("The longest linearizable prefix holds"));
    assert!(!all.contains("holds 0 of"), "nothing is placed");
    // The page opens at the unplaceable operation, and the keyboard goes to it first.
    let (client, at) = unplaceable(directory.path(), &artifact);
    let opened = document(&browser, &page, "");
    let (left, right) = view(&opened);
    assert!((left..right).contains(&i64::try_from(at).unwrap()), "{at} is not in {left}..{right}");
    for document in [opened, document(&browser, &page, &format!("{ALL}&press=e"))] {
        assert_eq!(says(&document, "selected"), "operation");
        assert_eq!(says(&document, "chosen"), format!("{client} {at}"));
    }
}

#[test]
fn message_and_timeline_name_the_failed_write_whose_value_was_read() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page =
        page_of(directory.path(), "sim/tests/data/failed_write.toml", "gateway.unknown_as_not_executed");
    let opened = document(&browser, &page, "");
    assert!(opened.contains("was reported as failed had this value: c"), "the message names no failed write");
    let conflicts = opened.split("id=\"conflict\"").nth(1).unwrap().split("</ol>").next().unwrap();
    assert!(conflicts.contains("(failed, but its value was read)"), "{conflicts}");
}

#[test]
fn timeline_of_a_liveness_violation_opens_where_progress_stopped() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let (page, artifact) =
        page_and_artifact_of(directory.path(), "scenarios/swarm/kv.toml", "async.deadline_without_timer");
    let artifact: Value = serde_json::from_reader(File::open(artifact).unwrap()).unwrap();
    let reported = (artifact["sim_seconds"].as_f64().unwrap() * 1e6) as i64;
    let opened = document(&browser, &page, "");
    let selected = opened.split("id=\"selected\"").nth(1).unwrap().split("</div>").next().unwrap();
    assert!(
        selected.contains("progress stops: ") && selected.contains("is never acknowledged"),
        "{selected}"
    );
    let chosen: i64 = says(&opened, "chosen").split_once(' ').unwrap().1.parse().unwrap();
    let (left, right) = view(&opened);
    assert!((left..right).contains(&chosen), "{chosen} is not in {left}..{right}");
    assert!(chosen < reported - 10_000_000, "{chosen} is close to the report at {reported}");
}

#[test]
#[ignore = "slower"]
fn of_a_shard_that_is_served_too_early_the_config_that_moved_it_is_evidence() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page = page_of(directory.path(), "scenarios/swarm/shardkv.toml", "shardkv.serve_before_arrival");
    let opened = document(&browser, &page, "");
    assert!(opened.contains("data has not arrived"), "the page is about something else");
    let evidence = opened.split("id=\"evidence\"").nth(1).unwrap().split("</ol>").next().unwrap();
    assert!(evidence.contains("adopt config "), "{evidence}");
}

#[test]
#[ignore = "slower"]
fn of_a_sharded_store_every_node_has_its_state_and_the_shards_are_evidence() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page = page_of(
        directory.path(),
        "scenarios/scripted/shards_cross_three_owners.toml",
        "shardkv.delete_before_commit",
    );
    let all = document(&browser, &page, ALL);
    assert!(all.contains("shard.") && all.contains("g100n1"), "it is about no shard");
    // Each of the nodes has a band at least, and none of the clients has.
    assert!(number(&all, "bands") >= 9, "{} bands", number(&all, "bands"));
    assert!(number(&all, "proofs") > 1, "{} pieces of evidence", number(&all, "proofs"));
    // The operators' actions come first.
    let evidence = all.split("id=\"evidence\"").nth(1).unwrap().split("</ol>").next().unwrap();
    let actions =
        evidence.split("<li>").skip(1).take_while(|item| item.contains("class=\"operator\"")).count();
    let selected = document(&browser, &page, &format!("{ALL}&press={}", "e".repeat(actions + 1)));
    assert_eq!(says(&selected, "selected"), "event");
    assert!(selected.contains("<th>role</th>") && !selected.contains(">n10"), "nodes have names there");
    assert!(["adopt config", "insert", "confirm that g"].iter().any(|words| selected.contains(words)));
}

/// The account of the first failure of `mutant`, after a brief search for a smaller plan, and the path of that plan's artifact.
/// Options of the campaign may follow the mutant's ID.
fn account_of(directory: &Path, scenario: &str, mutant: &str, runs_max: &str) -> (String, PathBuf) {
    let found = directory.join("found");
    let small = directory.join("small.json");
    let fuzz = ["fuzz", scenario, "--seeds", "0..200", "--out", found.to_str().unwrap(), "--mutant"];
    eraft_sim(&Vec::from_iter(fuzz.into_iter().chain(mutant.split(' '))));
    let files = std::fs::read_dir(&found).unwrap().map(|entry| entry.unwrap().path());
    let artifact =
        files.filter(|path| path.extension().is_some_and(|end| end == "json")).min().expect("a finding");
    let mut shrink = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    shrink.arg("shrink").arg(artifact).arg("-o").arg(&small).args(["--runs-max", runs_max]);
    (String::from_utf8(shrink.output().unwrap().stdout).unwrap(), small)
}

#[test]
fn account_of_a_stall_starts_where_progress_stopped_and_names_the_new_members() {
    let directory = tempfile::tempdir().unwrap();
    let (account, _) =
        account_of(directory.path(), "scenarios/dense/growth.toml", "members.client_keeps_list", "1");
    let (_, stalled) = account.split_once("progress stops at c").expect(&account);
    assert!(stalled.contains(" times, until "), "{account}");
    for line in
        ["accepts an operator's request to add a learner at ", "applies the membership of entry ", " warns: "]
    {
        assert!(account.contains(line), "{line}: {account}");
    }
}

#[test]
fn account_of_an_immediate_liveness_violation_has_no_stall() {
    let directory = tempfile::tempdir().unwrap();
    let (account, _) =
        account_of(directory.path(), "scenarios/dense/growth.toml", "members.quorum_unchecked", "1");
    assert!(account.contains("had already stopped") && !account.contains("progress stops"), "{account}");
}

#[test]
fn account_of_a_stale_read_has_its_request() {
    let directory = tempfile::tempdir().unwrap();
    let (account, _) =
        account_of(directory.path(), "scenarios/dense/reads.toml", "kv.read_by_lease --no-premises", "1");
    let is_read = |line: &str| line.contains(" get ") && line.contains("[still open at the violation]");
    assert!(account.lines().any(is_read), "{account}");
}

#[test]
fn account_names_the_concurrent_activities_of_a_client() {
    let directory = tempfile::tempdir().unwrap();
    let (account, _) =
        account_of(directory.path(), "scenarios/dense/transactions.toml", "lease.deletes_new_owner", "1");
    assert!(account.contains(" (transaction worker "), "{account}");
}

#[test]
fn demo_failure_is_a_missed_write_on_which_the_timeline_opens() {
    let directory = tempfile::tempdir().unwrap();
    let (account, small) =
        account_of(directory.path(), "scenarios/demo.toml", "shardkv.live_write_lost", "200");
    let (before, _) = account.split_once("has the disputed result").expect(&account);
    let has_put = before.lines().any(|line| line.contains("in conflict: c") && line.contains("'s put"));
    assert!(has_put && before.contains("freeze shard 0"), "{account}");

    let Some(browser) = browser() else { return };
    let page = directory.path().join("page.html");
    eraft_sim(&["explain", small.to_str().unwrap(), "--html", page.to_str().unwrap()]);
    let answerer =
        account.split_once("[answered by ").and_then(|(_, rest)| rest.split_once(']')).expect(&account).0;
    assert!(document(&browser, &page, "").contains(&format!("{answerer} gave c")), "{answerer} has no mark");
    let millis = |clause: &str| {
        let line = account.lines().find(|line| line.contains(clause)).expect(clause);
        (line.split(' ').nth(1).unwrap().parse::<f64>().unwrap() * 1e3) as i64
    };
    let written = millis("starts: put");
    let read = millis("has the disputed result");
    let (left, right) = view(&document(&browser, &page, ""));
    let left = left / 1_000;
    let right = right / 1_000;
    assert!(
        left <= written && read <= right && right - left < 2 * (read - written),
        "{left}..{right}: {account}"
    );
}
