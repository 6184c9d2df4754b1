//! Runs a custom state machine on nodes from the public builder, as an application would.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Outcome};
use eraft_env::Env;
use eraft_env::caller::Role;
use eraft_machine::application::{Application, ApplicationMachine};
use eraft_machine::view::{Batch, View, ViewError};
use eraft_node::process::room::Reserve;
use eraft_node::process::tls::issue::{self, Pair, Subject};
use eraft_node::process::tls::{self, Files, Own};
use eraft_node::process::{NodeBuilder, RunError, RunningNode, StartError};
use eraft_node::replica::{FORMAT_VERSION, ReplicaError};
use eraft_node::service::node::NodeError;
use eraft_ops::backup::{self, SaveOptions};
use eraft_ops::members::{self, ChangeOptions};
use eraft_ops::{Connection, Reporter};
use eraft_proto::kv::kv_client::KvClient;
use eraft_proto::kv::{self as pb, RefusedReason, reply, request};
use eraft_storage::StorageError;
use eraft_storage::leveldb::Sizes;
use prost::Message as _;
use tempfile::tempdir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::common::{PATIENCE, free_addresses, surroundings};

/// Appends each command to one record.
#[derive(Clone)]
struct Journal;

impl Application for Journal {
    fn apply(&self, view: &dyn View, command: &[u8], batch: &mut Batch) -> Result<Vec<u8>, ViewError> {
        assert_ne!(command, b"panic", "a bug in the application");
        let text = [&self.read(view, b"")?, command].concat();
        batch.put("text", text.clone());
        Ok(text)
    }

    fn read(&self, view: &dyn View, _: &[u8]) -> Result<Vec<u8>, ViewError> {
        Ok(view.get(b"text")?.unwrap_or_default())
    }
}

type Node = RunningNode<ApplicationMachine<Journal>>;

fn builder(directory: &Path) -> NodeBuilder<ApplicationMachine<Journal>> {
    NodeBuilder::new("journal", ApplicationMachine(Journal), directory)
}

fn addresses<const N: usize>() -> [SocketAddr; N] {
    free_addresses(N as u64).into_values().collect::<Vec<_>>().try_into().unwrap()
}

fn client(nodes: &[SocketAddr], around: Env) -> Client {
    let mut options = ClientOptions::new((1..).map(NodeId).zip(nodes.iter().copied()).collect());
    options.deadline_ms = PATIENCE.as_millis() as u64;
    Client::new(options, around, None)
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect(what);
}

/// Returns the HTTP response for `path` on the admin port.
async fn page(node: &Node, path: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(node.admin_address().unwrap()).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// A CA whose files are in a directory.
struct Authority<'a>(Pair, &'a Path);

impl<'a> Authority<'a> {
    const VALID: Duration = Duration::from_secs(365 * 24 * 60 * 60);

    fn new(directory: &'a Path) -> Self {
        let pair = issue::authority(Self::VALID).unwrap();
        fs::write(directory.join("ca.crt"), &pair.certificate).unwrap();
        Self(pair, directory)
    }

    fn ca(&self) -> PathBuf {
        self.1.join("ca.crt")
    }

    fn issue(&self, role: Role, name: &str) -> Own {
        let (roles, hosts) = (vec![(role, name.to_owned())], vec!["127.0.0.1".to_owned()]);
        let pair = issue::certificate(&self.0, &Subject { name: name.to_owned(), roles, hosts }, Self::VALID)
            .unwrap();
        let file = |extension| self.1.join(format!("{name}.{extension}"));
        fs::write(file("crt"), pair.certificate).unwrap();
        fs::write(file("key"), pair.key).unwrap();
        Own { certificate: file("crt"), key: file("key") }
    }

    fn node(&self, name: &str, directory: &Path) -> NodeBuilder<ApplicationMachine<Journal>> {
        let own = self.issue(Role::Peer, name);
        builder(directory).mutual_tls(own.certificate, own.key, self.ca())
    }

    fn caller(&self, own: Option<Own>) -> Env {
        Env { link: tls::client(Files { own, ca: Some(self.ca()) }).unwrap(), ..surroundings() }
    }
}

#[tokio::test]
async fn builder_mutual_tls_rejects_a_caller_without_a_certificate() {
    let (directory, [address]) = (tempdir().unwrap(), addresses());
    let authority = Authority::new(directory.path());
    let node = authority.node("n1", directory.path()).member(1, [address]).admin(([127, 0, 0, 1], 0).into());
    let node = node.start().await.unwrap();

    let anonymous = client(&[address], authority.caller(None));
    let outcome = anonymous.apply("x".into()).await;
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    eventually("the rejection is counted", async || {
        let metrics = page(&node, "/metrics").await;
        metrics.lines().any(|line| line.contains("no_certificate") && !line.ends_with(" 0"))
    })
    .await;
    let known = client(&[address], authority.caller(Some(authority.issue(Role::Client, "app"))));
    assert_eq!(known.apply("a".into()).await, Outcome::Ok("a".into()));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn builder_node_joins_over_tls_and_keeps_its_id_after_a_restart() {
    let (old, new, [first, second]) = (tempdir().unwrap(), tempdir().unwrap(), addresses());
    let authority = Authority::new(old.path());
    let founder = authority.node("n1", old.path()).member(1, [first]).start().await.unwrap();
    let operator = authority.caller(Some(authority.issue(Role::Operator, "admin")));
    assert_eq!(client(&[first], operator.clone()).apply("a".into()).await, Outcome::Ok("a".into()));

    let joining = tokio::spawn(authority.node("n2", new.path()).join([first]).start());
    let mut group = Connection::group(first.to_string().parse().unwrap(), operator.clone());
    group.timeout = PATIENCE;
    members::add(&group, &second.to_string(), &ChangeOptions::default(), &Reporter::default()).await.unwrap();
    let joined = joining.await.unwrap().unwrap();
    assert_eq!((joined.id(), joined.listen_address()), (NodeId(2), second));

    joined.shutdown().await.unwrap();
    let joined = authority.node("n2", new.path()).join([first]).start().await.unwrap();
    assert_eq!(joined.id(), NodeId(2));
    // This write needs both voters.
    assert_eq!(client(&[second], operator).apply("b".into()).await, Outcome::Ok("ab".into()));
    joined.shutdown().await.unwrap();
    founder.shutdown().await.unwrap();
}

#[tokio::test]
async fn backup_of_a_custom_state_machine_is_refused_with_that_reason() {
    let (directory, [address]) = (tempdir().unwrap(), addresses());
    let node = builder(directory.path()).member(1, [address]).start().await.unwrap();
    let mut group = Connection::group(address.to_string().parse().unwrap(), surroundings());
    group.timeout = PATIENCE;
    let file = directory.path().join("journal.eraft");
    let error = backup::save(&group, &file, &SaveOptions::default(), &Reporter::default()).await.unwrap_err();
    assert!(error.message.contains("run a custom state machine") && !file.exists(), "{error}");
    node.shutdown().await.unwrap();
}

/// With TLS, the client's stream is served by a task that outlives the node.
#[tokio::test]
async fn builder_node_restarts_on_its_directory_while_a_handle_and_a_client_remain() {
    let (directory, [address, admin]) = (tempdir().unwrap(), addresses());
    let authority = Authority::new(directory.path());
    let start = || authority.node("n1", directory.path()).member(1, [address]).admin(admin).start();
    let client = client(&[address], authority.caller(Some(authority.issue(Role::Client, "app"))));
    let mut handles = Vec::new();
    for expected in ["a", "aa", "aaa"] {
        let node = start().await.unwrap();
        assert_eq!(client.apply("a".into()).await, Outcome::Ok(expected.into()));
        handles.push(node.handle().clone());
        node.run_until(async {}).await.unwrap();
    }
}

#[tokio::test]
async fn builder_rate_limit_refuses_excess_requests() {
    let (directory, [address]) = (tempdir().unwrap(), addresses());
    let node = builder(directory.path()).member(1, [address]).rate_limit(1).start().await.unwrap();
    let mut kv = KvClient::connect(format!("http://{address}")).await.unwrap();
    let operation = Some(request::Operation::Read(pb::Read { stale: true, ..Default::default() }));
    let call = pb::Call {
        hello: Some(pb::ClientHello { format_version: FORMAT_VERSION, ..Default::default() }),
        request: Some(pb::Request { deadline_ms: 10_000, operation, ..Default::default() }),
    };
    eventually("a request exceeds the limit", async || {
        let frame = kv.call(pb::Frame { payload: call.encode_to_vec().into() }).await.unwrap();
        let outcome = pb::Reply::decode(frame.into_inner().payload).unwrap().outcome;
        matches!(outcome, Some(reply::Outcome::Refused(refused)) if refused.reason() == RefusedReason::RefusedOverloaded)
    })
    .await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn builder_admin_port_serves_metrics_and_readiness_but_no_profiles() {
    let (directory, members) = (tempdir().unwrap(), addresses::<2>());
    let start = |id| builder(directory.path()).member(id, members).admin(([127, 0, 0, 1], 0).into()).start();
    let first = start(1).await.unwrap();
    assert!(page(&first, "/readyz").await.starts_with("HTTP/1.0 503"), "one of two nodes has no leader");
    let second = start(2).await.unwrap();
    for node in [&first, &second] {
        eventually("it is ready", async || page(node, "/readyz").await.starts_with("HTTP/1.0 200")).await;
        assert!(page(node, "/metrics").await.contains("eraft_raft_entries_applied"));
    }
    assert!(page(&first, "/debug/pprof/profile").await.starts_with("HTTP/1.0 404"));
    let (admin, stopped) = (first.admin_address().unwrap(), first.stopped());
    drop(first);
    stopped.await.unwrap();
    assert!(tokio::net::TcpStream::connect(admin).await.is_err(), "the admin port closes with its node");
    second.shutdown().await.unwrap();
}

/// The remaining node of two cannot win an election, so it can only have become the leader through a transfer.
#[tokio::test]
async fn builder_shutdown_transfers_leadership() {
    let (directory, members) = (tempdir().unwrap(), addresses::<2>());
    let timeouts = Duration::from_secs(2)..=Duration::from_secs(3);
    let start = |id| {
        let node = builder(directory.path()).member(id, members).election_timeout(timeouts.clone());
        node.transfer_timeout(PATIENCE).start()
    };
    let mut nodes = vec![start(1).await.unwrap(), start(2).await.unwrap()];
    assert_eq!(client(&members, surroundings()).apply("a".into()).await, Outcome::Ok("a".into()));
    let leader = nodes.iter().position(|node| node.handle().leadership().term().is_some()).unwrap();
    nodes.remove(leader).shutdown().await.unwrap();
    assert_eq!(nodes[0].handle().status().await.unwrap().role, "leader");
    nodes.remove(0).shutdown().await.unwrap();
}

#[tokio::test]
async fn builder_node_advertises_a_host_name_and_reports_low_disk_space() {
    let (directory, [address]) = (tempdir().unwrap(), addresses());
    let name = format!("localhost:{}", address.port());
    let node =
        builder(directory.path()).member(1, [&name]).listen(address).disk_reserve(Reserve::Bytes(u64::MAX));
    let node = node.start().await.unwrap();
    assert_eq!((node.address(), node.listen_address()), (name.as_str(), address));
    assert_eq!(node.data_directory(), directory.path().join("n1"));
    eventually("the disk is reported as full", async || node.handle().full().is_some()).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn builder_node_reports_a_panic_of_its_state_machine() {
    let (directory, [address]) = (tempdir().unwrap(), addresses());
    let node = builder(directory.path()).member(1, [address]).start().await.unwrap();
    let client = client(&[address], surroundings());
    let result = node.run_until(client.apply("panic".into())).await;
    assert!(matches!(result, Err(RunError::Aborted(_))), "{result:?}");
}

#[tokio::test]
async fn builder_needs_consent_for_plaintext_beyond_loopback() {
    let directory = tempdir().unwrap();
    // No machine has this address, so a node that has passed the check fails to bind it.
    let new = || builder(directory.path()).member(1, ["192.0.2.1:5001"]);
    for exposed in [new(), new().allow_anonymous(true)] {
        let error = exposed.start().await.unwrap_err();
        assert!(matches!(error, StartError::Exposed { .. }), "{error}");
        assert!(error.to_string().contains("`allow_plaintext(true)`"), "{error}");
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    let error = new().allow_plaintext(true).start().await.unwrap_err();
    assert!(matches!(error, StartError::Node(NodeError::Listen { .. })), "{error}");
}

#[tokio::test]
async fn builder_start_returns_typed_errors() {
    let (directory, [address, other, admin]) = (tempdir().unwrap(), addresses());
    let new = || builder(directory.path());
    let fails = async |builder: NodeBuilder<_>| builder.start().await.unwrap_err();
    for invalid in [
        new(),
        new().member(2, [address]),
        new().member(1, ["no-port"]),
        new().join(Vec::<String>::new()),
        new().member(1, [address]).listen(([127, 0, 0, 1], 0).into()),
        new().member(1, [address]).heartbeat(Duration::MAX),
        new()
            .member(1, [address])
            .store_sizes(Sizes { write_buffer_bytes: 64 << 20, ..Sizes::default() })
            .disk_reserve(Reserve::Bytes(256 << 20)),
    ] {
        let error = fails(invalid).await;
        assert!(matches!(error, StartError::InvalidOptions(_)), "{error}");
    }
    assert!(!directory.path().join("n1").exists(), "invalid settings leave no data");
    let error = fails(new().member(1, [address]).mutual_tls("no.crt", "no.key", "no-ca.crt")).await;
    assert!(matches!(error, StartError::Tls(_)), "{error}");

    let taken = TcpListener::bind(address).unwrap();
    let error = fails(new().member(1, [other]).admin(address)).await;
    assert!(matches!(error, StartError::Admin { .. }), "{error}");
    let error = fails(new().member(1, [address]).admin(admin)).await;
    assert!(matches!(error, StartError::Node(NodeError::Listen { .. })), "{error}");
    drop(taken);

    // The failed start has released the directory and the admin port.
    let node = new().member(1, [address]).admin(admin).start().await.unwrap();
    let error = fails(new().member(1, [other])).await;
    let StartError::Node(NodeError::Replica(ReplicaError::Storage(StorageError::InUse { .. }))) = error
    else {
        panic!("{error}")
    };
    let error =
        fails(NodeBuilder::new("other", ApplicationMachine(Journal), directory.path()).join([address])).await;
    assert!(matches!(&error, StartError::WrongCluster { found, .. } if found == "journal"), "{error}");
    node.shutdown().await.unwrap();
}
