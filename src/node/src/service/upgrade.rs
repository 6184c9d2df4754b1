//! Holds an upgrade before a node starts, and checks the node's release against the log version of its group.

use super::error::NodeError;
use crate::replica::{Handle, LogVersion, group_file};
use eraft_base::types::NodeId;
use eraft_proto::raft::GroupRecord;
use eraft_storage::Volume;

/// Makes the stopped node whose data is in `volume` hold the upgrade to this release, from its next start until an operator finishes
/// the upgrade. The volume may be empty. The hold has no effect if the node's group has already finished the upgrade.
///
/// Fails without a change if the group has not finished the upgrade to the previous release.
pub async fn hold(volume: &dyn Volume) -> Result<(), NodeError> {
    let record = group_file::read(volume).await?;
    check_way_back(volume, record).await?;
    let held_version = LogVersion::CURRENT.0;
    if record.identities.unwrap_or_default().log_version >= held_version {
        tracing::info!(target: "eraft::node", "--hold-upgrade has no effect: the group has finished the upgrade to this release");
    }
    if record.held_version < held_version {
        group_file::write(volume, GroupRecord { held_version, ..record }).await?;
    }
    Ok(())
}

/// Refuses a data directory with a hold of an earlier upgrade that this release would break. It opens no store and writes nothing.
#[cfg(not(madsim))]
pub(crate) async fn check_stored_hold(volume: &dyn Volume) -> Result<(), NodeError> {
    let record = group_file::read(volume).await?;
    if record.held_version <= record.identities.unwrap_or_default().log_version {
        return Ok(());
    }
    check_way_back(volume, record).await
}

/// Checks that a node with this `record` can return to the release from which its upgrade has started.
async fn check_way_back(volume: &dyn Volume, record: GroupRecord) -> Result<(), NodeError> {
    let recorded = LogVersion(record.identities.unwrap_or_default().log_version);
    let held = LogVersion(record.held_version);
    // A hold of the previous release at the baseline still works, by way of that release. A hold of this release has passed this check.
    let is_kept = recorded >= LogVersion::PREVIOUS
        || (recorded >= LogVersion::BASELINE && held >= LogVersion::PREVIOUS)
        || held >= LogVersion::CURRENT;
    if is_kept || volume.list().await?.is_empty() {
        return Ok(());
    }
    let otherwise = if held > recorded {
        "start the node with 0.1.8, and run its `eraft upgrade finish`"
    } else {
        "finish an upgrade of the cluster to 0.1.8 first, or stop all nodes and start them without the hold, which leaves no way back"
    };
    let if_new = match record.identities {
        None => ". If the node has never belonged to a group, delete its data directory instead",
        Some(_) => "",
    };
    Err(NodeError::Options(format!(
        "cannot hold the upgrade: the data directory is at log version {}, and this release can roll back only to 0.1.8, which has {}. \
         The data is unchanged; {otherwise}{if_new}",
        recorded.0,
        LogVersion::PREVIOUS.0
    )))
}

/// Refuses a data directory whose log this release might misapply, and logs a hold.
pub(super) fn check_start(handle: &Handle, node: NodeId) -> Result<(), NodeError> {
    let recorded = handle.identities().log_version;
    let supported = handle.supported_version().0;
    if recorded > supported {
        return Err(NodeError::Options(format!(
            "cannot start {node}: its group has finished an upgrade to log version {recorded}, but this release supports only \
             {supported}; start the node with the later release"
        )));
    }
    // A node without a group does not know yet whether there is an upgrade to hold.
    if handle.is_initialized() && handle.holds_upgrade() {
        tracing::info!(target: "eraft::node", %node, "holding the upgrade until `eraft upgrade finish` is run");
    }
    Ok(())
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use eraft_proto::raft::Identities;
    use eraft_storage::memory::MemoryVolume;

    /// A member's directory with the `recorded` log version, and with a hold of the upgrade to `held_version`.
    async fn directory(recorded: Option<u32>, held_version: u32) -> (MemoryVolume, GroupRecord) {
        let volume = MemoryVolume::default();
        drop(volume.open("log").await.unwrap());
        let identities = recorded.map(|log_version| Identities { log_version, ..Identities::default() });
        let record = GroupRecord { identities, fenced_by: None, held_version };
        group_file::write(&volume, record).await.unwrap();
        (volume, record)
    }

    #[tokio::test]
    async fn hold_of_data_before_the_previous_release_is_refused_without_a_change() {
        for (recorded, held_version) in [(None, 0), (Some(10), 0), (Some(11), 0), (Some(10), 12)] {
            let (volume, record) = directory(recorded, held_version).await;
            let error = hold(&volume).await.expect_err("there is no way back").to_string();
            assert!(error.contains("can roll back only to 0.1.8"), "{error}");
            assert_eq!(group_file::read(&volume).await, Ok(record));
        }
    }

    #[tokio::test]
    async fn hold_is_stored_for_data_of_the_previous_release_and_for_a_new_node() {
        let new = MemoryVolume::default();
        hold(&new).await.expect("it is empty");
        drop(new.open("log").await.unwrap());
        for volume in [new, directory(Some(12), 0).await.0, directory(Some(11), 12).await.0] {
            hold(&volume).await.expect("it can roll back");
            assert_eq!(group_file::read(&volume).await.unwrap().held_version, LogVersion::CURRENT.0);
        }
    }

    #[tokio::test]
    async fn check_stored_hold_refuses_only_a_hold_below_the_baseline() {
        for (recorded, held_version, opens) in [
            (None, 0, true),
            (Some(7), 0, true),
            (Some(11), 12, true),
            (Some(12), 12, true),
            (Some(10), 12, false),
        ] {
            let checked = check_stored_hold(&directory(recorded, held_version).await.0).await;
            assert_eq!(checked.is_ok(), opens, "{recorded:?}, {held_version}");
        }
    }
}
