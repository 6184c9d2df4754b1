//! Tests that data directories and backups of all earlier formats open with all data.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use eraft_checker::{Options, Verdict, check_jsonl};
use eraft_client::Outcome;
use eraft_client::history::Recorder;
use eraft_launcher::Up;

use super::alone;
use super::cluster::Cluster;
use super::common::free_ports;
use super::common::wait_for;
use super::shim::Orders;
use super::workload::{Workload, verify};

/// The number of keys in the group of three, besides some single ones.
const KEYS: u64 = 150;
/// The number of keys in the other clusters.
const FEW_KEYS: u64 = 60;

/// Operations that must succeed between two restarts.
const PROGRESS: usize = 100;

/// The time for checking the history.
const CHECK_MAX: Duration = Duration::from_secs(60);

/// The archives of `tests/data`, one for each format that there was.
fn archives() -> Vec<PathBuf> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let files =
        std::fs::read_dir(data).expect("the directory is there").map(|entry| entry.expect("a file").path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "gz")).collect()
}

/// Unpacks the directories below `name` in `archive` into `into`. Returns false if it has none.
fn unpack(archive: &Path, name: &str, into: &Path) -> bool {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(into).args(["--strip-components=1", name]);
    tar.stderr(Stdio::null()).status().expect("tar is installed").success()
}

#[test]
#[ignore = "slower"]
fn cluster_with_data_of_the_first_release_restarts_node_by_node_under_load() {
    alone(async {
        let mut cluster = Cluster::new(3, false, &["--log-bytes-max", "64KiB"]);
        let home = tempfile::tempdir().expect("a directory");
        let first = archives().into_iter().find(|path| path.ends_with("f6b3fce.tar.gz"));
        assert!(unpack(&first.expect("it is there"), "kv", home.path()), "it cannot be unpacked");
        for id in cluster.ids() {
            std::fs::create_dir(cluster.disk(id).join("db")).expect("a directory");
            std::fs::rename(home.path().join(format!("n{id}")), cluster.directory(id))
                .expect("it was unpacked");
            cluster.start(id, &Orders::default());
        }

        let recorder = Arc::new(Recorder::in_memory());
        let workload = Workload::start(&cluster, 1, 4, 20, Some(&recorder));
        workload.progress(PROGRESS).await;
        for id in cluster.ids() {
            cluster.stop(id);
            workload.progress(PROGRESS).await;
            cluster.start(id, &Orders::default());
            workload.progress(PROGRESS).await;
        }
        let before = workload.ledger();
        assert_holds_what_was_stored(&cluster).await;

        // The group must have recorded the ids of its data directories. Otherwise an empty one could not take a
        // member's place.
        cluster.kill(2);
        std::fs::remove_dir_all(cluster.directory(2)).expect("the data goes");
        cluster.start(2, &Orders::default());
        let nodes = &cluster;
        let applied = |id| async move { nodes.status_of(id).await.map_or(0, |status| status.applied) };
        let target = applied(1).await.max(applied(3).await);
        let begun = std::time::Instant::now();
        while applied(2).await < target {
            assert!(begun.elapsed() < super::common::PATIENCE, "n2 gets nothing: {}", cluster.stderr(2));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        workload.progress(PROGRESS).await;

        let ledger = workload.finish().await;
        assert!(ledger.acknowledged() > before.acknowledged());
        verify(&cluster.client(Some(recorder.clone())), &ledger).await;
        cluster.assert_agreement();
        let history = recorder.memory().expect("it is in memory");
        let options = Options { timeout: Some(CHECK_MAX), jobs: 2, ..Options::default() };
        let report = check_jsonl(&history[..], None, &options).expect("a history");
        assert_eq!(report.verdict, Verdict::Linearizable, "{report:?}");
        println!("{} operations acknowledged", ledger.acknowledged());
    });
}

async fn assert_holds_what_was_stored(cluster: &Cluster) {
    let client = cluster.client(None);
    let filler = "x".repeat(180);
    let numbered = (1..=KEYS).map(|number| (format!("key {number}"), format!("value {number} {filler}")));
    let others = [("greeting", "from f6b3fce, appended"), ("umlaut", "grün"), ("last", "after the transfer")];
    let others = others.map(|(key, value)| (key.to_owned(), value.to_owned()));
    for (key, value) in numbered.chain(others) {
        assert_eq!(client.get(key.clone().into()).await, Outcome::Ok(Some(value.into())), "{key}");
    }
}

#[test]
#[ignore = "slow"]
fn clusters_and_backups_of_all_earlier_formats_open_whole() {
    alone(async {
        let mut expected: Vec<String> =
            (1..=FEW_KEYS).map(|number| format!("key {number}\tvalue {number}")).collect();
        expected.sort();
        for archive in archives() {
            let shapes = [("sharded", "--groups=2", "--ctrlers"), ("single", "--single", "--cluster")];
            let mut opened = 0;
            for (name, shape, address) in shapes {
                let data = tempfile::tempdir().expect("a directory");
                if unpack(&archive, name, data.path()) {
                    assert_eq!(
                        keys_of(data.path(), shape, address),
                        expected,
                        "{}, {name}",
                        archive.display()
                    );
                    opened += 1;
                }
                let backups = tempfile::tempdir().expect("a directory");
                if unpack(&archive, &format!("{name}-backups"), backups.path()) {
                    let mut verify = Command::new(env!("CARGO_BIN_EXE_eraft"));
                    let said = verify.args(["backup", "verify"]).arg(backups.path()).output();
                    let said = String::from_utf8(said.expect("the binary starts").stdout).expect("text");
                    assert!(said.contains(&format!("with {FEW_KEYS} keys")), "{}: {said}", archive.display());
                }
            }
            assert!(opened > 0, "{} has no cluster", archive.display());
        }
    });
}

/// Runs the cluster whose data is in `data`, and returns its keys and values.
fn keys_of(data: &Path, shape: &str, address: &str) -> Vec<String> {
    let port = free_ports(9);
    let _up = Up::start(super::common::eraft(), &[shape], port, data).expect("the cluster starts");
    wait_for("the cluster serves", || {
        let mut scan = Command::new(env!("CARGO_BIN_EXE_eraft"));
        scan.args(["scan", "--timeout", "5s", "-o", "plain", address, &format!("127.0.0.1:{port}")]);
        let output = scan.output().expect("the binary starts");
        let text = String::from_utf8(output.stdout).expect("text");
        output.status.success().then(|| text.lines().map(str::to_owned).collect::<Vec<_>>())
    })
}
