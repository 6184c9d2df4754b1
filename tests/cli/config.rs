//! Tests of a node's configuration file.

use std::io::Write as _;

use crate::support::{Server, addresses, eraft, free_ports, run, serve, wait_for};

#[test]
#[ignore = "slow"]
fn a_node_takes_its_settings_from_a_file_unless_they_are_given() {
    let directory = tempfile::tempdir().unwrap();
    let (file, port) = (directory.path().join("eraft.toml"), free_ports(1));
    let text =
        format!("id = 1\ncluster = [\"{}\"]\ndb = \"elsewhere\"\nlog-level = \"off\"\n", addresses(port, 1));
    std::fs::write(&file, text).unwrap();
    let file = file.to_str().unwrap();
    run(eraft().args(["config", "check", file])).printed(&format!("OK: {file}: 4 settings\n"));
    let mut serve = eraft();
    serve.args(["serve", "kv", "--config", file, "--db"]).arg(directory.path().join("data"));
    let (_node, line) = Server::start(&mut serve);
    assert!(line.contains("n1 listens on ") && line.ends_with("/data/n1)"), "{line}");

    let shown =
        run(eraft().args(["config", "show", file, "-o", "json"]).env("ERAFT_HEARTBEAT", "70ms")).json();
    let setting = |value: &str, from: &str, at_once: bool| serde_json::json!({ "value": value, "from": from, "at_once": at_once });
    assert_eq!(shown["db"], setting("elsewhere", "file", false));
    assert_eq!(shown["heartbeat"], setting("70ms", "environment", true));
    assert_eq!(shown["apply-flush"], setting("200ms", "default", true));
}

/// Operators often have the variable set to one address. With that list, a node that lost its disk would found a group of its own.
#[test]
#[ignore = "slow"]
fn serve_refuses_a_variable_that_hides_nodes_of_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let (file, port) = (directory.path().join("eraft.toml"), free_ports(2));
    std::fs::write(&file, format!("id = 1\ncluster = \"{}\"\n", addresses(port, 2))).unwrap();
    let data = directory.path().join("data");
    let serve = |variable: &str| {
        let mut serve = eraft();
        serve
            .args(["serve", "kv", "--config"])
            .arg(&file)
            .arg("--db")
            .arg(&data)
            .env("ERAFT_CLUSTER", variable);
        serve
    };
    let alone = addresses(port, 1);
    run(&mut serve(&alone)).failed(2, &["second cluster", "unset ERAFT_CLUSTER", "--cluster"]);
    assert!(!data.exists());
    drop(Server::start(&mut serve(&format!("1=127.0.0.1:{port},2=127.0.0.1:{}", port + 1))));
    std::fs::remove_dir_all(&data).unwrap();
    drop(Server::start(serve(&alone).args(["--cluster", &alone])));
}

/// Settings from a vault come through a pipe, which can be read only once.
#[test]
#[ignore = "slow"]
fn the_file_may_be_a_pipe() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = addresses(free_ports(1), 1);
    let (reader, mut writer) = std::io::pipe().unwrap();
    write!(writer, "id = 1\ncluster = \"{cluster}\"\nheartbeat = \"70ms\"\ndrain = \"3s\"\n").unwrap();
    drop(writer);
    let mut serve = eraft();
    serve.args(["serve", "kv", "--config", "/dev/stdin", "--db"]).arg(directory.path()).stdin(reader);
    let (_node, _) = Server::start(&mut serve);
    let shown = run(eraft().args(["config", "show", "-o", "json", "--node", &cluster])).json();
    for (name, value) in [("heartbeat", "70ms"), ("drain", "3s")] {
        assert_eq!((&shown[name]["value"], &shown[name]["from"]), (&value.into(), &"file".into()));
    }
}

#[test]
#[ignore = "slow"]
fn a_mistake_in_the_file_is_told_with_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("eraft.toml");
    std::fs::write(&file, "id = 1\nclutser = \"127.0.0.1:1\"\n").unwrap();
    let file = file.to_str().unwrap();
    for arguments in [&["config", "check", file][..], &["serve", "kv", "--config", file]] {
        run(eraft().args(arguments)).failed(2, &["eraft.toml:2: ", "`clutser`", "did you mean `cluster`?"]);
    }
    std::fs::write(file, "heartbeat = \"200ms\"\n").unwrap();
    run(eraft().args(["config", "check", file])).failed(2, &["heartbeat_ms: 200", "election timeout, 300"]);
    run(eraft().args(["serve", "kv", "--config", "/none.toml"])).failed(2, &["/none.toml", "No such file"]);
}

#[test]
#[ignore = "slow"]
fn what_a_node_would_refuse_is_found_without_starting_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("eraft.toml");
    let check = |text: &str| {
        std::fs::write(&file, text).unwrap();
        run(eraft().args(["config", "check"]).arg(&file))
    };
    for (text, told) in [
        ("id = 5\ncluster = \"a:1,b:1\"", "--cluster has nodes 1 to 2"),
        ("id = 1\ncluster = \"a:1\"\njoin = \"a:1\"", "--join cannot be used with --id or --cluster"),
        ("tls-cert = \"n1.crt\"", "--tls-key"),
        ("value-bytes-max = \"1GiB\"", "value_bytes_max"),
        ("gid = 100\nshard-poll = \"1s..50ms\"", "1s is more than 50ms"),
        ("log-level = \"inof\"", "\"inof\" is not a valid log level"),
    ] {
        check(text).failed(2, &["eraft.toml:", told]);
    }
    // The rest may be on the command line.
    for text in
        ["", "id = 3", "cluster = \"4=a:1,7=b:1\"", "gid = 100", "join = \"a:1\"", "heartbeat = \"60ms\""]
    {
        assert_eq!(check(text).code, Some(0), "{text}");
    }
    let mut misspelt = eraft();
    misspelt.args(["serve", "kv", "--id", "1", "--cluster", "127.0.0.1:1", "--log-level", "inof"]);
    run(misspelt.arg("--db").arg(directory.path())).failed(2, &["--log-level inof: did you mean info?"]);
}

#[test]
#[ignore = "slow"]
fn settings_change_while_a_node_runs_or_say_why_not() {
    let directory = tempfile::tempdir().unwrap();
    let (file, port) = (directory.path().join("eraft.toml"), free_ports(1));
    let cluster = addresses(port, 1);
    let write = |more: &str| {
        std::fs::write(&file, format!("id = 1\ncluster = \"{cluster}\"\n{more}")).unwrap();
    };
    write("heartbeat = \"70ms\"\n");
    let mut serve = eraft();
    serve.args(["serve", "kv", "--log-level", "off", "--config"]).arg(&file);
    let (node, _) = Server::start(serve.arg("--db").arg(directory.path().join("data")));
    let shown = || run(eraft().args(["config", "show", "-o", "json", "--node", &cluster])).json();
    let set = |name: &str, value: &str| run(eraft().args(["config", "set", name, value, "--node", &cluster]));
    assert_eq!(shown()["heartbeat"]["value"], "70ms");
    set("heartbeat", "90ms")
        .printed(&format!("OK: heartbeat is 90ms on {cluster}, until the next restart\n"));
    assert_eq!(shown()["heartbeat"]["from"], "set while it runs");
    set("heartbeat", "200ms").failed(1, &["heartbeat_ms: 200 must be", "half the shortest election timeout"]);
    set("heartbeat", "fast").failed(1, &["heartbeat: "]);
    set("db", "/elsewhere").failed(1, &["db cannot be changed at run time"]);
    set("hartbeat", "1s").failed(1, &["did you mean \"heartbeat\"?"]);
    assert_eq!(shown()["heartbeat"]["value"], "90ms", "what was refused changed nothing");

    // The file counts again at SIGHUP, except for what a flag says and for what needs a restart.
    write(
        "heartbeat = \"60ms\"\nelection-timeout = \"400ms..800ms\"\nlog_level = \"debug\"\nlisten = \"127.0.0.1:1\"\n",
    );
    node.signal(libc::SIGHUP);
    let now = wait_for("the file counts", || Some(shown()).filter(|now| now["heartbeat"]["value"] == "60ms"));
    assert_eq!(
        (&now["election-timeout"]["value"], &now["election-timeout"]["from"]),
        (&"400ms..800ms".into(), &"file".into())
    );
    assert_eq!(
        (&now["log-level"]["value"], &now["listen"]["value"]),
        (&"off".into(), &serde_json::Value::Null)
    );
}

#[test]
#[ignore = "slow"]
fn a_comment_sign_before_the_last_setting_brings_the_default_back() {
    let directory = tempfile::tempdir().unwrap();
    let (file, cluster) = (directory.path().join("eraft.toml"), addresses(free_ports(1), 1));
    std::fs::write(&file, "heartbeat = \"70ms\"\n").unwrap();
    let mut node = serve(1, &cluster, directory.path());
    let (node, _) = Server::start(node.args(["--log-level", "off", "--config"]).arg(&file));
    let shown = || run(eraft().args(["config", "show", "-o", "json", "--node", &cluster])).json();
    assert_eq!(shown()["heartbeat"]["value"], "70ms");
    std::fs::write(&file, "# heartbeat = \"70ms\"\n").unwrap();
    node.signal(libc::SIGHUP);
    wait_for("the default counts", || (shown()["heartbeat"]["from"] == "default").then_some(()));
}
