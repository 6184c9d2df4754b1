//! Tests of the admin port, and of how a node stops without an outage.

use std::path::Path;
use std::process::Command;

use crate::rolling::{ELECTION_TIMEOUT, Load, restart};
use crate::support::{Server, addresses, eraft, free_ports, http, run, serve, wait_for};
use crate::watched::Watched;

/// Returns the status code and the body of `path` on the admin port.
pub fn get(port: u16, path: &str) -> (u16, String) {
    http(port, &format!("GET {path}"), &["Host: admin"], "")
}

fn with_admin(command: &mut Command, port: u16) -> &mut Command {
    command.args(["--admin", &format!("127.0.0.1:{port}"), "--log-level", "off"])
}

/// Returns the value of a metric, if it has one. `name` includes its labels as they are written.
pub fn sample(port: u16, name: &str) -> Option<f64> {
    let (code, text) = get(port, "/metrics");
    assert_eq!(code, 200);
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    Some(value.parse().expect("a number"))
}

fn metric(port: u16, name: &str) -> f64 {
    sample(port, name).unwrap_or_else(|| panic!("{name} is missing"))
}

#[test]
#[ignore = "slow"]
fn metrics_tell_what_a_node_did() {
    let directory = tempfile::tempdir().unwrap();
    let (port, admin) = (free_ports(1), free_ports(1));
    let cluster = addresses(port, 1);
    let (_node, _) = Server::start(with_admin(&mut serve(1, &cluster, directory.path()), admin));
    let ask = |arguments: &[&str]| run(eraft().args(arguments).args(["--cluster", &cluster]));
    for key in ["a", "b", "c"] {
        ask(&["put", key, "12345"]).printed("OK\n");
    }
    ask(&["get", "a"]).printed("12345");
    ask(&["get", "none"]);
    assert_eq!(metric(admin, r#"eraft_requests_total{operation="put",code="ok"}"#), 3.0);
    assert_eq!(metric(admin, r#"eraft_requests_total{operation="get",code="ok"}"#), 2.0);
    assert_eq!(metric(admin, r#"eraft_request_seconds_count{operation="put"}"#), 3.0);
    assert_eq!((metric(admin, "eraft_store_keys"), metric(admin, "eraft_raft_is_leader")), (3.0, 1.0));
    for name in ["eraft_raft_elections_total", "eraft_raft_leader_changes_total"] {
        assert_eq!(metric(admin, name), 1.0, "{name}");
    }
    let applied = metric(admin, "eraft_raft_entries_applied_total");
    assert_eq!(applied, metric(admin, "eraft_raft_applied_index"), "each entry was applied here, once");
    assert!(metric(admin, "eraft_log_sync_seconds_count") >= 3.0, "each put was synced");
    assert_eq!(get(admin, "/livez"), (200, "ok\n".to_owned()));
    assert_eq!(get(admin, "/readyz"), (200, "ok\n".to_owned()));
    assert_eq!(get(admin, "/readyz/leader?verbose"), (200, "[+] leader: ok\nok\n".to_owned()));
    let (code, said) = get(admin, "/readyz/quorum");
    assert!(code == 404 && said.contains("leader"), "{said}");
    assert!(get(admin, "/").1.contains("/metrics"));
    let (code, heap) = get(admin, "/debug/heap");
    assert!(code == 200 && heap.contains(" in use"), "{heap}");
    let (code, said) = get(admin, "/debug/pprof/profile?seconds=61");
    assert!(code == 409 && said.contains("1 to 60 seconds"), "{said}");
    let profile = directory.path().join("cpu.pb.gz");
    let mut take = eraft();
    take.args(["profile", &cluster, "--seconds", "1", "--file"]).arg(&profile);
    let said = run(&mut take);
    assert!(said.code == Some(0) && said.text().starts_with("memory: "), "{said:?}");
    assert!(std::fs::read(&profile).unwrap().starts_with(&[0x1f, 0x8b]), "it is gzipped");
    run(eraft().args(["status", "--cluster", &addresses(admin, 1)])).failed(3, &["--admin port?"]);
    let (code, page) = http(admin, "GET /", &["Host: admin", "Accept: text/html,*/*"], "");
    assert!(code == 200 && page.contains(r#""name":"n1""#) && page.contains("page.js"), "{page}");
    wait_for("the state is written", || {
        (metric(admin, "eraft_store_flush_seconds_count") >= 1.0).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_group_counts_its_elections_and_the_bytes_between_its_nodes() {
    let group = Watched::start(&[]);
    let (elections, sent) = ("eraft_raft_elections_total", "eraft_raft_entry_bytes_sent_total");
    let [next, _] = Watched::others(group.leader());
    let before = (group.sum(elections), group.metric(next, elections));
    group
        .run(&["member", "transfer", "--to", &next.to_string()])
        .printed(&format!("n{next} is now the leader\n"));
    assert_eq!((group.sum(elections), group.metric(next, elections)), (before.0 + 1.0, before.1 + 1.0));

    // A member that has not answered its new leader yet may get an entry twice.
    let lag = |peer: u16| group.metric(next, &format!("eraft_raft_follower_lag_entries{{peer=\"n{peer}\"}}"));
    wait_for("both others have the log", || {
        Watched::others(next).into_iter().all(|peer| lag(peer) == 0.0).then_some(())
    });
    let (before, value) = (group.sum(sent), "x".repeat(100_000));
    group.run(&["put", "a", &value]).printed("OK\n");
    let bytes = wait_for("both others get it", || {
        Some(group.sum(sent) - before).filter(|bytes| *bytes >= 2.0 * value.len() as f64)
    });
    assert!(bytes < 2.1 * value.len() as f64, "{bytes} for twice {}", value.len());
}

#[test]
#[ignore = "slow"]
fn a_node_without_its_group_lives_and_is_not_ready() {
    let directory = tempfile::tempdir().unwrap();
    let admin = free_ports(1);
    let cluster = addresses(free_ports(3), 3);
    let (_node, _) = Server::start(with_admin(&mut serve(1, &cluster, directory.path()), admin));
    for path in ["/livez", "/healthz"] {
        assert_eq!(get(admin, path), (200, "ok\n".to_owned()), "{path}");
    }
    let (code, said) = get(admin, "/readyz");
    assert!(code == 503 && said.contains("[-] member: the node has not joined a group yet"), "{said}");
    let taken = run(with_admin(&mut serve(2, &cluster, directory.path()), admin));
    taken.failed(3, &["--admin 127.0.0.1:", "cannot listen on this address"]);
}

fn start(id: u64, cluster: &str, db: &Path) -> Server {
    let mut command = serve(id, cluster, db);
    Server::start(command.args(["--election-timeout", ELECTION_TIMEOUT, "--log-level", "off"])).0
}

#[test]
#[ignore = "slow"]
fn nodes_are_restarted_one_after_the_other_and_no_operation_fails() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = addresses(free_ports(3), 3);
    let mut nodes: Vec<Server> = (1..=3).map(|id| start(id, &cluster, directory.path())).collect();
    run(eraft().args(["put", "a", "1", "--timeout", "30s", "--cluster", &cluster])).printed("OK\n");
    let load = Load::start(&cluster, |_| {});
    restart(&cluster, &mut nodes, |_| {}, |id| start(id, &cluster, directory.path()));
    load.finish();
}
