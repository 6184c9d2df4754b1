//! Triggers the conditions behind the alerts in `deploy/monitoring/alerts.yml` and checks the metrics that the rules
//! query. Alerts about nodes that are down or missing use Prometheus's own `up` metric and are not covered here.

use std::process::Stdio;
use std::time::Duration;

use crate::admin::sample;
use crate::support::{Server, addresses, eraft, free_ports, run, serve_as, wait_for};
use crate::watched::Watched;

/// The latency threshold of `EraftRequestsSlow`.
const SLOW: Duration = Duration::from_millis(500);

#[test]
#[ignore = "slow"]
fn a_group_in_trouble_shows_it() {
    let group = Watched::start(&["--quota", "64KiB"]);
    let leader = group.leader();
    let metric = |name: &str| group.metric(leader, name);
    let until = |alert: &str, is_due: &dyn Fn() -> bool| wait_for(alert, || is_due().then_some(()));
    let [silent, last] = Watched::others(leader);

    group.signal(silent, libc::SIGSTOP);
    let of_peer = |name: &str| format!("eraft_raft_follower_{name}{{peer=\"n{silent}\"}}");
    until("EraftMemberSilent", &|| metric(&of_peer("answers")) == 0.0);
    group.run(&["put", "a", "1"]).printed("OK\n");
    until("EraftMemberBehind", &|| metric(&of_peer("lag_entries")) > 0.0);

    // Keep the leader from stepping down while the test reads its metrics.
    group.gives_up_after(leader, "60s..61s");
    group.signal(last, libc::SIGSTOP);
    // Start the write last, because only the write is visible in the log index.
    let commands = [&["get", "a", "--timeout", "60s"][..], &["put", "a", "2", "--timeout", "60s"]];
    let waiting = commands.map(|command| {
        let mut command = group.command(command);
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    until("EraftCommitStalled", &|| metric("eraft_raft_log_last_index") > metric("eraft_raft_commit_index"));
    std::thread::sleep(SLOW);
    let terms = metric("eraft_raft_empty_entries_applied_total");
    group.gives_up_after(leader, "300ms..600ms");
    until("EraftNoLeader", &|| metric("eraft_raft_has_leader") == 0.0);
    until("EraftRequestsSlow", &|| {
        group.count(leader, r#"eraft_request_seconds_sum{operation="get"}"#) > SLOW.as_secs_f64()
    });
    until("EraftRequestsFail", &|| {
        group.count(leader, r#"eraft_requests_total{operation="open_session",code="unknown"}"#) > 0.0
    });

    for node in [silent, last] {
        group.signal(node, libc::SIGCONT);
    }
    for command in waiting {
        let said = command.wait_with_output().expect("it ends");
        assert!(said.status.success(), "nothing was lost: {said:?}");
    }
    until("EraftLeaderUnsteady", &|| metric("eraft_raft_empty_entries_applied_total") > terms);

    for key in ["a", "b"] {
        group.run(&["put", key, &"x".repeat(40 << 10)]).printed("OK\n");
    }
    until("EraftDiskFilling", &|| group.metric(group.leader(), "eraft_store_takes_writes") == 0.0);
    assert!(metric("eraft_disk_free_bytes") < metric("eraft_disk_size_bytes"));
}

#[test]
#[ignore = "slow"]
fn a_shard_that_does_not_arrive_shows_it() {
    let (db, admin) = (tempfile::tempdir().unwrap(), free_ports(1));
    let [ctrlers, source, target] = [(); 3].map(|()| addresses(free_ports(1), 1));
    let _ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrlers, db.path()));
    let start = |gid: &str, at: &str, flags: &[&str]| {
        let mut node = serve_as("shard", 1, at, db.path());
        Server::start(node.args(["--gid", gid, "--ctrlers", &ctrlers]).args(flags)).0
    };
    let from = start("100", &source, &[]);
    let _to = start("101", &target, &["--admin", &addresses(admin, 1)]);
    let ask = |arguments: &[&str]| run(eraft().args(arguments).args(["--ctrlers", &ctrlers]));
    assert_eq!(ask(&["join", &format!("100={source}")]).code, Some(0));
    ask(&["put", "a", "1", "--timeout", "30s"]).printed("OK\n");
    from.signal(libc::SIGSTOP);
    assert_eq!(ask(&["join", &format!("101={target}")]).code, Some(0));
    let shards = |state: &str| sample(admin, &format!("eraft_shards{{state=\"{state}\"}}"));
    wait_for("EraftShardStuck", || (shards("Pulling") == Some(5.0)).then_some(()));
    from.signal(libc::SIGCONT);
    wait_for("they arrive", || (shards("Serving") == Some(5.0)).then_some(()));
}
