//! Scrapes a sharded cluster with a real Prometheus. The test reports a skip if Prometheus is not installed.

use std::fs;
use std::process::{Command, Stdio};

use crate::admin::get;
use crate::support::{Server, eraft, free_ports, http, run, run_with_input, wait_for};

#[test]
#[ignore = "slow"]
fn prometheus_takes_the_metrics_of_a_sharded_cluster_without_a_warning() {
    if !crate::tools::installed(&["prometheus"]) {
        return;
    }
    let (home, port, admin) = (tempfile::tempdir().unwrap(), free_ports(3), free_ports(3));
    let mut up = eraft();
    up.args([
        "up",
        "--nodes",
        "1",
        "--port-base",
        &port.to_string(),
        "--admin-port-base",
        &admin.to_string(),
    ]);
    let (_cluster, _) = Server::start(up.arg("--data").arg(home.path().join("data")));
    let ctrlers = format!("127.0.0.1:{port}");
    run(eraft().args(["put", "a", "1", "--ctrlers", &ctrlers])).printed("OK\n");
    for node in admin..admin + 3 {
        let (_, text) = get(node, "/metrics");
        let said = run_with_input(Command::new("promtool").args(["check", "metrics"]), text.as_bytes());
        assert_eq!((said.code, said.text(), &said.err[..]), (Some(0), "", ""), "{text}");
    }

    let (config, log) = (home.path().join("prometheus.yml"), home.path().join("prometheus.log"));
    let targets =
        (admin..admin + 3).map(|port| format!("\"127.0.0.1:{port}\"")).collect::<Vec<_>>().join(",");
    let scrape = format!("[{{job_name: eraft, static_configs: [{{targets: [{targets}]}}]}}]");
    fs::write(&config, format!("global: {{scrape_interval: 1s}}\nscrape_configs: {scrape}\n")).unwrap();
    let page = free_ports(1);
    let mut prometheus = Command::new("prometheus");
    prometheus.arg(format!("--config.file={}", config.display()));
    prometheus.arg(format!("--storage.tsdb.path={}", home.path().join("tsdb").display()));
    prometheus.arg(format!("--web.listen-address=127.0.0.1:{page}"));
    prometheus.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap());
    #[cfg(target_os = "linux")]
    eraft_launcher::dies_with_us(&mut prometheus);
    let mut prometheus = prometheus.spawn().expect("it starts");
    wait_for("it listens", || std::net::TcpStream::connect(("127.0.0.1", page)).ok());
    wait_for("all nodes are up", || {
        let (_, answer) = http(page, "GET /api/v1/query?query=sum(up)", &["Host: prometheus"], "");
        answer.contains(",\"3\"]").then_some(())
    });
    prometheus.kill().expect("it runs");
    prometheus.wait().expect("it has ended");
    let log = fs::read_to_string(&log).unwrap();
    let worse: Vec<&str> = log.lines().filter(|line| !line.contains("level=info")).collect();
    assert!(worse.is_empty(), "{worse:#?}");
}
