//! Gossip with chitchat, over its own UDP transport. Clients set and delete keys of each node's own state.

#[path = "../common/rpc.rs"]
mod rpc;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use chitchat::transport::UdpTransport;
use chitchat::{Chitchat, ChitchatConfig, ChitchatId, spawn_chitchat};
use eraft_testbed::{Client, Error, Node, RequestId, Rng, Sim, Workload, oracles};
use rpc::{PORT, Pool, json};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Change {
    Set { key: u64, value: u64 },
    Delete { key: u64 },
}

struct Changes;

impl Workload for Changes {
    type Op = Change;
    type Ret = ();

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Change> {
        let key = rng.below(3);
        Some(if rng.percent(40) { Change::Delete { key } } else { Change::Set { key, value: id } })
    }
}

/// The keys of the latest generation of each node.
fn view(chitchat: &Chitchat) -> BTreeMap<&str, Vec<(&str, &str)>> {
    chitchat.node_states().iter().map(|(id, state)| (&*id.node_id, state.key_values().collect())).collect()
}

async fn server(node: Node) -> Result<(), Error> {
    let interval = Duration::from_millis(100);
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(format!("n{}", node.id()), node.restarts(), node.address(PORT)),
        cluster_id: "test".to_owned(),
        gossip_interval: interval,
        listen_addr: node.address(PORT),
        seed_nodes: node.members().iter().map(|member| node.endpoint(*member, PORT)).collect(),
        failure_detector_config: Default::default(),
        marked_for_deletion_grace_period: Duration::from_millis(
            node.setting("grace_period_ms", [3_600_000, 1_000, 200]),
        ),
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let handle = spawn_chitchat(config, Vec::new(), &UdpTransport).await?;
    let chitchat = handle.chitchat();
    tokio::spawn(rpc::serve(move |change| {
        let chitchat = chitchat.clone();
        async move {
            let mut chitchat = chitchat.lock().await;
            match change {
                Change::Set { key, value } => chitchat.self_node_state().set(key, value),
                Change::Delete { key } => chitchat.self_node_state().delete(&key.to_string()),
            }
            json(())
        }
    }));
    loop {
        let report = |chitchat: &mut Chitchat| {
            let states = chitchat.node_states().values();
            node.show(
                "GC and max versions",
                states.map(|it| (it.last_gc_version(), it.max_version())).collect::<Vec<_>>(),
            );
            node.show("keys", view(chitchat));
            node.state(view(chitchat));
        };
        handle.with_chitchat(report).await;
        tokio::time::sleep(interval / 2).await;
    }
}

async fn client(client: Client<Changes>) -> Result<(), Error> {
    let pool = Pool::default();
    client.run(async move |call| Ok(pool.call(&call.endpoint(PORT), &call.op).await?)).await
}

fn main() -> ExitCode {
    Sim::tokio("chitchat")
        .nodes([2, 3, 5], server)
        .clients(2, client)
        .check(oracles::converges_within(Duration::from_secs(5)))
        .main()
}
