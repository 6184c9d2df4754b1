//! Tests of `eraft gateway` and of the typed gRPC API's transport.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::api::{PutRequest, WatchRequest};
use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::http::{call, connect, unless};
use crate::support::{Server, Single, addresses, eraft, free_ports, run, wait_for};

/// The command for a gateway on `port` in front of the node on `endpoint`.
pub fn gateway(port: u16, endpoint: u16) -> Command {
    let mut command = eraft();
    command.args(["gateway", "--listen", &addresses(port, 1), "--endpoints", &addresses(endpoint, 1)]);
    command
}

pub async fn channel(port: u16) -> Channel {
    Channel::from_shared(format!("http://127.0.0.1:{port}")).unwrap().connect().await.expect("a connection")
}

async fn health(port: u16) -> ServingStatus {
    let response = HealthClient::new(channel(port).await).check(HealthCheckRequest::default()).await;
    response.unwrap().into_inner().status()
}

pub fn codes(status: &tonic::Status) -> (Code, &str) {
    (status.code(), status.metadata().get("eraft-code").map_or("", |code| code.to_str().unwrap()))
}

#[test]
#[ignore = "slow"]
fn gateway_waits_for_the_cluster_and_ends_watches_at_shutdown() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let mut child = gateway(port, port + 1).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut server = Server { out: BufReader::new(child.stdout.take().unwrap()), child };
    assert!(log.any(|line| line.unwrap().contains("waiting for the cluster")));
    let _node = Single::start_at(db.path(), port + 1);
    assert!(server.line().starts_with(&format!("gateway listens on 127.0.0.1:{port} (unsharded")));
    run(&mut gateway(port, port + 1)).failed(3, &["cannot listen"]);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut client = KeyValueClient::new(runtime.block_on(channel(port)));
    let mut put = |value: Vec<u8>| {
        let request = PutRequest { key: "a".into(), value: value.into(), ..Default::default() };
        runtime.block_on(client.put(request)).err()
    };
    assert!(put(b"1".into()).is_none());
    assert_eq!(codes(&put(vec![0; 2 << 20]).unwrap()), (Code::InvalidArgument, "request_too_large"));
    let mut watch = runtime.block_on(client.watch(WatchRequest { key: "a".into() })).unwrap().into_inner();
    assert_eq!(runtime.block_on(watch.message()).unwrap().unwrap().value, "1");
    let (mut idle, mut waiting) = (connect(port), connect(port));
    idle.call("GET /v1/kv/a", &[], "").is(200, "1");
    waiting.call("GET /v1/kv/a", &[], "").is(200, "1");
    waiting.send("GET /v1/kv/a?wait=10m", &[&unless("1")], "");
    // The server has read the waiting request once the client's later requests are answered.
    assert_eq!(runtime.block_on(health(port)), ServingStatus::Serving);
    idle.call("GET /v1/kv/a", &[], "").is(200, "1");

    server.signal(libc::SIGTERM);
    waiting.reply().is_problem(503, "node_unavailable");
    let ended = runtime.block_on(watch.message()).unwrap_err();
    assert_eq!(codes(&ended), (Code::Unavailable, "node_unavailable"));
    assert_eq!(server.wait().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn gateway_fails_health_checks_but_serves_during_the_shutdown_delay() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let node = Single::start(db.path());
    let (server, _) = Server::start(gateway(port, node.port).args(["--shutdown-delay", "10m"]));
    call(port, "GET /v1/health", &[], "").is(200, "{\"status\":\"ok\"}\n");
    server.signal(libc::SIGTERM);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    wait_for("it drains", || (runtime.block_on(health(port)) == ServingStatus::NotServing).then_some(()));
    call(port, "GET /v1/health", &[], "").is_problem(503, "node_unavailable");
    call(port, "PUT /v1/kv/a", &[], "1").is(204, "");
}

/// The fields of `grpc.reflection.v1.ServerReflectionRequest` that list the services.
#[derive(Clone, PartialEq, prost::Message)]
struct ListServices {
    #[prost(string, tag = "7")]
    pattern: String,
}

/// The matching field of `ServerReflectionResponse`, still encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct Services {
    #[prost(string, tag = "6")]
    encoded: String,
}

#[test]
#[ignore = "slow"]
fn reflection_lists_only_the_typed_api() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut grpc = tonic::client::Grpc::new(channel(node.port).await);
        for version in ["v1", "v1alpha"] {
            let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
            let request = tonic::Request::new(ListServices { pattern: "*".into() });
            grpc.ready().await.unwrap();
            let codec = tonic_prost::ProstCodec::<ListServices, Services>::default();
            let services = grpc.unary(request, path.parse().unwrap(), codec).await.unwrap().into_inner();
            assert_eq!(
                services.encoded,
                "\n\x17\n\x15eraft.api.v1.KeyValue\n\x1b\n\x19eraft.api.v1.Coordination\n\x14\n\x12eraft.api.v1.Locks\n\x17\n\x15eraft.api.v1.Prefixes"
            );
        }
    });
}
