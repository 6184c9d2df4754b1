//! Tests that a group changes its members while it serves: one node becomes three, then five, then three others. A node
//! is killed during each change, and the clients know only the first node, which leaves.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use eraft_base::types::NodeId;
use eraft_checker::{Options, Verdict, check_jsonl};
use eraft_client::history::Recorder;
use serde_json::Value;

use super::cluster::Cluster;
use super::common::PATIENCE;
use super::workload::{Workload, verify};
use super::{alone, now_ns};

/// Operations that must succeed between two changes.
const PROGRESS: usize = 100;

/// The time for checking the history.
const CHECK_MAX: Duration = Duration::from_secs(60);

/// A killed node is started again after this long: longer than an election takes.
const DOWN: Duration = Duration::from_millis(700);

/// Runs `eraft member …` for the group that `through` belongs to.
fn member(cluster: &Cluster, through: u64, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft"));
    command.arg("member").args(arguments);
    command.args(["-o", "json", "--timeout", "30s", "--cluster", &cluster.address(through)]);
    command
}

/// A group under load, and the changes so far, each with the times when it began and ended.
struct Run {
    cluster: Cluster,
    workload: Workload,
    changes: Vec<(String, u64, u64)>,
}

impl Run {
    /// Runs `eraft member …` at the node `through`. Meanwhile the node `joins` is started, if there is one, and `victim`
    /// is killed and started again. Returns the voters from then.
    async fn change(
        &mut self,
        through: u64,
        arguments: &[&str],
        joins: Option<u64>,
        victim: u64,
    ) -> Vec<u64> {
        let begun_ns = now_ns();
        let mut command = member(&self.cluster, through, arguments);
        let command = command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
        let mut changing = command.spawn().expect("the binary starts");
        if let Some(id) = joins {
            self.cluster.join(id, through);
        }
        self.cluster.kill(victim);
        tokio::time::sleep(DOWN).await;
        self.cluster.start_again(victim);
        let begun = Instant::now();
        while changing.try_wait().expect("a child").is_none() {
            assert!(
                begun.elapsed() < PATIENCE,
                "{arguments:?} does not end: {}",
                self.cluster.stderr(victim)
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let output = changing.wait_with_output().expect("it has ended");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        self.workload.progress(PROGRESS).await;
        let what = format!("{} with n{victim} killed", arguments.join(" "));
        self.changes.push((what, begun_ns, now_ns()));
        let said: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        said["voters"].as_array().expect("voters").iter().filter_map(Value::as_u64).collect()
    }
}

#[test]
#[ignore = "slower"]
fn one_node_becomes_three_then_five_then_three_others_under_load() {
    alone(async {
        let begun = Instant::now();
        let mut cluster = Cluster::new(6, false, &["--log-bytes-max", "64KiB"]);
        cluster.told.retain(|node, _| *node == NodeId(1));
        cluster.found(1);
        let recorder = Arc::new(Recorder::in_memory());
        let workload = Workload::start(&cluster, 1, 4, 20, Some(&recorder));
        workload.progress(10 * PROGRESS).await;
        let addresses: Vec<String> = (1..=6).map(|id| cluster.address(id)).collect();
        let at = |id: usize| addresses[id - 1].as_str();

        let mut run = Run { cluster, workload, changes: Vec::new() };
        assert_eq!(run.change(1, &["add", at(2)], Some(2), 2).await, [1, 2]);
        assert_eq!(run.change(1, &["add", at(3)], Some(3), 1).await, [1, 2, 3]);
        assert_eq!(run.change(2, &["add", at(4)], Some(4), 1).await, [1, 2, 3, 4]);
        assert_eq!(run.change(3, &["add", at(5)], Some(5), 3).await, [1, 2, 3, 4, 5]);
        assert_eq!(run.change(4, &["remove", "1", "2"], None, 5).await, [3, 4, 5]);
        run.cluster.stop(2);
        assert_eq!(run.change(5, &["replace", "3", at(6)], Some(6), 4).await, [4, 5, 6]);
        run.cluster.stop(3);

        // A removed node says so in its log, and does not disturb the group.
        let removed = Instant::now();
        while !run.cluster.stderr(1).contains("has been removed from the group") {
            assert!(removed.elapsed() < PATIENCE, "n1 does not know: {}", run.cluster.stderr(1));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        run.cluster.stop(1);
        run.workload.progress(PROGRESS).await;
        let Run { mut cluster, workload, changes } = run;
        let ledger = workload.finish().await;
        for (what, from_ns, to_ns) in &changes {
            println!(
                "{what}: the longest pause of a client was {:.2?}",
                ledger.longest_pause(*from_ns, *to_ns)
            );
        }
        println!(
            "{} operations; the longest pause of all was {:.2?}",
            ledger.asked.len(),
            ledger.longest_pause(0, u64::MAX)
        );
        assert!(ledger.failed().is_empty(), "the client's retries were not enough: {:?}", ledger.failed());

        cluster.told = cluster.nodes.clone();
        verify(&cluster.client(Some(recorder.clone())), &ledger).await;
        let history = recorder.memory().expect("it is in memory");
        let options = Options { timeout: Some(CHECK_MAX), jobs: 2, ..Options::default() };
        let report = check_jsonl(&history[..], None, &options).expect("a history");
        assert_eq!(report.verdict, Verdict::Linearizable, "{report:?}");

        // All members start again from their own data. None of them needs a node that does not run.
        cluster.kill_all();
        for id in 4..=6 {
            cluster.start_again(id);
        }
        verify(&cluster.client(None), &ledger).await;
        println!("it took {:.1?}", begun.elapsed());
    });
}
