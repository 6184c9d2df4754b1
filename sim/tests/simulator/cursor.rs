//! The state inside a run: at the timeline's cursor in a real browser, and as `--until` prints it.
#![cfg(madsim)]

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::browser::{browser, document};
use crate::explain::{number, says};

const SHORT: &str = "sim/tests/data/short.toml";
const SHARDED: &str = "scenarios/dense/migration.toml";

/// Runs the simulator, and returns its output. `DIR` in `arguments` stands for `directory`.
fn sim(directory: &Path, arguments: &str) -> String {
    let arguments = arguments.split(' ').map(|word| word.replace("DIR", directory.to_str().unwrap()));
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    let output =
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).args(arguments).output().unwrap();
    assert!(output.status.code().is_some_and(|code| code < 2), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The last line of the output of `-o json`.
fn json(directory: &Path, arguments: &str) -> Value {
    serde_json::from_str(sim(directory, &format!("{arguments} -o json")).lines().last().unwrap()).unwrap()
}

/// Writes the artifact that `command` finds to `DIR/found.json`, and returns the path of a page next to it.
fn find(directory: &Path, command: &str) -> PathBuf {
    let found = json(directory, &format!("{command} --out DIR"));
    std::fs::rename(found["artifact"].as_str().unwrap(), directory.join("found.json")).unwrap();
    directory.join("page.html")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The HTML of the section with this ID.
fn section<'a>(document: &'a str, id: &str) -> &'a str {
    let rest = document.split(&format!("<section id=\"{id}\"")).nth(1).unwrap_or_else(|| panic!("no {id}"));
    rest.split("</section>").next().unwrap()
}

/// The tooltips in a section. Each node and cell of the state has one that spells it out.
fn tooltips(document: &str, id: &str) -> Vec<String> {
    let titles = section(document, id).split(" title=\"").skip(1);
    titles.map(|rest| rest.split('"').next().unwrap().replace("&quot;", "\"")).collect()
}

/// The tooltips that the page may have for `node` of `--until`, in its logs and shards.
fn tooltips_of(node: &Value) -> Vec<String> {
    let [name, status, term, commit, applied, compacted] =
        ["name", "status", "term", "commit", "applied", "compacted"].map(|key| text(&node[key]));
    let vote = node["vote"].as_str().unwrap_or("nobody");
    let last = list(&node["log"]).last().map_or(&node["compacted"], |entry| &entry["index"]);
    let mut tooltips = vec![format!(
        "{name}: {status}, term {term}, voted for {vote}, commit {commit}, applied {applied}, compacted {compacted}, last {last}"
    )];
    for entry in list(&node["log"]) {
        tooltips.push(format!(
            "{name}, entry {} of term {}: {}",
            entry["index"],
            entry["term"],
            text(&entry["command"])
        ));
    }
    for (shard, state) in ["owners", "shards"].iter().flat_map(|key| node[key].as_object().unwrap()) {
        tooltips.push(format!("{name}, shard {shard}: {}", text(state)));
    }
    tooltips
}

fn assert_page_shows(document: &str, state: &Value) {
    let nodes = list(&state["nodes"]);
    let shown = [tooltips(document, "logs"), tooltips(document, "shards")].concat();
    let printed: Vec<Vec<String>> = nodes.iter().map(tooltips_of).collect();
    for tooltip in &shown {
        assert!(printed.iter().any(|of_node| of_node.contains(tooltip)), "--until lacks `{tooltip}`");
    }
    for (node, of_node) in nodes.iter().zip(&printed) {
        let last_entry = list(&node["log"]).len();
        assert!(shown.contains(&of_node[0]) && shown.contains(&of_node[last_entry]), "the page lacks {node}");
    }
    let values = tooltips(document, "values");
    assert!(values.iter().any(|tooltip| tooltip.contains('"')), "no key has a value");
    for tooltip in values {
        let (names, rest) = tooltip.split_once(", key ").unwrap();
        let (key, value) = rest.split_once(": ").unwrap();
        for node in nodes.iter().filter(|node| names.split(' ').any(|name| node["name"] == name)) {
            let copies: Vec<&Value> = list(&node["keys"]).iter().filter(|it| it["key"] == key).collect();
            assert_eq!(copies.is_empty(), value == "–", "{tooltip}");
            assert!(copies.iter().all(|copy| value.contains(&text(&copy["value"]))), "{tooltip}");
        }
    }
}

#[test]
fn cursor_shows_the_state_that_until_prints() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    sim(directory, &format!("explain {SHARDED} --seed 2 --html DIR/page.html"));
    // The keys stop exactly at a change, so an error of one microsecond would show.
    let stepped = document(&browser, &directory.join("page.html"), "#at=2&press=]]][");
    let at_us = number(&stepped, "cursor");
    assert!(at_us > 2_000_000, "the cursor is at {at_us}");
    let printed = json(directory, &format!("run {SHARDED} --seed 2 --until {}s", at_us as f64 / 1e6));
    assert_eq!(printed["state"]["at_us"], at_us);
    assert_page_shows(&stepped, &printed["state"]);
}

#[test]
fn until_follows_keys_through_restarts_and_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let command = "run scenarios/scripted/crash_around_a_snapshot.toml --until 1000s --trace DIR/run.trace";
    let printed = json(directory.path(), command);
    let trace = sim(directory.path(), "trace DIR/run.trace");
    assert!(
        trace.contains("\"node.start\"") && trace.contains("\"snapshot.installed\""),
        "choose another seed"
    );
    assert_eq!(printed["verdict"], "pass");
    let nodes = list(&printed["state"]["nodes"]);
    let pairs = |node: &Value| {
        Vec::from_iter(list(&node["keys"]).iter().map(|it| [text(&it["key"]), text(&it["value"])]))
    };
    for node in nodes {
        assert_eq!(node["incomplete"], false);
        assert!(!pairs(node).is_empty(), "{node}");
        let peers: Vec<_> = nodes.iter().filter(|peer| peer["applied"] == node["applied"]).collect();
        assert!(peers.len() > 1 && peers.iter().all(|peer| pairs(peer) == pairs(node)), "{node}");
    }
}

#[test]
fn until_prints_roles_entries_shards_and_keys_as_text() {
    let printed = sim(Path::new(""), &format!("run {SHARDED} --seed 2 --until 2s"));
    for words in ["stopped at", "2.000000 s", "leader, term ", "  entry ", "owner g10", "; g10", "key "] {
        assert!(printed.contains(words), "no `{words}` in {printed}");
    }
    assert!(!printed.contains("verdict"), "{printed}");
}

#[test]
fn page_of_a_failure_has_its_data_and_the_plot_and_the_same_digest() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let page = find(directory, &format!("fuzz {SHORT} --seeds 0..20 --mutant replication.quorum_off_by_one"));
    let report = json(directory, "explain DIR/found.json --html DIR/page.html --seeds 0..2");
    assert_eq!(report["digest_same"], true);
    let points = list(&report["reseeded"]);
    assert_eq!((points.len(), &points[0]["from_ms"], &points[10]["recurs"]), (11, &0.into(), &2.into()));
    let replayed = json(directory, "replay DIR/found.json --until 1000s");

    let Some(browser) = browser() else { return };
    let opened = document(&browser, &page, "");
    assert!(section(&opened, "reseeded").contains("2 of 2 runs"));
    assert!(section(&opened, "diagnosis").contains("<dt>rule</dt>"));
    let node = text(&replayed["diagnosis"]["nodes"][0]);
    assert!(section(&opened, "logs").contains(&format!("<b class=\"named\">{node}</b>")));
    let shown = tooltips(&opened, "logs");
    assert!(
        list(&replayed["state"]["nodes"]).iter().all(|node| shown.contains(&tooltips_of(node)[0])),
        "{shown:?}"
    );
}

#[test]
fn cursor_steps_through_the_counterexample_of_a_scheduler() {
    let Some(browser) = browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let page = find(directory.path(), "core --jobs 1 --mutant replication.quorum_off_by_one");
    sim(directory.path(), "explain DIR/found.json --html DIR/page.html");
    let last = document(&browser, &page, "");
    assert!(tooltips(&last, "logs").iter().any(|tooltip| tooltip.contains(", entry 1 of term ")));
    let early = document(&browser, &page, "#at=0&press=nnp");
    assert!((1..number(&last, "cursor")).contains(&number(&early, "cursor")), "{}", says(&early, "cursor"));
}
