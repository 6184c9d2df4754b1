//! Forces a new group from one surviving replica, after a majority of its group is lost permanently.
//!
//! All operations work on the data directory of a stopped node. They add safety checks to
//! [`eraft_node::service::recovery`], which changes the stored data.

mod members;

use std::fs;
use std::path::Path;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_node::replica::{RECOVERED, ReplicaError, Service, cluster_name};
use eraft_node::service::node::{IDENTITY_FILE, NO_NODE, NodeError};
use eraft_node::service::recovery::{self, Recovery, copied_node, force_new_group, stopped_node};
pub use eraft_node::service::recovery::{UnfenceError, UnfenceOptions};
use eraft_proto::raft::GroupIdentity;
use eraft_raft::Position;
use eraft_storage::StorageError;
use eraft_storage::leveldb::copy::Copy as ScratchCopy;
use eraft_storage::leveldb::{LevelDbVolume, OtherOwner};
use rustix::process::geteuid;

use crate::{Error, Reporter};

/// The highest epoch that an operator may set. It leaves room for any number of later recoveries.
pub const EPOCH_MAX: u64 = u32::MAX as u64;

/// The reason why an operation on a data directory failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The path is not a data directory of the current user, or an option is invalid.
    #[error(transparent)]
    InvalidInput(#[from] Error),
    /// The data directory is in use by a running node, is corrupt, or could not be written.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The node was fenced by the group with this identity.
    #[error(
        "this node is fenced, because its group was already recovered as {0}. Recovering it would supersede that group, \
         whose writes would no longer be served"
    )]
    Fenced(GroupIdentity),
    /// Other members may still be running. Holds a description of each.
    #[error(
        "{}. A group with a majority needs no recovery, and these members may have more data than this node. Stop them and \
         compare their logs with --dry-run",
        .0.join("; ")
    )]
    MembersAlive(Vec<String>),
    /// [`unfence`] changed nothing, because the node is not fenced or the requested epoch is too low.
    #[error(transparent)]
    Unfence(UnfenceError),
}

/// A stopped node that is a candidate for recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survivor {
    /// The node's ID.
    pub id: NodeId,
    /// The name of the node's cluster.
    pub cluster_id: String,
    /// The ID and the recovery epoch of the node's group.
    pub identity: GroupIdentity,
    /// The recovered group that has fenced the node, if any.
    pub fenced_by: Option<GroupIdentity>,
    /// The last entry of the node's log. Recover the survivor with the highest term, and among those the highest index.
    pub last: Position,
    /// The members of the group, according to the node's log.
    pub members: Vec<NodeId>,
    /// A description of each other member that still responds, or whose state cannot be determined.
    pub possibly_alive: Vec<String>,
}

/// Reads the data directory of a stopped node, and probes the other members of its group.
///
/// The directory is not modified. Its small files are temporarily copied to `TMPDIR`.
pub async fn examine(directory: &Path, surroundings: &Env) -> Result<Survivor, RecoveryError> {
    check_directory(directory)?;
    let node = read_copy(directory).await?;
    Ok(Survivor {
        possibly_alive: members::possibly_alive(&node, surroundings).await,
        id: node.id,
        identity: node.record.identities.unwrap_or_default().of_group(),
        fenced_by: node.record.fenced_by,
        last: node.last,
        members: node.members.members().into_iter().collect(),
        cluster_id: node.cluster_id,
    })
}

/// Reads `directory` through a scratch copy, because opening a store writes to it.
async fn read_copy(directory: &Path) -> Result<Recovery, RecoveryError> {
    let copy = ScratchCopy::of(directory).map_err(|error| match error {
        StorageError::InUse { .. } => RecoveryError::Node(error.into()),
        error => RecoveryError::from(Error::invalid_input(format!(
            "{}: cannot create a scratch copy: {error}; set TMPDIR to a writable directory with enough free space",
            directory.display()
        ))),
    })?;
    let volume = LevelDbVolume::open(copy.path()).map_err(NodeError::from)?;
    Ok(copied_node(&volume).await.map_err(|error| match error {
        NodeError::Replica(ReplicaError::Inconsistent(reason)) => {
            let reason = reason.replace(&copy.path().display().to_string(), &directory.display().to_string());
            ReplicaError::Inconsistent(reason).into()
        }
        other => other,
    })?)
}

/// The options of [`recover`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoverOptions {
    /// The cluster name of the recovered group, which must be new. Controllers and shard groups keep the name of their
    /// cluster and add a suffix, as in `eraft~2`.
    pub new_cluster_id: String,
    /// Whether to recover even if the node is fenced or another member may be running. That member's writes may be lost.
    pub force: bool,
}

impl RecoverOptions {
    /// Returns options with all safety checks enabled.
    pub fn new(new_cluster_id: &str) -> Self {
        Self { new_cluster_id: new_cluster_id.to_owned(), force: false }
    }
}

/// The result of [`recover`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// The ID of the group's only member.
    pub id: NodeId,
    /// The member's advertised address, if its log records one.
    pub address: Option<String>,
    /// The last entry of the member's log. All entries up to it count as committed.
    pub last: Position,
    /// The identity of the recovered group, with its new recovery epoch.
    pub identity: GroupIdentity,
}

/// Makes the stopped node in `directory` the only member of its group. If the call is interrupted, call it again.
///
/// Acknowledged writes that this node had not received are lost. If several members survive, [`examine`] each of them
/// first.
pub async fn recover(
    directory: &Path,
    options: &RecoverOptions,
    surroundings: &Env,
    reporter: &Reporter,
) -> Result<Recovered, RecoveryError> {
    let volume = open(directory)?;
    let node = stopped_node(&volume).await?;
    if !options.force {
        check_is_last(&node, surroundings).await?;
    }
    let cluster_id = &options.new_cluster_id;
    if !node.may_become(cluster_id) {
        return Err(Error::invalid_input(format!(
            "--new-cluster-id must differ from {:?}, the current cluster ID",
            node.cluster_id
        ))
        .into());
    }
    check_name(&node, cluster_id)?;
    let done = force_new_group(&volume, cluster_id, surroundings).await?;
    reporter.warn("acknowledged writes that this node had not received may be lost");
    reporter.warn(
        "the old members stop serving once they reach this node at its old address, or the controllers. Old members that \
         can reach neither cannot be fenced, and a majority of them keeps accepting writes: keep them stopped",
    );
    let address = node.members.records.get(&node.id).map(|record| record.address.clone());
    Ok(Recovered {
        id: node.id,
        address: address.filter(|address| !address.is_empty()),
        last: done.last,
        identity: done.identity,
    })
}

/// Lets the fenced node in `directory` serve again, to undo a forced recovery. Returns the new identity of its group.
///
/// Writes that only the recovered group has are no longer served. Stop the recovered group first.
pub async fn unfence(
    directory: &Path,
    options: &UnfenceOptions,
    reporter: &Reporter,
) -> Result<GroupIdentity, RecoveryError> {
    if let Some(epoch) = options.epoch.filter(|epoch| *epoch > EPOCH_MAX) {
        return Err(
            Error::invalid_input(format!("epoch {epoch} is too high; the maximum is {EPOCH_MAX}")).into()
        );
    }
    if options.group_id == Some(0) {
        return Err(Error::invalid_input(
            "0 is not a valid group ID; use the ID that the cluster expects".to_owned(),
        )
        .into());
    }
    let identity = recovery::unfence(&open(directory)?, options).await.map_err(|error| match error {
        UnfenceError::Node(error) => RecoveryError::Node(error),
        error => RecoveryError::Unfence(error),
    })?;
    reporter.warn(
        "this node serves its own data again. If its group was recovered elsewhere, the writes that only the recovered \
         group has are no longer served",
    );
    Ok(identity)
}

/// Refuses to recover a node whose group may still exist elsewhere.
async fn check_is_last(node: &Recovery, surroundings: &Env) -> Result<(), RecoveryError> {
    if let Some(by) = node.record.fenced_by {
        return Err(RecoveryError::Fenced(by));
    }
    let alive = members::possibly_alive(node, surroundings).await;
    if alive.is_empty() { Ok(()) } else { Err(RecoveryError::MembersAlive(alive)) }
}

/// Opens the data directory of a stopped node for a change.
pub fn open(directory: &Path) -> Result<LevelDbVolume, RecoveryError> {
    check_directory(directory)?;
    LevelDbVolume::open(directory).map_err(|error| RecoveryError::Node(error.into()))
}

/// Returns an error unless `directory` is a data directory of the current user.
fn check_directory(directory: &Path) -> Result<(), RecoveryError> {
    if !directory.is_dir() {
        return Err(
            Error::invalid_input(format!("{}: there is no such directory", directory.display())).into()
        );
    }
    // Opening any other directory would turn it into a data directory.
    if !directory.join(IDENTITY_FILE).exists() {
        return Err(Error::invalid_input(format!("{}: {NO_NODE}", directory.display())).into());
    }
    Ok(check_owner(directory, geteuid().as_raw())?)
}

/// Rejects a directory that does not belong to `user`, because its node could not open the files that this command creates.
fn check_owner(directory: &Path, user: u32) -> Result<(), Error> {
    let metadata = fs::metadata(directory).map_err(|error| Error::from_io(directory.display(), &error))?;
    OtherOwner::check(&metadata, user).map_err(|error| {
        let example = "runuser -u eraft -- eraft data …";
        Error::invalid_input(format!("{}: {error}, for example: {example}", directory.display()))
    })
}

/// Rejects a name under which the rest of a sharded cluster would not find the recovered group.
fn check_name(node: &Recovery, cluster_id: &str) -> Result<(), Error> {
    let cluster = cluster_name(&node.cluster_id);
    if node.service == Service::Kv.to_string() || cluster_name(cluster_id) == cluster {
        return Ok(());
    }
    Err(Error::invalid_input(format!(
        "--new-cluster-id: the rest of the cluster finds this group (service \"{}\") under the name {cluster:?}; use \
         {cluster}{RECOVERED}2, or a higher number if the group was recovered before",
        node.service
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{GroupId, NodeId};

    #[tokio::test]
    async fn unfence_rejects_an_excessive_epoch_and_a_zero_group_id() {
        for (epoch, group_id, expected) in
            [(Some(EPOCH_MAX + 1), None, "too high"), (None, Some(0), "group ID")]
        {
            let mut options = UnfenceOptions::default();
            (options.epoch, options.group_id) = (epoch, group_id);
            let error = unfence(Path::new("missing"), &options, &Reporter::default()).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    /// Regression: after `eraft data recover`, the rest of a sharded cluster rejected the recovered shard
    /// group or controllers because of their new name.
    #[test]
    fn a_group_of_a_cluster_keeps_its_name_and_gets_an_ending() {
        let check = |service: Service, from: &str, to| {
            let (cluster_id, service) = (from.to_owned(), service.to_string());
            let (members, last, record) = Default::default();
            let is_interrupted = false;
            let node = Recovery { id: NodeId(1), cluster_id, service, members, last, is_interrupted, record };
            check_name(&node, to).map_err(|failure| failure.message)
        };
        assert_eq!(check(Service::Kv, "eraft", "eraft-2"), Ok(()));
        for service in [Service::Ctrler, Service::Shard(GroupId(100))] {
            assert_eq!(check(service, "eraft", "eraft~2"), Ok(()));
            assert_eq!(check(service, "eraft~2", "eraft~3"), Ok(()));
            assert!(check(service, "eraft~2", "eraft-2").unwrap_err().contains("use eraft~2"));
        }
    }

    #[test]
    fn a_directory_of_another_user_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let owner = geteuid().as_raw();
        assert!(check_owner(directory.path(), owner).is_ok());
        let refused = check_owner(directory.path(), owner + 1).unwrap_err();
        assert!(refused.message.contains("runuser -u eraft"), "{refused:?}");
    }
}
