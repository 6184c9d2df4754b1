//! Tests of the answers to wrong command lines.

use crate::support::{eraft, run};

#[test]
#[ignore = "slow"]
fn wrong_usage_is_one_line_and_exit_code_2() {
    let cases: &[(&[&str], &[&str])] = &[
        (&["putt"], &["unrecognized subcommand 'putt'", "'put'"]),
        (&["get", "a", "--clutser", "x"], &["unexpected argument '--clutser'", "'--cluster'"]),
        (&["get", "a"], &["required", "--cluster <A,B,C>"]),
        (&["get", "--cluster", "a:1"], &["required", "<KEY>"]),
        (&["put", "a", "--cluster", "a:1"], &["no VALUE", "--file"]),
        (&["put", "a", "b", "--file", "c", "--cluster", "a:1"], &["VALUE and --file"]),
        (&["put", "a", "--file", "/none", "--cluster", "a:1"], &["/none", "No such file"]),
        (&["put", "a", "0g", "--hex", "--cluster", "a:1"], &["VALUE", "not hexadecimal"]),
        (&["get", "abc", "--key-hex", "--cluster", "a:1"], &["KEY", "3 hexadecimal digits"]),
        (&["cas", "a", "b", "--cluster", "a:1"], &["no VALUE"]),
        (&["cas", "a", "--cluster", "a:1"], &["missing OLD", "--absent"]),
        (&["cas", "a", "b", "c", "--absent", "--cluster", "a:1"], &["too many values"]),
        (&["get", "a", "--cluster", "nohost"], &["--cluster", "\"nohost\"", "HOST:PORT"]),
        (&["get", "a", "--cluster", "a:1,a:1"], &["twice"]),
        (&["get", "a", "--cluster", "a:1", "--timeout", "10"], &["--timeout", "10s"]),
        (&["get", "a", "--cluster", "a:1", "-o", "xml"], &["--output", "json"]),
        (&["get", "a", "--cluster", "127.0.0.1:1", "--log-level", "a=b=c"], &["--log-level"]),
        (&["get", "a", "--cluster", "127.0.0.1:1", "--history", "/none/h"], &["--history /none/h"]),
        (&["serve", "kv", "--id", "4", "--cluster", "a:1,b:2,c:3"], &["--id 4", "nodes 1 to 3"]),
        (
            &["serve", "kv", "--id", "0", "--cluster", "127.0.0.1:1,127.0.0.1:2"],
            &["--id 0", "nodes 1 to 2\n"],
        ),
        (&["gte", "a"], &["'gte'", "a similar subcommand exists: 'get'"]),
        (&["member", "ADD"], &["'ADD'", "a similar subcommand exists: 'add'"]),
        (&["serve", "--id", "1"], &["'--id'", "`serve` needs a subcommand: kv, ctrler, shard"]),
        (&["member", "transfer", "2"], &["'2'", "usage: eraft member transfer", "--to <N>"]),
        (&["member", "list"], &["--cluster <A,B,C>", "`eraft status` shows"]),
        (&["serve", "kv", "--id", "3", "--cluster", "127.0.0.1:1,127.0.0.1:2"], &["--id 3", "nodes 1 to 2"]),
        (&["serve", "kv", "--id", "x", "--cluster", "127.0.0.1:1"], &["--id"]),
        (&["up", "--replicas", "0"], &["--replicas", "1..=9"]),
        (&["up", "--nodes", "10"], &["--nodes", "1..=9"]),
        (&["up", "--nodes", "3", "--replicas", "3"], &["--nodes", "--replicas"]),
        (&["serve", "kv", "--id", "1"], &["--id <N> and --cluster <A,B,C> are required", "--join"]),
        (&["serve", "kv", "--join", "a:1", "--id", "1"], &["--join cannot be used with --id or --cluster"]),
        (&["serve", "kv", "--id", "2", "--cluster", "1=a:1,3=b:1"], &["--id 2", "has no node with this ID"]),
        (&["up", "--single", "--replicas", "3", "--port-base", "65534"], &["--port-base 65534"]),
        (&["up", "--groups", "2", "--port-base", "65528"], &["--port-base 65528"]),
        (&["up", "--single", "--groups", "2"], &["--single", "--groups"]),
        (&["up", "--shards", "0"], &["--shards", "1..=4096"]),
        (
            &["get", "a", "--cluster", "a:1", "--ctrlers", "a:1"],
            &["--ctrlers and --cluster cannot be used together"],
        ),
        (&["scan", "--prefix", "0", "--key-hex", "--cluster", "a:1"], &["--prefix", "hexadecimal"]),
        (&["join", "100:typo", "--ctrlers", "a:1"], &["100:typo", "100=HOST:PORT"]),
        (&["join", "100=", "--ctrlers", "a:1"], &["100=", "HOST:PORT"]),
        (&["join", "100=a:1,b", "--ctrlers", "a:1"], &["address 2 is \"b\""]),
        (&["join", "--ctrlers", "a:1"], &["required", "<GID=A,B,C>"]),
        (&["leave", "abc", "--ctrlers", "a:1"], &["abc", "<GID>"]),
        (&["move", "abc", "1", "--ctrlers", "a:1"], &["abc", "<SHARD>"]),
        (&["move", "-1", "1", "--ctrlers", "a:1"], &["-1"]),
        (&["move", "1", "--ctrlers", "a:1"], &["required", "<GID>"]),
        (&["query", "x", "--ctrlers", "a:1"], &["x", "[NUM]"]),
        (&["query", "--ctrlers", "nohost"], &["--ctrlers", "\"nohost\"", "HOST:PORT"]),
        (&["query"], &["required", "--ctrlers <A,B,C>"]),
        (&["rebalance", "--standby", "2=a:1", "--group-requests", "9"], &["required", "--continuous"]),
        (&["rebalance", "--continuous", "--dry-run"], &["required", "--standby"]),
        (&["rebalance", "--continuous", "--standby", "2=a:1"], &["--group-requests or --group-bytes"]),
        (
            &["rebalance", "--continuous", "--standby", "2=a:1 2=b:1", "--group-bytes", "1GiB"],
            &["group 2 twice"],
        ),
        (
            &["rebalance", "--continuous", "--standby", "2=a:1 3=a:1", "--group-bytes", "1GiB"],
            &["a:1", "its own ID"],
        ),
        (
            &["rebalance", "--continuous", "--standby", "2=a:1", "--group-bytes", "0"],
            &["--group-bytes", "50GiB"],
        ),
        (
            &["rebalance", "--continuous", "--standby", "2=a:1", "--stop-command", "true"],
            &["--start-command"],
        ),
        (&["rebalance", "plan", "--move", "3", "--ctrlers", "a:1"], &["--move", "3=100"]),
        (&["bench", "--mix", "get=x", "--cluster", "a:1"], &["--mix"]),
        (&["completion", "csh"], &["csh", "bash"]),
    ];
    for (arguments, words) in cases {
        let said = run(eraft().args(*arguments));
        said.failed(2, words);
        assert!(!said.err.contains("For more information"), "where to look is said once: {said:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_wrong_value_from_the_environment_is_told_with_its_variable() {
    let get = |more: &[&str], variable: &str, value: &str| {
        run(eraft().args(["get", "a", "--cluster", "a:1"]).args(more).env(variable, value))
    };
    for (variable, value) in [("ERAFT_TIMEOUT", "10"), ("ERAFT_TLS_CA", ""), ("ERAFT_KEY_HEX", "maybe")] {
        get(&[], variable, value).failed(2, &[&format!("the value comes from {variable}")]);
    }
    get(&["--timeout", "10"], "ERAFT_TIMEOUT", "10s").failed(2, &["--timeout", "see --help"]);
    // The user has not typed the flags that these messages are about.
    let said = |arguments: &[&str], variable: &str| run(eraft().args(arguments).env(variable, "2"));
    said(&["put", "a", "b", "--cluster", "a:1"], "ERAFT_FILE").failed(2, &["in the environment: ERAFT_FILE"]);
    said(&["up", "--single"], "ERAFT_GROUPS").failed(2, &["--groups", "in the environment: ERAFT_GROUPS"]);
}

#[test]
#[ignore = "slow"]
fn flags_that_contradict_each_other_name_the_option() {
    let directory = tempfile::tempdir().unwrap();
    let serve = ["serve", "kv", "--id", "1", "--cluster", "127.0.0.1:1", "--db"];
    let said = |more: &[&str]| run(eraft().args(serve).arg(directory.path()).args(more));
    said(&["--heartbeat", "200ms"]).failed(2, &["heartbeat_ms: 200"]);
    said(&["--election-timeout", "900ms..300ms"])
        .failed(2, &["--election-timeout", "900ms is more than 300ms"]);
}

#[test]
#[ignore = "slow"]
fn help_version_and_completion_are_printed() {
    let said = run(eraft().arg("--version"));
    let version = env!("BUILD_VERSION");
    said.printed(&format!("eraft {version}\n"));
    let commit = version.strip_prefix(env!("CARGO_PKG_VERSION")).unwrap();
    let is_checkout = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(".git").exists();
    assert_eq!(commit.starts_with(" ("), is_checkout, "{version}");
    for arguments in [&["--help"][..], &["serve", "shard", "--help"], &["cas", "--help"], &["help", "join"]] {
        let said = run(eraft().args(arguments));
        assert!(said.code == Some(0) && said.text().contains("Examples:"), "{said:?}");
        assert!(!said.text().contains('\x1b'), "no colours in a pipe");
    }
    for shell in ["bash", "zsh", "fish"] {
        let said = run(eraft().args(["completion", shell]));
        let known = ["port-base", "rebalance", "unpin", "ctrlers", "list-shards"];
        assert!(said.code == Some(0) && known.iter().all(|word| said.text().contains(word)), "{shell}");
    }
    let said = run(&mut eraft());
    assert!(said.code == Some(2) && said.err.contains("Usage:"), "{said:?}");
}

#[test]
#[ignore = "slow"]
fn every_flag_comes_from_the_environment_too() {
    let said = run(eraft().args(["get", "a", "-o", "json"]).env("ERAFT_CLUSTER", "nohost"));
    said.failed(2, &["--cluster", "nohost"]);
    let said = run(eraft()
        .args(["get", "a", "--cluster", "127.0.0.1:1"])
        .env("ERAFT_TIMEOUT", "50ms")
        .env("ERAFT_KEY_HEX", "yes"));
    said.failed(2, &["KEY: 1 hexadecimal digits"]);
    let said =
        run(eraft().args(["put", "a", "b"]).env("ERAFT_CLUSTER", "127.0.0.1:1").env("ERAFT_HEX", "maybe"));
    said.failed(2, &["maybe"]);
}

#[test]
#[ignore = "slow"]
fn prefix_flag_of_etcdctl_points_to_scan() {
    for command in ["get", "delete"] {
        run(eraft().args([command, "--prefix", "a"])).failed(2, &["takes one key", "eraft scan --prefix"]);
    }
}
