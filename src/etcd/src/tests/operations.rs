//! The procedures of `docs/operate/ETCD.md`.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use tonic::Code;

use super::cluster::{Cluster, free_port, soon};
use super::requests::{QUICK, next};
use crate::cli::{Import, ImportError};
use crate::config::Initial;
use crate::directory::{Bump, DirectoryError, RestoreOptions};
use crate::proto::pb::{
    self, cluster_client::ClusterClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};
use crate::server::{StartError, StopError, restore};
use crate::snapshot::Summary;
use eraft_node::service::recovery::force_new_group;
use eraft_storage::leveldb::LevelDbVolume;

/// A cluster whose keys fill several chunks of a snapshot, and the lease of one of them.
async fn source() -> (Cluster, i64) {
    let cluster = Cluster::started(1, "").await;
    let lease = cluster.grant(0, 600).await;
    for (key, bytes, lease) in [("a", 1, 0), ("a", 600_000, 0), ("b", 1, lease)] {
        cluster.put(0, key, bytes, lease).await.unwrap();
    }
    for number in 0..20 {
        cluster.put(0, &format!("key {number}"), 1, 0).await.unwrap();
    }
    let request = pb::DeleteRangeRequest { key: "key 0".into(), ..Default::default() };
    pb::kv_client::KvClient::new(cluster.channel(0)).delete_range(request).await.unwrap();
    (cluster, lease)
}

#[tokio::test]
async fn import_keeps_leases_and_keeps_its_revision_only_on_request() {
    let ((source, lease), mut cluster) = (source().await, Cluster::new(2, QUICK));
    let file = source.directory.path().join("imported");
    let import =
        || Import { file: file.clone(), endpoints: vec![source.client_url(0)], ..Import::default() }.run();
    import().await.unwrap();
    assert!(matches!(import().await, Err(ImportError::Exists(_))));
    let mut again = Cluster::new(1, "");
    restore(&file, &again.data_dir(0), RestoreOptions::default(), None).unwrap();
    again.start_all().await;
    assert!(again.contents(0).await.1 > 1_000_000_000);
    // As with etcdutl, the members may be given only to the restore.
    for member in 0..2 {
        let (name, all) =
            (format!("m{member}"), format!("m0={},m1={}", cluster.peer_url(0), cluster.peer_url(1)));
        let initial =
            Initial::of_restore(&[format!("--name={name}"), format!("--initial-cluster={all}")]).unwrap();
        let options = RestoreOptions { bump: Bump::Exactly(0), ..RestoreOptions::default() };
        restore(&file, &cluster.data_dir(member), options, Some((&name, &initial))).unwrap();
    }
    cluster.flags += " --initial-cluster=";
    cluster.start_all().await;
    let (keys, revision) = source.contents(0).await;
    assert!(cluster.contents(1).await == (keys, revision));
    assert_eq!(next(&mut cluster.watch(0, revision - 1).await).await.compact_revision, revision);
    let last_events = async |of: &Cluster| next(&mut of.watch(0, revision).await).await.events;
    assert_eq!(last_events(&cluster).await, last_events(&source).await);
    let mut responses = cluster.watch(0, revision + 1).await;
    LeaseClient::new(cluster.channel(1)).lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap();
    assert_eq!(next(&mut responses).await.events[0].kv.as_ref().unwrap().key, "b");
}

#[tokio::test]
async fn each_restore_of_a_snapshot_has_its_keys_at_a_later_revision() {
    let ((source, _), mut cluster) = (source().await, Cluster::new(1, ""));
    let file = save(&source).await;
    let (keys, mut seen) = source.contents(0).await;
    for _ in 0..2 {
        let _ = std::fs::remove_dir_all(cluster.data_dir(0));
        restore(&file, &cluster.data_dir(0), RestoreOptions::default(), None).unwrap();
        cluster.start_all().await;
        let (restored, revision) = cluster.contents(0).await;
        assert!(restored == keys && revision > seen + 100, "{revision} after {seen}");
        cluster.stop(0).await;
        cluster.start_all().await;
        let mut responses = cluster.watch(0, revision).await;
        seen = cluster.put(0, "lost", 1, 0).await.unwrap();
        assert_eq!(seen, revision + 1);
        assert_eq!(next(&mut responses).await.events.len(), 1);
        cluster.stop(0).await;
    }
    let again = restore(&file, &cluster.data_dir(0), RestoreOptions::default(), None);
    assert!(matches!(again, Err(StartError::Directory { error: DirectoryError::InUse, .. })));
}

#[tokio::test]
async fn data_directory_of_etcd_is_refused_untouched() {
    let mut cluster = Cluster::new(1, "");
    std::fs::create_dir_all(cluster.data_dir(0).join("member/wal")).unwrap();
    assert!(crate::directory::Directory::open(&cluster.data_dir(0)).is_ok(), "an empty folder holds no data");
    std::fs::write(cluster.data_dir(0).join("member/wal/0.wal"), "").unwrap();
    let started = cluster.start(0, cluster.config(0, "")).await;
    assert!(matches!(started, Err(StartError::Directory { error: DirectoryError::OfEtcd, .. })));
    assert_eq!(std::fs::read_dir(cluster.data_dir(0)).unwrap().count(), 1);
}

#[tokio::test]
async fn added_members_get_the_data_and_replace_the_first() {
    let mut cluster = Cluster::started(1, QUICK).await;
    cluster.put(0, "key", 1, 0).await.unwrap();
    let mut members = ClusterClient::new(cluster.channel(0));
    for (member, is_learner) in [(1, true), (2, false)] {
        cluster.ports.push((free_port(), free_port()));
        let request = pb::MemberAddRequest { peer_ur_ls: vec![cluster.peer_url(member)], is_learner };
        let added = members.member_add(request.clone()).await.unwrap().into_inner().member.unwrap();
        assert_eq!((added.id, added.is_learner), (member as u64 + 1, is_learner));
        assert_eq!(
            members.member_add(request).await.unwrap_err().message(),
            "etcdserver: Peer URLs already exists"
        );
        let early = members.member_promote(pb::MemberPromoteRequest { id: added.id }).await;
        assert_eq!(early.unwrap_err().code(), Code::FailedPrecondition);
        cluster
            .start(
                member,
                cluster.config(member, "--initial-cluster-state existing --initial-cluster-token other"),
            )
            .await
            .unwrap();
        assert_eq!(cluster.contents(member).await.1, 2);
    }
    // Only a voter can take over, so this succeeds once the ordinary addition has been promoted.
    let mut maintenance = MaintenanceClient::new(cluster.channel(0));
    soon(async {
        while maintenance.move_leader(pb::MoveLeaderRequest { target_id: 3 }).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    soon(async { while members.member_promote(pb::MemberPromoteRequest { id: 2 }).await.is_err() {} }).await;
    let left = members.member_remove(pb::MemberRemoveRequest { id: 1 }).await.unwrap().into_inner().members;
    assert_eq!(
        left.iter().map(|it| (it.name.as_str(), it.is_learner)).collect::<Vec<_>>(),
        [("m1", false), ("m2", false)]
    );
    assert!(matches!(cluster.stopped(0).await, Err(StopError::Removed)));

    // Later starts ignore the list.
    cluster.stop(1).await;
    cluster
        .start(1, cluster.config(1, &format!("--initial-cluster other={}", cluster.peer_url(1))))
        .await
        .unwrap();
    assert_eq!(cluster.put(1, "key", 1, 0).await.unwrap(), 3);
    assert_eq!(cluster.contents(2).await.1, 3);
}

#[tokio::test]
async fn removal_that_loses_the_quorum_is_refused_and_a_survivors_snapshot_needs_consent() {
    let mut cluster = Cluster::started(3, QUICK).await;
    cluster.put(0, "key", 1, 0).await.unwrap();
    cluster.stop(2).await;
    assert!(!Summary::of(&save(&cluster).await).unwrap().may_be_stale, "a majority is left");
    let refusal =
        ClusterClient::new(cluster.channel(0)).member_remove(pb::MemberRemoveRequest { id: 2 }).await;
    assert_eq!(refusal.unwrap_err().message(), "etcdserver: unhealthy cluster");
    for member in 0..2 {
        cluster.stop(member).await;
    }
    cluster.start(0, cluster.config(0, "")).await.unwrap();
    let (file, mut restored) = (save(&cluster).await, Cluster::new(1, QUICK));
    let refusal = restore(&file, &restored.data_dir(0), RestoreOptions::default(), None);
    assert!(matches!(refusal, Err(StartError::Directory { error: DirectoryError::StaleSnapshot, .. })));
    assert!(!restored.data_dir(0).exists());
    let consent = RestoreOptions { allows_stale: true, ..RestoreOptions::default() };
    assert_eq!(restore(&file, &restored.data_dir(0), consent, None).unwrap(), 1);
    restored.start_all().await;
    assert_eq!(restored.contents(0).await.0.len(), 1);
    assert!(!Summary::of(&save(&restored).await).unwrap().may_be_stale);
}

#[tokio::test]
async fn only_member_moves_and_the_cluster_grows() {
    let mut cluster = Cluster::started(1, QUICK).await;
    cluster.stop(0).await;
    cluster.ports[0].1 = free_port();
    cluster.start_all().await;
    let mut members = ClusterClient::new(cluster.channel(0));
    let update = |id| pb::MemberUpdateRequest { id, peer_ur_ls: vec![cluster.peer_url(0)] };
    assert_eq!(members.member_update(update(9)).await.unwrap_err().code(), Code::NotFound);
    let with_tls = pb::MemberUpdateRequest { id: 1, peer_ur_ls: vec!["https://localhost:1".to_owned()] };
    assert!(members.member_update(with_tls).await.unwrap_err().message().contains("differ in their scheme"));
    let listed = members.member_update(update(1)).await.unwrap().into_inner().members;
    assert_eq!(listed[0].peer_ur_ls, [cluster.peer_url(0)]);
    cluster.ports.push((free_port(), free_port()));
    members
        .member_add(pb::MemberAddRequest { peer_ur_ls: vec![cluster.peer_url(1)], is_learner: false })
        .await
        .unwrap();
    cluster.start(1, cluster.config(1, "--initial-cluster-state existing")).await.unwrap();
    assert_eq!(cluster.put(1, "key", 1, 0).await.unwrap(), 2);
}

#[tokio::test]
async fn stalled_snapshot_does_not_keep_the_store_open() {
    let mut cluster = Cluster::started(1, QUICK).await;
    for number in 0..8 {
        cluster.put(0, &number.to_string(), 1 << 20, 0).await.unwrap();
    }
    let mut stalled =
        MaintenanceClient::new(cluster.channel(0)).snapshot(pb::SnapshotRequest {}).await.unwrap();
    stalled.get_mut().message().await.unwrap();
    cluster.stop(0).await;
    cluster.start_all().await;
    assert_eq!(cluster.contents(0).await.0.len(), 8);
}

/// Saves a snapshot of the first member.
async fn save(cluster: &Cluster) -> std::path::PathBuf {
    let blobs = MaintenanceClient::new(cluster.channel(0))
        .snapshot(pb::SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let file = cluster.directory.path().join("saved");
    std::fs::write(&file, blobs.map_ok(|response| response.blob.to_vec()).try_concat().await.unwrap())
        .unwrap();
    file
}

/// Regression: two recoveries ran ahead of the clock, so a later one from another survivor got lower revisions.
#[tokio::test]
async fn forced_recoveries_of_different_survivors_never_repeat_a_revision() {
    let mut cluster = Cluster::started(2, QUICK).await;
    cluster.put(0, "key", 1, 0).await.unwrap();
    cluster.stop(0).await;
    cluster.stop(1).await;
    let mut revisions = Vec::new();
    for (number, survivor) in [0, 0, 1].into_iter().enumerate() {
        let nodes = ["n1", "n2"].map(|name| cluster.data_dir(survivor).join(name));
        let volume = LevelDbVolume::open(nodes.iter().find(|node| node.exists()).unwrap()).unwrap();
        force_new_group(&volume, &format!("etcd:{number}"), &eraft_env::Env::system("recovery").unwrap())
            .await
            .unwrap();
        drop(volume);
        soon(cluster.start(survivor, cluster.config(survivor, "")).await.unwrap().0).await;
        revisions.push(cluster.contents(survivor).await.1);
        cluster.stop(survivor).await;
    }
    assert!(revisions.is_sorted_by(|one, next| one < next), "{revisions:?}");
}
