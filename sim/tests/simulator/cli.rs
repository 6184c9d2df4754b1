//! The commands, as a script sees them: output, exit codes, and digests that do not depend on how a run is run.
#![cfg(madsim)]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn eraft_sim(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    command.current_dir(root()).args(arguments).output().expect("the binary runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

const SCENARIO: &str = "sim/tests/data/short.toml";

fn lines(output: &Output) -> Vec<Value> {
    text(&output.stdout).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn run(arguments: &[&str]) -> Value {
    let output = eraft_sim(&[&["run"], arguments, &["-o", "json"]].concat());
    assert_eq!(output.status.code(), Some(0), "{}{}", text(&output.stdout), text(&output.stderr));
    lines(&output).remove(0)
}

/// One line to standard error, with this exit code.
fn refused(arguments: &[&str], code: i32) -> String {
    let output = eraft_sim(arguments);
    let message = text(&output.stderr);
    assert_eq!((output.status.code(), message.lines().count()), (Some(code), 1), "{arguments:?}: {message}");
    message
}

#[test]
fn a_malformed_scenario_is_named_with_file_line_and_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("typo.toml");
    std::fs::write(&path, "[cluster]\nnods = 3\n").unwrap();
    let path = path.to_str().unwrap();
    let expected =
        format!("eraft-sim: {path}:2:1: cluster.nods: unknown key `nods`, did you mean `nodes`?\n");
    assert_eq!(refused(&["run", path], 2), expected);
    assert_eq!(refused(&["fuzz", path], 2), expected);
}

#[test]
fn what_is_not_there_is_refused_in_one_line() {
    let missing = refused(&["run", "scenarios/nowhere.toml"], 2);
    assert!(missing.contains("scenarios/nowhere.toml: No such file"), "{missing}");
    let mutant = refused(&["run", SCENARIO, "--mutant", "election.vote_twise"], 2);
    assert!(mutant.contains("did you mean `election.vote_twice`?"), "{mutant}");
    let artifact = refused(&["replay", SCENARIO], 2);
    assert!(artifact.contains(":1:1: not an artifact"), "{artifact}");
    let trace = refused(&["diff", SCENARIO, SCENARIO], 2);
    assert!(trace.contains("not a trace"), "{trace}");
    assert_eq!(eraft_sim(&["run", SCENARIO, "--sede", "1"]).status.code(), Some(2));
}

/// Regression: a run ended with an internal error if its trace filled the disk, and hung if the trace pipe
/// was closed.
#[test]
fn where_no_trace_can_be_written_is_the_callers_to_change() {
    let nowhere = refused(&["run", SCENARIO, "--trace", "nowhere/run.trace"], 2);
    assert!(nowhere.contains("nowhere/run.trace: cannot be written: No such file"), "{nowhere}");
    if Path::new("/dev/full").exists() {
        let full = refused(&["run", SCENARIO, "--trace", "/dev/full"], 2);
        assert!(full.contains("/dev/full: cannot be written: No space left"), "{full}");
    }
}

#[test]
fn list_names_everything_in_json() {
    let all = lines(&eraft_sim(&["list", "-o", "json"])).remove(0);
    for (kind, id) in
        [("faults", "net.partition"), ("invariants", "raft.vote_once"), ("mutants", "kv.no_dedup")]
    {
        let entries = all[kind].as_array().unwrap();
        assert!(entries.iter().any(|entry| entry["id"] == id), "{kind}: {id}");
    }
    assert!(all["mutants"].as_array().unwrap().iter().all(|mutant| mutant["oracle"].is_string()));
    let files: Vec<_> = all["scenarios"].as_array().unwrap().iter().map(|entry| &entry["file"]).collect();
    assert!(files.iter().any(|file| *file == "scenarios/standard.toml"), "{files:?}");
}

#[test]
fn a_run_has_one_digest_however_it_is_run() {
    let directory = tempfile::tempdir().unwrap();
    let trace = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let once = run(&[SCENARIO, "--seed", "3"]);
    let traced = run(&[SCENARIO, "--seed", "3", "--trace", &trace("one")]);
    let again = run(&[SCENARIO, "--seed", "3", "--trace", &trace("two"), "--history", &trace("history")]);
    let history = std::fs::read_to_string(trace("history")).unwrap();
    let report = eraft_checker::check_jsonl(history.as_bytes(), None, &Default::default()).unwrap();
    assert!(report.operations > 0 && report.verdict == eraft_checker::Verdict::Linearizable);
    assert_eq!([&traced["digest"], &again["digest"]], [&once["digest"]; 2]);
    assert_eq!(once["digest"].as_str().unwrap().len(), 16);
    assert_eq!(eraft_sim(&["diff", &trace("one"), &trace("two")]).status.code(), Some(0));

    run(&[SCENARIO, "--seed", "4", "--trace", &trace("other")]);
    let differs = eraft_sim(&["diff", &trace("one"), &trace("other")]);
    assert_eq!(differs.status.code(), Some(1));
    assert!(text(&differs.stdout).starts_with("event "), "{}", text(&differs.stdout));
    let differs = lines(&eraft_sim(&["diff", &trace("one"), &trace("other"), "-o", "json"])).remove(0);
    assert!(differs["same"] == false && differs["left"] != differs["right"], "{differs}");

    let fuzz = |jobs: &str| {
        let seeds = ["fuzz", SCENARIO, "--seeds", "3..6", "--check-determinism", "100", "-o", "json"];
        let output = eraft_sim(&[&seeds[..], &["--jobs", jobs]].concat());
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
        lines(&output).iter().map(|line| (line["seed"].clone(), line["digest"].clone())).collect::<Vec<_>>()
    };
    let (one, two) = (fuzz("1"), fuzz("2"));
    assert_eq!(one, two);
    assert_eq!(one[0].1, once["digest"]);
}

#[test]
fn a_planted_bug_is_found_and_its_artifact_runs_again() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().to_str().unwrap();
    let mutant =
        ["--mutant", "replication.quorum_off_by_one", "--seeds", "0..20", "--out", out, "-o", "json"];
    let output = eraft_sim(&[&["fuzz", SCENARIO], &mutant[..]].concat());
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stdout));
    let found = lines(&output).pop().unwrap();
    let artifact = found["artifact"].as_str().unwrap().to_owned();
    let replay = eraft_sim(&["replay", &artifact, "-o", "json"]);
    let report = lines(&replay).remove(0);
    assert_eq!((replay.status.code(), &report["digest_same"]), (Some(0), &Value::Bool(true)));
    assert_eq!(report["run"]["violation"], found["violation"]);

    // Another seed's digest in the artifact: the replay says where the two part.
    let mut altered: Value = serde_json::from_str(&std::fs::read_to_string(&artifact).unwrap()).unwrap();
    altered["seed"] = Value::from(altered["seed"].as_u64().unwrap() + 1);
    std::fs::write(&artifact, altered.to_string()).unwrap();
    let replay = eraft_sim(&["replay", &artifact, "-o", "json"]);
    let report = lines(&replay).remove(0);
    assert_eq!((replay.status.code(), &report["digest_same"]), (Some(1), &Value::Bool(false)));
    let first = report["differs_by_event"].as_u64().unwrap();
    assert_eq!(report["same_until_event"], first - 1);
    assert!(report["first_difference"][1].is_string(), "the event that differs, as it is now: {report}");
}

/// Regression: `replay` named the first differing event only if it was among the last 300, ignored unknown
/// settings, and reported a run truncated by `--until` as a pass.
#[test]
fn a_replay_that_is_cut_off_has_no_verdict_and_one_that_was_over_before_is_compared() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().to_str().unwrap();
    let mutant = ["--mutant", "replication.quorum_off_by_one", "--seeds", "0..20", "--out", out];
    let found = lines(&eraft_sim(&[&["fuzz", SCENARIO, "-o", "json"], &mutant[..]].concat())).pop().unwrap();
    let artifact = found["artifact"].as_str().unwrap();
    let until = |time: &str| {
        let output = eraft_sim(&["replay", artifact, "--until", time, "-o", "json"]);
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
        lines(&output).remove(0)
    };
    let early = until("50ms");
    assert!(early["stopped_at_seconds"].as_f64().unwrap() >= 0.05, "{early}");
    assert_eq!((&early["run"]["verdict"], &early["digest_same"]), (&Value::Null, &Value::Bool(true)));
    let late = until("1000s");
    assert_eq!((&late["run"]["verdict"], &late["violation_same"]), (&"fail".into(), &Value::Bool(true)));
    assert_eq!(late["stopped_at_seconds"], Value::Null);

    // A setting that there is no more: the run may be another one.
    let altered =
        std::fs::read_to_string(artifact).unwrap().replace("\"nodes\":", "\"nodez\": 5, \"nodes\":");
    std::fs::write(artifact, &altered).unwrap();
    assert_eq!(until("1000s")["unmatched"][0], "this build has no setting cluster.nodez = 5");
    std::fs::write(artifact, altered.replace("\"verdict\": \"fail\"", "\"verdict\": \"undecided\"")).unwrap();
    assert!(refused(&["shrink", artifact], 5).contains("its run is undecided"));
}

/// Regression: `core --mutant` reported `pass` for mutants outside the code that it runs.
#[test]
fn a_planted_bug_is_refused_where_it_cannot_be_seen() {
    let elsewhere = refused(&["core", "--mutant", "kv.no_dedup"], 2);
    assert!(elsewhere.contains("cargo sim model --mutant kv.no_dedup"), "{elsewhere}");
    let machine = refused(&["core", "--mutant", "shardkv.skip_config"], 2);
    assert!(machine.contains("--machine shard"), "{machine}");
    assert!(refused(&["model", "--mutant", "kv.reply_before_log"], 2).contains("--layer simulation"));
}

#[test]
#[ignore = "slower"]
fn the_corpus_speaks_json_and_shells_complete() {
    let output = eraft_sim(&["corpus", "run", "-o", "json"]);
    for line in lines(&output) {
        let is_open = line["artifact"].as_str().unwrap().contains("/open/");
        assert_eq!(line["state"], if is_open { "open" } else { "ok" }, "{line}");
    }
    let script = eraft_sim(&["completion", "bash"]);
    assert!(text(&script.stdout).contains("eraft-sim") && script.status.success());
}

#[test]
fn a_finding_is_shrunk_drawn_and_still_the_same_finding() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let out = path("found");
    let mutant =
        ["--mutant", "replication.quorum_off_by_one", "--seeds", "0..20", "--out", &out, "-o", "json"];
    let found = lines(&eraft_sim(&[&["fuzz", SCENARIO], &mutant[..]].concat())).pop().unwrap();
    let artifact = found["artifact"].as_str().unwrap().to_owned();

    let small = path("small.json");
    let output = eraft_sim(&["shrink", &artifact, "-o", &small, "--runs-max", "200", "--format", "json"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let report = lines(&output).remove(0);
    assert_eq!(report["fingerprint"], found["violation"]["fingerprint"]);
    let size = |when: &str, what: &str| report[when][what].as_u64().unwrap();
    assert!(size("after", "operations") < size("before", "operations"), "{report}");
    assert!(size("after", "faults") <= size("before", "faults"), "{report}");
    let sentences = report["schedule"].as_array().unwrap();
    assert!(sentences.last().unwrap().as_str().unwrap().contains("is violated"), "{report}");
    let again = eraft_sim(&["replay", &small]);
    assert_eq!(again.status.code(), Some(0), "{}", text(&again.stdout));
    let other_jobs = path("other.json");
    let again = eraft_sim(&["shrink", &artifact, "-o", &other_jobs, "--runs-max", "200", "--jobs", "1"]);
    assert_eq!(again.status.code(), Some(0));
    let read = |path: &str| std::fs::read(path).unwrap();
    assert!(read(&small) == read(&other_jobs), "another result with one thread");

    let page = path("page.html");
    let output = eraft_sim(&["explain", &small, "--html", &page, "-o", "json"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert_eq!(lines(&output)[0]["digest_same"], true, "{}", text(&output.stdout));
    let html = String::from_utf8(read(&page)).unwrap();
    assert!(
        html.len() < 5_000_000 && html.contains("raft.ack_durable") && !html.contains("://"),
        "{}",
        html.len()
    );
}

#[test]
fn the_exam_names_what_kills_a_mutant_and_its_table_is_complete() {
    let one = [
        "mutants",
        "--only",
        "replication.quorum_off_by_one",
        "--layer",
        "core",
        "--ranges",
        "2",
        "-o",
        "json",
    ];
    let output = eraft_sim(&one);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let row = lines(&output).remove(0);
    assert_eq!((&row["killed"], &row["oracle"]), (&Value::from(2), &Value::from("raft.ack_durable")));
    let check = eraft_sim(&["mutants", "--check", "--only", "replication.quorum_off_by_one"]);
    assert_eq!(check.status.code(), Some(0), "{}{}", text(&check.stdout), text(&check.stderr));
    let shrink = eraft_sim(&["mutants", "--shrink", "--only", "replication.quorum_off_by_one", "-o", "json"]);
    assert_eq!(shrink.status.code(), Some(0), "{}{}", text(&shrink.stdout), text(&shrink.stderr));
    let row = lines(&shrink).remove(0);
    assert_eq!(row["oracle"], "raft.ack_durable");
    let faults = |size: &str| row[size]["faults"].as_u64().unwrap();
    assert!(faults("before") >= 10 && faults("after") <= 5, "{row}");
}

/// Returns a function that looks up a column in the last row of `scale`.
fn scale(arguments: &str) -> impl Fn(&str) -> f64 {
    let output = eraft_sim(&["scale"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(0), "{}{}", text(&output.stdout), text(&output.stderr));
    let table = text(&output.stdout);
    move |column| {
        let start = table.find(column).expect("the header has the column");
        let row = table.lines().last().expect("a row");
        row[start..].split(' ').next().and_then(|cell| cell.parse().ok()).expect("a number")
    }
}

#[test]
fn scale_shows_that_the_disks_limit_the_throughput() {
    let column = scale("--groups 1,2 --loads put --disk-kb 50 --seconds 2");
    assert!(column("disk busy") > 0.9 && (1.7..2.3).contains(&column("ratio")), "{}", column("ratio"));
}

/// A coordinator rarely returns to a shard in time if there are many, so most commits needed a fifth entry to be forgotten.
#[test]
#[ignore = "slower"]
fn transaction_needs_no_forget_entry_when_other_clients_use_its_primary() {
    let entries = scale("--groups 4 --loads txn --seconds 1")("entries/op");
    assert!(entries < 4.15, "{entries} log entries per transaction");
}

/// GNU `timeout` signals the process, and then its group.
#[test]
fn fuzz_writes_its_report_after_two_signals_in_quick_succession() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#""$0" fuzz "$1" --seconds 60 --jobs 1 --junit fuzz.xml &
        while kill -0 $! && [ ! -e artifacts/results.jsonl ]; do sleep 0.05; done
        kill $!; sleep 0.01; kill $!; wait $!"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_eraft-sim")]).arg(root().join("scenarios/standard.toml"));
    let output = shell.current_dir(&directory).output().unwrap();
    assert!(directory.path().join("fuzz.xml").exists(), "{output:?}");
}

#[test]
fn corpus_renew_reports_an_interruption_and_keeps_the_artifact() {
    let directory = tempfile::tempdir().unwrap();
    let found = fixed_artifact(&["run", SCENARIO], directory.path());
    let before = std::fs::read(&found).unwrap();
    // No seed shows this mutant in an unsharded group. The thread appears once the signal handlers are installed.
    let script = r#""$0" corpus renew "$1" --mutant shardkv.skip_config --seeds 0..5000 --jobs 1 &
        while kill -0 $! && ! grep -qx signals /proc/$!/task/*/comm; do sleep 0.05; done
        kill $!; wait $!"#;
    let output =
        Command::new("sh").args(["-c", script, env!("CARGO_BIN_EXE_eraft-sim"), &found]).output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    assert!(text(&output.stderr).contains("is unchanged"), "{output:?}");
    assert_eq!(std::fs::read(&found).unwrap(), before);
}

/// Runs a command that finds a mutant, and returns a copy of its artifact without the mutant, as after a fix.
fn fixed_artifact(command: &[&str], directory: &Path) -> String {
    let flags =
        ["--mutant", "replication.quorum_off_by_one", "--out", directory.to_str().unwrap(), "-o", "json"];
    let report = lines(&eraft_sim(&[command, &flags].concat())).remove(0);
    let found = report["artifact"].as_str().unwrap();
    assert_eq!(eraft_sim(&["replay", found, "--check-fix"]).status.code(), Some(1));
    let mut artifact: Value = serde_json::from_slice(&std::fs::read(found).unwrap()).unwrap();
    artifact["mutant"] = Value::Null;
    let fixed = directory.join("fixed.json");
    std::fs::write(&fixed, artifact.to_string()).unwrap();
    fixed.display().to_string()
}

#[test]
fn check_fix_accepts_the_artifacts_of_clusters_and_schedulers() {
    for command in [&["run", SCENARIO][..], &["core"]] {
        let directory = tempfile::tempdir().unwrap();
        let fixed = fixed_artifact(command, directory.path());
        let output = eraft_sim(&["replay", &fixed, "--check-fix", "--seeds", "1"]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
}

#[test]
fn commands_with_many_seeds_report_an_interruption() {
    let directory = tempfile::tempdir().unwrap();
    let fixed = fixed_artifact(&["run", SCENARIO], directory.path());
    let mut timeout = Command::new("timeout");
    timeout.args([
        "--preserve-status",
        "3",
        env!("CARGO_BIN_EXE_eraft-sim"),
        "replay",
        &fixed,
        "--check-fix",
    ]);
    let output = timeout.args(["--seeds", "0..100000", "--jobs", "1", "-o", "json"]).output().unwrap();
    assert_eq!((output.status.code(), &lines(&output)[0]["interrupted"]), (Some(125), &Value::Bool(true)));

    let mut timeout = Command::new("timeout");
    timeout.args([
        "--preserve-status",
        "3",
        env!("CARGO_BIN_EXE_eraft-sim"),
        "explain",
        &fixed,
        "--jobs",
        "1",
    ]);
    let output =
        timeout.args(["--seeds", "0..10000", "--html"]).arg(directory.path().join("page")).output().unwrap();
    assert!(output.status.code() == Some(5) && text(&output.stdout).contains("interrupted"), "{output:?}");
}

#[test]
fn replay_from_a_moment_changes_only_later_events_and_repeats() {
    let directory = tempfile::tempdir().unwrap();
    let artifact = fixed_artifact(&["run", SCENARIO], directory.path());
    let traced = |name: &str, flags: &[&str]| {
        let path = directory.path().join(name).display().to_string();
        eraft_sim(&[&["replay", &artifact, "--trace", &path], flags].concat());
        path
    };
    let reseeded = |name, seed| traced(name, &["--seeds", seed, "--from", "500ms"]);
    let first = reseeded("first", "0");
    let difference_ms = |other: String| {
        let report = lines(&eraft_sim(&["diff", &first, &other, "-o", "json"])).remove(0);
        report["left"][0]["at_ns"].as_u64().map(|ns| ns / 1_000_000)
    };
    assert_eq!(difference_ms(reseeded("again", "0")), None);
    for at in [traced("recorded", &[]), reseeded("other", "1")].map(difference_ms) {
        assert!(matches!(at, Some(500..1_000)), "{at:?}");
    }
}

#[test]
fn peers_notice_a_kill_immediately_and_a_power_loss_only_by_its_silence() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("down.toml");
    let noticed_after_s = |action: &str| {
        let fault = format!("at_ms = 1500\naction = \"{action}\"\ntarget = \"n3\"\nduration_ms = 3000");
        std::fs::write(&file, format!("[phases]\nsafety_ms = 5000\n[[faults]]\n{fault}\n")).unwrap();
        let output = eraft_sim(&["run", file.to_str().unwrap(), "--log-level", "debug"]);
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
        let log = text(&output.stderr);
        let ends = log.lines().filter(|line| line.contains("peer stream ended") && line.contains("to=n3"));
        let mut times =
            ends.map(|line| line.split_whitespace().next().unwrap().parse::<f64>().unwrap() - 1.5);
        times.find(|after| *after >= 0.0).expect("a stream ends")
    };
    assert!(noticed_after_s("node.kill") < 0.1);
    assert!((0.5..3.0).contains(&noticed_after_s("node.crash")));
}

#[test]
fn logs_have_elections_with_run_time_and_node_names_and_change_no_digest() {
    let scenario = "scenarios/dense/migration.toml";
    let digest = run(&[scenario])["digest"].clone();
    let logged = |flags: &[&str]| {
        let output = eraft_sim(&[&["run", scenario, "-o", "json"], flags].concat());
        assert_eq!(lines(&output)[0]["digest"], digest);
        text(&output.stderr)
    };
    let all = logged(&["--log-level", "debug"]);
    assert!(all.contains("eraft::sim: phase liveness") && !all.contains("madsim") && !all.contains("n1001"));
    let group = logged(&["--log-level", "node=info,apply=debug", "--log-node", "g100"]);
    assert!(group.contains("role=\"leader\"") && group.contains("eraft::apply"), "{group}");
    for line in group.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        assert!(words[0].parse::<f64>().unwrap() < 600.0 && words[1].starts_with("g100n"), "{line}");
    }
    assert!(logged(&["--log-node", "n9"]).contains("no log line matched"));
    assert_eq!(eraft_sim(&["run", scenario, "--log-node", "leader"]).status.code(), Some(2));
}

#[test]
fn trace_prints_events_with_raft_states_as_json_lines() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    run(&[SCENARIO, "--trace", path]);
    let events = lines(&eraft_sim(&["trace", path]));
    assert_eq!(events.last().unwrap()["event"], events.len());
    let elected = events.iter().find(|event| event["state"]["role"] == "leader").unwrap();
    let (node, state) = (&elected["node"], &elected["state"]);
    assert_eq!([&state["vote"], &state["leader"], &state["last"]["term"]], [node, node, &state["term"]]);
    assert!(events.iter().any(|event| event["kind"] == "applied" && event["applied"] == state["last"]));
    assert!(refused(&["trace", SCENARIO], 2).contains("not a trace"));
}

#[test]
fn explain_draws_a_passing_seed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let command = ["explain", SCENARIO, "--html", file.path().to_str().unwrap(), "-o", "json"];
    assert!(refused(&command, 2).contains("add --seed"));
    let report = lines(&eraft_sim(&[&command[..], &["--seed", "1"]].concat())).remove(0);
    assert!(report["messages"].as_u64() > Some(0) && report["operations"].as_u64() > Some(0), "{report}");
    assert!(std::fs::read_to_string(&file).unwrap().contains(r#"<body data-verdict="pass">"#));
}

#[test]
fn artifact_starts_experiments() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().to_str().unwrap();
    let mutant = "replication.quorum_off_by_one";
    let first =
        lines(&eraft_sim(&["run", SCENARIO, "--mutant", mutant, "--out", out, "-o", "json"])).remove(0);
    let (found, oracle) =
        (first["artifact"].as_str().unwrap(), first["violation"]["oracle"].as_str().unwrap());
    let recorded = std::fs::read(found).unwrap();
    let replay =
        |flags: &[&str]| eraft_sim(&[&["replay", found, "--out", out, "-o", "json"], flags].concat());
    assert_eq!(replay(&["--mutant", "none"]).status.code(), Some(0));
    assert_ne!(lines(&replay(&["--skip", oracle]))[0]["violation"]["oracle"], oracle);
    let larger = replay(&["--set", "cluster.nodes=5"]);
    assert_eq!(larger.status.code(), Some(1), "{larger:?}");
    let changed = std::fs::read(lines(&larger)[0]["artifact"].as_str().unwrap()).unwrap();
    let changed: Value = serde_json::from_slice(&changed).unwrap();
    assert_eq!(changed["plan"]["configuration"]["cluster"]["nodes"], 5);
    assert_eq!(std::fs::read(found).unwrap(), recorded);

    let scenario = format!("{out}/mine.toml");
    assert_eq!([0, 1].map(|_| replay(&["--scenario", &scenario]).status.code()), [Some(0), Some(2)]);
    assert_eq!(eraft_sim(&["run", &scenario, "--mutant", mutant, "--out", out]).status.code(), Some(1));
}

#[test]
fn experiment_is_no_evidence_without_the_recorded_faults_or_oracle() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().to_str().unwrap();
    let scenario = format!("{out}/late.toml");
    // The fault waits for the first election, whose leader then commits without a quorum.
    let fault = "{ after = 'election', action = 'node.pause', target = 'there', duration_ms = 5 }";
    std::fs::write(
        &scenario,
        format!("faults = [{fault}]\nphases.safety_ms = 2000\nphases.heal = 'all'\nrandom_faults.kinds = []"),
    )
    .unwrap();
    let mutant = "replication.quorum_off_by_one";
    let first =
        lines(&eraft_sim(&["run", &scenario, "--mutant", mutant, "--out", out, "-o", "json"])).remove(0);
    let (found, oracle) =
        (first["artifact"].as_str().unwrap(), first["violation"]["oracle"].as_str().unwrap());
    let code = |flags: &[&str]| {
        eraft_sim(&[&["replay", found, "--out", out, "--mutant", "none"], flags].concat())
            .status
            .code()
            .unwrap()
    };
    let check = ["--check-fix", "--seeds", "0..2"];
    let (never, skip) = (["--set", "faults.0.after=snapshot"], ["--skip", oracle]);
    assert_eq!([code(&[]), code(&never), code(&["--set", "faults=[]"])], [0, 5, 0]);
    assert_eq!([&[][..], &never, &skip].map(|flags| code(&[&check, flags].concat())), [0, 125, 125]);
    let run = |flags: &[&str]| eraft_sim(&[&["run", &scenario, "--out", out], flags].concat()).status.code();
    assert_eq!([run(&[]), run(&never)], [Some(0), Some(5)]);
}

#[test]
fn check_fix_is_unknown_if_the_recorded_oracle_has_nothing_to_check() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().to_str().unwrap();
    let scenario = format!("{out}/lossy.toml");
    std::fs::write(&scenario, "network.loss = 0.2\nworkload.deadline_ms = 9000\nphases.heal = 'all'")
        .unwrap();
    let first = lines(&eraft_sim(&["run", &scenario, "--mutant", "kv.no_dedup", "--out", out, "-o", "json"]))
        .remove(0);
    let check = ["replay", first["artifact"].as_str().unwrap(), "--check-fix", "--seeds", "0..1"];
    let code = |flags: &[&str]| eraft_sim(&[&check, flags].concat()).status.code().unwrap();
    assert_eq!([code(&["--mutant", "none"]), code(&["--set", "workload.clients=0"])], [0, 125]);
}

#[test]
fn scheduler_steps_do_not_pass_without_the_check_that_ended_them() {
    let directory = tempfile::tempdir().unwrap();
    eraft_sim(&["core", "--mutant", "election.vote_twice", "--out", directory.path().to_str().unwrap()]);
    let found = std::fs::read_dir(&directory).unwrap().next().unwrap().unwrap().path();
    let output = eraft_sim(&["replay", found.to_str().unwrap(), "--no-premises"]);
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert!(text(&output.stdout).contains("add --seeds"), "{output:?}");
    // Skipping any oracle of Raft also skips its premises.
    let check = ["replay", found.to_str().unwrap(), "--check-fix", "--seeds", "0..2", "--mutant", "none"];
    assert_eq!(eraft_sim(&[&check[..], &["--skip", "raft.log_matching"]].concat()).status.code(), Some(125));
}

#[test]
fn check_fix_is_unknown_without_the_premises_that_have_reported_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().to_str().unwrap();
    let scenario = format!("{out}/reads.toml");
    std::fs::write(&scenario, "phases.safety_ms = 1000\nchecks.also = 'raft.premises'").unwrap();
    let run = ["run", &scenario, "--mutant", "kv.read_without_barrier", "--out", out, "-o", "json"];
    let first = lines(&eraft_sim(&run)).remove(0);
    let check =
        ["replay", first["artifact"].as_str().unwrap(), "--check-fix", "--seeds", "0..1", "--mutant", "none"];
    let code = |flags: &[&str]| eraft_sim(&[&check, flags].concat()).status.code().unwrap();
    assert_eq!(
        [code(&[]), code(&["--skip", "raft.vote_once"]), code(&["--skip", "kv.durability"])],
        [0, 125, 0]
    );
}

#[test]
fn refused_campaign_or_merge_leaves_no_earlier_report() {
    let directory = tempfile::tempdir().unwrap();
    let junit = directory.path().join("junit.xml");
    for command in [["merge", directory.path().to_str().unwrap()], ["fuzz", "--mutant=typo"]] {
        std::fs::write(&junit, "all passed").unwrap();
        refused(&[&command[..], &["--junit", junit.to_str().unwrap()]].concat(), 2);
        assert!(!junit.exists(), "{command:?}");
    }
}

#[test]
fn history_in_place_of_an_artifact_or_scenario_is_sent_to_the_checker() {
    let directory = tempfile::tempdir().unwrap();
    let history = directory.path().join("history.jsonl").display().to_string();
    run(&[SCENARIO, "--history", &history]);
    for command in ["replay", "run"] {
        assert!(refused(&[command, &history], 2).contains("`eraft-check`"));
    }
}
