//! Checks that the files in `deploy/` agree with the binary and with the manual.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use eraft_base::types::{NodeId, ShardId};
use eraft_node::observe::{Measured, Observer as _};
use eraft_node::process::admin::Metrics;
use eraft_proto::admin::{MemberStatus, ShardStatus, Status};

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A scrape that contains every metric. Most appear only once they have a value.
fn scrape() -> String {
    let directory = tempfile::tempdir().unwrap();
    let metrics = Metrics::new(directory.path());
    metrics.took(NodeId(1), Measured::Request { operation: "put", code: "ok" }, Duration::ZERO);
    metrics.served(NodeId(1), ShardId(1), "put");
    metrics.refused("certificate");
    metrics.took(NodeId(1), Measured::PeerRoundTrip { peer: NodeId(2) }, Duration::ZERO);
    metrics.gateway_request(NodeId(1), "put", "ok", Some(Duration::ZERO));
    let status = Status {
        node_id: 1,
        role: "leader".into(),
        config: 1,
        members: vec![MemberStatus { id: 2, ..MemberStatus::default() }],
        shards: vec![ShardStatus { state: "Serving".into(), ..ShardStatus::default() }],
        ..Status::default()
    };
    metrics.scrape(Some(&status))
}

/// The names of all metrics, and of all their samples.
fn metrics() -> BTreeSet<String> {
    let text = scrape();
    let described = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let samples = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let end = line.find(['{', ' ']).expect("a value");
        &line[..end]
    });
    described.chain(samples).map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
fn rules_dashboard_and_manual_know_the_metrics() {
    let known = metrics();
    for file in [
        "deploy/monitoring/alerts.yml",
        "deploy/monitoring/alerts_test.yml",
        "deploy/monitoring/grafana.json",
        "docs/reference/METRICS.md",
    ] {
        let text = read(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<&str> =
            words.filter(|word| word.starts_with("eraft_") && *word != "eraft_").collect();
        assert!(named.len() > 10, "{file} names metrics");
        let unknown: Vec<_> = named.into_iter().filter(|name| !known.contains(*name)).collect();
        assert!(unknown.is_empty(), "{file} names metrics that do not exist: {unknown:?}");
    }
}

/// The table of all metrics, with their labels.
fn table_of_metrics() -> String {
    let text = scrape();
    let mut table = "| metric | type | description |\n|---|---|---|\n".to_owned();
    for metric in text.split("# HELP ").skip(1) {
        let mut lines = metric.lines();
        let (name, what) = lines.next().and_then(|line| line.split_once(' ')).expect("a description");
        let kind = lines.next().and_then(|line| line.rsplit(' ').next()).expect("a type");
        let total = if kind == "counter" { "_total" } else { "" };
        let sample = lines.next().expect("a sample");
        let labels =
            sample.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map_or("", |found| found.0);
        let labels = labels.split(',').filter_map(|label| Some(format!("`{}`", label.split_once('=')?.0)));
        let labels: Vec<String> = labels.collect();
        let by = if labels.is_empty() { String::new() } else { format!(" by {}", labels.join(", ")) };
        table += &format!("| `{name}{total}`{by} | {kind} | {} |\n", what.trim_end_matches('.'));
    }
    table
}

/// The table of all alerts. Template expressions in a summary become an ellipsis.
fn table_of_alerts() -> String {
    let rules = read("deploy/monitoring/alerts.yml");
    let mut table = "| alert | severity | for | summary |\n|---|---|---|---|\n".to_owned();
    for alert in rules.split("- alert: ").skip(1) {
        let field = |name: &str| alert.lines().find_map(|line| line.trim().strip_prefix(name));
        let severity = field("labels: { severity: ").expect("a severity").trim_end_matches(" }");
        let after = field("for: ").unwrap_or("0s");
        let summary = field("summary: ").expect("a summary").trim_matches('"').split("{{");
        let summary = summary.map(|part| part.split_once("}}").map_or(part, |(_, rest)| rest));
        let summary = summary.collect::<Vec<_>>().join("…");
        let (name, manual) = (alert.lines().next().expect("a name"), field("manual: ").expect("a section"));
        table += &format!("| [`{name}`](../{manual}) | {severity} | {after} | {summary} |\n");
    }
    table
}

/// With `WRITE_DOCS=1` the test rewrites the tables instead.
#[test]
#[ignore = "slow"]
fn the_page_of_metrics_has_all_of_them_and_all_alerts() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/METRICS.md");
    for (header, table) in [("| metric |", table_of_metrics()), ("| alert |", table_of_alerts())] {
        let page = read("docs/reference/METRICS.md");
        let begin = page.find(header).expect("the table is there");
        let end = page[begin..].find("\n\n").map_or(page.len(), |length| begin + length + 1);
        if std::env::var_os("WRITE_DOCS").is_some() {
            std::fs::write(&path, format!("{}{table}{}", &page[..begin], &page[end..])).unwrap();
        } else {
            assert_eq!(
                &page[begin..end],
                table,
                "WRITE_DOCS=1 cargo test --test cli the_page_of_metrics -- --ignored"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn each_alert_names_a_section_of_the_manual() {
    let rules = read("deploy/monitoring/alerts.yml");
    let sections: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("manual: ")).collect();
    assert_eq!(sections.len(), rules.matches("- alert: ").count());
    for section in sections {
        let (page, anchor) = section.split_once('#').expect("PAGE#SECTION");
        let page = read(&format!("docs/{page}"));
        let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
        let mut anchors = headings.map(|heading| heading.to_lowercase().replace(' ', "-"));
        assert!(anchors.any(|known| known == anchor), "{section} does not exist");
    }
}
