//! Tests that three nodes of one process serve and agree.

use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Outcome};
use eraft_machine::kv::KvMachine;
use eraft_node::process::serve_in_memory;
use eraft_proto::kv::kv_client::KvClient;
use eraft_proto::kv::{self as pb, done, reply, request};
use prost::Message as _;
use tonic::Code;

use super::common::surroundings;

#[tokio::test]
async fn eraft_b37_three_nodes_serve_and_tell_a_missing_key_from_an_empty_value() {
    let nodes = serve_in_memory(KvMachine::default(), 3).await.expect("they listen");
    let client = Client::new(ClientOptions::new(nodes), surroundings(), None);
    assert_eq!(client.get("a".into()).await, Outcome::Ok(None));
    assert_eq!(client.put("a".into(), "1".into()).await, Outcome::Ok(()));
    assert_eq!(client.append("a".into(), "2".into()).await, Outcome::Ok(()));
    assert_eq!(client.get("a".into()).await, Outcome::Ok(Some("12".into())));
    assert_eq!(client.cas("a".into(), Some("12".into()), "".into()).await, Outcome::Ok(true));
    assert_eq!(client.cas("a".into(), None, "x".into()).await, Outcome::Ok(false));
    assert_eq!(client.get("a".into()).await, Outcome::Ok(Some("".into())));
    assert_eq!(client.delete("a".into()).await, Outcome::Ok(true));
    assert_eq!(client.delete("a".into()).await, Outcome::Ok(false));
    let large = vec![7; 1 << 20];
    assert_eq!(client.put("large".into(), large.clone().into()).await, Outcome::Ok(()));
    assert_eq!(client.get("large".into()).await, Outcome::Ok(Some(large.into())));
    let refused = client.put("large".into(), vec![7; (1 << 20) + 1].into()).await;
    assert!(matches!(refused, Outcome::Refused(refused) if !refused.unavailable));
}

/// Simple clients may use single calls instead of a stream. Their requests are checked in the same way.
#[tokio::test]
async fn calls_by_themselves() {
    let nodes = serve_in_memory(KvMachine::default(), 1).await.expect("it listens");
    let client = Client::new(ClientOptions::new(nodes.clone()), surroundings(), None);
    assert_eq!(client.put("a".into(), "1".into()).await, Outcome::Ok(()));

    let channel =
        tonic::transport::Endpoint::new(format!("http://{}", nodes[&NodeId(1)])).expect("an address");
    let mut simple = KvClient::new(channel.connect().await.expect("it connects"));
    let get = request::Operation::Get(pb::Get { key: "a".into(), stale: false });
    let request = pb::Request { id: 7, deadline_ms: 5_000, operation: Some(get), ..Default::default() };
    let hello = |cluster_id: &str| pb::ClientHello {
        format_version: eraft_node::replica::FORMAT_VERSION,
        cluster_id: cluster_id.into(),
        party: 0,
        node: 0,
        ..Default::default()
    };
    let frame = |cluster_id| {
        let call = pb::Call { hello: Some(hello(cluster_id)), request: Some(request.clone()) };
        pb::Frame { payload: call.encode_to_vec().into() }
    };
    let answer = simple.call(frame("in-memory")).await.expect("it is answered").into_inner();
    let reply = pb::Reply::decode(answer.payload).expect("a reply");
    let Some(reply::Outcome::Done(pb::Done { result: Some(done::Result::Get(got)), .. })) = reply.outcome
    else {
        panic!("{reply:?}");
    };
    assert_eq!((reply.id, got.value), (7, Some("1".into())));
    let refused = simple.call(frame("other")).await.expect_err("another cluster");
    assert_eq!(
        (refused.code(), refused.message()),
        (
            Code::FailedPrecondition,
            "cluster mismatch: this node belongs to cluster \"in-memory\", not \"other\""
        )
    );
}
