//! Registers that are replicated with async-raft, over TCP and with a log on disk. The test `members` also
//! compacts the log, and adds and removes voters.

#[path = "../common/journal.rs"]
mod journal;
#[path = "../common/rpc.rs"]
mod rpc;
mod storage;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use async_raft::async_trait::async_trait;
use async_raft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, ClientWriteRequest, InstallSnapshotRequest,
    InstallSnapshotResponse, VoteRequest, VoteResponse,
};
use async_raft::{AppData, AppDataResponse, Config, RaftNetwork, SnapshotPolicy};
use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
use eraft_testbed::{Client, Error, Node, NodeId, RequestId, Sim, Tokio, oracles};
use rpc::{PORT, Pool, json};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::Store;

type Raft = async_raft::Raft<Write, Written, Network, Store>;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Write(RequestId, RegisterOp);
impl AppData for Write {}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Written;
impl AppDataResponse for Written {}

#[derive(Serialize, Deserialize)]
enum Request {
    AppendEntries(AppendEntriesRequest<Write>),
    Vote(VoteRequest),
    InstallSnapshot(InstallSnapshotRequest),
    Client(RequestId, RegisterOp),
}

struct Network(Node, Pool);

impl Network {
    async fn call<T: DeserializeOwned>(&self, target: NodeId, request: Request) -> anyhow::Result<T> {
        let endpoint = self.0.endpoint(target, PORT);
        let response: Option<T> =
            tokio::time::timeout(Duration::from_secs(1), self.1.call(&endpoint, &request)).await??;
        response.ok_or_else(|| anyhow::anyhow!("the peer has shut down"))
    }
}

#[async_trait]
impl RaftNetwork<Write> for Network {
    async fn append_entries(
        &self,
        target: NodeId,
        rpc: AppendEntriesRequest<Write>,
    ) -> anyhow::Result<AppendEntriesResponse> {
        self.call(target, Request::AppendEntries(rpc)).await
    }

    async fn vote(&self, target: NodeId, rpc: VoteRequest) -> anyhow::Result<VoteResponse> {
        self.call(target, Request::Vote(rpc)).await
    }

    async fn install_snapshot(
        &self,
        target: NodeId,
        rpc: InstallSnapshotRequest,
    ) -> anyhow::Result<InstallSnapshotResponse> {
        self.call(target, Request::InstallSnapshot(rpc)).await
    }
}

async fn handle(raft: Raft, store: Arc<Store>, request: Request) -> serde_json::Value {
    match request {
        Request::AppendEntries(rpc) => json(raft.append_entries(rpc).await.ok()),
        Request::Vote(rpc) => json(raft.vote(rpc).await.ok()),
        Request::InstallSnapshot(rpc) => json(raft.install_snapshot(rpc).await.ok()),
        Request::Client(_, op @ RegisterOp::Read { .. }) => {
            json(raft.client_read().await.ok().map(|()| store.read(&op)))
        }
        Request::Client(id, op) => json(
            raft.client_write(ClientWriteRequest::new(Write(id, op))).await.ok().map(|_| RegisterRet::Done),
        ),
    }
}

/// Performs the actions `add` and `remove`. A change fails, harmlessly, unless the node leads and no other is in progress.
async fn change_members(node: Node, raft: Raft) {
    loop {
        let (name, subject) = node.next_action().await;
        let mut voters = raft.metrics().borrow().membership_config.members.clone();
        if if name == "add" { voters.insert(subject) } else { voters.len() > 3 && voters.remove(&subject) } {
            let _ = raft.change_membership(voters).await;
        }
    }
}

async fn server(node: Node) -> Result<(), Error> {
    let snapshot_every =
        if node.spares().is_empty() { 5_000 } else { node.setting("snapshot_every", [5_000, 8]) };
    let config = Config::build("test".to_owned())
        .snapshot_policy(SnapshotPolicy::LogsSinceLast(snapshot_every))
        .heartbeat_interval(100)
        .election_timeout_min(300)
        .election_timeout_max(600);
    let (store, network) = (Arc::new(Store::open(&node)?), Network(node.clone(), Pool::default()));
    let raft = Raft::new(node.id(), config.validate()?.into(), network.into(), store.clone());
    if node.members().contains(&node.id()) {
        // This fails, harmlessly, on a node that is already initialized.
        let _ = raft.initialize(node.members().iter().copied().collect()).await;
    }
    tokio::spawn(change_members(node.clone(), raft.clone()));
    let mut metrics = raft.metrics();
    tokio::spawn(rpc::serve(move |request| handle(raft.clone(), store.clone(), request)));
    loop {
        let now = metrics.borrow_and_update().clone();
        node.label(&format!("{:?}", now.state).to_lowercase());
        node.show("term", now.current_term);
        node.show("last index", now.last_log_index);
        node.show("applied", now.last_applied);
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

fn sim(name: &str) -> Sim<Tokio> {
    Sim::tokio(name).nodes([3, 5], server).clients(3, client).retries(true)
}

fn main() -> ExitCode {
    // A restarted node waits 30 s before it starts an election.
    let members = sim("members").spares(1).actions(["add", "remove"]);
    let members = members.check(oracles::recovers_with_minority_down(Duration::from_secs(35)));
    // The crate has no later release, so the control is the same test without faults.
    eraft_testbed::main([sim("async-raft").into(), sim("control").faults([]).into(), members.into()])
}
