//! Drills of the client that runs inside a node.

use std::net::SocketAddr;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, Host, Store};
use eraft_env::BoxFuture;
use eraft_machine::ctrler::Config;
use eraft_proto::ctrler::query::Which;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb};
use madsim::time::Instant;
use parking_lot::Mutex;

use super::replies::{Act, done, found};
use super::servers::Servers;
use super::shards::{CTRLERS, Cluster, Role, answer};
use super::{ATTEMPT_MS, BACKOFF_MS, Drill, Returned as _, SLACK_MS, call, get, ms_since};
use crate::drills::{Checked, Choose as _, in_case, same, within};

const CLUSTER: u64 = 77;

/// A host node with a fixed reaction, or a stopped one without any.
struct Node {
    address: SocketAddr,
    act: Mutex<Option<Act>>,
    requests: Mutex<Vec<pb::Request>>,
}

impl Host for Node {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn cluster(&self) -> u64 {
        CLUSTER
    }

    fn call(&self, request: pb::Request) -> Option<BoxFuture<pb::Reply>> {
        self.requests.lock().push(request);
        let reply: BoxFuture<_> = match self.act.lock().clone()? {
            Act::Hold => Box::pin(std::future::pending()),
            act => Box::pin(std::future::ready(pb::Reply { id: 0, outcome: act.outcome(), cluster: 0 })),
        };
        Some(reply)
    }
}

/// Returns a store inside the node at `server`, which reacts with `act`.
fn hosted(
    servers: &Servers,
    listed: usize,
    is_sharded: bool,
    server: usize,
    act: Option<Act>,
) -> (Store, Arc<Node>) {
    let node =
        Arc::new(Node { address: servers.socket(server), act: Mutex::new(act), requests: Mutex::default() });
    let options = ClientOptions { node: Some(NodeId(server as u64 + 1)), ..servers.options(listed) };
    (Client::forwarding(options, servers.env.clone(), is_sharded, Some(node.clone())).into(), node)
}

/// Stale reads and the first config come from the host node, and requests for that node bypass the network.
pub(super) async fn prefers_its_host(mut drill: Drill) -> Checked {
    let (servers, host) = (drill.servers(3).await, drill.draw.count(1..=2));
    let (store, node) = hosted(&servers, 3, false, host, Some(done(found(Some("local".into())))));
    same("a stale read", store.get_stale("k").await.result(), Ok(Some("local".into())))?;
    same("a linearizable read", call(&store, false).wait().await, Ok(()))?;
    same("a write", call(&store, true).wait().await, Ok(()))?;
    let hellos: Vec<_> = servers.hellos().iter().map(|it| (it.forwards, it.cluster, it.node)).collect();
    same("the hellos", hellos, vec![(true, CLUSTER, host as u64 + 1)])?;
    for act in [None, Some(Act::Hold)] {
        *node.act.lock() = act;
        let start = Instant::now();
        same("a stale read without the host", store.get_stale("k").await.result(), Ok(Some("k".into())))?;
        within("its latency", ms_since(start), 0..=ATTEMPT_MS + BACKOFF_MS.0 + SLACK_MS)?;
    }

    let mut cluster = Cluster::start(&drill, 1, 2).await;
    let empty = answer(&Config::empty(2));
    for act in [None, Some(done(found(None))), Some(empty.clone())] {
        let (store, _) = hosted(&cluster.servers, 1, true, 3, act.clone());
        in_case(
            &act,
            same("a read with the controllers' config", get(&store, "k", SLACK_MS).wait().await, Ok(())),
        )?;
    }
    // The client has cached a config without groups, which the host's config replaces.
    let (store, node) = hosted(&cluster.servers, 1, true, 3, None);
    cluster.servers.assign([(0, empty)]);
    ensure!(get(&store, "k", SLACK_MS).wait().await.is_err(), "a read succeeded without a config");
    cluster.set(CTRLERS, Role::Silent);
    *node.act.lock() = Some(answer(&cluster.config));
    node.requests.lock().clear();
    for _ in 0..2 {
        same("a read with the host's config", get(&store, "k", SLACK_MS).wait().await, Ok(()))?;
    }
    let query =
        eraft_proto::ctrler::Query { which: Some(Which::Latest(true)), stale: true, ..Default::default() };
    let request = pb::Request {
        deadline_ms: ATTEMPT_MS,
        operation: Some(Operation::Query(query)),
        ..Default::default()
    };
    same("the requests to the host", node.requests.lock().clone(), vec![request])
}
