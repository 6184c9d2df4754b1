//! Tests of clients as programs use them.

use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::testing::{got, options, start_node, start_node_with_hello, surroundings};
use super::*;
use eraft_env::frames::MESSAGE_BYTES_MAX;
use eraft_proto::kv::{RefusedReason, reply};

/// A client in a static meets another runtime in each test of its program.
#[test]
fn a_client_outlives_the_runtime_that_its_connections_are_in() {
    let nodes = Runtime::new().expect("a runtime");
    let client = Client::new(options(nodes.block_on(start_node(|_| got("here")))), surroundings(), None);
    for _ in 0..2 {
        let here = Runtime::new().expect("a runtime");
        assert_eq!(here.block_on(client.get("a".into())), Outcome::Ok(Some("here".into())));
    }
}

/// A node would end the stream, with all other requests on it.
#[tokio::test]
async fn a_request_that_no_node_can_take_is_refused_at_once() {
    let node = start_node(|_| got("here")).await;
    let client = Client::new(options(node), surroundings(), None);
    let outcome = client.get(vec![0; MESSAGE_BYTES_MAX].into()).await;
    assert!(matches!(&outcome, Outcome::Refused(refused) if !refused.unavailable), "{outcome:?}");
}

/// Each operation has time for one attempt. Guards against all of them asking the first node.
#[tokio::test]
async fn an_operation_begins_behind_the_node_that_did_not_answer_the_last_one() {
    let (mut silent, mut nodes) = (Vec::new(), BTreeMap::new());
    for id in 1..=2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        nodes.insert(NodeId(id), listener.local_addr().expect("its address"));
        silent.push(listener);
    }
    nodes.insert(NodeId(3), start_node(|_| got("here")).await);
    let options = ClientOptions { deadline_ms: 200, ..ClientOptions::new(nodes) };
    let client = Client::new(options, surroundings(), None);
    // Three are enough, unless the machine is busy.
    for _ in 0..9 {
        if client.get("a".into()).await == Outcome::Ok(Some("here".into())) {
            return;
        }
    }
    panic!("the third node was not asked");
}

/// Nodes in containers name each other by addresses that clients outside cannot use. An operation has time for one
/// attempt at such an address. Guards against every operation asking the same node for the leader.
#[tokio::test]
async fn an_operation_begins_behind_the_node_that_has_named_a_silent_one() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let refused = pb::Refused {
        reason: RefusedReason::RefusedNotLeader.into(),
        leader: 9,
        leader_address: silent.local_addr().expect("its address").to_string(),
        ..pb::Refused::default()
    };
    for place in 1..=2 {
        let refused = refused.clone();
        let follower = start_node(move |_| reply::Outcome::Refused(refused.clone())).await;
        let leader = start_node(|_| got("here")).await;
        let nodes = BTreeMap::from([(NodeId(place), follower), (NodeId(3 - place), leader)]);
        let options = ClientOptions { deadline_ms: 200, ..ClientOptions::new(nodes) };
        let client = Client::new(options, surroundings(), None);
        if place == 2 {
            client.one_group().0.turn(NodeId(1)); // begins at the second one, too
        }
        let mut outcomes = Vec::new();
        // Two are enough, unless the machine is busy.
        for _ in 0..9 {
            outcomes.push(client.get("a".into()).await);
        }
        assert!(outcomes.contains(&Outcome::Ok(Some("here".into()))), "{place}: {outcomes:?}");
    }
}

/// Nodes in containers know each other by addresses that clients outside cannot use, and clients may list the published ones
/// in any order.
#[tokio::test]
async fn a_leader_is_found_though_its_own_address_is_out_of_reach_and_the_list_is_in_another_order() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let own_address = listener.local_addr().expect("its address").to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            drop(stream);
        }
    });
    for (place, leader) in (1..=3).flat_map(|place| (1..=3).map(move |leader| (place, leader))) {
        let mut nodes = BTreeMap::new();
        for other in 1..=3 {
            let refused = pb::Refused {
                reason: RefusedReason::RefusedNotLeader.into(),
                leader,
                leader_address: own_address.clone(),
                ..pb::Refused::default()
            };
            let leads = other == place;
            let node = start_node(move |_| match leads {
                true => got("here"),
                false => reply::Outcome::Refused(refused.clone()),
            });
            nodes.insert(NodeId(other), node.await);
        }
        let client = Client::new(ClientOptions::new(nodes), surroundings(), None);
        let outcome = client.get("a".into()).await;
        assert_eq!(outcome, Outcome::Ok(Some("here".into())), "n{leader} leads, at place {place}");
    }
}

#[tokio::test]
async fn client_requires_the_cluster_of_the_naming_node_only_at_addresses_that_it_has_learned() {
    let listeners = [TcpListener::bind("127.0.0.1:0").await, TcpListener::bind("127.0.0.1:0").await];
    let [listed, named] = listeners.map(|listener| listener.expect("a free port"));
    let [listed_address, named_address] = [&listed, &named].map(|it| it.local_addr().expect("an address"));
    start_node_with_hello(named, |hello, _| got(&format!("cluster {}", hello.cluster)));
    start_node_with_hello(listed, move |hello, _| {
        assert_eq!(hello.cluster, 0);
        let (reason, members) = (RefusedReason::RefusedNotLeader.into(), vec![named_address.to_string()]);
        reply::Outcome::Refused(pb::Refused {
            reason,
            members,
            cluster: 7,
            not_member: true,
            ..Default::default()
        })
    });
    let client = Client::new(options(listed_address), surroundings(), None);
    assert_eq!(client.get("a".into()).await, Outcome::Ok(Some("cluster 7".into())));
}

#[test]
fn a_value_that_is_kept_keeps_nothing_else_in_memory() {
    let read = Bytes::from(vec![7; 1 << 10]);
    let get = Operation::Get { key: "a".into() };
    let found = pb::GetResult { value: Some(read.slice(..10)) };
    let done = pb::Done { result: Some(done::Result::Get(found)), index: 1 };
    let Outcome::Ok((OperationResult::Value(Some(value)), 1)) = result_of(&get, done) else {
        panic!("it was found")
    };
    assert!(value == read[..10] && value.is_unique());
}

/// Regression: each quick refusal just before the deadline counted as slow progress, and extended the deadline once more.
#[tokio::test]
async fn node_that_keeps_refusing_extends_no_deadline() {
    use crate::session::{Request, Router as _};

    let node = start_node(|_| testing::refused(RefusedReason::RefusedUnhealthy, "not now", 0)).await;
    let context = context::Context::new(options(node), surroundings());
    let group = group::Group::configured(context.clone());
    let extends_to = Some(context.clock().now().after(std::time::Duration::from_secs(600)));
    let get = eraft_proto::kv::request::Operation::Get(Default::default());
    let request = Request { extends_to, ..Request::new(get) };
    let sending = group.send(&request, context.deadline_within(200));
    let outcome = tokio::time::timeout(std::time::Duration::from_secs(30), sending).await;
    assert!(matches!(outcome, Ok(Outcome::Refused(_))), "{outcome:?}");
}
