//! Discovers the ID of a newly added node and the addresses of the other members.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::StartError;
use crate::replica::{NodeList, Service};
use eraft_base::errors::for_display;
use eraft_base::types::NodeId;
use eraft_client::look_up;
use eraft_env::Env;
use eraft_env::LinkExt as _;
use eraft_env::link::Link;
use eraft_env::names::{await_first_lookup, one_dialable, written};
use eraft_env::timers::Clock;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{Status, StatusRequest};
use eraft_proto::status::MemberRole;
use eraft_storage::leveldb::private;

/// The file in a data directory that holds the address under which its node was added, and on the next line all members
/// at that time. As long as the node has no data it looks for its group there.
const ADDRESS_FILE: &str = "address";
/// The pause between two questions to the members.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// The number of questions between two lines that say what the node waits for.
const SAY_EVERY: u32 = 10;
/// The timeout of one status request.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// A node's place in its group.
pub(super) struct Joined {
    pub id: NodeId,
    /// The addresses of all members, this node included.
    pub nodes: BTreeMap<NodeId, SocketAddr>,
}

/// Asks the members at `join` for the place of a member that was added and has not come yet, and waits until there is one.
pub(super) async fn place(
    join: &NodeList,
    cluster_id: &str,
    listens_elsewhere: bool,
    around: &Env,
) -> Result<Joined, StartError> {
    for round in 0_u32.. {
        let mut why = "no member responds".to_owned();
        for address in join.nodes().into_values() {
            match status_at(address, &around.link, &around.clock).await {
                Ok(status) if status.cluster_id != cluster_id => {
                    let (members, expected) = (join.to_string(), cluster_id.to_owned());
                    return Err(StartError::WrongCluster { members, expected, found: status.cluster_id });
                }
                Ok(status) => match awaited(&status, listens_elsewhere).await {
                    Ok(joined) => return Ok(joined),
                    Err(reason) => why = reason,
                },
                Err(reason) => why = reason,
            }
        }
        if round % SAY_EVERY == 0 {
            tracing::warn!(target: "eraft::node", "waiting to join the group: {why}");
        }
        around.clock.sleep(ASK_EVERY).await;
    }
    unreachable!("the loop only exits by returning")
}

/// Requests the status of the member at `address`, without retries.
pub async fn status_at(address: SocketAddr, link: &Link, clock: &Clock) -> Result<Status, String> {
    await_first_lookup(address).await;
    let dialing = link.dial(address);
    let asking = async move {
        let channel = dialing.await.map_err(|error| error.reason)?;
        let answer = AdminClient::new(channel).get_status(StatusRequest {}).await;
        answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    };
    match clock.timeout(ANSWER_MAX, asking).await {
        Some(answer) => answer.map_err(|reason: String| for_display(&reason).to_string()),
        None => Err(format!("no response within {}", humantime::format_duration(ANSWER_MAX))),
    }
}

/// Returns the place of the added member that is expected at an address of this machine. If the node
/// `listens_elsewhere`, returns the place of the only member that is expected.
async fn awaited(status: &Status, listens_elsewhere: bool) -> Result<Joined, String> {
    let mut own = Vec::new();
    for member in status.members.iter().filter(|member| member.is(MemberRole::Awaited)) {
        let address = look_up(&member.address).await.ok();
        if listens_elsewhere || address.is_some_and(|address| TcpListener::bind(address).is_ok()) {
            own.push(member);
        }
    }

    let lost = if own.is_empty() { lost(status).await } else { None };
    match own[..] {
        [member] => Ok(Joined {
            id: NodeId(member.id),
            nodes: status
                .members
                .iter()
                .filter_map(|member| Some((NodeId(member.id), one_dialable(&member.address)?)))
                .collect(),
        }),
        [] => Err(lost.unwrap_or_else(|| {
            "the group is not expecting a new member at an unused address of this machine; add one with: \
             eraft member add HOST:PORT; or replace member N with: eraft member replace N HOST:PORT"
                .to_owned()
        })),
        _ => {
            let known: Vec<&str> = own.iter().map(|member| member.address.as_str()).collect();
            Err(format!(
                "several added members could be this node: {}; add and start them one at a time",
                known.join(", ")
            ))
        }
    }
}

/// Says what to do if a member of this machine does not run: it may have been this node, before its disk was replaced.
async fn lost(status: &Status) -> Option<String> {
    for member in &status.members {
        let address = look_up(&member.address).await.ok();
        if address.is_some_and(|address| TcpListener::bind(address).is_ok()) {
            return Some(format!(
                "member n{0} at {1} is not running; if this node is that member with a new disk, run: eraft \
                 member replace {0}; if it replaces that member at another address, run: eraft member replace {0} \
                 HOST:PORT; if this is an additional node, run: eraft member add HOST:PORT",
                member.id, member.address
            ));
        }
    }
    None
}

/// Saves the place of a node that joins in its `directory`.
pub(super) fn remember(directory: &Path, joined: &Joined) -> std::io::Result<()> {
    private::create_directories(directory)?;
    let nodes = joined.nodes.iter().map(|(node, address)| (*node, written(*address))).collect();
    let nodes = NodeList::numbered(nodes).map_err(std::io::Error::other)?;
    let own = joined.nodes.get(&joined.id).map(|address| written(*address)).unwrap_or_default();
    // The file is there as a whole or not at all, so write it under another name first.
    let unfinished = directory.join(ADDRESS_FILE).with_extension("new");
    let mut file = private::create(&unfinished)?;
    file.write_all(format!("{own}\n{nodes}\n").as_bytes())?;
    file.sync_all()?;
    fs::rename(unfinished, directory.join(ADDRESS_FILE))
}

/// Updates the file of a node that was added with `--join`, and now starts with the addresses in `listed`. Its next start with
/// `--join` would otherwise move it back.
pub(super) fn update(directory: &Path, listed: &Joined) -> std::io::Result<()> {
    match recall(directory, listed.id) {
        Some(earlier) if earlier.nodes != listed.nodes => remember(directory, listed),
        _ => Ok(()),
    }
}

/// Reads the address of node `id`, and the members that it knew, from its data directory.
fn recall(directory: &Path, id: NodeId) -> Option<Joined> {
    let text = fs::read_to_string(directory.join(ADDRESS_FILE)).ok()?;
    let mut lines = text.lines();
    let own = one_dialable(lines.next()?.trim())?;
    let known = lines.next().and_then(|nodes| NodeList::parse(nodes).ok());
    let mut nodes = known.map(|nodes| nodes.nodes()).unwrap_or_default();
    nodes.insert(id, own);
    Some(Joined { id, nodes })
}

/// Returns the place of the node that joined earlier and has its directory below `db`.
pub(super) fn earlier(service: Service, db: &Path) -> Result<Option<Joined>, StartError> {
    let below: PathBuf = db.join(service.node_name(NodeId(1))).parent().unwrap_or(db).to_owned();
    let Ok(entries) = fs::read_dir(&below) else { return Ok(None) };
    let mut found = Vec::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let id = name.strip_prefix('n').and_then(|id| id.parse().ok()).map(NodeId);
        found.extend(id.and_then(|id| recall(&path, id)));
    }
    match found.len() {
        0 | 1 => Ok(found.pop()),
        _ => Err(StartError::SharedDirectory { directory: below }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::admin::MemberStatus;

    /// Regression: a restart with `--join` undid a move.
    #[test]
    fn update_moves_a_joined_node_and_leaves_others_alone() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |port| Joined {
            id: NodeId(3),
            nodes: [(NodeId(3), SocketAddr::from(([10, 0, 0, 3], port)))].into(),
        };
        let recalled = || recall(directory.path(), NodeId(3)).map(|joined| joined.nodes);
        update(directory.path(), &at(1)).expect("nothing is written");
        assert_eq!(recalled(), None);
        remember(directory.path(), &at(1)).expect("it is written");
        update(directory.path(), &at(2)).expect("it is written");
        assert_eq!(recalled(), Some(at(2).nodes));
    }

    /// Adding the node as a new member would leave the old member in the group, permanently offline.
    #[tokio::test]
    async fn a_member_that_lost_its_disk_is_told_from_a_new_one() {
        let listen = || TcpListener::bind("127.0.0.1:0").expect("a free port");
        let (other, own) = (listen(), listen());
        let address = |listener: &TcpListener| listener.local_addr().expect("its address").to_string();
        let member =
            |id, listener| MemberStatus { id, address: address(listener), ..MemberStatus::default() };
        let status = Status { members: vec![member(1, &other), member(3, &own)], ..Status::default() };
        let why = async || awaited(&status, false).await.err().expect("nobody is expected");
        assert!(why().await.contains("eraft member replace N HOST:PORT"));
        assert!(!why().await.contains("eraft member replace 3"));
        drop(own);
        assert!(why().await.contains("eraft member replace 3;"));
        assert!(why().await.contains("eraft member replace 3 HOST:PORT"));
    }
}
