//! The operator's everyday commands. They run beside the workload and the faults, and must not disturb its oracles.

use std::time::Duration;

use eraft_testbed::{Error, NodeId, always, reachable};
use tokio::sync::oneshot;

use crate::command::{self, Failed, REFUSED};
use crate::operator::{Operator, unique};
use crate::{PORT, http};

pub async fn diagnose(operator: &Operator, subject: NodeId) -> Result<(), Error> {
    let format = if subject.is_multiple_of(2) { "json" } else { "plain" };
    // Findings and offline nodes are expected during faults.
    for line in ["inspect --patience 100ms", "status", "status --list-shards"] {
        let _ = operator.eraft(&format!("{line} -o {format}")).await;
    }
    check_comparison(operator, operator.eraft(&format!("compare -o {format}")).await)
}

/// Checks the result of `eraft compare`. Returns an error if a replica has not answered.
pub fn check_comparison(operator: &Operator, compared: Result<String, Failed>) -> Result<(), Error> {
    if let Some(error) = compared.as_ref().err().filter(|error| error.code == Some(command::UNHEALTHY)) {
        operator.node.violate("replicas", format!("the replicas differ: {error}"));
    }
    compared?;
    reachable!("the replicas are compared");
    Ok(())
}

/// Uses a new key. Each command must give its result, unless the cluster is unavailable.
pub async fn use_keys(operator: &Operator) -> Result<(), Error> {
    let key = format!("key-{}-", unique());
    let steps = [
        ("cas KEY --absent a", Some("")),
        ("cas KEY b c", None),
        ("append KEY b", Some("")),
        ("get KEY", Some("ab")),
        ("put --hex KEY 63 --history /tmp/history.jsonl", Some("")),
        ("scan --prefix KEY", Some("-\tc")),
        ("delete KEY", Some("")),
        ("get KEY -o json", None),
    ];
    for (line, expected) in steps {
        let result = match operator.eraft(&line.replace("KEY", &key)).await {
            Ok(output) => Some(output),
            Err(error) if error.code == Some(REFUSED) && expected.is_none() => None,
            Err(error) => return Err(error.into()),
        };
        if result.as_ref().is_some_and(|output| expected.is_none_or(|expected| !output.contains(expected))) {
            operator.node.violate("commands", format!("`eraft {line}` printed {result:?}, not {expected:?}"));
        }
    }
    reachable!("all commands on a key succeed");
    Ok(())
}

pub async fn change_settings(operator: &Operator) -> Result<(), Error> {
    std::fs::write("/tmp/eraft.toml", command::run("config example").await? + "heartbeat = \"40ms\"\n")?;
    let checked = command::run("config check /tmp/eraft.toml").await;
    always!(checked.is_ok(), "the example configuration is valid");
    command::run("config show /tmp/eraft.toml").await?;
    operator.eraft("config set heartbeat 40ms").await?;
    operator.eraft("config set slow-request 10ms").await?;
    operator.eraft_elsewhere(&format!("config show --node n1:{PORT}")).await?;
    reachable!("a setting is changed");
    operator.eraft("log level raft=debug --for 200ms").await?;
    operator.eraft("log level").await?;
    Ok(())
}

/// Opens the dashboard, watches it for a while, and asks it for a change.
pub async fn dashboard(operator: &Operator, subject: NodeId) -> Result<(), Error> {
    const ADDRESS: &str = "127.0.0.1:8080";
    let (stop, stopped) = oneshot::channel::<()>();
    let visit = async {
        let page = loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if let Ok(page) = http::send(ADDRESS, "GET /", &[], "").await {
                break page.body;
            }
        };
        http::events(ADDRESS, "/events", 2).await?;
        http::send(ADDRESS, "GET /state", &[], "").await?;
        let change = match subject % 3 {
            0 => r#"{"move": {"shard": 1, "group": 100}}"#,
            1 => r#"{"lead": {"group": null, "node": 1}}"#,
            _ => r#"{"drain": {"group": null, "node": 1, "end": true}}"#,
        };
        let anonymous = http::send(ADDRESS, "POST /change", &[], change).await?;
        always!(anonymous.status == 403, "the dashboard changes nothing without its token");
        let token = page.split("name=\"token\" content=\"").nth(1).and_then(|rest| rest.split('"').next());
        let headers =
            [format!("X-Eraft-Token: {}", token.expect("a token")), format!("Origin: http://{ADDRESS}")];
        let changed = http::send(ADDRESS, "POST /change", &[&headers[0], &headers[1]], change).await?;
        eraft_testbed::sometimes!(changed.status == 200, "the dashboard makes a change");
        Ok::<_, Error>(())
    };
    let visit = async {
        let visited = tokio::time::timeout(Duration::from_secs(3), visit).await;
        drop(stop);
        visited?
    };
    let line = operator.line(&format!("dashboard --listen {ADDRESS} --allow-changes"));
    tokio::join!(command::until(&line, stopped), visit).1
}

pub async fn bench(operator: &Operator) -> Result<(), Error> {
    let mix = "--mix get=4,put=2,append=1,delete=1,cas=1 --keys 5 --zipf 0.99";
    operator.eraft(&format!("bench --clients 1 --seconds 1 {mix} --history /tmp/bench.jsonl")).await?;
    reachable!("a benchmark ends");
    Ok(())
}
