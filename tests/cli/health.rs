//! Tests of the standard gRPC health service.

use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{Server, addresses, free_ports, serve};

#[tokio::test]
#[ignore = "slow"]
async fn a_node_says_over_grpc_whether_clients_should_come() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(1);
    let (node, _) =
        Server::start(serve(1, &addresses(port, 1), directory.path()).args(["--log-level", "off"]));
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    let mut client = HealthClient::new(endpoint.connect().await.unwrap());
    let of = |service: &str| HealthCheckRequest { service: service.to_owned() };

    let mut watch = client.watch(of("")).await.unwrap().into_inner();
    let mut next = async || watch.message().await.unwrap().expect("it goes on").status();
    let mut now = next().await;
    if now == ServingStatus::NotServing {
        now = next().await; // the node had not won its first election yet
    }
    assert_eq!(now, ServingStatus::Serving);
    for service in ["", "readyz", "livez", "eraft.kv.v1.Kv"] {
        let answer = client.check(of(service)).await.unwrap().into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving, "{service:?}");
    }
    let unknown = client.check(of("eraft.none")).await.unwrap_err();
    assert_eq!(unknown.code(), tonic::Code::NotFound);
    assert!(unknown.message().contains("readyz"), "{unknown}");
    let mut unknown = client.watch(of("eraft.none")).await.unwrap().into_inner();
    assert_eq!(unknown.message().await.unwrap().unwrap().status(), ServingStatus::ServiceUnknown);
    drop(node);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_without_its_group_lives_and_is_not_ready_over_grpc_either() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let (_node, _) =
        Server::start(serve(1, &addresses(port, 3), directory.path()).args(["--log-level", "off"]));
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    let mut client = HealthClient::new(endpoint.connect().await.unwrap());
    for (service, expected) in [("", ServingStatus::NotServing), ("livez", ServingStatus::Serving)] {
        let request = HealthCheckRequest { service: service.to_owned() };
        assert_eq!(client.check(request).await.unwrap().into_inner().status(), expected, "{service:?}");
    }
}
