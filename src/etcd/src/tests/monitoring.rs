//! What etcd's standard alerts, its dashboard and gRPC's health checks get.

use std::io::Write as _;
use std::process::Command;

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::requests::QUICK;
use crate::proto::health::health_client::HealthClient;
use crate::proto::health::{HealthCheckRequest, ServingStatus};

#[tokio::test]
async fn grpc_health_follows_readiness() {
    let mut cluster = Cluster::new(2, QUICK);
    cluster.start(0, cluster.config(0, "")).await.unwrap();
    let mut health = HealthClient::new(cluster.channel(0));
    let mut statuses = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(statuses.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    cluster.start(1, cluster.config(1, "")).await.unwrap();
    assert_eq!(statuses.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    assert_eq!(
        health.check(HealthCheckRequest::default()).await.unwrap().get_ref().status(),
        ServingStatus::Serving
    );
}

/// The buckets of `histogram` on `page`, as promtool's input for a disk on which every sync takes `seconds`.
fn series(page: &str, histogram: &str, seconds: f64) -> Vec<Value> {
    let buckets = page.lines().filter(|line| line.starts_with(histogram));
    let input = |line: &str| {
        let (series, _) = line.rsplit_once(' ').unwrap();
        let (_, rest) = series.split_once("le=\"").unwrap();
        let bound: f64 = rest.split('"').next().unwrap().parse().unwrap();
        json!({ "series": series, "values": if seconds <= bound { "0+600x20" } else { "0+0x20" } })
    };
    buckets.map(input).collect()
}

#[tokio::test]
async fn standard_alerts_have_their_metrics_and_fire_for_slow_disks() {
    let cluster = Cluster::started(2, &format!("{QUICK} --metrics extensive")).await;
    for start in [
        "etcd_network_peer_round_trip_time_seconds_count{To=\"2\"}",
        "etcd_network_peer_received_bytes_total{From=\"2\"}",
        "etcd_network_peer_sent_failures_total{To=\"2\"}",
        "etcd_network_client_grpc_sent_bytes_total ",
        "etcd_server_proposals_failed_total 0",
        "grpc_server_handling_seconds_bucket{",
    ] {
        cluster.until_page_has(0, "/metrics", &format!("\n{start}")).await;
    }
    let page = cluster.page(0, "/metrics").await;
    assert!(!page.contains("etcd_disk_wal_fsync_duration_seconds_count 0\n"));
    if Command::new("promtool").arg("--version").output().is_err() {
        assert!(
            !std::env::var("TEST_REQUIRES").unwrap_or_default().contains("prometheus"),
            "promtool is missing"
        );
        let _ = writeln!(std::io::stderr(), "promtool is not installed, so the alerts are not evaluated");
        return;
    }
    // The thresholds are those of the alerts in etcd's contrib/mixin.
    for (operation, threshold) in [("wal_fsync", 0.5), ("wal_fsync", 1.0), ("backend_commit", 0.25)] {
        let histogram = format!("etcd_disk_{operation}_duration_seconds_bucket");
        let expr = format!("histogram_quantile(0.99, rate({histogram}[5m])) > {threshold}");
        let rules = json!({ "groups": [{ "name": "disk", "rules": [{ "alert": "Slow", "expr": expr, "for": "10m" }] }] });
        let cases = [(0.7, json!([])), (1.1, json!([{}]))].map(|(share, alerts)| {
            let check = json!({ "eval_time": "15m", "alertname": "Slow", "exp_alerts": alerts });
            json!({ "interval": "1m", "input_series": series(&page, &histogram, share * threshold), "alert_rule_test": [check] })
        });
        let home = cluster.directory.path();
        std::fs::write(home.join("rules"), rules.to_string()).unwrap();
        std::fs::write(home.join("cases"), json!({ "rule_files": ["rules"], "tests": cases }).to_string())
            .unwrap();
        let run =
            Command::new("promtool").args(["test", "rules", "cases"]).current_dir(home).output().unwrap();
        assert!(run.status.success(), "{run:?}");
    }
}
