//! Registers that are replicated with openraft, over TCP and with a log on disk. The log is compacted now and then.
//! The test `three` has three nodes and sends snapshots in chunks. The test `members` adds and removes voters.

#[path = "../common/journal.rs"]
mod journal;
#[path = "../common/rpc.rs"]
mod rpc;
mod storage;

use std::collections::BTreeSet;
use std::io::Cursor;
use std::process::ExitCode;
use std::time::Duration;

use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Client, Error, Node, NodeId, RequestId, Sim, Sizes, Tokio, oracles};
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{ChangeMembers, Config, EmptyNode, Raft, RaftNetwork, RaftNetworkFactory, SnapshotPolicy};
use rpc::{PORT, Pool, json};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::Store;

const RECOVERY: Duration = Duration::from_secs(6);

openraft::declare_raft_types!(Types: D = (RequestId, RegisterOp), R = (), Node = EmptyNode);

#[derive(Serialize, Deserialize)]
enum Request {
    AppendEntries(AppendEntriesRequest<Types>),
    Vote(VoteRequest<NodeId>),
    InstallSnapshot(InstallSnapshotRequest<Types>),
    Client(RequestId, RegisterOp),
}

#[derive(Clone)]
struct Network {
    node: Node,
    pool: Pool,
    target: NodeId,
}

type Called<T, E = openraft::error::Infallible> =
    Result<T, RPCError<NodeId, EmptyNode, RaftError<NodeId, E>>>;

impl Network {
    async fn call<T: DeserializeOwned, E: std::error::Error + DeserializeOwned>(
        &self,
        request: Request,
    ) -> Called<T, E> {
        let result = self.pool.call(&self.node.endpoint(self.target, PORT), &request).await;
        let result: Result<T, RaftError<NodeId, E>> = result.map_err(|error| Unreachable::new(&error))?;
        Ok(result.map_err(|error| RemoteError::new(self.target, error))?)
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Self;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> Self {
        Self { target, ..self.clone() }
    }
}

impl RaftNetwork<Types> for Network {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Called<AppendEntriesResponse<NodeId>> {
        self.call(Request::AppendEntries(rpc)).await
    }

    async fn vote(&mut self, rpc: VoteRequest<NodeId>, _: RPCOption) -> Called<VoteResponse<NodeId>> {
        self.call(Request::Vote(rpc)).await
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Called<InstallSnapshotResponse<NodeId>, InstallSnapshotError> {
        self.call(Request::InstallSnapshot(rpc)).await
    }
}

async fn handle(raft: Raft<Types>, store: Store, request: Request) -> serde_json::Value {
    match request {
        Request::AppendEntries(rpc) => json(raft.append_entries(rpc).await),
        Request::Vote(rpc) => json(raft.vote(rpc).await),
        Request::InstallSnapshot(rpc) => json(raft.install_snapshot(rpc).await),
        Request::Client(_, op @ RegisterOp::Read { .. }) => {
            json(raft.ensure_linearizable().await.ok().map(|_| store.read(&op)))
        }
        Request::Client(id, op) => json(raft.client_write((id, op)).await.ok().map(|_| RegisterRet::Done)),
    }
}

/// Performs the actions `add` and `remove`. A change fails, harmlessly, unless the node leads and no other is in progress.
async fn change_members(node: Node, raft: Raft<Types>) {
    loop {
        let (name, subject) = node.next_action().await;
        let membership = raft.metrics().borrow().membership_config.clone();
        let mut voters = membership.membership().get_joint_config().last().cloned().unwrap_or_default();
        if name == "add" && voters.insert(subject) {
            let _ = raft.add_learner(subject, EmptyNode {}, false).await;
        } else if name == "add" || voters.len() <= 3 || !voters.remove(&subject) {
            continue;
        }
        let _ = raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await;
    }
}

async fn server(node: Node, has_chunks: bool) -> Result<(), Error> {
    let mut config = Config {
        heartbeat_interval: 100,
        election_timeout_min: 300,
        election_timeout_max: 600,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(node.setting("snapshot_every", [5_000, 2, 8])),
        max_payload_entries: node.setting("max_payload_entries", [300, 1]),
        ..Config::default()
    };
    if has_chunks {
        config.snapshot_max_chunk_size = node.setting("chunk_bytes", [3 << 20, 64]);
        config.max_in_snapshot_log_to_keep = node.setting("keep_entries", [1_000, 2]);
    } else {
        config.max_in_snapshot_log_to_keep = node.setting("keep_entries", [1_000, 0, 2]);
    }
    let (store, network) =
        (Store::open(node.clone())?, Network { node: node.clone(), pool: Pool::default(), target: 0 });
    let raft = Raft::new(node.id(), config.validate()?.into(), network, store.clone(), store.clone()).await?;
    if node.members().contains(&node.id()) {
        // This fails, harmlessly, on a node that is already initialized.
        let _ = raft.initialize(node.members().iter().copied().collect::<BTreeSet<_>>()).await;
    }
    let (mut metrics, machine) = (raft.metrics(), store.clone());
    tokio::spawn(change_members(node.clone(), raft.clone()));
    tokio::spawn(rpc::serve(move |request| handle(raft.clone(), store.clone(), request)));
    loop {
        let now = metrics.borrow_and_update().clone();
        now.running_state?;
        node.label(&format!("{:?}", now.state).to_lowercase());
        node.show("term", now.current_term);
        node.show("last index", now.last_log_index);
        node.show("applied", now.last_applied.map(|id| id.index));
        node.show("purged", now.purged.map(|id| id.index));
        node.show("voters", now.membership_config.membership().get_joint_config());
        let effective = *now.membership_config.log_id();
        if let Some(applied) = machine.membership_at(now.last_applied)
            && effective.map(|id| id.index) <= now.last_applied.map(|id| id.index)
            && effective != applied
        {
            let [effective, applied] = [effective, applied].map(|id| id.unwrap_or_default());
            let name = node.name();
            node.violate(
                "membership",
                format!("{name} uses the membership of entry {effective}, but has applied {applied}"),
            );
        }
        node.state(format_args!("applied {:?}", now.last_applied.map(|id| id.index)));
        metrics.changed().await?;
    }
}

async fn client(client: Client<Registers>) -> Result<(), Error> {
    let pool = Pool::default();
    client
        .run(async move |call| {
            let result: Option<RegisterRet> =
                pool.call(&call.endpoint(PORT), &Request::Client(call.id, call.op)).await?;
            result.ok_or_else(|| "not the leader, or deposed".into())
        })
        .await
}

fn sim(name: &str, sizes: impl Sizes, has_chunks: bool) -> Sim<Tokio> {
    let sim = Sim::tokio(name).nodes(sizes, move |node| server(node, has_chunks));
    sim.clients(3, client).retries(true).check(oracles::recovers_with_minority_down(RECOVERY))
}

fn main() -> ExitCode {
    let fixed = |sim: Sim<Tokio>| {
        sim.check(oracles::converges_within(RECOVERY)).check(oracles::durable_on_majority())
    };
    eraft_testbed::main([
        fixed(sim("openraft", [3, 5, 7], false)).into(),
        fixed(sim("three", 3, true)).into(),
        sim("members", [3, 5], false)
            .spares(1)
            .actions(["add", "remove"])
            .check(oracles::durable_on(2))
            .into(),
    ])
}
