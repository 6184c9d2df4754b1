//! Tests of the `eraft-check` command: its exit codes, standard output and standard error.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

const LEGAL: &str = r#"{"format":"eraft-history","version":1,"model":"kv"}
{"process":1,"type":"invoke","f":"put","key":"a","value":"1"}
{"process":2,"type":"invoke","f":"get","key":"a"}
{"process":1,"type":"ok"}
{"process":2,"type":"ok","value":"1"}
"#;

const STALE: &str = r#"{"format":"eraft-history","version":1,"model":"kv"}
{"process":1,"type":"invoke","f":"put","key":"a","value":"1"}
{"process":1,"type":"ok"}
{"process":1,"type":"invoke","f":"put","key":"a","value":"2"}
{"process":3,"type":"invoke","f":"put","key":"a","value":"3"}
{"process":1,"type":"ok"}
{"process":2,"type":"invoke","f":"get","key":"a"}
{"process":2,"type":"ok","value":"1"}
"#;

const BROKEN: &str = "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}\n{\"process\":1,";

struct Files(TempDir);

impl Files {
    fn new() -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        let header = LEGAL.lines().next().unwrap();
        for (name, content) in
            [("legal", LEGAL), ("stale", STALE), ("broken", BROKEN), ("empty", ""), ("header", header)]
        {
            std::fs::write(files.path(name), content).unwrap();
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut command = command();
        command.current_dir(self.0.path()).args(args).output().unwrap()
    }
}

pub fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-check"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ERAFT_")) {
        command.env_remove(name);
    }
    command
}

pub fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap()
}

pub fn stderr(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).unwrap()
}

#[test]
fn exit_codes() {
    let files = Files::new();
    for (args, code) in [
        (&["legal"][..], 0),
        (&["stale"], 1),
        (&["broken"], 2),
        (&["empty"], 5),
        (&["header"], 5),
        (&["absent"], 2),
        (&[], 2),
        (&["--model", "queue", "legal"], 2),
        (&["--model", "register", "legal"], 2),
        (&["--timeout", "5", "legal"], 2),
        (&["--steps", "1", "legal"], 5),
        (&["--memory", "1B", "legal"], 5),
        (&["--timeout", "0s", "legal"], 5),
        // A violation takes precedence over an unreadable file, which takes precedence over an undecided one.
        (&["legal", "stale", "broken"], 1),
        (&["broken", "legal"], 2),
        (&["--steps", "1", "legal", "broken"], 2),
        (&["--help"], 0),
        (&["--version"], 0),
    ] {
        let output = files.run(args);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", stderr(&output));
        assert_eq!(stderr(&output).is_empty(), code != 2 && !args.contains(&"broken"), "{args:?}");
    }
}

#[test]
fn undecided_verdict_suggests_raising_the_limit() {
    let files = Files::new();
    for (limit, remedy) in [
        (["--steps", "1"], "--steps 100, or omit --steps"),
        (["--memory", "1B"], "--memory 4MiB"),
        (["--timeout", "0s"], "--timeout 10s"),
    ] {
        let said = files.run(&[&limit[..], &["legal"]].concat());
        let output = stdout(&said);
        assert!(output.contains(&format!("; retry with a higher limit: {remedy}")), "{output}");
    }
}

#[test]
fn model_option_points_to_the_consistency_option() {
    let files = Files::new();
    for (args, tip) in [
        (["--model", "serializable"], Some("serializable'")),
        (["--model", "READ COMMITTED"], Some("read-committed'")),
        (["--model", "regster"], None),
        (["--format", "serializable"], None),
    ] {
        let output = files.run(&[&args[..], &["legal"]].concat());
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        let found = stderr(&output).lines().find_map(|line| Some(line.split_once("use '--consistency ")?.1));
        assert_eq!(found, tip, "{}", stderr(&output));
    }
}

/// Regression: a read that had observed an earlier append was said to have observed the initial state.
#[test]
fn explanation_names_the_write_that_a_state_lacks() {
    let files = Files::new();
    let history = r#"{"format":"eraft-history","version":1,"model":"kv"}
{"process":1,"type":"invoke","f":"append","key":"a","value":"1"}
{"process":1,"type":"ok"}
{"process":1,"type":"invoke","f":"append","key":"a","value":"2"}
{"process":1,"type":"ok"}
{"process":1,"type":"invoke","f":"get","key":"a"}
{"process":1,"type":"ok","value":"1"}
"#;
    std::fs::write(files.path("lost"), history).unwrap();
    let output = files.run(&["lost"]);
    let expected = "append \"a\" \"2\" -> ok (process 1, lines 4-5) returned before get \"a\" -> \"1\" (process 1, lines 6-7) \
                    was invoked, yet the latter observed a state that does not reflect the former;";
    assert!(stdout(&output).contains(expected), "{}", stdout(&output));
}

#[test]
fn malformed_file_gets_an_error_and_no_verdict() {
    let output = Files::new().run(&["-o", "json", "broken", "legal"]);
    assert_eq!(stdout(&output).lines().count(), 1, "{}", stdout(&output));
    let message = stderr(&output);
    assert!(message.starts_with("eraft-check: broken:2:13: EOF while parsing"), "{message}");
}

#[test]
fn json_output_has_one_line_per_file() {
    let output = Files::new().run(&["-o", "json", "legal", "stale"]);
    let mut lines = stdout(&output).lines().map(|line| {
        let mut value: serde_json::Value = serde_json::from_str(line).unwrap();
        // These depend on the machine and on the engine.
        assert!(value["seconds"].take().is_f64() && value["steps"].take().is_u64());
        value
    });
    let legal = serde_json::json!({
        "file": "legal", "verdict": "linearizable", "operations": 2, "unknown": 0, "failed": 0, "partitions": 1,
        "steps": null, "core": [], "reason": null, "seconds": null,
    });
    assert_eq!(lines.next(), Some(legal));
    let stale = serde_json::json!({
        "file": "stale", "verdict": "violation", "operations": 4, "unknown": 1, "failed": 0, "partitions": 1,
        "steps": null, "partition": "\"a\"", "prefix": 2, "states": ["\"2\""],
        "core": [
            {"role": "unplaceable", "process": 2, "operation": "get \"a\" -> \"1\"", "invoked_line": 7, "returned_line": 8},
            {"role": "conflict", "process": 1, "operation": "put \"a\" \"1\" -> ok", "invoked_line": 2, "returned_line": 3},
            {"role": "conflict", "process": 1, "operation": "put \"a\" \"2\" -> ok", "invoked_line": 4, "returned_line": 6},
        ],
        "reason": "\"a\": not linearizable: put \"a\" \"2\" -> ok (process 1, lines 4-6) completed before get \"a\" -> \"1\" \
                   (process 2, lines 7-8) was invoked, yet the latter observed no change since the earlier put \"a\" \"1\" -> ok \
                   (process 1, lines 2-3); the first 2 completed operations are linearizable",
        "seconds": null,
    });
    assert_eq!(lines.next(), Some(stale));
}

#[test]
fn html_option_renders_a_single_history() {
    let files = Files::new();
    for (args, code, drawn) in [
        (&["stale", "--html", "picture.html"][..], 1, true),
        (&["legal", "--html", "picture.html"], 0, true),
        (&["--steps", "1", "legal", "--html", "picture.html"], 5, true),
        (&["broken", "--html", "picture.html"], 2, false),
        (&["legal", "stale", "--html", "picture.html"], 2, false),
        (&["legal", "--html", "absent/picture.html"], 2, false),
        (&["stale", "--html", "absent/picture.html"], 1, false),
    ] {
        let picture = files.path("picture.html");
        let _ = std::fs::remove_file(&picture);
        let output = files.run(args);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", stderr(&output));
        assert_eq!(std::fs::exists(&picture).unwrap(), drawn, "{args:?}");
        assert_eq!(stderr(&output).is_empty(), drawn, "{args:?}: {}", stderr(&output));
    }
    // The verdict is printed even if the timeline cannot be written.
    assert!(stdout(&files.run(&["stale", "--html", "absent/x"])).starts_with("stale: violation"));
}

#[test]
fn text_output_explains_the_violation() {
    let files = Files::new();
    let plain = files.run(&["stale"]);
    let text = stdout(&plain);
    assert!(
        text.starts_with("stale: violation: 4 operations (1 of unknown outcome), 1 partition, "),
        "{text}"
    );
    assert!(text.contains("\n  unplaceable: process 2, get \"a\" -> \"1\" (lines 7-8)\n"), "{text}");
    assert!(text.contains("\n  conflict: process 1, put \"a\" \"2\" -> ok (lines 4-6)"), "{text}");
    let table = files.run(&["-o", "table", "legal", "stale"]);
    let text = stdout(&table);
    assert!(
        text.contains("linearizable")
            && text.contains("\nstale: violation\n  \"a\": not linearizable: put \"a\" \"2\""),
        "{text}"
    );
    assert!(!text.contains('\u{1b}'), "no colour in a pipe");
}

#[test]
fn ci_output_formats_report_each_file() {
    let files = Files::new();
    let output = |form| stdout(&files.run(&["-o", form, "legal", "stale", "broken"])).to_owned();
    let junit = output("junit");
    for part in [
        r#"<testsuites tests="3" skipped="0" failures="1" errors="1""#,
        r#"name="legal" classname="linearizability" time="#,
        r#"<failure message="&quot;a&quot;: not linearizable: put &quot;a&quot; &quot;2&quot;"#,
        r#"<error message="broken:2:13: EOF"#,
        r#" type="violation">"#,
        r#" type="unreadable">"#,
    ] {
        assert!(junit.contains(part), "{part}: {junit}");
    }
    let github = output("github");
    let lines: Vec<&str> = github.lines().collect();
    assert_eq!((lines.len(), lines[0]), (3, "linearizable: legal"), "{github}");
    assert!(
        lines[1]
            .starts_with("::error file=stale,line=7,title=not linearizable::\"a\": not linearizable: put"),
        "{github}"
    );
    assert!(
        lines[2].starts_with("::error file=broken,title=unreadable history::broken:2:13: EOF"),
        "{github}"
    );
}

#[test]
fn jepsen_store_directory_resolves_to_its_history() {
    let files = Files::new();
    std::fs::create_dir_all(files.path("store/latest")).unwrap();
    let read =
        "{:type :invoke, :process 0, :f :read, :value nil}\n{:type :ok, :process 0, :f :read, :value nil}\n";
    std::fs::write(files.path("store/latest/history.edn"), read).unwrap();
    for folder in ["store", "store/latest"] {
        let output = files.run(&[folder]);
        let text = stdout(&output);
        assert!(text.starts_with("store/latest/history.edn: linearizable: 1 operation"), "{output:?}");
        assert!(text.ends_with("; model cas-register, guessed from :read\n"), "{text}");
    }
}

#[test]
fn command_reads_stdin_with_model_from_environment() {
    let mut child = command()
        .args(["-o", "json", "-"])
        .env("ERAFT_MODEL", "register")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let events = "{\"process\":1,\"type\":\"invoke\",\"f\":\"read\"}\n{\"process\":1,\"type\":\"ok\",\"value\":\"1\"}\n";
    child.stdin.take().unwrap().write_all(events.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stdout(&output)
            .contains("read -> \\\"1\\\" (process 1, lines 1-2) observed a value that no operation"),
        "{}",
        stdout(&output)
    );
}

#[test]
fn every_flag_may_come_from_the_environment() {
    let files = Files::new();
    let run = |variables: &[(&str, &str)], args: &[&str]| {
        let mut command = command();
        command.current_dir(files.0.path()).envs(variables.iter().copied()).args(args).output().unwrap()
    };
    let core = run(&[("ERAFT_MINIMIZE", "core"), ("ERAFT_HTML", "page"), ("ERAFT_JOBS", "1")], &["stale"]);
    assert_eq!(core.status.code(), Some(1), "{core:?}");
    assert!(files.path("core").exists() && files.path("page").exists());
    assert_eq!(run(&[("ERAFT_WITNESS", "order")], &["legal"]).status.code(), Some(0));
    let verified = run(&[("ERAFT_VERIFY", "order")], &["legal"]);
    assert!(stdout(&verified).contains("verified with the witness order"), "{verified:?}");
    // With `--follow` the rest of the file is not read, so the noise does not matter.
    std::fs::write(files.path("noisy"), format!("{STALE}noise\n")).unwrap();
    assert_eq!(run(&[("ERAFT_FOLLOW", "1")], &["noisy"]).status.code(), Some(1));
    assert_eq!(run(&[("ERAFT_FOLLOW", "0")], &["noisy"]).status.code(), Some(2));
    // Variables for checking do not affect the subcommands.
    let settings = [("ERAFT_MODEL", "kv"), ("ERAFT_TIMEOUT", "5s"), ("ERAFT_OPERATIONS", "3")];
    let generated = run(&settings, &["generate"]);
    assert_eq!((generated.status.code(), stdout(&generated).lines().count()), (Some(0), 7), "{generated:?}");
    for shell in ["bash", "zsh", "fish"] {
        let script = run(&settings, &["completion", shell]);
        assert_eq!(script.status.code(), Some(0), "{script:?}");
        assert!(stdout(&script).contains("minimize") && stdout(&script).contains("eraft-check"), "{shell}");
    }
}

#[test]
fn initial_option_sets_the_initial_value() {
    let files = Files::new();
    let read = "{:type :invoke, :f :read, :value nil, :process 0, :time 1000000}\n\
                {:type :ok, :f :read, :value -1, :process 0, :time 2000000}\n";
    std::fs::write(files.path("read.edn"), read).unwrap();
    let violation = files.run(&["read.edn"]);
    let text = stdout(&violation);
    assert_eq!(violation.status.code(), Some(1));
    assert!(
        text.starts_with("read.edn: violation: 1 operation (0 of unknown outcome), 1 partition, 1 step, "),
        "{text}"
    );
    assert!(text.contains("no operation had completed earlier; if this is the initial value"), "{text}");
    assert_eq!(files.run(&["--initial", "-1", "read.edn"]).status.code(), Some(0));
    let json: serde_json::Value =
        serde_json::from_slice(&files.run(&["-o", "json", "read.edn"]).stdout).unwrap();
    assert_eq!(
        (&json["core"][0]["invoked_ns"], &json["core"][0]["returned_ns"]),
        (&1_000_000.into(), &2_000_000.into())
    );
}

#[test]
fn memory_limit_is_reported_as_given() {
    let output = Files::new().run(&["--memory", "64B", "legal"]);
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert!(stdout(&output).contains("the memory limit of 64 B was reached"), "{output:?}");
}

#[test]
fn minimize_and_witness_outputs_can_be_rechecked() {
    let files = Files::new();
    assert_eq!(files.run(&["--minimize", "core", "stale"]).status.code(), Some(1));
    let core = std::fs::read_to_string(files.path("core")).unwrap();
    assert!(!core.contains("\"3\"") && core.lines().count() < STALE.lines().count(), "{core}");
    assert_eq!(files.run(&["core"]).status.code(), Some(1));
    assert_eq!(files.run(&["--witness", "order", "legal"]).status.code(), Some(0));
    let verified = files.run(&["--verify", "order", "legal"]);
    assert_eq!(verified.status.code(), Some(0), "{}", stderr(&verified));
    assert_eq!(stdout(&verified), "legal: linearizable, verified with the witness order\n");
    std::fs::write(files.path("order"), "{\"format\":\"eraft-witness\",\"version\":1}\n[1,0]\n").unwrap();
    let refused = files.run(&["--verify", "order", "legal"]);
    assert_eq!((refused.status.code(), stdout(&refused)), (Some(2), ""));
    assert!(
        stderr(&refused).contains("order: operation 1 has a result that is impossible"),
        "{}",
        stderr(&refused)
    );
    assert_eq!(files.run(&["--minimize", "core", "legal", "stale"]).status.code(), Some(2));
}

#[test]
fn output_file_is_skipped_if_verdict_does_not_provide_it() {
    let files = Files::new();
    for (args, code, verdict) in [
        (&["--minimize", "core", "legal"][..], 0, "linearizable"),
        (&["--steps", "1", "--minimize", "core", "stale"], 5, "undecided"),
        (&["--witness", "order", "stale"], 1, "violation"),
        (&["--steps", "1", "--witness", "order", "legal"], 5, "undecided"),
    ] {
        let (history, target) = (args[args.len() - 1], args[args.len() - 2]);
        let output = files.run(args);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", stderr(&output));
        let reason = format!("eraft-check: {target}: not written: the verdict for {history} is {verdict}\n");
        assert_eq!(stderr(&output), reason, "{args:?}");
        assert!(
            stdout(&output).starts_with(&format!("{history}: {verdict}")),
            "{args:?}: {}",
            stdout(&output)
        );
        assert!(!files.path("core").exists() && !files.path("order").exists(), "{args:?}");
    }
    // With both options, only the file that applies to the verdict is written.
    let both = files.run(&["--minimize", "core", "--witness", "order", "stale"]);
    assert_eq!(both.status.code(), Some(1));
    assert!(files.path("core").exists() && !files.path("order").exists());
}

#[test]
fn output_file_never_overwrites_the_input() {
    let files = Files::new();
    std::fs::hard_link(files.path("stale"), files.path("linked")).unwrap();
    for (args, message) in [
        (["--minimize", "stale", "stale"].as_slice(), "refusing to overwrite the input history"),
        (&["--html", "./stale", "stale"], "refusing to overwrite the input history"),
        (&["--minimize", "linked", "stale"], "refusing to overwrite the input history"),
        (&["--html", "new", "--minimize", "new", "stale"], "two options name the same output file"),
        (&["--html", "./new", "--minimize", "new", "stale"], "two options name the same output file"),
        (&["--html", "-", "-"], "expected a file name"),
    ] {
        let output = files.run(args);
        assert_eq!((output.status.code(), stdout(&output)), (Some(2), ""), "{args:?}");
        assert!(stderr(&output).contains(message), "{}", stderr(&output));
    }
    let history = std::fs::File::open(files.path("stale")).unwrap();
    let mut command = command();
    let output =
        command.current_dir(files.0.path()).args(["--minimize", "linked", "-"]).stdin(history).output();
    assert!(stderr(&output.unwrap()).contains("linked: refusing to overwrite the input history"));
    assert_eq!(std::fs::read_to_string(files.path("stale")).unwrap(), STALE);
    assert!(!files.path("new").exists());
}

#[test]
fn generate_writes_checkable_histories() {
    let files = Files::new();
    for (name, options) in
        [("good", &[][..]), ("bad", &["--stale"]), ("register", &["--keys", "0", "--cas", "5"])]
    {
        let args = [&["generate", "--operations", "200", "--unknown", "5", "--seed", "3"], options].concat();
        let generated = files.run(&args);
        assert_eq!((generated.status.code(), stderr(&generated)), (Some(0), ""), "{name}");
        assert_eq!(generated.stdout, files.run(&args).stdout, "{name}: the same options, the same bytes");
        std::fs::write(files.path(name), &generated.stdout).unwrap();
        let code = if name == "bad" { 1 } else { 0 };
        assert_eq!(files.run(&[name]).status.code(), Some(code), "{name}");
    }
    assert_eq!(files.run(&["generate", "--operations", "many"]).status.code(), Some(2));
    for model in ["cas-register", "counter", "list-append", "set", "whole-set", "bank", "ctrler"] {
        let args = ["generate", "--of", model, "--operations", "60", "--unknown", "50"];
        std::fs::write(files.path(model), files.run(&args).stdout).unwrap();
        let checked = files.run(&["-o", "json", model]);
        assert_eq!(checked.status.code(), Some(0), "{model}: {}{}", stdout(&checked), stderr(&checked));
        let named = std::fs::read_to_string(files.path(model)).unwrap();
        assert!(named.lines().next().unwrap().contains(&format!("\"model\":\"{model}\"")), "{named}");
    }
}

#[test]
fn follow_stops_at_the_first_violation() {
    let files = Files::new();
    let legal = files.run(&["--follow", "legal"]);
    assert_eq!(legal.status.code(), Some(0), "{legal:?}");
    // The malformed line after the violation is never read.
    std::fs::write(files.path("stale-then-broken"), format!("{STALE}{{")).unwrap();
    let stale = files.run(&["--follow", "stale-then-broken"]);
    assert_eq!(stale.status.code(), Some(1), "{stale:?}");
    assert!(stdout(&stale).contains("process 2, get \"a\" -> \"1\" (lines 7-8)"), "{stale:?}");
    std::fs::write(files.path("stale-then-noise"), format!("{STALE}noise\n")).unwrap();
    assert_eq!(files.run(&["--follow", "stale-then-noise"]).status.code(), Some(1));
    let broken = files.run(&["--follow", "broken"]);
    assert_eq!(broken.status.code(), Some(2), "{broken:?}");
    let etcd = files.run(&["--follow", "--format", "jepsen-log", "legal"]);
    assert_eq!(etcd.status.code(), Some(2), "{etcd:?}");
}

#[test]
fn follow_does_not_report_completed_operations_as_concurrent() {
    let files = Files::new();
    // A compare-and-set forces a search, because the fast paths do not handle it.
    let lines = [
        r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
        r#"{"process":1,"type":"invoke","f":"put","key":"a","value":"1"}"#,
        r#"{"process":1,"type":"ok","f":"put"}"#,
        r#"{"process":1,"type":"invoke","f":"cas","key":"a","expected":"1","value":"2"}"#,
        r#"{"process":1,"type":"ok","f":"cas","swapped":true}"#,
        r#"{"process":2,"type":"invoke","f":"get","key":"a"}"#,
        r#"{"process":2,"type":"ok","f":"get","value":"1"}"#,
    ];
    std::fs::write(files.path("compared"), lines.join("\n") + "\n").unwrap();
    let output = files.run(&["-o", "json", "--follow", "compared"]);
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let roles: Vec<_> = json["core"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| (member["role"].as_str().unwrap(), member["invoked_line"].as_u64().unwrap()))
        .collect();
    assert_eq!(roles, [("unplaceable", 6), ("before", 4)], "{json}");
}

/// The recorder is still running and has not closed its end of the pipe, so the verdict must come from what was written
/// so far.
#[test]
fn follow_reports_a_violation_before_end_of_input() {
    let mut child = command()
        .args(["-o", "plain", "--follow", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut recorder = child.stdin.take().unwrap();
    recorder.write_all(STALE.as_bytes()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > deadline {
            child.kill().unwrap();
            panic!("it waits for more");
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    assert_eq!(status.code(), Some(1));
    drop(recorder);
}

#[test]
fn directory_resolves_to_a_compressed_history() {
    let files = Files::new();
    std::fs::create_dir_all(files.path("store/latest")).unwrap();
    let file = std::fs::File::create(files.path("store/latest/history.edn.gz")).unwrap();
    let mut file = flate2::write::GzEncoder::new(file, flate2::Compression::fast());
    file.write_all(b"[0 :invoke :read nil]\n[0 :ok :read nil]\n").unwrap();
    file.finish().unwrap();
    for folder in ["store", "store/latest"] {
        let output = files.run(&[folder]);
        assert!(stdout(&output).starts_with("store/latest/history.edn.gz: linearizable"), "{output:?}");
    }
    assert!(stderr(&files.run(&["--follow", "store"])).contains("--follow cannot read gzip"));
}

#[test]
fn junit_omits_characters_that_xml_forbids() {
    let files = Files::new();
    let output = files.run(&["-o", "junit", "a\u{ffff}<b"]);
    let junit = stdout(&output);
    assert!(junit.contains(r#"name="a&lt;b""#) && !junit.contains('\u{ffff}'), "{junit}");
}

#[test]
fn every_output_format_escapes_control_characters() {
    let files = Files::new();
    let field = format!("{LEGAL}{}\n", r#"{"process":1,"type":"invoke","\u001b[2J\n::notice::x":1}"#);
    let inputs =
        [("a\u{1b}\n::notice::", LEGAL), ("b\u{1b}\n::notice::", STALE), ("c\u{1b}\n::notice::", &field)];
    inputs.iter().for_each(|(name, content)| std::fs::write(files.path(name), content).unwrap());
    for format in ["plain", "table", "json", "junit", "github", "x\n::notice::"] {
        let output = files.run(&[&["-o", format][..], &inputs.map(|(name, _)| name)].concat());
        let printed = format!("{}{}", stdout(&output), stderr(&output));
        assert!(!printed.contains('\u{1b}') && !printed.contains("\n::notice::"), "{format}: {printed}");
        assert!(printed.contains(r"\n::notice::"), "{format}: {printed}");
    }
}
