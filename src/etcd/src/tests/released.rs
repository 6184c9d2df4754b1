//! Opens the data directory and the snapshot of each release, which `scripts/release/keep-format` wrote.

use std::process::Command;

use super::cluster::Cluster;
use super::requests::next;
use crate::cli::Salvage;
use crate::mvcc::layout;
use crate::proto::KeyValue;
use crate::proto::pb::{self, lease_client::LeaseClient};
use crate::server::{RestoreOptions, restore};
use eraft_machine::view::Batch;
use eraft_storage::Volume as _;
use eraft_storage::leveldb::LevelDbVolume;

const RELEASES: [&str; 4] = ["48a585e0", "6e7aadca", "ae153d3e", "355b9a68"];
/// The revision of the sample's last write.
const REVISION: i64 = 6;

/// Returns a stopped cluster with the sample in its directory, and the keys that the release served.
fn unpacked(release: &str) -> (Cluster, Vec<KeyValue>) {
    let sample = format!("{}/../../tests/data/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let cluster = Cluster::new(1, "");
    let home = cluster.directory.path();
    assert!(Command::new("tar").args(["-xzf", &sample, "-C"]).arg(home).status().unwrap().success());
    let served: pb::RangeResponse =
        serde_json::from_slice(&std::fs::read(home.join("etcd.json")).unwrap()).unwrap();
    (cluster, served.kvs)
}

async fn assert_lease_owns_its_key(cluster: &Cluster) {
    LeaseClient::new(cluster.channel(0)).lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
    let (left, _) = cluster.contents(0).await;
    assert_eq!(left.into_iter().map(|pair| pair.key).collect::<Vec<_>>(), ["plain"]);
}

#[tokio::test]
async fn data_directory_of_each_release_keeps_keys_history_and_leases() {
    for (mut cluster, served) in RELEASES.map(unpacked) {
        std::fs::rename(cluster.directory.path().join("etcd"), cluster.data_dir(0)).unwrap();
        cluster.start_all().await;
        assert_eq!(cluster.contents(0).await, (served, REVISION));

        let history = ["old", "new", "gone", "", "holder"];
        let mut responses = cluster.watch(0, 1).await;
        let mut values = Vec::new();
        while values.len() < history.len() {
            values.extend(next(&mut responses).await.events.into_iter().map(|event| event.kv.unwrap().value));
        }
        assert_eq!(values, history);
        assert_lease_owns_its_key(&cluster).await;
    }
}

#[tokio::test]
async fn snapshot_of_each_release_restores_keys_and_leases() {
    for (mut cluster, served) in RELEASES.map(unpacked) {
        restore(
            &cluster.directory.path().join("etcd.snap"),
            &cluster.data_dir(0),
            RestoreOptions::default(),
            None,
        )
        .unwrap();
        cluster.start_all().await;
        let (restored, revision) = cluster.contents(0).await;
        assert_eq!(restored, served);
        assert!(revision > REVISION, "{revision}");
        assert_lease_owns_its_key(&cluster).await;
    }
}

#[tokio::test]
async fn member_with_a_returned_key_starts_without_it_after_a_salvage() {
    let (mut cluster, served) = unpacked("6e7aadca");
    let data_dir = cluster.data_dir(0);
    std::fs::rename(cluster.directory.path().join("etcd"), &data_dir).unwrap();
    let returned = layout::live(b"returned");
    let mut batch = Batch::new();
    batch.put(returned.clone(), []);
    LevelDbVolume::open(&data_dir.join("n1"))
        .unwrap()
        .open("state.0")
        .await
        .unwrap()
        .write(batch)
        .await
        .unwrap();
    assert!(cluster.start(0, cluster.config(0, "")).await.is_err());

    let salvaged = Salvage { data_dir, force: false }.run().await.unwrap();
    assert_eq!((salvaged.deleted, salvaged.is_intact), (vec![returned], true));
    cluster.start_all().await;
    assert_eq!(cluster.contents(0).await, (served, REVISION));
}
