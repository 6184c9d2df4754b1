//! The calls of Lock and Election that wait. The differential test covers the others.

use std::time::Duration;

use tokio::task::JoinHandle;

use super::cluster::{Cluster, soon};
use super::requests::QUICK;
use crate::proto::pb::{self, lease_client::LeaseClient, maintenance_client::MaintenanceClient};
use crate::proto::v3electionpb::election_client::ElectionClient;
use crate::proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use crate::proto::v3lockpb::lock_client::LockClient;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};

impl Cluster {
    /// Returns the call once the member has as many `watches`. A waiting call has two.
    async fn lock(&self, lease: i64, watches: usize) -> JoinHandle<Result<LockResponse, tonic::Status>> {
        let mut client = LockClient::new(self.channel(0));
        let call = tokio::spawn(async move {
            Ok(client.lock(LockRequest { name: "job".into(), lease }).await?.into_inner())
        });
        self.until_page_has(0, "/metrics", &format!("mvcc_watcher_total {watches}\n")).await;
        call
    }
}

#[tokio::test]
async fn lock_skips_cancelled_and_expired_waiters_but_not_a_retry() {
    let cluster = Cluster::started(1, QUICK).await;
    let holder = cluster.lock(0, 0).await.await.unwrap().unwrap();
    let cancelled = cluster.lock(0, 2).await;
    let id = cluster.grant(0, 600).await;
    let expired = cluster.lock(id, 4).await;
    let lease = cluster.grant(0, 600).await;
    let first_attempt = cluster.lock(lease, 6).await;
    let retry = cluster.lock(lease, 8).await;

    let (_, before) = cluster.contents(0).await;
    cancelled.abort();
    first_attempt.abort();
    LeaseClient::new(cluster.channel(0)).lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
    assert_eq!(soon(expired).await.unwrap().unwrap_err().message(), "mutex: session is expired");
    // Three keys are deleted, and the retry puts its own again.
    soon(async {
        while cluster.contents(0).await.1 < before + 4 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    assert!(!retry.is_finished());
    LockClient::new(cluster.channel(0)).unlock(UnlockRequest { key: holder.key }).await.unwrap();
    assert_eq!(soon(retry).await.unwrap().unwrap().key, format!("job/{lease:x}"));
}

#[tokio::test]
async fn observer_sees_each_leader_and_its_values() {
    let cluster = Cluster::started(2, QUICK).await;
    let client = |member| ElectionClient::new(cluster.channel(member));
    let mut observed = client(1).observe(LeaderRequest { name: "boss".into() }).await.unwrap().into_inner();
    let mut next_value = async || soon(observed.message()).await.unwrap().unwrap().kv.unwrap().value;
    let campaign = async |member, value: &'static str| {
        let request = CampaignRequest { name: "boss".into(), lease: 0, value: value.into() };
        client(member).campaign(request).await.unwrap().into_inner().leader
    };
    let leader = campaign(0, "first").await;
    assert_eq!(next_value().await, "first");
    let hand_over = async {
        client(0).proclaim(ProclaimRequest { leader: leader.clone(), value: "again".into() }).await.unwrap();
        assert_eq!(next_value().await, "again");
        client(0).resign(ResignRequest { leader }).await.unwrap();
        assert_eq!(next_value().await, "second");
    };
    tokio::join!(campaign(1, "second"), hand_over);
}

/// Regression: the call's key was committed when the quorum returned, and held the lock for as long as its lease was renewed.
#[tokio::test]
async fn lock_that_times_out_without_a_quorum_leaves_no_key() {
    let mut cluster = Cluster::started(2, QUICK).await;
    let lease = cluster.grant(0, 600).await;
    let status =
        MaintenanceClient::new(cluster.channel(0)).status(pb::StatusRequest {}).await.unwrap().into_inner();
    let (leader, follower) = if status.leader == status.header.unwrap().member_id { (0, 1) } else { (1, 0) };
    let before = cluster.contents(leader).await;
    cluster.stop(follower).await;
    let error = LockClient::new(cluster.channel(leader))
        .lock(LockRequest { name: "job".into(), lease })
        .await
        .unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unavailable);
    soon(cluster.start(follower, cluster.config(follower, "")).await.unwrap().0).await;
    assert_eq!(cluster.contents(leader).await, before);
}

/// Regression: the key stayed in the queue, and later held the lock without its caller's knowledge.
#[tokio::test]
async fn lock_that_fails_at_a_shutdown_leaves_no_key() {
    let mut cluster = Cluster::started(1, QUICK).await;
    cluster.lock(0, 0).await.await.unwrap().unwrap();
    let (holder, _) = cluster.contents(0).await;
    let waiter = cluster.lock(0, 2).await;
    cluster.stop(0).await;
    assert_eq!(soon(waiter).await.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
    cluster.start_all().await;
    assert_eq!(cluster.contents(0).await.0, holder);
}

#[tokio::test]
async fn json_calls_end_at_their_grpc_timeout_and_leave_no_key() {
    let cluster = Cluster::started(1, QUICK).await;
    cluster.lock(0, 0).await.await.unwrap().unwrap();
    let (holder, _) = cluster.contents(0).await;
    let body = r#"{"name":"am9i"}"#;
    for (path, timeout, expected) in [
        ("lock/lock", "200m", "504 Gateway Timeout"),
        ("election/campaign", "200m", "504 Gateway Timeout"),
        ("election/observe", "200m", "context deadline exceeded"),
        ("lock/lock", "1s", "400 Bad Request"),
        ("maintenance/status", "0S", "200 OK"),
        ("maintenance/status", "", "200 OK"),
    ] {
        let head =
            format!("POST /v3/{path} HTTP/1.0\r\nGrpc-Timeout: {timeout}\r\nContent-Length: {}", body.len());
        let response = cluster.exchange(0, &format!("{head}\r\n\r\n{body}")).await;
        assert!(response.contains(expected), "{path}: {response}");
        assert_eq!(cluster.contents(0).await.0, holder);
    }
}
