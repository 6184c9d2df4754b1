//! Uses the HTTP and typed gRPC APIs with third-party software: Python behind HAProxy and nginx, Schemathesis and grpcurl.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use eraft_checker::{Options, Verdict, check_jsonl};
use eraft_machine::kv::ETag;
use serde_json::{Value, json};

use crate::gateway::gateway;
use crate::http::call;
use crate::support::{Said, Server, Single, addresses, eraft, free_ports, run, serve_as, wait_until};
use crate::tools::{installed, python, tool};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// The group IDs in the order of their ports. 0 stands for the controllers.
const GROUPS: [u64; 3] = [0, 100, 101];
const NODES: u16 = 9;
const SHARDS: usize = 4;

/// Three controllers and two groups of three nodes, on consecutive ports as in `eraft up`.
struct Cluster {
    directory: PathBuf,
    port: u16,
    nodes: BTreeMap<u16, Server>,
}

impl Cluster {
    fn start(directory: &Path) -> Self {
        let mut cluster =
            Self { directory: directory.into(), port: free_ports(NODES), nodes: BTreeMap::new() };
        (0..NODES).for_each(|node| cluster.start_node(node));
        cluster.succeed(&["create", "--shards", &SHARDS.to_string()]);
        let [first, second] =
            [1, 2].map(|nth| format!("{}={}", GROUPS[usize::from(nth)], cluster.members(nth)));
        cluster.succeed(&["join", &first, &second]);
        cluster
    }

    fn members(&self, nth_group: u16) -> String {
        addresses(self.port + 3 * nth_group, 3)
    }

    fn start_node(&mut self, node: u16) {
        let (group, id) = (GROUPS[usize::from(node / 3)], u64::from(node % 3 + 1));
        let service = if group == 0 { "ctrler" } else { "shard" };
        let mut command = serve_as(service, id, &self.members(node / 3), &self.directory);
        if group != 0 {
            command.args(["--gid", &group.to_string(), "--ctrlers", &self.members(0)]);
        }
        self.nodes.insert(node, Server::start(command.args(["--log-level", "error"])).0);
    }

    fn run(&self, arguments: &[&str]) -> Said {
        run(eraft().args(arguments).args(["--ctrlers", &self.members(0), "--timeout", "60s"]))
    }

    fn succeed(&self, arguments: &[&str]) -> Said {
        let said = self.run(arguments);
        assert_eq!(said.code, Some(0), "{arguments:?}: {said:?}");
        said
    }

    /// Waits until `group` has a leader whose status satisfies `condition`. Returns the leader's number.
    fn leader(&self, group: u64, condition: impl Fn(&Value) -> bool) -> u16 {
        let nth = GROUPS.iter().position(|known| *known == group).unwrap() as u16;
        let ports = 3 * nth..3 * nth + 3;
        wait_until(|| {
            let status = self.run(&["status", "-o", "json"]).json();
            let mut nodes = status["nodes"].as_array().into_iter().flatten();
            let leader = nodes.find_map(|node| {
                let is_at = |number: &u16| node["address"] == addresses(self.port + number, 1);
                ports.clone().find(is_at).filter(|_| node["role"] == "leader" && condition(node))
            });
            leader.ok_or(status)
        })
    }

    fn wait_until_serves_all_shards(&self, group: u64) {
        self.leader(group, |node| {
            let shards = node["shards"].as_array().into_iter().flatten();
            shards.filter(|shard| shard["state"] == "Serving").count() == SHARDS
        });
    }
}

/// A process that is killed when the test ends.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts HAProxy with the shipped configuration, changing only its ports.
fn start_haproxy(cluster: &Cluster, address: &str, log: &Path) -> Process {
    let config = fs::read_to_string(format!("{ROOT}/deploy/haproxy.cfg")).unwrap();
    let config = (0..NODES).fold(config.replace("127.0.0.1:8080", address), |config, node| {
        config.replace(&addresses(5001 + node, 1), &addresses(cluster.port + node, 1))
    });
    let path = log.with_extension("cfg");
    fs::write(&path, config).unwrap();
    let process = tool("haproxy").args(["-db", "-f"]).arg(path).stdout(File::create(log).unwrap()).spawn();
    let process = Process(process.unwrap());
    wait_until(|| std::net::TcpStream::connect(address));
    process
}

/// Returns the backend servers, such as `grpc/g100-n1`, that have answered a request successfully.
fn servers_used(log: &Path) -> BTreeSet<String> {
    let server = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_client, _time, "eraft", server, _timers, "200" | "204", ..] => Some(server.to_owned()),
        _ => None,
    };
    fs::read_to_string(log).unwrap().lines().filter_map(server).collect()
}

/// A running `workload.py` or `bank.py` of `examples/python`.
struct Workload {
    process: Process,
    out: BufReader<std::process::ChildStdout>,
}

impl Workload {
    fn start(python: &mut Command, protocol: &str, address: &str, history: &Path) -> Self {
        python.arg(format!("{ROOT}/examples/python/workload.py")).args([protocol, address]).arg(history);
        Self::spawn(python, "holding\n")
    }

    fn spawn(python: &mut Command, first_line: &str) -> Self {
        let mut process = Process(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let out = BufReader::new(process.0.stdout.take().unwrap());
        let mut workload = Self { process, out };
        assert_eq!(workload.line(), first_line);
        workload
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).unwrap();
        line
    }

    /// Lets the workload retry the executed append that it is holding, and waits until it holds the next one.
    fn retry_held_append(&mut self) {
        self.process.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        assert_eq!(self.line(), "holding\n");
    }

    /// Stops the workload and returns its counters.
    fn finish(mut self) -> Value {
        drop(self.process.0.stdin.take());
        let counters = self.line();
        assert!(self.process.0.wait().unwrap().success());
        serde_json::from_str(&counters).unwrap()
    }
}

/// Returns the completions of successful operations. Ignores a line that is still being written.
fn acknowledged(history: &Path) -> Vec<Value> {
    let text = fs::read_to_string(history).unwrap();
    let events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    events.filter(|event| event["type"] == "ok").collect()
}

/// Waits until each workload has completed 10 more appends.
fn wait_for_progress(history: &Path) {
    let appends = || {
        let events = acknowledged(history);
        ["http", "grpc"].map(|protocol| {
            let is_own =
                |event: &Value| event["value"].as_str().is_some_and(|token| token.starts_with(protocol));
            events.iter().filter(|event| event["f"] == "append" && is_own(event)).count()
        })
    };
    let before = appends();
    wait_until(|| match appends() {
        now if now.iter().zip(before).all(|(now, before)| *now >= before + 10) => Ok(()),
        now => Err(format!("the appends of the two workloads went from {before:?} to {now:?}")),
    });
}

/// Returns a `PYTHONPATH` with the client and the gRPC stubs in `home`.
fn python_path(home: &Path) -> String {
    format!("{ROOT}/clients/python:{}", home.display())
}

fn generate_stubs(home: &Path) {
    // The copy shows that this one file is enough.
    fs::copy(format!("{ROOT}/proto/api.proto"), home.join("api.proto")).unwrap();
    let protoc = ["-m", "grpc_tools.protoc", "-I.", "--python_out=.", "--grpc_python_out=.", "api.proto"];
    let generated = run(python().args(protoc).current_dir(home));
    assert_eq!(generated.code, Some(0), "{generated:?}");
}

#[test]
#[ignore = "slower"]
fn python_clients_behind_haproxy_stay_linearizable_through_failovers_and_shard_moves() {
    if !installed(&["haproxy", "python3:grpc_tools"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (home, proxy) = (directory.path(), addresses(free_ports(1), 1));
    let (history, log) = (home.join("history.jsonl"), home.join("haproxy.log"));
    fs::write(&history, "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}\n").unwrap();
    generate_stubs(home);

    let mut cluster = Cluster::start(home);
    let _haproxy = start_haproxy(&cluster, &proxy, &log);
    let modules = python_path(home);
    let mut workloads = [
        // -S hides all installed packages.
        Workload::start(python().arg("-S").env("PYTHONPATH", &modules), "http", &proxy, &history),
        Workload::start(python().env("PYTHONPATH", &modules), "grpc", &proxy, &history),
    ];
    wait_for_progress(&history);

    // Kill the leader of the source group, of the destination group, and of the controllers.
    for (victim, destination) in [(100, 101), (100, 100), (0, 101)] {
        let leader = cluster.leader(victim, |_| true);
        for shard in 0..SHARDS {
            if shard == SHARDS / 2 {
                cluster.nodes.remove(&leader).unwrap();
            }
            cluster.succeed(&["move", &shard.to_string(), &destination.to_string()]);
        }
        assert_ne!(cluster.leader(victim, |_| true), leader);
        cluster.wait_until_serves_all_shards(destination);
        workloads.iter_mut().for_each(Workload::retry_held_append);
        cluster.start_node(leader);
        wait_for_progress(&history);
    }
    wait_until(|| {
        Some(servers_used(&log)).filter(|used| used.len() == 2 * usize::from(NODES)).ok_or(servers_used(&log))
    });

    for counters in workloads.map(Workload::finish) {
        println!("{counters}");
        for name in ["dropped_append", "dropped_cas", "swapped", "not_swapped"] {
            assert!(counters[name].as_u64() > Some(0), "no {name}: {counters}");
        }
        assert_eq!(counters.get("abandoned"), None, "every operation succeeds after retries");
    }

    let report = check_jsonl(&fs::read(&history).unwrap()[..], None, &Options::default()).unwrap();
    assert_eq!(report.verdict, Verdict::Linearizable, "{report:#?}");
    let events = acknowledged(&history);
    for key in (0..4).map(|number| format!("log-{number}")) {
        let appends = events.iter().filter(|event| event["f"] == "append" && event["key"] == key);
        let mut appended: Vec<&str> = appends.map(|event| event["value"].as_str().unwrap()).collect();
        let value = cluster.succeed(&["get", &key]);
        let mut stored: Vec<&str> = value.text().split_inclusive(';').collect();
        appended.sort_unstable();
        stored.sort_unstable();
        assert_eq!(stored, appended, "{key} contains every acknowledged token exactly once");
    }
}

/// Returns the values of the keys with `prefix` at the server on `port`.
fn values(port: u16, prefix: &str) -> Vec<String> {
    let page = wait_until(|| match call(port, &format!("GET /v1/kv?prefix={prefix}"), &[], "") {
        reply if reply.status == 200 => Ok(reply.json()),
        reply => Err(reply),
    });
    page["items"].as_array().unwrap().iter().map(|item| item["value"].as_str().unwrap().to_owned()).collect()
}

/// Runs two rounds of faults, and further ones until `TEST_BANK_SECONDS` have passed.
#[test]
#[ignore = "slower"]
fn python_transfers_keep_the_total_in_the_cluster_and_in_backups_through_kills_and_shard_moves() {
    if !installed(&["python3:grpc_tools"]) {
        return;
    }
    let seconds =
        std::env::var("TEST_BANK_SECONDS").map_or(0, |text| text.parse().expect("a number of seconds"));
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let home = directory.path();
    generate_stubs(home);
    let mut cluster = Cluster::start(home);
    let (ctrlers, endpoint) = (cluster.members(0), cluster.port);
    let start_gateway =
        |nth: u16| Server::start(gateway(port + nth, endpoint).args(["--log-level", "error"])).0;
    let mut gateways = BTreeMap::from([0, 1].map(|nth| (nth, start_gateway(nth))));
    let banks = ["http", "grpc"].map(|protocol| {
        let mut python = python();
        python.env("PYTHONPATH", python_path(home));
        python.arg(format!("{ROOT}/examples/python/bank.py")).arg(protocol);
        Workload::spawn(python.args([0, 1].map(|nth| addresses(port + nth, 1))), "running\n")
    });
    let wait_for_transfers = || {
        let transfers = || ["http", "grpc"].map(|it| values(port, &format!("receipts/{it}")).concat().len());
        let before = transfers();
        wait_until(|| match transfers() {
            now if now.iter().zip(before).all(|(now, before)| *now >= before + 5) => Ok(()),
            now => Err(format!("the transfers of the two programs went from {before:?} to {now:?}")),
        });
    };
    let save = |name: String| {
        let file = home.join(name);
        let said =
            run(eraft().args(["backup", "save", "--ctrlers", &ctrlers, "--timeout", "60s"]).arg(&file));
        assert_eq!(said.code, Some(0), "{said:?}");
        file
    };

    let (end, mut backups) = (Instant::now() + Duration::from_secs(seconds), Vec::new());
    for round in (0..).take_while(|round| *round < 2 || Instant::now() < end) {
        wait_for_transfers();
        backups.push(save(format!("{round}-before.eraft")));
        let (victim, nth_gateway) = (GROUPS[(round + 1) % GROUPS.len()], (round % 2) as u16);
        let leader = cluster.leader(victim, |_| true);
        std::thread::scope(|scope| {
            // Two shards change groups in each round, and each group always keeps two.
            for shard in (0..SHARDS).filter(|shard| round == 0 || (shard + round) % 2 == 0) {
                let group = GROUPS[1 + (shard + round) % SHARDS / 2];
                cluster.succeed(&["move", &shard.to_string(), &group.to_string()]);
            }
            // Killing a gateway leaves transactions without their coordinator.
            gateways.remove(&nth_gateway);
            cluster.nodes.remove(&leader).unwrap();
            let saving = scope.spawn(|| save(format!("{round}-during.eraft")));
            assert_ne!(cluster.leader(victim, |_| true), leader);
            cluster.start_node(leader);
            gateways.insert(nth_gateway, start_gateway(nth_gateway));
            backups.push(saving.join().unwrap());
        });
    }
    wait_for_transfers();
    // The programs have checked the total in the cluster, and that each transfer was executed once.
    for counters in banks.map(Workload::finish) {
        println!("{counters}");
        assert!(
            counters["audits"].as_u64() > Some(0) && counters["unknown"].as_u64() > Some(0),
            "{counters}"
        );
    }
    drop((gateways, cluster));

    for file in &backups {
        let db = tempfile::tempdir().unwrap();
        let node = Single::start(db.path());
        let said = run(node.eraft(&["backup", "restore"]).arg(file));
        assert_eq!(said.code, Some(0), "{said:?}");
        let balances: Vec<u64> = values(node.port, "account/").iter().map(|it| it.parse().unwrap()).collect();
        assert_eq!((balances.len(), balances.iter().sum::<u64>()), (16, 1600), "{file:?}: {balances:?}");
    }
    println!("{} backups were restored", backups.len());
}

#[test]
#[ignore = "nightly"]
fn schemathesis_finds_no_server_error_or_schema_violation() {
    if !installed(&["python3:schemathesis"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    node.run(&["put", "greeting", "hello"]).printed("OK\n");
    // After the other phases, the fuzzing phase would write only the example key, so it runs separately.
    for phases in ["examples,coverage", "fuzzing"] {
        let mut command = python();
        command.env("SCHEMATHESIS_HOOKS", format!("{ROOT}/tests/data/schemathesis_hooks.py"));
        command.args([
            "-m",
            "schemathesis.cli",
            "run",
            &format!("http://127.0.0.1:{}/v1/openapi.json", node.port),
        ]);
        command.args(["--seed", "1", "--max-examples", "20", "--checks", "all", "--no-color"]);
        // A schema cannot express the valid requests: conditions fail, idempotency keys repeat, and `stale` excludes `wait`.
        command.args(["--exclude-checks", "positive_data_acceptance"]);
        command.args([
            "--suppress-health-check",
            "all",
            "--request-timeout",
            "60",
            "--generation-database",
            "none",
        ]);
        let said = run(command.args(["--phases", phases]).current_dir(directory.path()));
        println!("{}", said.text());
        assert_eq!(said.code, Some(0), "{}", said.err);
    }
    let statuses = fs::read_to_string(directory.path().join("statuses.txt")).unwrap();
    for reached in ["GET 200", "PUT 204", "POST 204", "DELETE 204", "PUT 412"] {
        assert!(statuses.lines().any(|line| line == reached), "no generated request got {reached}");
    }
}

#[test]
#[ignore = "slow"]
fn grpcurl_lists_describes_and_calls_every_method_without_proto_files() {
    const SERVICE: &str = "eraft.api.v1.KeyValue";
    if !installed(&["grpcurl"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let grpcurl = |flags: &[&str], arguments: &[&str]| {
        let mut command = tool("grpcurl");
        command
            .args(["-plaintext", "-max-time", "60"])
            .args(flags)
            .arg(addresses(node.port, 1))
            .args(arguments);
        command
    };
    let output = |command: &mut Command| {
        let said = run(command);
        assert_eq!(said.code, Some(0), "{said:?}");
        said.text().to_owned()
    };
    assert_eq!(
        output(&mut grpcurl(&[], &["list"])),
        format!("eraft.api.v1.Coordination\n{SERVICE}\neraft.api.v1.Locks\neraft.api.v1.Prefixes\n")
    );
    let description = output(&mut grpcurl(&[], &["describe", SERVICE]));
    assert!(output(&mut grpcurl(&[], &["describe", "eraft.api.v1.PutRequest"])).contains("idempotency_key"));

    let mut called = BTreeSet::new();
    let mut method = |name: &str, request: Value| {
        assert!(description.contains(&format!("rpc {name} ")), "{description}");
        called.insert(format!("{SERVICE}.{name}"));
        grpcurl(&["-d", &request.to_string()], &[&format!("{SERVICE}/{name}")])
    };
    // In JSON, bytes are base64: these are "k", "a", "b" and "ab".
    let (key, a, b, ab) = ("aw==", "YQ==", "Yg==", "YWI=");
    let state = json!({"found": true, "value": ab, "etag": ETag::of(b"ab").to_string()});
    for (name, request, expected) in [
        ("Put", json!({"key": key, "value": a}), json!({"etag": ETag::of(b"a").to_string()})),
        ("Append", json!({"key": key, "value": b}), json!({})),
        ("Get", json!({"key": key}), state.clone()),
        ("Scan", json!({"prefix": key}), json!({"items": [{"key": key, "value": ab}]})),
    ] {
        assert_eq!(
            serde_json::from_str::<Value>(&output(&mut method(name, request))).unwrap(),
            expected,
            "{name}"
        );
    }

    let mut watch = Process(method("Watch", json!({"key": key})).stdout(Stdio::piped()).spawn().unwrap());
    let mut states =
        serde_json::Deserializer::from_reader(watch.0.stdout.take().unwrap()).into_iter::<Value>();
    assert_eq!(states.next().unwrap().unwrap(), state);
    assert_eq!(run(&mut method("Delete", json!({"key": key}))).json(), json!({"deleted": true}));
    assert_eq!(states.next().unwrap().unwrap(), json!({}));

    let listed = output(&mut grpcurl(&[], &["list", SERVICE]));
    assert_eq!(listed.lines().map(str::to_owned).collect::<BTreeSet<_>>(), called);
}

#[test]
#[ignore = "slower"]
fn python_watch_of_1024_shards_passes_through_a_default_nginx() {
    const WATCH: &str = r#"
import sys
from eraft import Client
db, keys = Client(sys.argv[1]), {key.encode() for key in sys.argv[2:]}
batches = db.watch_prefix("k")
next(batches)
for written in (keys, {b"k"}):
    for key in written:
        db.put(key, b"")
    while written:
        events, cursor = next(batches)
        for event in events:
            written.remove(event.key)
print(len(cursor) > 8192)
"#;
    if !installed(&["nginx", "python3:http"]) {
        return;
    }
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let (home, [ctrler, node, proxy]) = (directory.path(), [0, 1, 2].map(|nth| addresses(port + nth, 1)));
    let _ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrler, home));
    let _node = Server::start(serve_as("shard", 1, &node, home).args(["--gid", "1", "--ctrlers", &ctrler]));
    for command in [&["create", "--shards", "1024"][..], &["join", &format!("1={node}")]] {
        assert_eq!(run(eraft().args(command).args(["--ctrlers", &ctrler])).code, Some(0));
    }
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path {it};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}} \
         http {{ access_log off; {paths} server {{ listen {proxy}; location / {{ proxy_pass http://{node}; }} }} }}"
    );
    fs::write(home.join("nginx.conf"), config).unwrap();
    let _nginx =
        Process(tool("nginx").args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(home).spawn().unwrap());
    wait_until(|| std::net::TcpStream::connect(&proxy));
    let keys: BTreeMap<_, _> = (0..20_000)
        .map(|it| format!("k{it}"))
        .map(|key| (eraft_machine::ctrler::shard_of(key.as_bytes(), 1_024), key))
        .collect();
    assert_eq!(keys.len(), 1_024);
    run(python()
        .env("PYTHONPATH", format!("{ROOT}/clients/python"))
        .args(["-c", WATCH, &proxy])
        .args(keys.values()))
    .printed("True\n");
}
