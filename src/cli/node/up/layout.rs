//! Decides which processes `up` starts and assigns them consecutive ports, controllers first.
//!
//! A group's node IDs are 1, 2, … until `--nodes` changes its membership. After that, `up` stores the IDs in a file,
//! because removed members leave gaps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::values::Cluster;
use crate::cli::node::serve::node_directory;
use eraft_base::types::{GroupId, NodeId};
use eraft_node::replica::Service;
use eraft_ops::backup::try_lock;
use eraft_storage::leveldb::private;

/// The id of the first group of a sharded cluster. The others follow it.
const FIRST_GROUP: u64 = 100;

/// The file below `--data` that holds the numbers of each group's nodes, once `--nodes` was given.
const MEMBERS_FILE: &str = "members.json";

/// The nodes of one Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RaftGroup {
    pub service: Service,
    pub nodes: BTreeMap<NodeId, SocketAddr>,
    /// The addresses for nodes that the group is to get.
    pub free: Vec<SocketAddr>,
}

/// The numbers of the nodes of each group, by its service.
type Numbers = BTreeMap<String, Vec<u64>>;

/// A group to be placed.
#[derive(Clone, Debug)]
pub(super) struct Planned {
    pub service: Service,
    pub ids: Vec<NodeId>,
    /// The number of nodes that it is to have in the end.
    pub size: u16,
}

impl Planned {
    /// A group with the nodes 1 to `size`.
    pub(super) fn new(service: Service, size: u16) -> Self {
        Self { service, ids: (1..=u64::from(size)).map(NodeId).collect(), size }
    }

    /// A group of `size` nodes, or with the nodes that it has already, if `data` holds it.
    pub(super) fn found_in(data: &Path, service: Service, size: u16) -> Self {
        let ids = recall(data).remove(&service.to_string()).map(|ids| ids.into_iter().map(NodeId).collect());
        let ids = ids.unwrap_or_else(|| directories(data, service));
        if ids.is_empty() { Self::new(service, size) } else { Self { service, ids, size } }
    }

    /// The group as it was left, if `--nodes` has been used for `data`; otherwise with the nodes 1 to `size`.
    pub(super) fn left_in(data: &Path, service: Service, size: u16) -> Self {
        match recall(data).remove(&service.to_string()) {
            Some(ids) if !ids.is_empty() => {
                let size = u16::try_from(ids.len()).unwrap_or(u16::MAX);
                Self { service, ids: ids.into_iter().map(NodeId).collect(), size }
            }
            _ => Self::new(service, size),
        }
    }
}

fn recall(data: &Path) -> Numbers {
    let text = fs::read_to_string(data.join(MEMBERS_FILE)).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

/// Writes down which nodes the groups have.
pub(super) fn remember(data: &Path, groups: &[RaftGroup]) -> Result<(), Failure> {
    let numbers = |group: &RaftGroup| group.nodes.keys().map(|node| node.0).collect::<Vec<_>>();
    let mut known = recall(data);
    known.extend(groups.iter().map(|group| (group.service.to_string(), numbers(group))));
    let text =
        serde_json::to_string(&known).map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let (file, unfinished) = (data.join(MEMBERS_FILE), data.join(MEMBERS_FILE).with_extension("new"));
    let written = private::create_directories(data)
        .and_then(|()| private::create(&unfinished)?.write_all((text + "\n").as_bytes()))
        .and_then(|()| fs::rename(&unfinished, &file));
    written
        .map_err(|error| Failure::new(Code::Unhealthy, format!("cannot write {}: {error}", file.display())))
}

/// The nodes that have a directory below `data`.
fn directories(data: &Path, service: Service) -> Vec<NodeId> {
    let first = node_directory(data, service, NodeId(1));
    let entries = first.parent().and_then(|parent| fs::read_dir(parent).ok());
    let directories = entries.into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
    let names = directories.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut ids: Vec<NodeId> =
        names.filter_map(|name| name.strip_prefix('n')?.parse().ok()).map(NodeId).collect();
    ids.sort();
    ids
}

/// The name of a node, which is also the path of its data directory: `n1`, `ctrler/n1`, `g100/n1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub service: Service,
    pub id: NodeId,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.service {
            Service::Kv => write!(f, "{}", self.id),
            Service::Ctrler => write!(f, "ctrler/{}", self.id),
            Service::Shard(group) => write!(f, "g{group}/{}", self.id),
        }
    }
}

impl RaftGroup {
    /// All nodes with their numbers, as each of them is told.
    pub(super) fn cluster(&self) -> Cluster {
        let nodes = self.nodes.iter().map(|(id, address)| (*id, address.to_string()));
        Cluster::numbered(nodes.collect()).expect("different addresses with ports")
    }

    /// The nodes' addresses, as clients are told.
    pub(super) fn addresses(&self) -> String {
        self.nodes.values().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// The group's id, if it is one of a sharded cluster.
    pub(super) fn id(&self) -> Option<GroupId> {
        match self.service {
            Service::Shard(group) => Some(group),
            Service::Kv | Service::Ctrler => None,
        }
    }
}

/// The groups of a sharded cluster, which share the shards.
pub(super) fn shard_groups(count: u16) -> impl Iterator<Item = Service> {
    (FIRST_GROUP..).take(usize::from(count)).map(|group| Service::Shard(GroupId(group)))
}

/// The directory to [`lock`] for a cluster below `data` whose first group is of `service`. A single group and a sharded cluster
/// have no directory in common, so both may run there.
pub(super) fn to_lock(data: &Path, service: Service) -> PathBuf {
    let first = node_directory(data, service, NodeId(1));
    first.parent().unwrap_or(data).to_owned()
}

/// Lets only one `eraft up` run the nodes below `directory` at a time, as long as the returned file is open.
pub(super) fn lock(directory: &Path) -> Result<File, Failure> {
    let failed = |error: io::Error| {
        Failure::new(Code::Unhealthy, format!("cannot create directory {}: {error}", directory.display()))
    };
    let file = private::create_directories(directory).and_then(|()| File::open(directory)).map_err(failed)?;
    if try_lock(&file).map_err(failed)? {
        return Ok(file);
    }
    let message = format!(
        "another `eraft up` is running the cluster in {}: stop it, or use a different --data and --port-base",
        directory.display()
    );
    Err(Failure::new(Code::Unavailable, message))
}

/// Gives each node the next port, also those that a group is to get.
pub(super) fn place(
    groups: impl IntoIterator<Item = Planned>,
    port_base: u16,
) -> Result<Vec<RaftGroup>, Failure> {
    let mut ports = port_base..=u16::MAX;
    let mut placed = Vec::new();
    for Planned { service, ids, size } in groups {
        let mut addresses = Vec::new();
        for _ in 0..ids.len().max(usize::from(size)) {
            let port = ports.next().ok_or_else(|| {
                Failure::usage(format!(
                    "--port-base {port_base}: the nodes would need ports above 65535; use a lower port"
                ))
            })?;
            addresses.push(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        }
        let free = addresses.split_off(ids.len());
        placed.push(RaftGroup { service, nodes: ids.into_iter().zip(addresses).collect(), free });
    }
    Ok(placed)
}

/// The admin ports of the nodes. A node's admin port is as far from `first` as its own port is from `nodes`.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdminPorts {
    /// The first port of the nodes.
    pub nodes: u16,
    /// The first admin port.
    pub first: u16,
}

impl AdminPorts {
    /// The address of the admin port of the node at `address`; `None` if there is no such port.
    pub(super) fn of(self, address: SocketAddr) -> Option<SocketAddr> {
        let port = self.first.checked_add(address.port().checked_sub(self.nodes)?)?;
        Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
    }
}

/// Returns the addresses of the `nodes` and of their admin ports, with the flag that decides about each. Returns an error
/// if there are too few ports.
fn addresses(
    nodes: &BTreeSet<SocketAddr>,
    admin: Option<AdminPorts>,
) -> Result<Vec<(SocketAddr, &'static str)>, Failure> {
    let mut all: Vec<_> = nodes.iter().map(|node| (*node, "--port-base")).collect();
    for node in nodes {
        let Some(admin) = admin else { continue };
        let own = admin.of(*node).filter(|own| !nodes.contains(own)).ok_or_else(|| {
            let first = admin.first;
            Failure::usage(format!(
                "--admin-port-base {first}: the admin ports would overlap the node ports or exceed 65535; use \
                 a different port"
            ))
        })?;
        all.push((own, "--admin-port-base"));
    }
    Ok(all)
}

/// Returns an error if another process listens on one of the addresses. The ports are released immediately: this check
/// only gives a clearer message, and each node checks again.
pub(super) fn check_free(groups: &[RaftGroup], admin: Option<AdminPorts>) -> Result<(), Failure> {
    let nodes = groups.iter().flat_map(|group| group.nodes.values().chain(&group.free)).copied().collect();
    for (address, flag) in addresses(&nodes, admin)? {
        TcpListener::bind(address).map_err(|error| {
            let message =
                format!("cannot listen on {address}: {error}; nothing was started, try another {flag}");
            Failure::new(Code::Unavailable, message)
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_in_a_row_and_names_are_directories() {
        let planned = shard_groups(2).map(|service| Planned::new(service, 2));
        let planned = std::iter::once(Planned::new(Service::Ctrler, 3)).chain(planned);
        let groups = place(planned, 6001).unwrap();
        let clusters: Vec<_> = groups.iter().map(|group| group.cluster().to_string()).collect();
        assert_eq!(
            clusters,
            [
                "127.0.0.1:6001,127.0.0.1:6002,127.0.0.1:6003",
                "127.0.0.1:6004,127.0.0.1:6005",
                "127.0.0.1:6006,127.0.0.1:6007"
            ]
        );
        let name = |group: usize| Name { service: groups[group].service, id: NodeId(2) }.to_string();
        assert_eq!([name(0), name(1), name(2)], ["ctrler/n2", "g100/n2", "g101/n2"]);
        let single = |size| place([Planned::new(Service::Kv, size)], 65534);
        assert!(single(3).is_err() && single(2).is_ok());
    }

    #[test]
    fn admin_ports_are_in_a_row_too_and_of_no_node() {
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let nodes: BTreeSet<SocketAddr> = (65530..=65532).map(at).collect();
        let admin = |first| {
            let all =
                addresses(&nodes, Some(AdminPorts { nodes: 65530, first })).map_err(|failure| failure.code);
            all.map(|all| all[3..].iter().map(|(address, _)| address.port()).collect::<Vec<_>>())
        };
        assert_eq!(admin(9001), Ok(vec![9001, 9002, 9003]));
        assert_eq!(admin(65533), Ok(vec![65533, 65534, 65535]));
        for first in [65528, 65531, 65534] {
            assert_eq!(admin(first), Err(Code::Usage), "{first}");
        }
    }

    #[test]
    fn a_group_whose_members_have_changed_goes_on_with_those_it_has() {
        let data = tempfile::tempdir().unwrap();
        let (found, left) = (
            |size| Planned::found_in(data.path(), Service::Kv, size).ids,
            |size| Planned::left_in(data.path(), Service::Kv, size).ids,
        );
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        assert_eq!((found(2), left(2)), (ids(&[1, 2]), ids(&[1, 2])), "a new cluster");
        for name in ["n1", "n10", "n2", "nothing", "g100"] {
            fs::create_dir(data.path().join(name)).unwrap();
        }
        assert_eq!((found(3), left(3)), (ids(&[1, 2, 10]), ids(&[1, 2, 3])), "nobody has used --nodes");
        let planned = Planned { service: Service::Kv, ids: ids(&[1, 4]), size: 3 };
        let groups = place([planned], 7001).unwrap();
        assert_eq!(groups[0].cluster().to_string(), "1=127.0.0.1:7001,4=127.0.0.1:7002");
        assert_eq!(groups[0].free, ["127.0.0.1:7003".parse().unwrap()]);
        remember(data.path(), &groups).unwrap();
        assert_eq!((found(3), left(3)), (ids(&[1, 4]), ids(&[1, 4])));
    }
}
