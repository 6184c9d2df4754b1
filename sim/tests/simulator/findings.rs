//! `replay`, `shrink` and `explain` with the artifacts of the pure schedulers and the model checker.
#![cfg(madsim)]

use crate::browser;

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

const RAFT: &str = "core --mutant election.vote_twice";
const SHARD: &str = "core --machine shard --mutant shardkv.skip_config";
const MODEL: &str = "model --only sessions.window --mutant kv.no_dedup";

/// Runs a command line in `directory`, checks its exit code, and returns standard output and standard error.
fn sim(directory: &Path, line: &str, code: i32) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    let output = command.current_dir(directory).args(line.split(' ')).output().expect("the binary runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

/// The value of the output row `name`.
fn row<'a>(output: &'a str, name: &str) -> &'a str {
    let value = output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix("  "));
    value.unwrap_or_else(|| panic!("no row `{name}` in {output}")).trim()
}

/// The arguments of the command in the output row `name`.
fn command<'a>(output: &'a str, name: &str) -> &'a str {
    row(output, name).strip_prefix("cargo sim ").expect("a command")
}

/// Runs a failing command and returns its artifact.
fn artifact(directory: &Path, line: &str) -> Value {
    let report: Value = serde_json::from_str(&sim(directory, &format!("{line} -o json"), 1)).unwrap();
    assert_eq!(report["verdict"], "fail");
    let path = directory.join(report["artifact"].as_str().expect("the report names the artifact"));
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// The artifact of a simulated cluster that fails when it is run with `options`.
fn cluster_artifact(directory: &Path, options: &str) -> Value {
    std::fs::write(directory.join("short.toml"), include_str!("../data/short.toml")).unwrap();
    artifact(directory, &format!("run short.toml --mutant replication.quorum_off_by_one{options}"))
}

#[test]
fn scheduler_artifact_of_the_last_release_replays_exactly() {
    let replayed = sim(Path::new(env!("CARGO_MANIFEST_DIR")), "replay tests/data/old-scheduler.json", 0);
    assert_eq!(row(&replayed, "digest check"), "same as in the artifact");
}

#[test]
fn cluster_artifact_of_355b9a68_loads_and_runs() {
    let directory = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/355b9a68.tar.gz");
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["-xzf", archive, "simulator"]).current_dir(directory.path()).status().unwrap().success()
    );
    let mut replay = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    let output =
        replay.args(["replay", "simulator/failure.json"]).current_dir(directory.path()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    // A later release need not repeat the run exactly.
    assert!(!row(&text, "digest check").is_empty(), "{text}");
}

#[test]
fn cluster_artifact_with_a_retired_fault_loads_and_names_its_drills() {
    let directory = tempfile::tempdir().unwrap();
    let mut stored = cluster_artifact(directory.path(), "");
    let mut add = |list: &str, item| stored.pointer_mut(list).unwrap().as_array_mut().unwrap().push(item);
    add(
        "/plan/faults",
        json!({"id": "client.commands#9", "at_ms": 0, "action": "client.commands", "target": "random"}),
    );
    add("/plan/kinds", json!("client.commands"));
    add("/plan/configuration/checks", json!("contract.machines"));
    add("/hits", json!({"fault": "client.commands#9", "at_ms": 0, "parties": ["n1"]}));
    std::fs::write(directory.path().join("old.json"), stored.to_string()).unwrap();
    let replayed = sim(directory.path(), "replay old.json", 0);
    assert_eq!(replayed.matches("no longer matches").count(), 1, "{replayed}");
    assert_eq!(
        row(&replayed, "no longer matches"),
        "client.commands is no longer a fault, so its drills did not run; run them with `DRILL_SEEDS=0 make drills ONLY=machines`"
    );
}

#[test]
fn scheduler_artifact_that_skips_a_retired_oracle_replays() {
    let directory = tempfile::tempdir().unwrap();
    let stored = include_str!("../data/old-scheduler.json");
    let mut artifact: Value = serde_json::from_str(stored).unwrap();
    let (_, plan) = artifact["counterexample"].as_object_mut().unwrap().iter_mut().next().unwrap();
    plan["setup"]["scope"] = json!({"without": {"premises": false, "oracles": ["admin.runbook"]}});
    std::fs::write(directory.path().join("old.json"), artifact.to_string()).unwrap();
    assert_eq!(row(&sim(directory.path(), "replay old.json", 0), "digest check"), "same as in the artifact");
}

#[test]
fn failure_prints_commands_that_replay_shrink_and_explain_it() {
    for (line, step) in
        [(RAFT, "election timer fires"), (SHARD, "applies config"), (MODEL, "sends OpenSession")]
    {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let failed = sim(directory, line, 1);
        assert_eq!(std::fs::read_dir(directory.join("artifacts")).unwrap().count(), 1);
        let replayed = sim(directory, command(&failed, "reproduce"), 0);
        assert!(failed.contains(row(&replayed, "violation")), "{failed}{replayed}");
        let shrunk = sim(directory, command(&failed, "shrink"), 0);
        let again = sim(directory, command(&shrunk, "reproduce"), 0);
        assert_eq!(row(&again, "fingerprint"), row(&replayed, "fingerprint"));
        let explained = sim(directory, command(&shrunk, "timeline"), 0);
        assert!(explained.contains(step) && explained.contains(" is violated: "), "{explained}");
        assert!(explained.lines().count() < 40, "{explained}");
    }
}

#[test]
fn experiment_on_a_schedule_writes_an_artifact_only_if_it_fails() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let replay = command(&sim(directory, RAFT, 1), "reproduce").to_owned();
    sim(directory, &format!("{replay} --skip kv.model --out changed"), 1);
    let written = std::fs::read_dir(directory.join("changed")).unwrap().next().unwrap().unwrap().file_name();
    sim(directory, &format!("replay changed/{}", written.display()), 0);
    let mut correct = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    correct.current_dir(directory).args(replay.split(' ')).args(["--mutant", "none", "--out", "none"]);
    assert!(correct.output().unwrap().status.code() != Some(1) && !directory.join("none").exists());
}

#[test]
fn passing_campaign_writes_no_artifact() {
    let directory = tempfile::tempdir().unwrap();
    assert!(!sim(directory.path(), "core --seeds-max 2 -o json", 0).contains("artifact"));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn unwritable_artifact_does_not_hide_the_violation() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("file"), "").unwrap();
    let failed = sim(directory.path(), &format!("{RAFT} --out file/below"), 1);
    assert!(row(&failed, "no artifact").starts_with("file/below: ") && row(&failed, "verdict") == "fail");
}

#[test]
fn replay_and_shrink_report_a_fixed_bug() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut fixed = artifact(directory, RAFT);
    fixed["mutant"] = Value::Null;
    std::fs::write(directory.join("fixed.json"), fixed.to_string()).unwrap();
    let replayed = sim(directory, "replay fixed.json", 1);
    assert_eq!(row(&replayed, "verdict"), "pass");
    assert!(row(&replayed, "no longer fails with").starts_with("raft."));
    assert!(sim(directory, "shrink fixed.json", 1).contains("no longer fails with raft."));
    assert!(sim(directory, "explain fixed.json --html page.html", 0).contains("No oracle is violated."));
}

#[test]
fn damaged_or_foreign_artifact_is_a_usage_error() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let [raft, shard, model] = [RAFT, SHARD, MODEL].map(|line| artifact(directory, line));
    let at_node = |id: u64| json!({"id": 1, "action": {"node": {"id": id, "event": "flush"}}});
    for (original, pointer, value, expected) in [
        (&raft, "/format", json!(9), "format 9, but"),
        (&raft, "/mutant", json!("no.such"), "this build has no mutant `no.such`"),
        (&raft, "/counterexample/raft/setup/nodes", json!(1000), "setup: nodes: 1000 is not within"),
        (&raft, "/counterexample/raft/steps/0", at_node(0), "step 1: node 0 is not within"),
        (&raft, "/counterexample/raft/steps/1", at_node(1), "step 1: the ID must be greater"),
        (&raft, "/counterexample/raft/steps/0/action", json!("dance"), "unknown variant `dance`"),
        (&shard, "/counterexample/shard/setup/shards", json!(0), "setup: shards: 0 is not within"),
        (&model, "/counterexample/model/name", json!("paxos"), "this build has no model `paxos`"),
    ] {
        let mut damaged = original.clone();
        *damaged.pointer_mut(pointer).expect(pointer) = value;
        std::fs::write(directory.join("bad.json"), damaged.to_string()).unwrap();
        for line in ["replay bad.json", "shrink bad.json", "explain bad.json --html page.html"] {
            let error = sim(directory, line, 2);
            assert!(error.starts_with("eraft-sim: bad.json") && error.contains(expected), "{error}");
        }
    }
    std::fs::write(directory.join("good.json"), raft.to_string()).unwrap();
    assert!(sim(directory, "replay good.json --until 1s", 2).contains("only to simulated clusters"));
    assert!(sim(directory, "replay good.json --history out", 2).contains("only to simulated clusters"));
    assert!(sim(directory, "corpus add good.json", 2).contains("only `replay`, `shrink` and `explain`"));
}

#[test]
fn timeline_shows_nodes_roles_and_the_violation() {
    let Some(browser) = browser::browser() else { return };
    let directory = tempfile::tempdir().unwrap();
    let failed = sim(directory.path(), RAFT, 1);
    sim(directory.path(), &format!("explain {} --html page.html", row(&failed, "artifact")), 0);
    let document = browser::document(&browser, &directory.path().join("page.html"), "");
    for expected in [
        "data-ready=\"yes\"",
        "data-selected=\"event\"",
        "<span class=\"role follower",
        "election timer fires",
        "is violated",
    ] {
        assert!(document.contains(expected), "{expected}");
    }
    assert!(!document.contains("data-bands=\"0\""));
}

const DENSE_RAFT: &str = include_str!("../../../scenarios/dense/raft.toml");

#[test]
fn no_premises_passes_a_deliberate_change_in_every_command() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::fs::write(directory.join("raft.toml"), DENSE_RAFT).unwrap();
    for line in ["core --seeds-max 5", "run raft.toml", "fuzz raft.toml --seeds 0..1", "fuzz --seeds 0..4"] {
        let line = format!("{line} --mutant election.no_pre_vote");
        assert!(row(&sim(directory, &line, 1), "violation").contains("--no-premises"), "{line}");
        sim(directory, &format!("{line} --no-premises"), 0);
    }
}

#[test]
fn schedules_that_a_skipped_oracle_ends_are_counted_and_decide_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let some = "core --machine shard --seeds-max 20 --mutant shardkv.skip_config --skip shard.config_order";
    assert!(row(&sim(directory, some, 0), "ended early").contains(" of 20 schedules"));
    assert!(!sim(directory, "core --machine shard --seeds-max 3 --skip shard.*", 0).contains("ended early"));

    let failed: Value = serde_json::from_str(&sim(directory, &format!("{SHARD} -o json"), 1)).unwrap();
    let only =
        format!("{SHARD} --skip shard.config_order --seeds-max 1 --seed {}", failed["violation"]["seed"]);
    assert_eq!(row(&sim(directory, &only, 5), "verdict"), "undecided");

    // No mutant fails in every schedule of a batch, so the recorded counts are edited.
    sim(directory, "fuzz --seeds 1..2 --out out", 0);
    let file = directory.join("out/results.jsonl");
    let results = std::fs::read_to_string(&file).unwrap();
    let merge = |ended_early: u64, code| {
        let counts = format!("\"schedules\":5,\"ended early\":{ended_early}");
        std::fs::write(&file, results.replace("\"schedules\":5", &counts)).unwrap();
        sim(directory, "merge out --junit junit.xml", code)
    };
    assert!(merge(4, 0).contains("ended early 4"));
    assert!(row(&merge(5, 5), "undecided").contains("5 of 5 schedules"));
    assert!(std::fs::read_to_string(directory.join("junit.xml")).unwrap().contains("none has finished"));
}

#[test]
fn default_campaign_tolerates_another_placement_policy_but_no_lost_write() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let other_policy = "fuzz --seeds 0..12 --mutant ctrler.moves_too_many";
    assert_eq!(row(&sim(directory, other_policy, 1), "oracle"), "ctrler.minimal");
    sim(directory, &format!("{other_policy} --no-premises"), 0);
    let unrelated = sim(directory, &format!("{other_policy} --skip ctrler.balanced"), 1);
    assert!(unrelated.contains("--skip ctrler.balanced"), "{unrelated}");
    sim(directory, &format!("{other_policy} --skip ctrler.minimal"), 0);
    sim(directory, "core --machine shard --mutant shardkv.live_write_lost --no-premises --skip ctrler.*", 1);
    for line in ["core --machine shard", "fuzz scenarios/dense/controllers.toml"] {
        let unassigned =
            sim(directory, &format!("{line} --mutant ctrler.leave_drops_shard --no-premises"), 1);
        assert_eq!(row(&unassigned, "oracle"), "ctrler.refused");
    }
    assert!(sim(directory, "fuzz --skip ctrler.minmal", 2).contains("did you mean `ctrler.minimal`"));
}

#[test]
fn autoscaler_fault_has_no_effect_without_a_standby_group() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "[cluster]\nctrlers = 1\ngroups = 1\nnodes = 1\n[phases]\nsafety_ms = 3000\n\
                    [[faults]]\nat_ms = 2000\naction = \"ops.autoscale\"\n";
    std::fs::write(directory.path().join("one.toml"), scenario).unwrap();
    assert_eq!(row(&sim(directory.path(), "run one.toml", 5), "faults"), "ops.autoscale 0");
    sim(directory.path(), "run one.toml --mutant kv.no_dedup", 5);
}

#[test]
fn run_needs_events_for_only_one_of_its_oracles() {
    let directory = tempfile::tempdir().unwrap();
    let run = |oracles: &str, code| {
        let scenario =
            format!("[workload]\nclients = 0\n[phases]\nsafety_ms = 1000\n[checks]\noracles = {oracles}\n");
        std::fs::write(directory.path().join("idle.toml"), scenario).unwrap();
        sim(directory.path(), "run idle.toml", code)
    };
    for oracles in ["[]", "['raft.read_index']", "['availability.failover']"] {
        let output = run(oracles, 5);
        assert!(output.contains("no oracle had anything to check") && !output.contains("skip"), "{output}");
    }
    assert!(
        row(&run("['raft.read_index', 'raft.election_safety']", 0), "coverage").contains("raft.read_index")
    );
}

#[test]
fn run_ends_if_an_operator_can_never_create_the_first_config() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "[cluster]\nctrlers = 1\ngroups = 0\nshards = 3\n[operators]\noperators = 1\ndeadline_ms = 100\n\
                    [network]\nlatency_ms = 75\n[phases]\nsafety_ms = 1000\nacknowledge_ms = 2000\n";
    std::fs::write(directory.path().join("far.toml"), scenario).unwrap();
    assert!(row(&sim(directory.path(), "run far.toml", 1), "violation").contains("`create`"));
}

#[test]
fn liveness_violation_names_the_node_that_was_not_healed() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "[cluster]\nnodes = 3\n[network]\nlatency_ms = 60\n\
                    [phases]\nsafety_ms = 4000\nacknowledge_ms = 100\n";
    std::fs::write(directory.path().join("hasty.toml"), scenario).unwrap();
    let failed = sim(directory.path(), "run hasty.toml", 1);
    assert_eq!(failed.matches("was left down, partitioned or slow").count(), 1, "{failed}");
}

#[test]
fn continuous_campaign_resumes_with_its_printed_command() {
    let directory = tempfile::tempdir().unwrap();
    let first = sim(directory.path(), "fuzz --forever --seconds 1 --jobs 1 --set network.latency_ms=2", 0);
    let resume = command(&first, "resume").replace('\'', "");
    sim(directory.path(), &format!("{resume} --seconds 1 --jobs 1"), 0);
}

#[test]
fn resume_shows_earlier_findings_and_keeps_them_from_a_continuous_campaign() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("s.toml"), "phases.safety_ms = 1000").unwrap();
    let campaign = "fuzz s.toml --seeds 0..2 --mutant replication.quorum_off_by_one --keep-going";
    sim(directory.path(), campaign, 1);
    let refused = sim(directory.path(), "fuzz s.toml --forever --resume --seconds 1", 2);
    assert!(refused.contains("not those of a continuous campaign"), "{refused}");
    let resumed = sim(directory.path(), &format!("{campaign} --resume"), 1);
    assert!(resumed.contains("cargo sim replay "), "{resumed}");
}

#[test]
fn ack_durable_names_the_follower_that_has_acknowledged_too_early() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "phases.safety_ms = 2000\nchecks.oracles = 'raft.ack_durable'\nnode.n2.disk.latency_ms = 50\nnode.n3.disk.latency_ms = 50";
    std::fs::write(directory.path().join("s.toml"), scenario).unwrap();
    let failed = sim(directory.path(), "run s.toml --mutant disk.reply_before_sync", 1);
    assert!(failed.contains("which is not on the disk of"), "{failed}");
}

#[test]
fn default_campaign_applies_set_to_its_scenarios() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let line = "fuzz --seeds 0..40 --mutant async.drop_is_delivery --set network.latency_ms=7";
    let failed = sim(directory, line, 1);
    assert!(failed.contains("--set 'network.latency_ms=7'"), "{failed}");
    let plain = sim(directory, "fuzz --seeds 0..8 --no-premises --set protocol.pre_vote=false", 0);
    assert!(!plain.contains("does not fit") && row(&plain, "checked") == "safety and liveness", "{plain}");
    assert!(
        sim(directory, "fuzz --seeds 0..2 --set workload.clients=8", 0)
            .contains("does not fit dense_controllers")
    );
    assert!(sim(directory, "fuzz --set network.latancy_ms=7", 2).contains("did you mean `latency_ms`"));
    assert!(sim(directory, "fuzz --set checks.skip=kv.model", 2).contains("use --skip"));
}

#[test]
fn summaries_record_the_options_that_weaken_a_pass() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let read = |name: &str| std::fs::read_to_string(directory.join(name)).unwrap();
    let recorded = |line: &str| {
        sim(directory, &format!("{line} --summary summary.json"), 0);
        serde_json::from_str::<Value>(&read("summary.json")).unwrap()["options"].clone()
    };
    let weakening = "--no-premises --skip kv.model --set network.latency_ms=7";
    let expected = json!(["--no-premises", "--skip kv.model", "--set 'network.latency_ms=7'"]);
    for line in [&format!("fuzz --seeds 0..1 --out weak {weakening}"), "merge weak"] {
        assert_eq!(recorded(&format!("{line} --junit junit.xml")), expected, "{line}");
        assert!(read("junit.xml").contains("ran with --no-premises --skip kv.model --set "), "{line}");
    }
    assert_eq!(recorded(&format!("fuzz --forever --seconds 1 --jobs 1 --out long {weakening}")), expected);
    assert_eq!(recorded("fuzz --seeds 0..1 --junit junit.xml"), json!([]));
    assert!(!read("junit.xml").contains("ran with"));
}

#[test]
fn no_premises_is_repeated_by_artifacts_and_printed_commands() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::fs::write(directory.join("raft.toml"), DENSE_RAFT).unwrap();
    for line in [
        "core --mutant election.vote_without_log_check",
        "core --machine shard --mutant shardkv.live_write_lost",
        "fuzz raft.toml --mutant replication.quorum_off_by_one",
        "fuzz --mutant replication.quorum_off_by_one",
    ] {
        let failed = sim(directory, &format!("{line} --no-premises"), 1);
        let replayed = sim(directory, command(&failed, "reproduce"), 0);
        assert_eq!(row(&replayed, "violation"), row(&failed, "violation"), "{line}");
        assert!(!row(&failed, "violation").contains("--no-premises"), "{failed}");
        assert!(command(&failed, "reproduce").contains("-no-premises-"), "{failed}");
        let has_flag =
            failed.lines().any(|text| text.starts_with("reproduce") && text.ends_with(" --no-premises"));
        assert_eq!(has_flag, line.starts_with("fuzz"), "{failed}");
    }
}

#[test]
fn resume_and_merge_reject_results_with_another_setting_of_no_premises() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    sim(directory, "fuzz --seeds 0..2 --shard 1/2 --out first", 0);
    sim(directory, "fuzz --seeds 0..2 --shard 2/2 --out second --no-premises", 0);
    for line in [
        "fuzz --seeds 0..2 --shard 1/2 --out first --resume --no-premises",
        "fuzz --seeds 0..2 --shard 2/2 --out second --resume",
        "merge first second",
    ] {
        assert!(sim(directory, line, 2).contains("only one of the two has --no-premises"), "{line}");
    }
    sim(directory, "fuzz --seeds 0..2 --shard 2/2 --out second --resume --no-premises", 0);
}
