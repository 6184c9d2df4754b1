//! Runs the operations of `eraft-ops` against a simulated group.
#![cfg(madsim)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::random::Draws;
use eraft_machine::kv::KvMachine;
use eraft_node::observe::NoObserver;
use eraft_node::replica::{Identity, Service};
use eraft_node::service::node::{NodeOptions, serve};
use eraft_ops::loader::Loader;
use eraft_ops::members::{self, ChangeOptions};
use eraft_ops::{Cluster, Connection, Reporter, inspect};
use eraft_sim_cluster::net::{NetConfig, SimNet, madsim_config};
use eraft_storage::memory::MemoryVolume;
use madsim::runtime::{Handle, Runtime};

const SEED: u64 = 1;
const KEYS: u64 = 20;

fn surroundings(net: &SimNet, name: &str) -> Env {
    let (clock, buggify) = Default::default();
    Env { link: net.link(), clock, draws: Draws::new(SEED, name), buggify }
}

/// Starts a group of three nodes and returns a connection to it.
fn start_group(net: &SimNet) -> Connection {
    let address = |id: u8| (NodeId(id.into()), SocketAddr::from(([10, 0, 0, id], 5001)));
    let nodes: BTreeMap<NodeId, SocketAddr> = (1..=3).map(address).collect();
    for (id, address) in nodes.clone() {
        let identity =
            Identity { cluster_id: "eraft".to_owned(), service: Service::Kv, id, nodes: nodes.clone() };
        let net = net.clone();
        Handle::current().create_node().ip(address.ip()).build().spawn(async move {
            let (options, volume) = (NodeOptions::new(identity), Arc::new(MemoryVolume::default()));
            let (around, never) = (surroundings(&net, &id.to_string()), std::future::pending());
            serve(KvMachine::default(), options, volume, around, Arc::new(NoObserver), None, never)
                .await
                .unwrap();
        });
    }
    let nodes = nodes.into_iter().map(|(id, address)| (id, address.to_string())).collect();
    Connection::group(Cluster::numbered(nodes).unwrap(), surroundings(net, "operator"))
}

async fn operate(connection: Connection) {
    let mut loader = Loader::new(&connection);
    for number in 0..KEYS {
        loader.put(number.to_string().into(), "value".into()).await.unwrap();
    }
    loader.finish().await.unwrap();

    let changed =
        members::remove(&connection, &[NodeId(3)], &ChangeOptions::default(), &Reporter::default()).await;
    assert_eq!(changed.unwrap().voters, [NodeId(1), NodeId(2)]);
    assert_eq!(members::leader_status(&connection).await.unwrap().keys, KEYS);

    let findings = inspect::inspect(&connection, Duration::from_secs(5)).await.verdict.findings;
    assert!(findings.iter().any(|finding| finding.check == "redundancy"), "two voters: {findings:?}");
}

#[test]
fn operations_load_shrink_and_inspect_a_simulated_group() {
    Runtime::with_seed_and_config(SEED, madsim_config()).block_on(async {
        let net = SimNet::new(SEED, NetConfig::default());
        let connection = start_group(&net);
        let operator = Handle::current().create_node().ip([10, 0, 1, 1].into()).build();
        operator.spawn(operate(connection)).await.unwrap();
    });
}
