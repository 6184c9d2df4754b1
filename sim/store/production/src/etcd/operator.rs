//! The one repair of a run. It happens during the faults, at the first restart after all members have served.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use eraft_env::link::Link;
use eraft_etcd::proto::pb::{self, cluster_client::ClusterClient};
use eraft_testbed::{Error, Node, NodeId, reachable};
use tokio::time::{sleep, timeout};

use super::{CLIENT_PORT, TLS};
use crate::{PORT, callers, lock};

const NEW_PORT: u16 = PORT + 1;
const ATTEMPT_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// The member restarts on an empty disk, with unchanged flags.
    LoseDisk,
    /// It is removed, and a new one is added at its address.
    Replace,
    /// It gets another peer port.
    Move,
}

#[derive(Clone, Copy)]
struct Repair {
    host: NodeId,
    kind: Kind,
    is_announced: bool,
}

static REPAIR: Mutex<Option<Repair>> = Mutex::new(None);
/// The hosts whose member has become ready, after its repair if it had one.
static SERVED: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

pub fn note_ready(node: &Node) {
    if repair_of(node).is_none_or(|repair| repair.is_announced) {
        lock(&SERVED).insert(node.id());
    }
}

pub fn is_repairing() -> bool {
    lock(&REPAIR).is_some_and(|repair| !lock(&SERVED).contains(&repair.host))
}

fn repair_of(node: &Node) -> Option<Repair> {
    lock(&REPAIR).filter(|repair| repair.host == node.id())
}

/// Called when the member of `node` is told to stop.
pub fn consider_repair(node: &Node) {
    let kind = node.setting("repair", [None, Some(Kind::LoseDisk), Some(Kind::Replace), Some(Kind::Move)]);
    let have_all_served = lock(&SERVED).len() == node.members().len();
    if let Some(kind) = kind.filter(|_| have_all_served && !node.setting(TLS.0, TLS.1))
        && lock(&REPAIR).is_none()
    {
        *lock(&REPAIR) = Some(Repair { host: node.id(), kind, is_announced: false });
        lock(&SERVED).remove(&node.id());
    }
}

/// Makes the calls that the repair of this host needs, if it has one. Returns the flags that differ afterwards.
pub async fn prepare(node: &Node) -> String {
    let Some(mut repair) = repair_of(node) else { return String::new() };
    let mut others = node.members().iter().filter(|other| **other != node.id()).cycle();
    while !repair.is_announced
        && let Some(other) = others.next()
    {
        sleep(Duration::from_millis(50)).await;
        repair.is_announced = matches!(timeout(ATTEMPT_MAX, announce(repair, *other)).await, Ok(Ok(())));
    }
    *lock(&REPAIR) = Some(repair);
    let empty = format!("--data-dir {}", node.data_dir().join("new").display());
    match repair.kind {
        Kind::LoseDisk => empty,
        Kind::Replace => format!("{empty} --initial-cluster-state existing"),
        Kind::Move => format!("--listen-peer-urls http://0.0.0.0:{NEW_PORT}"),
    }
}

/// Safe to repeat after any failure. The first members have the numbers of their hosts as IDs.
async fn announce(Repair { host, kind, .. }: Repair, through: NodeId) -> Result<(), Error> {
    let connect =
        async || callers::channel(&Link, &format!("n{through}:{CLIENT_PORT}")).await.map(ClusterClient::new);
    let urls = |port| vec![format!("http://n{host}:{port}")];
    match kind {
        Kind::LoseDisk => reachable!("an etcd member loses its disk"),
        Kind::Move => {
            connect()
                .await?
                .member_update(pb::MemberUpdateRequest { id: host, peer_ur_ls: urls(NEW_PORT) })
                .await?;
            reachable!("an etcd member moves");
        }
        Kind::Replace => {
            let mut cluster = connect().await?;
            let members =
                cluster.member_list(pb::MemberListRequest { linearizable: true }).await?.into_inner().members;
            if members.iter().any(|member| member.id == host) {
                cluster.member_remove(pb::MemberRemoveRequest { id: host }).await?;
            }
            if !members.iter().any(|member| member.id != host && member.peer_ur_ls == urls(PORT)) {
                cluster
                    .member_add(pb::MemberAddRequest { peer_ur_ls: urls(PORT), is_learner: false })
                    .await?;
            }
            reachable!("an etcd member is replaced");
        }
    }
    Ok(())
}
