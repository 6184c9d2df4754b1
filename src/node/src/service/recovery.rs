//! Forced recovery of a group that has lost its majority, and undoing the fence that it causes. Both work on the data
//! directory of a stopped node.

use prost::Message as _;

use super::directory::{IDENTITY_FILE, read_identity};
use super::error::NodeError;
use crate::replica::{LogVersion, group_file, migrate, recover};
use eraft_base::types::{NodeId, StoreId};
use eraft_env::Env;
use eraft_machine::txn;
use eraft_proto::raft::{GroupIdentity, GroupRecord, Identities};
use eraft_raft::Position;
use eraft_storage::Volume;

#[cfg(not(madsim))]
use eraft_raft::Membership;

/// The information in the data directory of a stopped node.
#[cfg(not(madsim))]
pub struct Recovery {
    pub id: NodeId,
    pub cluster_id: String,
    /// The kind of group, as [`Service`](crate::replica::Service) is displayed.
    pub service: String,
    /// The members of its group, as far as it knows.
    pub members: Membership,
    /// The last entry of its log.
    pub last: Position,
    /// A forced recovery under the name `cluster_id` was interrupted.
    pub is_interrupted: bool,
    /// The identity of its group, and its fence.
    pub record: GroupRecord,
}

#[cfg(not(madsim))]
impl Recovery {
    /// Whether the node may be recovered as the cluster `name`. The name has to be new, unless the node is the only member
    /// or got this name from an interrupted attempt.
    pub fn may_become(&self, name: &str) -> bool {
        let is_free = name != self.cluster_id || self.members.members().len() < 2 || self.is_interrupted;
        is_free && !name.is_empty()
    }
}

/// Reads the information about the stopped node that owns `volume`.
#[cfg(not(madsim))]
pub async fn stopped_node(volume: &dyn Volume) -> Result<Recovery, NodeError> {
    let identity = read_identity(volume).await?;
    let end = recover::look(volume, NodeId(identity.node_id)).await?;
    describe(volume, identity, end).await
}

/// Like [`stopped_node`], but repairs nothing, so `volume` may be a scratch copy that links to the original's files.
#[cfg(not(madsim))]
pub async fn copied_node(volume: &dyn Volume) -> Result<Recovery, NodeError> {
    if volume.list().await?.is_empty() {
        return Err(recover::no_data().into());
    }
    let (identity, found) = super::directory::inspect(volume).await?;
    describe(volume, identity, found.end().map_err(recover::unmodified)?).await
}

#[cfg(not(madsim))]
async fn describe(
    volume: &dyn Volume,
    identity: eraft_proto::raft::Identity,
    (members, last): (Membership, Position),
) -> Result<Recovery, NodeError> {
    let id = NodeId(identity.node_id);
    let is_interrupted = identity.alone_from > last.index.0;
    let (cluster_id, service) = (identity.cluster_id, identity.service);
    let record = group_file::read(volume).await?;
    Ok(Recovery { id, cluster_id, service, members, last, is_interrupted, record })
}

/// The result of [`force_new_group`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// The last entry of the survivor's log. Everything up to it counts as committed.
    pub last: Position,
    /// The identity of the recovered group.
    pub identity: GroupIdentity,
}

/// Makes the stopped node whose data is in `volume` the only member of its group, in a cluster named `cluster_id` and in
/// a later recovery epoch. If the call is interrupted, call it again.
///
/// Acknowledged writes that this node had not received are lost. The other members stop serving once they reach the
/// recovered node or the controllers; a majority of them that can reach neither keeps serving.
pub async fn force_new_group(
    volume: &dyn Volume,
    cluster_id: &str,
    surroundings: &Env,
) -> Result<Recovered, NodeError> {
    let mut identity = read_identity(volume).await?;
    let id = NodeId(identity.node_id);
    let random = |site| surroundings.draws.own_site(site, id.0).next().between(1, u64::MAX);
    identity.store = migrate::store_id(&identity).map_or_else(|| random("store"), |store| store.0);
    let survivor = recover::survivor(volume, id).await?;
    let mut record = group_file::read(volume).await?;
    let mut group = record.identities.unwrap_or_default().of_group();
    // Repeating a completed recovery changes nothing.
    let is_interrupted = identity.alone_from == survivor.alone_from().0;
    let is_new = !survivor.is_alone() || identity.cluster_id != cluster_id || record.fenced_by.is_some();
    if is_new {
        group = GroupIdentity { epoch: next_epoch(&record), nonce: random("epoch"), ..group };
        // Members that are added later must be able to apply the entry below. A higher version would finish an upgrade that the
        // operator may want to hold, so that is left to the running node.
        let identities = record.identities.get_or_insert_default();
        identities.log_version = identities.log_version.max(LogVersion::JUMPS.0);
        write_unfenced(volume, &record, group).await?;
        identity.alone_from = survivor.alone_from().0;
    }
    // The epoch and the name change before the members do. So even if the rest fails, the old members are rejected.
    identity.cluster_id = cluster_id.to_owned();
    volume.replace_file(IDENTITY_FILE, identity.encode_to_vec()).await?;
    let entry = txn::Recovery { nonce: group.nonce, time_ms: surroundings.clock.wall_ms() };
    let command = (is_new || is_interrupted).then(|| entry.encode());
    let recovered = survivor.go_on_alone(StoreId(identity.store), command).await?;
    Ok(Recovered { last: recovered.last, identity: group })
}

/// The options of [`unfence`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnfenceOptions {
    /// The new epoch counter. By default it is one above the highest counter that the node knows.
    pub epoch: Option<u64>,
    /// A group ID to replace the stored one, for a group that runs on a copy of its data from before it had an ID. All
    /// members must be stopped and get the same ID.
    pub group_id: Option<u64>,
}

/// The reason why [`unfence`] changed nothing.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UnfenceError {
    /// The node is not fenced, and the options ask for no change.
    #[error("the node is not fenced; it belongs to group {0}")]
    NotFenced(GroupIdentity),
    /// The requested epoch would not supersede one that the node knows of.
    #[error("epoch {asked} is too low: the node needs at least epoch {least}")]
    EpochTooLow {
        /// The requested counter.
        asked: u64,
        /// The lowest possible counter.
        least: u64,
    },
    /// The data directory cannot be read or written.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Lets the stopped node whose data is in `volume` serve again, and returns its new identity. The node keeps its data and
/// its members, and its epoch counter is raised above the one that fenced it.
///
/// This supersedes the recovered group: the writes that the recovered group has acknowledged are no longer served. They
/// remain in that group's data directories.
pub async fn unfence(volume: &dyn Volume, options: &UnfenceOptions) -> Result<GroupIdentity, UnfenceError> {
    read_identity(volume).await?;
    let record = group_file::read(volume).await.map_err(NodeError::from)?;
    let own = record.identities.unwrap_or_default().of_group();
    if record.fenced_by.is_none() && *options == UnfenceOptions::default() {
        return Err(UnfenceError::NotFenced(own));
    }
    let least = if record.fenced_by.is_some() { next_epoch(&record) } else { own.epoch };
    let epoch = options.epoch.unwrap_or(least);
    if epoch < least {
        return Err(UnfenceError::EpochTooLow { asked: epoch, least });
    }
    let group = GroupIdentity { id: options.group_id.unwrap_or(own.id), epoch, ..own };
    write_unfenced(volume, &record, group).await?;
    Ok(group)
}

/// The lowest epoch counter above all that are in `record`.
fn next_epoch(record: &GroupRecord) -> u64 {
    let own = record.identities.unwrap_or_default().of_group();
    own.epoch.max(record.fenced_by.unwrap_or_default().epoch).saturating_add(1)
}

/// Replaces `record` with one that has the identity `group` and no fence.
async fn write_unfenced(
    volume: &dyn Volume,
    record: &GroupRecord,
    group: GroupIdentity,
) -> Result<(), NodeError> {
    let identities = Identities { group: Some(group), ..record.identities.unwrap_or_default() };
    Ok(group_file::write(volume, GroupRecord { identities: Some(identities), fenced_by: None, ..*record })
        .await?)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::replica::{Identity, Service};
    use crate::service::directory::check_identity;
    use eraft_base::mutants::Mutants;
    use eraft_env::buggify::Buggify;
    use eraft_env::link::Link;
    use eraft_env::random::Draws;
    use eraft_env::timers::Clock;
    use eraft_machine::view::Batch;
    use eraft_proto::fencing::Relation;
    use eraft_proto::raft as pb;
    use eraft_storage::StorageError;
    use eraft_storage::memory::MemoryVolume;

    const ORIGINAL: GroupIdentity = GroupIdentity { id: 7, epoch: 0, nonce: 0 };

    fn surroundings(seed: u64) -> Env {
        Env { link: Link, clock: Clock::default(), draws: Draws::new(seed, "identity"), buggify: Buggify }
    }

    fn members() -> Membership {
        Membership::of([1, 2, 3].map(NodeId))
    }

    /// The data directory of member `id` of a group of three in the cluster "c".
    async fn member(id: u64, fenced_by: Option<GroupIdentity>) -> MemoryVolume {
        let volume = MemoryVolume::default();
        let identity = Identity {
            cluster_id: "c".into(),
            service: Service::Kv,
            id: NodeId(id),
            nodes: Default::default(),
        };
        check_identity(&volume, &identity, &surroundings(id), Mutants::default())
            .await
            .expect("the directory is new");
        let (base, base_membership) = (Some(pb::Position::default()), Some((&members()).into()));
        let mut batch = Batch::new();
        batch.put("h", pb::HardState { term: 1, vote: 0, base, base_membership }.encode_to_vec());
        volume.open("log").await.expect("a store").write(batch).await.expect("it writes");
        let identities = Some(Identities { group: Some(ORIGINAL), cluster: None, log_version: 0 });
        group_file::write(&volume, GroupRecord { identities, fenced_by, held_version: 0 })
            .await
            .expect("it writes");
        volume
    }

    /// The same command was refused then, because the node had its new name already.
    #[tokio::test]
    async fn a_recovery_that_was_interrupted_goes_on_under_its_name() {
        let (volume, around) = (member(1, None).await, surroundings(1));
        assert!(volume.fail_next_write("log", StorageError::Full { action: "a test".to_owned() }));
        force_new_group(&volume, "c-2", &around).await.expect_err("the recovery is interrupted");
        let node = stopped_node(&volume).await.expect("the directory is intact");
        assert!(node.cluster_id == "c-2" && node.members == members() && node.may_become("c-2"));
        force_new_group(&volume, "c-2", &around).await.expect("the recovery resumes");
        let node = stopped_node(&volume).await.expect("the directory is intact");
        assert_eq!(node.members.members(), [NodeId(1)].into());
        let grown = Recovery { members: members(), ..node };
        assert!(!grown.may_become("c-2") && grown.may_become("c-3"));
    }

    #[tokio::test]
    async fn force_new_group_gives_each_survivor_its_own_later_epoch_once() {
        let (first, second) = (member(1, None).await, member(2, None).await);
        let recover = async |volume: &MemoryVolume, seed| {
            force_new_group(volume, "c-2", &surroundings(seed))
                .await
                .expect("the directory is intact")
                .identity
        };
        let (one, other) = (recover(&first, 1).await, recover(&second, 2).await);
        assert_eq!(one.relation_to(ORIGINAL), Relation::Later);
        assert_eq!(one.relation_to(other), Relation::Conflicting);
        assert_eq!(recover(&first, 3).await, one, "the command was repeated");
    }

    #[tokio::test]
    async fn force_new_group_keeps_the_log_version_and_the_hold() {
        let volume = member(1, None).await;
        let identities =
            Identities { group: Some(ORIGINAL), cluster: None, log_version: LogVersion::PREVIOUS.0 };
        let held = GroupRecord {
            identities: Some(identities),
            fenced_by: None,
            held_version: LogVersion::CURRENT.0,
        };
        group_file::write(&volume, held).await.expect("it writes");
        force_new_group(&volume, "c-2", &surroundings(1)).await.expect("the directory is intact");
        let record = group_file::read(&volume).await.expect("it reads");
        assert_eq!(record.identities.unwrap_or_default().log_version, identities.log_version);
        assert_eq!(record.held_version, held.held_version);
    }

    #[tokio::test]
    async fn unfence_supersedes_the_fencing_epoch_and_keeps_the_branch_and_the_members() {
        let drill = GroupIdentity { id: 7, epoch: 3, nonce: 11 };
        let volume = member(2, Some(drill)).await;
        let too_low = UnfenceOptions { epoch: Some(3), ..UnfenceOptions::default() };
        assert!(matches!(unfence(&volume, &too_low).await, Err(UnfenceError::EpochTooLow { least: 4, .. })));
        let unfenced = unfence(&volume, &UnfenceOptions::default()).await.expect("the node is fenced");
        assert_eq!(
            (unfenced.relation_to(drill), unfenced.relation_to(ORIGINAL)),
            (Relation::Later, Relation::Same)
        );
        let node = stopped_node(&volume).await.expect("the directory is intact");
        assert_eq!((node.record.fenced_by, node.members), (None, members()));
        assert!(matches!(
            unfence(&volume, &UnfenceOptions::default()).await,
            Err(UnfenceError::NotFenced(_))
        ));
    }
}
