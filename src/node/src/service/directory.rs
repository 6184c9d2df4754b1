//! The identity file, which ties a data directory to one node.

use prost::Message as _;

use super::error::NodeError;
use crate::replica::{FORMAT_VERSION, Identity, LOG_STORE, ReplicaError, group_file, migrate};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{NodeId, StoreId};
use eraft_env::Env;
use eraft_proto::raft as pb;
use eraft_storage::Volume;

#[cfg(not(madsim))]
use crate::replica::inspect::{self, Inspection};

/// The small file that identifies the node that owns a data directory.
pub const IDENTITY_FILE: &str = "identity";

/// The error message for a directory without an identity file.
pub const NO_NODE: &str = "it is not a node's data directory: it has no file \"identity\"; node directories are named DIR/n1, \
 DIR/ctrler/n1 or DIR/g100/n1";

/// What to do about a data directory that lacks something.
const PUT_IT_BACK: &str = "restore it, or move the data directory aside so that the node rejoins as it would after a disk replacement";

/// What is said of a data directory that has a state and no log.
const LOG_IS_MISSING: &str = "the state store exists but the Raft log is missing, so this node has lost its \
     votes and acknowledged entries";

/// What is said of a member's data directory that has no stores.
const STORES_ARE_MISSING: &str = "the subdirectory \"stores\" is missing or empty, although this node has been a member of a \
     group and its data was there; restore or mount that subdirectory. To start without the data, move the whole data directory \
     aside: the node then rejoins its group, or starts an empty one if it was the only member";

/// Reads the identity of the node that owns `volume`.
pub async fn read_identity(volume: &dyn Volume) -> Result<pb::Identity, NodeError> {
    let Some(bytes) = volume.read_file(IDENTITY_FILE).await? else {
        return Err(NodeError::Identity(NO_NODE.to_owned()));
    };
    decode_identity(&bytes).map_err(NodeError::from)
}

/// Opens the stores of a stopped node without repairing them. `volume` must be a copy of the data directory.
#[cfg(not(madsim))]
pub async fn inspect(volume: &dyn Volume) -> Result<(pb::Identity, Inspection), NodeError> {
    Ok((read_identity(volume).await?, inspect::inspect(volume).await?))
}

/// Reads the content of the identity file. An empty one would decode, too.
fn decode_identity(bytes: &[u8]) -> Result<pb::Identity, ReplicaError> {
    let damaged = |reason: String| {
        ReplicaError::Inconsistent(format!("the file {IDENTITY_FILE:?} is corrupt: {reason}; {PUT_IT_BACK}"))
    };
    let found = pb::Identity::decode(bytes).map_err(|error| damaged(error.to_string()))?;
    if found.format_version == 0 { Err(damaged("it has no format version".to_owned())) } else { Ok(found) }
}

/// Writes this node's identity and a new store ID to an empty data directory, or checks that an existing directory has
/// the same identity. Returns the store ID.
///
/// A directory that has lost its log is rejected, because the node would vote as if it still had its data. So is a member's directory
/// without any stores, which could bootstrap an empty group. Without a record of its group, such a directory gets a new store ID.
pub(super) async fn check_identity(
    volume: &dyn Volume,
    identity: &Identity,
    surroundings: &Env,
    mutants: Mutants,
) -> Result<StoreId, NodeError> {
    let own = pb::Identity {
        format_version: FORMAT_VERSION,
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.id.0,
        service: identity.service.to_string(),
        store: surroundings.draws.own_site("store", identity.id.0).next().between(1, u64::MAX),
        alone_from: 0,
    };
    let Some(bytes) = volume.read_file(IDENTITY_FILE).await? else {
        if let Some(store) = volume.list().await?.first() {
            let reason = format!(
                "the store {store:?} exists, but the file {IDENTITY_FILE:?} that identifies its node is \
                 missing; {PUT_IT_BACK}"
            );
            return Err(ReplicaError::Inconsistent(reason).into());
        }
        volume.replace_file(IDENTITY_FILE, own.encode_to_vec()).await?;
        return Ok(StoreId(own.store));
    };
    let found = decode_identity(&bytes)?;
    let differs = |what: &str, found: &dyn std::fmt::Display, own: &dyn std::fmt::Display| {
        Err(NodeError::Identity(format!(
            "{what} mismatch: the stored data was written for {what} {found}, but this process is \
             configured for {what} {own}"
        )))
    };
    let quoted = |name: &str| format!("{name:?}");
    if found.format_version != own.format_version {
        differs("format", &found.format_version, &own.format_version)
    } else if found.cluster_id != own.cluster_id {
        differs("cluster", &quoted(&found.cluster_id), &quoted(&own.cluster_id))
    } else if found.service != own.service {
        differs("service", &quoted(&found.service), &quoted(&own.service))
    } else if found.node_id != own.node_id {
        differs("node", &NodeId(found.node_id), &identity.id)
    } else {
        mutate!(mutants, (), FoundingNameNotDurable => return Ok(StoreId(own.store)));
        let stores = volume.list().await?;
        // The log is made before the state, so no crash leaves the state alone. The state may be as empty as that of a new
        // node: it reaches the disk later than the log.
        if !stores.is_empty() && !stores.iter().any(|store| store == LOG_STORE) {
            return Err(ReplicaError::Inconsistent(format!("{LOG_IS_MISSING}; {PUT_IT_BACK}")).into());
        }
        // The stores are made before the node enters a group. Only an upgrade hold is recorded earlier.
        if stores.is_empty() && group_file::read(volume).await?.identities.is_some() {
            return Err(ReplicaError::Inconsistent(STORES_ARE_MISSING.to_owned()).into());
        }
        if let Some(store) = migrate::store_id(&found).filter(|_| !stores.is_empty()) {
            return Ok(store);
        }
        // Give the directory a new ID. One without stores was emptied, or was made a moment ago, so that no other node knows its ID.
        volume.replace_file(IDENTITY_FILE, own.encode_to_vec()).await?;
        Ok(StoreId(own.store))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::replica::Service;
    use eraft_env::buggify::Buggify;
    use eraft_env::link::Link;
    use eraft_env::random::Draws;
    use eraft_env::timers::Clock;
    use eraft_storage::memory::MemoryVolume;

    /// With its old ID, the member would count as holding the writes that it has acknowledged, and they could be lost.
    #[tokio::test]
    async fn a_directory_without_its_stores_gets_another_id() {
        let (id, volume) = (NodeId(1), MemoryVolume::default());
        let identity =
            Identity { cluster_id: "c".into(), service: Service::Kv, id, nodes: Default::default() };
        let start = async |seed| {
            let (clock, draws) = (Clock::default(), Draws::new(seed, "identity"));
            let around = Env { link: Link, clock, draws, buggify: Buggify };
            let store = check_identity(&volume, &identity, &around, Mutants::default()).await;
            drop(volume.open("log").await.expect("a store"));
            store.expect("it is the same node")
        };
        let first = start(1).await;
        assert_eq!(start(2).await, first);
        volume.remove("log").await.expect("it is closed");
        let second = start(3).await;
        assert!(second != first && start(4).await == second);
    }

    /// Regression: a single node whose stores were not mounted served an empty store.
    #[tokio::test]
    async fn directory_without_stores_is_refused_only_if_its_node_has_entered_a_group() {
        let (id, volume) = (NodeId(1), MemoryVolume::default());
        let identity =
            Identity { cluster_id: "c".into(), service: Service::Kv, id, nodes: Default::default() };
        let (clock, draws) = (Clock::default(), Draws::new(1, "identity"));
        let around = Env { link: Link, clock, draws, buggify: Buggify };
        let check = async || check_identity(&volume, &identity, &around, Mutants::default()).await;
        crate::service::upgrade::hold(&volume).await.expect("it writes");
        check().await.expect("it is new");
        let first = check().await.expect("it has crashed before it made its stores");

        let record = pb::GroupRecord { identities: Some(Default::default()), ..Default::default() };
        group_file::write(&volume, record).await.expect("it writes");
        let error = check().await.expect_err("the stores are missing").to_string();
        assert!(error.contains("\"stores\" is missing or empty"), "{error}");
        let looked = crate::replica::recover::look(&volume, id).await;
        assert!(looked.is_err() && check().await.is_err(), "a dry run of a recovery makes no empty stores");
        drop(volume.open("log").await.expect("it is put back"));
        assert_eq!(check().await.ok(), Some(first), "nothing was changed");
    }

    /// Before its state reaches the disk, such a member's directory looks like that of a node that has never had a group.
    #[tokio::test]
    async fn a_directory_without_its_log_is_refused_even_if_its_state_is_empty() {
        let (id, volume) = (NodeId(1), MemoryVolume::default());
        let identity =
            Identity { cluster_id: "c".into(), service: Service::Kv, id, nodes: Default::default() };
        let (clock, draws) = (Clock::default(), Draws::new(1, "identity"));
        let around = Env { link: Link, clock, draws, buggify: Buggify };
        let check = async || check_identity(&volume, &identity, &around, Mutants::default()).await;
        check().await.expect("it is new");
        for name in ["log", "state.0"] {
            drop(volume.open(name).await.expect("a store"));
        }
        let first = check().await.expect("it is whole");
        volume.remove("log").await.expect("it is closed");
        let error = check().await.expect_err("the log is missing").to_string();
        assert!(error.contains("the Raft log is missing") && error.contains("disk replacement"), "{error}");
        drop(volume.open("log").await.expect("it is put back"));
        assert_eq!(check().await.ok(), Some(first), "nothing was changed");
    }
}
