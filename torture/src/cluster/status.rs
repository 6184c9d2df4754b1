//! Queries the status of nodes. Requests go directly to the listen addresses, bypassing the proxies, so
//! network faults do not affect them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{Status, StatusRequest};
use eraft_sim_plan::scenario::places::{self, Place};
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};

use super::layout::Layout;

/// A node that has not answered after this time is taken for one that does not run.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// The pause before silent nodes are asked again.
const AGAIN: Duration = Duration::from_millis(20);

/// Asks a node for its status on a connection that was made before.
type Ask = Box<dyn Fn() -> BoxFuture<Option<Status>> + Send>;

/// The connections, by the addresses of the nodes. Nodes are asked some dozen times a second, and a new connection for each
/// question would cost more than the answer.
static OPEN: Mutex<BTreeMap<SocketAddr, Ask>> = Mutex::new(BTreeMap::new());

fn open() -> MutexGuard<'static, BTreeMap<SocketAddr, Ask>> {
    OPEN.lock()
}

/// The status of the node at this address, if it answers.
pub async fn at(address: SocketAddr) -> Option<Status> {
    let asking = async {
        let asked = open().get(&address).map(|ask| ask());
        if let Some(asked) = asked
            && let Some(status) = asked.await
        {
            return Some(status);
        }
        // There is no connection yet, or the process at its other end is gone.
        let admin = AdminClient::connect(format!("http://{address}")).await.ok()?;
        let ask: Ask = Box::new(move || {
            let mut admin = admin.clone();
            Box::pin(async move { Some(admin.get_status(StatusRequest {}).await.ok()?.into_inner()) })
        });
        let asked = ask();
        open().insert(address, ask);
        asked.await
    };
    timeout(ANSWER_MAX, asking).await.ok()?
}

/// The status of each of these nodes that answers.
pub async fn of_all(layout: &Layout, nodes: &[NodeId]) -> BTreeMap<NodeId, Status> {
    let mut asked = Vec::new();
    for id in nodes {
        let (id, listen) = (*id, layout.nodes()[id].listen);
        asked.push(async move { Some((id, at(listen).await?)) });
    }
    join_all(asked).await.into_iter().flatten().collect()
}

/// Returns the status of every node in `nodes`, which is re-evaluated on each attempt. Fails if a node has
/// not responded within `patience`, because an assertion about the nodes would otherwise pass unchecked.
pub async fn of_each(
    layout: &Layout,
    nodes: impl Fn() -> Vec<NodeId>,
    patience: Duration,
) -> Result<BTreeMap<NodeId, Status>, String> {
    of_enough(layout, nodes, patience, |_| false).await
}

/// Like [`of_each`], but stops waiting for unresponsive nodes once the responses so far satisfy `is_enough`.
pub async fn of_enough(
    layout: &Layout,
    nodes: impl Fn() -> Vec<NodeId>,
    patience: Duration,
    is_enough: impl Fn(&BTreeMap<NodeId, Status>) -> bool,
) -> Result<BTreeMap<NodeId, Status>, String> {
    let begun = Instant::now();
    loop {
        let nodes = nodes();
        let said = of_all(layout, &nodes).await;
        match nodes.iter().find(|id| !said.contains_key(id)) {
            None => return Ok(said),
            Some(_) if is_enough(&said) => return Ok(said),
            Some(silent) if begun.elapsed() > patience => {
                return Err(format!("{} runs, and says nothing", places::name(*silent)));
            }
            Some(_) => sleep(AGAIN).await,
        }
    }
}

/// The leader of the latest term among the nodes of one group.
pub fn leader(said: &BTreeMap<NodeId, Status>) -> Option<NodeId> {
    let leaders = said.iter().filter(|(_, status)| status.role == "leader");
    leaders.max_by_key(|(_, status)| status.term).map(|(id, _)| *id)
}

/// The voters of a group, according to its leader.
pub fn voters(layout: &Layout, leader: &Status) -> Vec<NodeId> {
    let voters = leader.members.iter().filter(|member| member.role == "voter");
    voters.filter_map(|member| layout.at(&member.address)).collect()
}

/// Describes why a group has not caught up: it has no leader, or a voter is behind. Returns `None` if all
/// voters are up to date.
pub async fn lacking(layout: &Layout, place: Place) -> Option<String> {
    let said = of_all(layout, &layout.of(place)).await;
    let Some(leader) = leader(&said).map(|leader| &said[&leader]) else {
        return Some(format!("{place} has no leader"));
    };
    let has_all = |node: &NodeId| said.get(node).is_some_and(|status| status.applied >= leader.commit);
    let late = voters(layout, leader).into_iter().find(|node| !has_all(node))?;
    Some(format!("{} has not caught up", places::name(late)))
}

/// Whether all of `nodes`, which belong to one group, follow the same leader in its term.
pub fn is_led(said: &BTreeMap<NodeId, Status>, nodes: &[NodeId]) -> bool {
    let Some(leader) = leader(said).map(|leader| &said[&leader]) else { return false };
    let follows = |status: &Status| status.term == leader.term && status.leader == leader.node_id;
    nodes.iter().all(|id| said.get(id).is_some_and(follows))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use eraft_sim_plan::scenario::Cluster;

    use super::*;

    #[tokio::test]
    async fn a_node_that_says_nothing_is_named_and_not_left_out() {
        let (layout, _listeners) = Layout::new(&Cluster::default()).unwrap();
        let id = NodeId(1);
        // It takes connections, and answers none.
        let _hung = TcpListener::bind(layout.nodes()[&id].listen).unwrap();
        let patience = Duration::from_millis(1);
        assert!(of_all(&layout, &[id]).await.is_empty());
        let silent = of_each(&layout, || vec![id], patience).await;
        assert_eq!(silent.unwrap_err(), "n1 runs, and says nothing");
        assert_eq!(of_each(&layout, Vec::new, patience).await, Ok(BTreeMap::new()));
        assert_eq!(of_enough(&layout, || vec![id], patience, |_| true).await, Ok(BTreeMap::new()));
    }
}
