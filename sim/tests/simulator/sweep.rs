//! The `sweep` command: its rows, files, errors and page.
#![cfg(madsim)]

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::browser::{browser, document};

pub(crate) const MEASURED: &str = "sim/tests/data/measured.toml";
/// Two variants with randomness, in short runs.
const VARIED: [&str; 7] = [
    MEASURED,
    "--vary",
    "cluster.nodes=1,3",
    "--set",
    "network.jitter_ms=[1, 4]",
    "--set",
    "phases.safety_ms=1700",
];

fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

fn sweep(out: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-sim"));
    command.current_dir(checkout()).arg("sweep").args(arguments).arg("--out").arg(out).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Runs a sweep that has to pass, and returns its CSV file.
fn csv(out: &Path, arguments: &[&str]) -> String {
    let output = sweep(out, arguments);
    assert!(output.status.success(), "{arguments:?}: {}{}", text(&output.stdout), text(&output.stderr));
    std::fs::read_to_string(out.join("rows.csv")).unwrap_or_default()
}

/// Runs a sweep that has to pass, and returns its rows.
pub(crate) fn rows(arguments: &[&str]) -> Vec<Value> {
    rows_with_code(0, arguments)
}

/// Runs a sweep that has to exit with `code`, and returns its rows.
fn rows_with_code(code: i32, arguments: &[&str]) -> Vec<Value> {
    let out = tempfile::tempdir().unwrap();
    let output = sweep(out.path(), arguments);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
    assert_eq!(code == 5, said.contains("undecided"), "{said}");
    let lines = std::fs::read_to_string(out.path().join("rows.jsonl")).unwrap();
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn sweep_rows_are_equal_for_any_jobs_and_for_resumed_shards() {
    let out = tempfile::tempdir().unwrap();
    let with = |name, more: &[&str]| {
        csv(&out.path().join(name), &[&VARIED, &["--seeds", "0..4"][..], more].concat())
    };
    let whole = with("one", &["--jobs", "1"]);
    assert_eq!(whole.lines().count(), 1 + 2 * 4);
    assert_eq!(with("three", &["--jobs", "3"]), whole);

    with("parts", &["--shard", "2/2"]);
    let part = std::fs::read_to_string(out.path().join("parts/rows-2-of-2.csv")).unwrap();
    assert_eq!(part.lines().count(), 1 + 4);
    assert_eq!(with("parts", &["--resume"]), whole);
}

#[test]
fn sweep_resume_rejects_the_runs_of_other_settings() {
    let out = tempfile::tempdir().unwrap();
    csv(out.path(), &[MEASURED, "--seeds", "0..1"]);
    let other =
        sweep(out.path(), &[MEASURED, "--seeds", "0..1", "--resume", "--set", "network.latency_ms=6"]);
    assert_eq!(other.status.code(), Some(2), "{}", text(&other.stderr));
}

#[test]
fn new_sweep_clears_the_files_of_earlier_sweeps_and_no_others() {
    let out = tempfile::tempdir().unwrap();
    let out = out.path();
    let names = |directory: &str| -> Vec<String> {
        let entries = std::fs::read_dir(out.join(directory)).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let short = [MEASURED, "--seeds", "0..2", "--set", "phases.safety_ms=1700"];
    for shard in ["1/2", "2/2"] {
        let failing = ["--shard", shard, "--set", "cluster.nodes=3", "--mutant", "election.vote_not_durable"];
        assert_eq!(sweep(out, &[&short[..], &failing].concat()).status.code(), Some(1));
    }
    let artifacts = names("variant-1");
    assert!(artifacts.len() == 2 && out.join("index-1-of-2.html").exists(), "shards keep each other's files");
    let own = ["figure-1-of-2.svg", "variant-1/small.json"];
    own.iter().for_each(|name| std::fs::write(out.join(name), "mine").unwrap());

    csv(out, &short);
    let mut left = names("");
    left.retain(|name| name.contains("-of-2") && !name.ends_with(".old") && !name.ends_with(".lock"));
    assert_eq!(left, [own[0]]);
    assert_eq!(names("variant-1"), ["small.json"]);
    assert!(artifacts.iter().all(|name| out.join("earlier/variant-1").join(name).exists()));
}

#[test]
fn recovery_counts_from_the_restart_that_ends_a_crash() {
    let recovery = |faults: &str| {
        let faults = format!("faults=[{faults}]");
        rows(&[MEASURED, "--seeds", "0..1", "--set", &faults]).remove(0)["recovery_ms"].as_f64()
    };
    let crash = "{ action = 'node.crash', target = 'n1', at_ms = 2000 }";
    let restart = "{ action = 'node.restart', target = 'n1', at_ms = 2500 }";
    let planned =
        recovery("{ action = 'node.crash', target = 'n1', at_ms = 2000, duration_ms = 500 }").unwrap();
    let restarted = recovery(&format!("{crash}, {restart}")).unwrap();
    assert!((planned - restarted).abs() < 250.0, "{planned}, {restarted}");
    assert!(recovery(restart).is_some_and(|ms| ms > 0.0));
    assert_eq!(recovery(crash), None);
}

#[test]
fn sweep_row_command_repeats_its_digest_without_measuring() {
    let row = rows(&[&VARIED[..], &["--seeds", "7..8"]].concat()).pop().unwrap();
    assert_eq!(row["cluster.nodes"], 3);
    assert!((1..=4).contains(&row["network.jitter_ms"].as_u64().unwrap()), "{row}");
    let command = format!("{} -o json", row["command"].as_str().unwrap());
    let output = Command::new("/bin/sh").current_dir(checkout()).args(["-c", &command]).output().unwrap();
    let again: Value = serde_json::from_slice(&output.stdout).expect(&command);
    assert_eq!(row["digest"].as_str().unwrap().strip_prefix("0x"), again["digest"].as_str());
}

#[test]
fn sweep_rejects_wrong_arguments_before_the_first_run() {
    let out = tempfile::tempdir().unwrap();
    let results = out.path().join("results");
    for (arguments, expected) in [
        (["--vary", "cluster.nods=1,3"], "did you mean `nodes`"),
        (["--vary", "cluster.nodes=3,99"], "with cluster.nodes=99: cluster.nodes: 99 is not within"),
        (["--vary", "cluster.nodes=3,3"], "two variants are named"),
        (["--vary=cluster.nodes=1,3", "--set=cluster.nodes=5"], "sets cluster.nodes twice"),
        (["--set", "sweep.seeds=2"], "use --seeds"),
        (["--set", "faults.0.at_ms=5"], "has no [[faults]]"),
        (["--set", "cluster.nodes=1,3"], "use --vary for a list"),
        (["--set", "cluster.nodes"], "expected KEY=VALUE"),
        (["--metric", "througput"], "did you mean `throughput`"),
        (["--seeds", "0..9999999"], "give --seeds a range"),
    ] {
        let output = sweep(&results, &[&[MEASURED][..], &arguments].concat());
        let message = text(&output.stderr);
        assert!(output.status.code() == Some(2) && message.contains(expected), "{arguments:?}: {message}");
        assert!(!results.exists(), "{arguments:?}");
    }
}

#[test]
fn sweep_warns_of_metrics_that_would_mislead() {
    let fault = |keys| format!("faults=[{{ target = 'n1', {keys} }}]");
    for (setting, expected, code) in [
        ("workload.operations=10".to_owned(), "ran out of operations", 0),
        (fault("action = 'node.restart', at_ms = 0"), "before the first leader", 0),
        (
            "faults=[{ action = 'client.gateway', target = 'c1', at_ms = 0 }]".to_owned(),
            "misbehave on purpose",
            0,
        ),
        (fault("action = 'node.crash', at_ms = 2000"), "a lower bound", 0),
        (fault("action = 'net.loss', at_ms = 2000, duration_ms = 9, rate = 0.0"), "never delivered", 5),
    ] {
        let row = rows_with_code(code, &[MEASURED, "--seeds", "0..1", "--set", &setting]).remove(0);
        assert!(row["warning"].as_str().is_some_and(|warning| warning.contains(expected)), "{row}");
    }
    let pause = "faults=[{ action = 'client.pause', target = 'c1', at_ms = 2000, duration_ms = 300 }]";
    let settings = ["--set", pause, "--set", "workload.think_ms=0"];
    for row in rows(&[&[MEASURED, "--seeds", "0..3"][..], &settings].concat()) {
        assert_eq!(row["warning"], Value::Null);
    }
}

#[test]
fn sweep_warns_if_one_client_runs_out_and_marks_the_plot() {
    let out = tempfile::tempdir().unwrap();
    let settings = ["workload.clients=2", "network.links.c2.n1=100", "workload.operations=200"];
    let overrides = settings.iter().flat_map(|setting| ["--set", setting]);
    let rows = csv(out.path(), &Vec::from_iter([MEASURED, "--seeds", "0..1"].into_iter().chain(overrides)));
    assert!(rows.contains("a client ran out"), "{rows}");
    let svg = std::fs::read_to_string(out.path().join("throughput.svg")).unwrap();
    assert!(svg.contains("warnings in 1 of 1 runs"));
}

#[test]
fn sweep_rows_have_the_drawn_values_of_faults_and_the_defaults_of_other_variants() {
    let out = tempfile::tempdir().unwrap();
    let scenario = out.path().join("drawn.toml");
    let fault = "[[faults]]\nat_ms = [2000, 2100]\naction = 'node.restart'\ntarget = 'n1'";
    let variants =
        "[[sweep.variants]]\nname = 'usual'\n[[sweep.variants]]\nset.cluster.election_timeout_max_ms = 400";
    let measured = std::fs::read_to_string(checkout().join(MEASURED)).unwrap();
    std::fs::write(&scenario, format!("{measured}\n{fault}\n{variants}")).unwrap();
    let usual = rows(&[scenario.to_str().unwrap(), "--seeds", "0..1"]).remove(0);
    assert!((2_000..=2_100).contains(&usual["faults.0.at_ms"].as_u64().unwrap()), "{usual}");
    assert_eq!(usual["cluster.election_timeout_max_ms"], 600);
}

#[test]
fn sweep_with_a_violation_fails_and_keeps_the_row() {
    let out = tempfile::tempdir().unwrap();
    let mutant = [
        "--mutant",
        "replication.quorum_off_by_one",
        "--set",
        "workload.put=100",
        "--set",
        "cluster.nodes=3",
    ];
    let output = sweep(out.path(), &[&[MEASURED, "--seeds", "0..1"][..], &mutant].concat());
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).contains("reproduce"), "{}", text(&output.stdout));
    let rows = std::fs::read_to_string(out.path().join("rows.csv")).unwrap();
    assert!(rows.contains(",0,fail,") && rows.contains("raft.") && rows.contains("not measured"), "{rows}");
}

#[test]
fn sweep_page_plots_each_variant_and_keeps_its_name_as_text() {
    let Some(browser) = browser() else { return };
    let out = tempfile::tempdir().unwrap();
    let scenario = out.path().join("named.toml");
    let variants = "[[sweep.variants]]\nname = '<img src=x>'\n[[sweep.variants]]\nname = 'far'\nset.network.latency_ms = 9";
    let measured = std::fs::read_to_string(checkout().join(MEASURED)).unwrap();
    std::fs::write(&scenario, format!("{measured}\n{variants}")).unwrap();
    csv(out.path(), &[scenario.to_str().unwrap(), "--seeds", "0..1", "--metric", "latency_p50_ms"]);

    let page = document(&browser, &out.path().join("index.html"), "");
    assert!(page.contains("&lt;img src=x&gt;</text>") && !page.contains("<img"));
    assert!(page.contains(r#"download="latency_p50_ms.svg""#));
    let svg = std::fs::read_to_string(out.path().join("latency_p50_ms.svg")).unwrap();
    assert_eq!(svg.matches("stroke-dasharray").count(), 2);
}

/// The rows of three nodes with one fault, whose `keys` are TOML, and with more `settings`.
fn rows_with_fault(keys: &str, settings: &[&str]) -> Vec<Value> {
    rows_with_fault_and_code(0, keys, settings)
}

fn rows_with_fault_and_code(code: i32, keys: &str, settings: &[&str]) -> Vec<Value> {
    let fault = format!("faults=[{{ {keys} }}]");
    let settings = [&[fault.as_str(), "cluster.nodes=3"], settings].concat();
    let overrides = settings.into_iter().flat_map(|setting| ["--set", setting]);
    rows_with_code(code, &Vec::from_iter([MEASURED, "--seeds", "0..3"].into_iter().chain(overrides)))
}

/// The last heartbeat arrives at most 50 ms before the fault, and an election timeout takes at least 300 ms.
#[test]
fn sweep_measures_the_failover_of_a_leader_that_keeps_its_role() {
    for (action, setting) in [
        ("net.partition", "protocol.check_quorum=false"),
        ("net.partition", "workload.clients=0"),
        ("node.pause", "workload.put=100"),
    ] {
        let keys = format!("action = '{action}', target = 'leader', at_ms = 1500, duration_ms = 2500");
        for row in rows_with_fault(&keys, &[setting]) {
            assert!(row["failover_ms"].as_f64().is_some_and(|ms| (250.0..1_500.0).contains(&ms)), "{row}");
        }
    }
}

/// Without check-quorum, a leader that sends but cannot receive is never replaced.
#[test]
fn sweep_counts_a_lost_leader_that_works_again_as_a_failover() {
    let deaf = "action = 'net.loss', target = 'leader', direction = 'to', rate = 1.0, at_ms = 2000, duration_ms = 900";
    for row in rows_with_fault(deaf, &["protocol.check_quorum=false", "workload.clients=0"]) {
        assert_eq!(row["leader_changes"], 0);
        assert!(row["failover_ms"].as_f64().is_some_and(|ms| (850.0..1_000.0).contains(&ms)), "{row}");
    }
}

/// The new leader commits one round trip of 10 ms and one write after its election.
#[test]
fn sweep_failover_begins_with_the_crash_and_needs_a_lost_leader() {
    for row in rows_with_fault("action = 'node.crash', target = 'leader', at_ms = 2000", &[]) {
        let commit_ms = row["failover_ms"].as_f64().unwrap() - row["leaderless_ms"].as_f64().unwrap();
        assert!((11.0..14.0).contains(&commit_ms), "{row}");
    }
    for row in rows_with_fault(
        "action = 'net.partition', target = 'follower', at_ms = 2000, duration_ms = 1500",
        &[],
    ) {
        assert_eq!(row["failover_ms"], Value::Null);
    }
}

#[test]
fn sweep_omits_the_metrics_of_a_fault_that_it_has_missed() {
    let crash_at = |ms: u32| format!("action = 'node.crash', target = 'leader', at_ms = {ms}");
    for row in rows_with_fault_and_code(5, &crash_at(100), &[]) {
        assert!(row["leaderless_ms"].is_null() && row["throughput"].is_null(), "{row}");
    }
    for row in rows_with_fault_and_code(5, &crash_at(1_500), &["phases.measure_from_ms=3500"]) {
        assert!(row["leaderless_ms"].is_null() && row["throughput"].is_number(), "{row}");
        assert!(row["warning"].as_str().unwrap().contains("before phases.measure_from_ms"), "{row}");
    }
    for keys in [
        "action = 'node.crash', target = 'n3', at_ms = 100",
        "action = 'node.pause', target = 'follower', at_ms = 1300, duration_ms = 100",
    ] {
        for row in rows_with_fault_and_code(5, keys, &["phases.measure_from_ms=3000"]) {
            assert!(row["longest_outage_ms"].is_null() && row["throughput"].is_number(), "{row}");
        }
    }
    let never = "action = 'node.crash', target = 'leader', at_ms = 2000, after = 'snapshot'";
    for settings in [&[][..], &["random_faults.kinds=['net.loss']"]] {
        assert!(
            rows_with_fault_and_code(5, never, settings).iter().all(|row| row["leaderless_ms"].is_null())
        );
    }
    // A disk that is slow from the start is a condition of the whole run.
    for row in
        rows_with_fault("action = 'disk.slow', target = 'n3', factor = 5, at_ms = 0, duration_ms = 4000", &[])
    {
        assert_eq!(row["leaderless_ms"], 0, "{row}");
    }
}

#[test]
fn sweep_is_undecided_only_if_no_run_has_measured_what_it_asks_for() {
    let rows = |code, fault: &str, options: &str| {
        let fault = format!("faults=[{{ {fault} }}]");
        let arguments = [MEASURED, "--set", "cluster.nodes=3", "--set", &fault];
        rows_with_code(code, &Vec::from_iter(arguments.into_iter().chain(options.split(' '))))
    };
    let loss = "action = 'net.loss', target = 'leader', at_ms = 2000, duration_ms = 1500, rate = 0.0";
    let from_zero = rows(0, loss, "--seeds 0..1 --vary faults.0.rate=0.0,1.0 --metric failover_ms");
    assert_eq!([&from_zero[0]["verdict"], &from_zero[1]["verdict"]], ["vacuous", "pass"]);
    rows(5, loss, "--seeds 0..1 --set faults.0.rate=0.01 --metric failover_ms");

    let crash = "action = 'node.crash', target = 'leader', at_ms = [100, 1000]";
    let some = rows(0, crash, "--seeds 0..8 --metric throughput");
    assert!(some.iter().any(|row| row["throughput"].is_null()), "{some:?}");
    rows(5, crash, "--seeds 0..1 --vary faults.0.at_ms=100,2000");

    rows_with_code(
        5,
        &[
            MEASURED,
            "--seeds",
            "0..1",
            "--set",
            "random_faults.kinds=['net.partition']",
            "--set",
            "phases.safety_ms=1600",
        ],
    );
}

#[test]
fn sweep_of_heavy_loss_passes_and_still_checks_liveness() {
    let lossy = [MEASURED, "--seeds", "0..3", "--set", "cluster.nodes=3", "--vary", "network.loss=0.5,0.9"];
    // At the higher loss, the cluster is not ready in time to be measured.
    assert!(rows_with_code(5, &lossy).iter().all(|row| row["verdict"] == "pass"));
    // Two minutes of failed elections lengthen the timeouts beyond the bound for a leader.
    let long = ["--set", "phases.safety_ms=120000", "--set", "cluster.nodes=5", "--set", "network.loss=0.85"];
    assert!(rows_with_code(5, &[&lossy[..3], &long].concat()).iter().all(|row| row["verdict"] == "pass"));

    let out = tempfile::tempdir().unwrap();
    let violation = |settings: [&str; 2]| {
        let overrides = settings.into_iter().flat_map(|setting| ["--set", setting]);
        let arguments =
            [MEASURED, "--seeds", "0..1", "--set", "cluster.nodes=3"].into_iter().chain(overrides);
        text(&sweep(out.path(), &Vec::from_iter(arguments)).stdout)
    };
    let impatient = violation(["network={ loss = 0.9, latency_ms = 60 }", "phases.acknowledge_ms=100"]);
    assert!(impatient.contains("sim.liveness") && !impatient.contains("latencies last"), "{impatient}");
    let slow = violation(["network.latency_ms=2000", "phases.leader_timeouts=2"]);
    assert!(slow.contains("the scenario's latencies last after the faults"), "{slow}");
}

#[test]
fn sweep_without_resume_keeps_the_earlier_journal() {
    let out = tempfile::tempdir().unwrap();
    let read = |name| std::fs::read_to_string(out.path().join(name)).unwrap();
    csv(out.path(), &[MEASURED, "--seeds", "0..2"]);
    let finished = read("runs.journal");
    csv(out.path(), &[MEASURED, "--seeds", "0..1"]);
    assert_eq!(read("runs.journal.old"), finished);

    let interrupted: String = finished.split_inclusive('\n').take(2).collect();
    std::fs::write(out.path().join("runs.journal"), &interrupted).unwrap();
    let output = sweep(out.path(), &[MEASURED, "--seeds", "0..1"]);
    assert!(text(&output.stderr).contains("runs.journal.1"), "{}", text(&output.stderr));
    assert_eq!(read("runs.journal.1"), interrupted);
}

#[test]
fn sweep_plots_a_metric_against_the_setting_and_goodput_over_time() {
    let out = tempfile::tempdir().unwrap();
    let pause = "faults=[{ action = 'node.pause', target = 'n1', at_ms = 2000, duration_ms = 500 }]";
    let varied = ["--vary", "network.latency_ms=2,4,8", "--vary", "workload.think_ms=1,2"];
    csv(out.path(), &[&[MEASURED, "--seeds", "0..6", "--set", pause][..], &varied].concat());
    let read = |name| std::fs::read_to_string(out.path().join(name)).unwrap();

    let against = read("throughput_by_variant.svg");
    assert!(
        against.contains(">network.latency_ms</text>") && against.contains(">workload.think_ms=2</text>")
    );
    assert_eq!(
        [against.matches("stroke-dasharray").count(), against.matches(r#""interval""#).count()],
        [2, 6]
    );

    let over_time = read("goodput_over_time.svg");
    assert!(over_time.contains(">node.pause n1</text>") && over_time.matches(r#""fault""#).count() == 1);
    let values = read("over_time.csv");
    let goodput_at = |ms| values.lines().find(|line| line.contains(&format!(",{ms},6,")))?.split(',').nth(4);
    assert_eq!(goodput_at(2_200), Some("0.0"));
    assert!(goodput_at(1_800).is_some_and(|goodput| goodput.parse::<f64>().unwrap() > 100.0), "{values}");
}

#[test]
fn sweep_shows_published_values_and_rejects_wrong_ones() {
    let out = tempfile::tempdir().unwrap();
    let scenario = out.path().join("published.toml");
    let measured = std::fs::read_to_string(checkout().join(MEASURED)).unwrap();
    let run = |published: &str| {
        std::fs::write(
            &scenario,
            format!("{measured}\n[[sweep.variants]]\nname = 'a'\npublished.{published}"),
        )
        .unwrap();
        sweep(out.path(), &[scenario.to_str().unwrap(), "--seeds", "0..1", "-o", "plain"])
    };
    let table = text(&run("latency_p50_ms = { mean = 20, max = 40 }").stdout);
    assert!(table.contains("a\tlatency_p50_ms\tmean\t20\t10\t0.50\n"), "{table}");
    for plot in ["latency_p50_ms.svg", "latency_p50_ms_by_variant.svg"] {
        let svg = std::fs::read_to_string(out.path().join(plot)).unwrap();
        assert_eq!(svg.matches(r#"class="published""#).count(), 1, "{plot}");
    }
    for (published, expected) in [
        ("througput.mean = 1", "did you mean `throughput`"),
        ("throughput.average = 1", "known: median, mean"),
        ("throughput.mean = nan", "write a number from 0"),
    ] {
        let message = text(&run(published).stderr);
        assert!(message.contains("published.toml:") && message.contains(expected), "{message}");
    }
}

#[test]
fn sweep_warns_of_a_late_start_a_missing_recovery_and_failed_operations() {
    let out = tempfile::tempdir().unwrap();
    let said = |options: &str| {
        let arguments = [MEASURED, "--seeds", "0..1", "-o", "plain"].into_iter().chain(options.split(' '));
        text(&sweep(out.path(), &Vec::from_iter(arguments)).stdout)
    };
    let plain = said("--metric throughput");
    assert!(!plain.contains("warning") && !plain.contains("failed"), "{plain}");
    assert!(said("--set phases.measure_from_ms=1 --set phases.safety_ms=1500").contains("period is shorter"));
    assert!(said("--metric recovery_ms").contains("recovery_ms needs"));
    let pause = "--set faults=[{action='node.pause',target='n1',at_ms=2000,duration_ms=1000}]";
    assert!(
        said(&format!("--metric throughput --set workload.deadline_ms=100 {pause}")).contains("failed\truns")
    );
}

#[test]
fn sweep_compares_published_values_only_with_the_variant_as_written() {
    let out = tempfile::tempdir().unwrap();
    let scenario = out.path().join("published.toml");
    let measured = std::fs::read_to_string(checkout().join(MEASURED)).unwrap();
    let variant = "[[sweep.variants]]\nname = 'a'\npublished.latency_p50_ms = { mean = 20 }";
    std::fs::write(&scenario, format!("{measured}\n{variant}")).unwrap();
    let arguments =
        [scenario.to_str().unwrap(), "--seeds", "0..1", "-o", "plain", "--vary", "network.latency_ms=5,9"];
    let table = text(&sweep(out.path(), &arguments).stdout);
    assert!(
        table.contains("=5\tlatency_p50_ms\tmean\t20") && !table.contains("=9\tlatency_p50_ms\tmean"),
        "{table}"
    );
    let changed =
        text(&sweep(out.path(), &[&arguments[..5], &["--set", "network.latency_ms=9"]].concat()).stdout);
    assert!(changed.contains("latency_p50_ms") && !changed.contains("latency_p50_ms\tmean\t20"), "{changed}");
}

#[test]
fn sweep_does_not_resume_rows_with_other_columns() {
    let out = tempfile::tempdir().unwrap();
    // The file has this latency too, so only the columns differ.
    csv(out.path(), &[MEASURED, "--seeds", "0..1", "--set", "network.latency_ms=5"]);
    assert_eq!(sweep(out.path(), &[MEASURED, "--seeds", "0..2", "--resume"]).status.code(), Some(2));
}

#[test]
fn sweep_keeps_heavy_loss_after_a_slow_bootstrap() {
    let settings = [
        "cluster={ ctrlers = 3, groups = 1 }",
        "phases={ safety_ms = 130000, measure_from_ms = 0 }",
        "workload.think_ms=200",
    ];
    let mut arguments = vec![MEASURED, "--seeds", "0..1", "--vary", "network.loss=0.3,0.9"];
    arguments.extend(settings.into_iter().flat_map(|setting| ["--set", setting]));
    let throughput =
        Vec::from_iter(rows_with_code(5, &arguments).iter().map(|row| row["throughput"].as_f64()));
    // At this loss the groups do not even become ready, so there is no measurement.
    assert!(matches!(throughput[..], [Some(_), None]), "{throughput:?}");
}
