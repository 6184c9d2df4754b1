//! The behavior of requests that depends on time, on limits or on other members.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::{Code, Request, Status, Streaming};

use super::cluster::{Cluster, soon};
use crate::proto::pb::watch_request::RequestUnion;
use crate::proto::pb::{self, kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient};
use crate::proto::{EventType, KeyValue};
use crate::server::Server;

pub const QUICK: &str = "--heartbeat-interval 50 --election-timeout 300";

impl Cluster {
    /// Returns the revision.
    pub async fn put(&self, member: usize, key: &str, bytes: usize, lease: i64) -> Result<i64, Status> {
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: vec![b'v'; bytes].into(),
            lease,
            ..Default::default()
        };
        Ok(KvClient::new(self.channel(member)).put(request).await?.into_inner().header.unwrap().revision)
    }

    /// Returns all keys and the revision.
    pub async fn contents(&self, member: usize) -> (Vec<KeyValue>, i64) {
        let request =
            pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
        let response =
            KvClient::new(self.channel(member)).max_decoding_message_size(usize::MAX).range(request).await;
        let response = response.expect("a range").into_inner();
        (response.kvs, response.header.unwrap().revision)
    }

    pub async fn grant(&self, member: usize, ttl: i64) -> i64 {
        LeaseClient::new(self.channel(member))
            .lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })
            .await
            .expect("a lease")
            .get_ref()
            .id
    }

    /// Watches all keys on a stream that requires a leader.
    pub async fn watch(&self, member: usize, start_revision: i64) -> Streaming<pb::WatchResponse> {
        let create = pb::WatchCreateRequest {
            range_end: vec![0].into(),
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        let mut request = Request::new(futures_util::stream::iter([pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        }]));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        self.contents(member).await;
        let mut responses =
            WatchClient::new(self.channel(member)).watch(request).await.expect("a stream").into_inner();
        assert!(next(&mut responses).await.created);
        responses
    }

    pub async fn page(&self, member: usize, path: &str) -> String {
        self.exchange(member, &format!("GET {path} HTTP/1.0\r\n\r\n")).await
    }

    pub async fn exchange(&self, member: usize, request: &str) -> String {
        exchange(self.ports[member].0, request).await
    }

    pub async fn until_page_has(&self, member: usize, path: &str, text: &str) {
        soon(async {
            while !self.page(member, path).await.contains(text) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }
}

/// Sends the text of an HTTP/1.0 request, and returns that of the response.
pub async fn exchange(port: u16, request: &str) -> String {
    let (mut stream, mut page) = (TcpStream::connect(("127.0.0.1", port)).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    soon(stream.read_to_string(&mut page)).await.unwrap();
    page
}

pub async fn next(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    soon(responses.message()).await.expect("no error").expect("a response")
}

#[tokio::test]
async fn lease_expires_after_a_restart() {
    let mut cluster = Cluster::started(1, QUICK).await;
    let revision = cluster.put(0, "key", 1, cluster.grant(0, 2).await).await.unwrap();
    cluster.stop(0).await;
    cluster.start_all().await;
    assert_eq!(next(&mut cluster.watch(0, revision + 1).await).await.events[0].r#type(), EventType::Delete);
}

#[tokio::test]
async fn slow_watcher_and_large_range_get_everything() {
    let mut cluster = Cluster::new(1, "--watch-progress-notify-interval 100ms");
    let mut config = cluster.config(0, "");
    config.tuning.watch_queue_bytes = 1;
    cluster.start(0, config).await.unwrap();
    let mut responses = cluster.watch(0, 0).await;
    let keys: Vec<String> = (0..60).map(|number| format!("key {number}")).collect();
    futures_util::future::try_join_all(keys.iter().map(|key| cluster.put(0, key, 100_000, 0))).await.unwrap();
    let mut seen = Vec::new();
    loop {
        let response = next(&mut responses).await;
        let is_progress = response.events.is_empty();
        seen.extend(response.events.into_iter().filter_map(|event| event.kv));
        assert_eq!(response.header.unwrap().revision, seen.len() as i64 + 1);
        if is_progress && seen.len() == keys.len() {
            break;
        }
    }
    seen.sort_by(|one, other| one.key.cmp(&other.key));
    assert!(cluster.contents(0).await.0 == seen);
}

#[tokio::test]
async fn json_watch_ends_when_its_client_disconnects() {
    let cluster = Cluster::started(1, "").await;
    let (mut stream, body) =
        (TcpStream::connect(("127.0.0.1", cluster.ports[0].0)).await.unwrap(), r#"{"create_request":{}}"#);
    stream
        .write_all(
            format!("POST /v3/watch HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )
        .await
        .unwrap();
    cluster.until_page_has(0, "/metrics", "\netcd_debugging_mvcc_watcher_total 1\n").await;
    stream.shutdown().await.unwrap();
    cluster.until_page_has(0, "/metrics", "\netcd_debugging_mvcc_watcher_total 0\n").await;
    cluster.until_page_has(0, "/metrics", r#"handled_total{grpc_code="Canceled",grpc_method="Watch""#).await;
}

#[tokio::test]
async fn member_without_a_leader_ends_streams_and_is_live_but_not_ready() {
    let mut cluster = Cluster::started(2, QUICK).await;
    let mut responses = cluster.watch(0, 0).await;
    assert!(cluster.page(0, "/health").await.ends_with(r#"{"health":"true","reason":""}"#));
    cluster.stop(1).await;
    let error = soon(responses.next()).await.expect("an error").unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: no leader"));
    assert!(
        cluster.page(0, "/readyz").await.starts_with("HTTP/1.0 503")
            && cluster.page(0, "/livez").await.ends_with("ok\n")
    );
    assert!(cluster.page(0, "/metrics").await.contains("\netcd_server_has_leader 0\n"));
}

/// Regression: the watches of a member that got no entries for lack of space stayed open and silent.
#[tokio::test]
async fn member_that_is_low_on_space_ends_its_streams_only_if_it_cannot_catch_up() {
    let mut cluster = Cluster::started(2, &format!("{QUICK} --disk-reserve 100%")).await;
    let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let stream = WatchClient::new(cluster.channel(0)).watch(futures_util::stream::iter([request])).await;
    let mut responses = stream.expect("a stream").into_inner();
    assert!(next(&mut responses).await.created);
    assert!(tokio::time::timeout(Duration::from_millis(1_500), responses.next()).await.is_err());
    cluster.stop(1).await;
    let error = soon(responses.next()).await.expect("an error").unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: unhealthy cluster"));
}

#[tokio::test]
async fn quota_refuses_puts_on_every_member_until_a_compaction() {
    let cluster = Cluster::started(2, &format!("{QUICK} --quota-backend-bytes 100000")).await;
    for _ in 0..2 {
        cluster.put(0, "key", 60_000, 0).await.unwrap();
    }
    for member in 0..2 {
        cluster.until_page_has(member, "/health?serializable=true", "ALARM NOSPACE").await;
        let error = cluster.put(member, "other", 1, 0).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: mvcc: database space exceeded");
    }
    KvClient::new(cluster.channel(1))
        .compact(pb::CompactionRequest { revision: 3, physical: false })
        .await
        .unwrap();
    cluster.until_page_has(1, "/health", r#""health":"true""#).await;
    assert_eq!(cluster.put(1, "other", 1, 0).await.unwrap(), 4);
}

#[tokio::test]
async fn automatic_compaction_raises_the_floor() {
    let cluster = Cluster::started(1, "--auto-compaction-retention 100ms").await;
    cluster.put(0, "key", 1, 0).await.unwrap();
    cluster.until_page_has(0, "/metrics", "\netcd_debugging_mvcc_compact_revision 2\n").await;
}

#[tokio::test]
async fn invalid_authority_of_old_go_clients_is_accepted() {
    let cluster = Cluster::started(1, "").await;
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.ports[0].0)).await.unwrap();
    let request = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x10\x01\x05\0\0\0\x01\x82\x86\x44\x08/version\x41\x02#a";
    stream.write_all(request).await.unwrap();
    let mut received = Vec::new();
    while !received.windows(10).any(|bytes| bytes == b"etcdserver") {
        assert_ne!(soon(stream.read_buf(&mut received)).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn unread_limit_refuses_only_reads_and_closes_a_stalled_reader() {
    const MIB: usize = 1 << 20;
    let cluster = Cluster::new(1, "");
    let config = cluster.config(0, "");
    let _server = Server::start_with_limit(config, 16 * MIB).await.unwrap();
    cluster.put(0, "k", MIB, 0).await.unwrap();
    let txn = async |ranges: usize, writes: bool| {
        use pb::request_op::Request::{RequestPut, RequestRange};
        let mut requests =
            vec![RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() }); ranges];
        requests.extend(writes.then(|| RequestPut(pb::PutRequest { key: "w".into(), ..Default::default() })));
        let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
        let mut client = KvClient::new(cluster.channel(0)).max_decoding_message_size(usize::MAX);
        client
            .txn(pb::TxnRequest { success, ..Default::default() })
            .await
            .map(drop)
            .map_err(|status| status.code())
    };
    assert_eq!(txn(17, false).await, Err(Code::ResourceExhausted));
    assert_eq!(txn(17, true).await, Ok(()));

    // The response has 12 MiB as JSON, which is more than the sockets hold.
    let body = format!(r#"{{"success":[{}]}}"#, [r#"{"request_range":{"key":"aw=="}}"#; 9].join(","));
    let request = format!("POST /v3/kv/txn HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut stalled = TcpStream::connect(("127.0.0.1", cluster.ports[0].0)).await.unwrap();
    stalled.write_all(request.as_bytes()).await.unwrap();
    let mut status_line = [0; 12];
    soon(stalled.read_exact(&mut status_line)).await.unwrap();
    assert!(status_line.ends_with(b"200"));
    soon(async {
        while txn(5, false).await.is_err() {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
    .await;
    let mut received = Vec::new();
    let _closed_or_reset = soon(stalled.read_to_end(&mut received)).await;
    assert!(received.len() < 12 * MIB);
}

/// The only blocking thread is occupied, so the deletion takes as long as the test wants.
#[test]
fn large_deletion_leaves_the_event_loop_free() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let mut cluster = Cluster::new(1, QUICK);
        let mut config = cluster.config(0, "");
        config.tuning.small_read_bytes = 8 << 10;
        cluster.start(0, config).await.unwrap();
        let lease = cluster.grant(0, 600).await;
        for number in 0..40 {
            cluster.put(0, &number.to_string(), 1, lease).await.unwrap();
        }
        let mut responses = cluster.watch(0, 0).await;
        let (release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let mut leases = LeaseClient::new(cluster.channel(0));
        let revoking =
            tokio::spawn(async move { leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await });
        let mut maintenance = pb::maintenance_client::MaintenanceClient::new(cluster.channel(0));
        loop {
            let status = soon(maintenance.status(pb::StatusRequest {})).await.unwrap().into_inner();
            assert!(!revoking.is_finished());
            if status.raft_applied_index < status.raft_index {
                break;
            }
        }
        drop(release);
        revoking.await.unwrap().unwrap();
        assert_eq!(next(&mut responses).await.events.len(), 40);
        cluster.stop(0).await;
        cluster.start_all().await;
        assert_eq!(cluster.contents(0).await, (Vec::new(), 42));
    });
}

#[tokio::test]
async fn member_listens_on_both_families_on_a_unix_socket_and_on_each_peer_url() {
    let mut cluster = Cluster::new(1, "");
    let socket = cluster.directory.path().join("etcd.socket");
    drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    let [client, peer] = [cluster.ports[0].0, super::cluster::free_port()];
    cluster.flags = format!(
        "--listen-client-urls http://0.0.0.0:{client},unix://{} --listen-peer-urls {},http://0.0.0.0:{peer}",
        socket.display(),
        cluster.peer_url(0)
    );
    cluster.start_all().await;
    for host in
        ["127.0.0.1", "::1"].into_iter().filter(|host| std::net::TcpListener::bind((*host, 0)).is_ok())
    {
        for port in [client, peer] {
            TcpStream::connect((host, port)).await.unwrap();
        }
    }
    let mut stream = tokio::net::UnixStream::connect(&socket).await.unwrap();
    stream.write_all(b"POST /v3/maintenance/status HTTP/1.0\r\nContent-Length: 0\r\n\r\n").await.unwrap();
    let mut page = String::new();
    soon(stream.read_to_string(&mut page)).await.unwrap();
    assert!(page.contains("raftTerm"), "{page}");
}
