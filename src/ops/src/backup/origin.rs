//! Decides whether a cluster, or a later backup, continues the history of an earlier backup.
//!
//! `save` uses this to keep another cluster out of a backup directory, `prune` to keep the last backup of every cluster,
//! and `restore` to notice that the latest backup in a directory may not be the intended one.

use std::collections::BTreeMap;

use super::manifest::{GroupEpoch, Identities, Manifest};
use crate::text::shown;
use eraft_node::replica::cluster_name;
use eraft_proto::backup::Opened;

/// The cluster that data was read from, and how far its history had advanced.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    pub cluster_name: String,
    pub identities: Identities,
    /// The number of shards, or `None` for an unsharded cluster.
    pub shards: Option<u64>,
    /// The number of the controllers' latest configuration.
    pub config: Option<u64>,
    /// The applied log index of each group that was read. The group of an unsharded cluster is `None`.
    pub indexes: BTreeMap<Option<u64>, u64>,
}

impl Origin {
    pub(super) fn of(manifest: &Manifest) -> Self {
        Self {
            cluster_name: manifest.cluster_id.clone(),
            identities: manifest.identities.clone(),
            shards: manifest.shards,
            config: manifest.config.as_ref().and_then(|config| config["config"].as_u64()),
            // Parts are in the order in which they were read, so each group ends up with its highest index.
            indexes: manifest.parts.iter().map(|part| (part.group, part.index)).collect(),
        }
    }

    /// Adds the stream of `group` that was just `opened`. Returns the evidence if it is from another cluster than the
    /// streams before.
    pub(super) fn add(&mut self, group: Option<u64>, opened: &Opened) -> Result<(), String> {
        let identities = opened.identities.unwrap_or_default();
        let (own, cluster) = (identities.of_group(), identities.of_cluster());
        let id = (cluster.id != 0).then(|| cluster.id_text());
        let stream = Self {
            cluster_name: opened.cluster_id.clone(),
            identities: Identities { cluster: id.clone(), groups: Vec::new() },
            ..Self::default()
        };
        if let Some(evidence) = other_cluster(self, &stream).filter(|_| !self.indexes.is_empty()) {
            return Err(evidence);
        }
        self.cluster_name = stream.cluster_name;
        self.identities.cluster = id.or(self.identities.cluster.take());
        self.identities.groups.retain(|known| known.group != group);
        if own.id != 0 {
            let nonce = format!("{:016x}", own.nonce);
            self.identities.groups.push(GroupEpoch { group, id: own.id_text(), epoch: own.epoch, nonce });
        }
        self.indexes.insert(group, opened.index);
        Ok(())
    }
}

/// Returns the evidence that two origins are different clusters. A recovered group adds a suffix to the cluster's name.
fn other_cluster(earlier: &Origin, later: &Origin) -> Option<String> {
    if cluster_name(&earlier.cluster_name) != cluster_name(&later.cluster_name) {
        let [was, is] = [earlier, later].map(|origin| shown(origin.cluster_name.as_bytes()));
        return Some(format!("the cluster name changed from {was} to {is}"));
    }
    let (was, is) = (earlier.identities.cluster.as_ref()?, later.identities.cluster.as_ref()?);
    (was != is)
        .then(|| format!("the cluster ID changed from {} to {}", shown(was.as_bytes()), shown(is.as_bytes())))
}

/// Names `group` after a noun.
fn of_group(group: Option<u64>) -> String {
    group.map(|group| format!(" of group {group}")).unwrap_or_default()
}

/// Returns the evidence that `later` does not continue the history of `earlier`, or `None` if there is no such evidence.
pub(super) fn discontinuity(earlier: &Origin, later: &Origin) -> Option<String> {
    if let Some(evidence) = other_cluster(earlier, later) {
        return Some(evidence);
    }
    // A forced recovery may have lost writes, so the backups from before it are not superseded.
    for is in &later.identities.groups {
        let is_other_branch = |was: &&GroupEpoch| was.id == is.id && was.nonce != is.nonce;
        if let Some(was) = earlier.identities.groups.iter().find(is_other_branch) {
            return Some(format!(
                "the recovery epoch{} changed from {} to {}",
                of_group(is.group),
                was.epoch,
                is.epoch
            ));
        }
    }
    if earlier.shards != later.shards {
        let count = |shards: Option<u64>| shards.map_or("unsharded".to_owned(), |shards| shards.to_string());
        return Some(format!(
            "the shard count changed from {} to {}",
            count(earlier.shards),
            count(later.shards)
        ));
    }
    if let (Some(was), Some(is)) = (earlier.config, later.config)
        && is < was
    {
        return Some(format!("the configuration number went back from {was} to {is}"));
    }
    later.indexes.iter().find_map(|(group, is)| {
        let was = earlier.indexes.get(group).filter(|was| is < *was)?;
        Some(format!("the log index{} went back from {was} to {is}", of_group(*group)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(name: &str, shards: u64, config: u64, (group, index): (u64, u64)) -> Origin {
        let indexes = BTreeMap::from([(Some(group), index)]);
        Origin {
            cluster_name: name.to_owned(),
            shards: Some(shards),
            config: Some(config),
            indexes,
            ..Origin::default()
        }
    }

    #[test]
    fn discontinuity_is_absent_for_an_idle_or_advancing_cluster() {
        let earlier = origin("a", 4, 3, (100, 50));
        for later in [earlier.clone(), origin("a", 4, 4, (100, 60)), origin("a", 4, 4, (101, 2))] {
            assert_eq!(discontinuity(&earlier, &later), None);
        }
    }

    #[test]
    fn discontinuity_names_the_evidence() {
        let earlier = origin("a", 4, 3, (100, 50));
        for (later, evidence) in [
            (origin("b", 4, 3, (100, 50)), "the cluster name changed from \"a\" to \"b\""),
            (origin("a", 8, 3, (100, 50)), "the shard count changed from 4 to 8"),
            (origin("a", 4, 2, (100, 50)), "the configuration number went back from 3 to 2"),
            (origin("a", 4, 3, (100, 49)), "the log index of group 100 went back from 50 to 49"),
        ] {
            assert_eq!(discontinuity(&earlier, &later).as_deref(), Some(evidence));
        }
    }

    /// The origin of a stream of group 100, which has the ID 7, in the cluster `cluster`.
    fn opened(name: &str, cluster: u64, epoch: u64) -> Opened {
        use eraft_proto::raft::{GroupIdentity, Identities};
        let group = Some(GroupIdentity { id: 7, epoch, nonce: epoch });
        let cluster = (cluster != 0).then_some(GroupIdentity { id: cluster, epoch: 0, nonce: 0 });
        Opened {
            cluster_id: name.to_owned(),
            identities: Some(Identities { group, cluster, log_version: 0 }),
            ..Opened::default()
        }
    }

    #[test]
    fn discontinuity_compares_cluster_ids_and_epochs_where_both_sides_have_them() {
        let origin = |opened: Opened| {
            let mut origin = Origin::default();
            origin.add(Some(100), &opened).unwrap();
            origin
        };
        let earlier = origin(opened("a", 3, 0));
        assert!(discontinuity(&earlier, &origin(opened("a", 4, 0))).unwrap().contains("cluster ID changed"));
        let recovered = discontinuity(&earlier, &origin(opened("a~2", 3, 1)));
        assert_eq!(recovered.as_deref(), Some("the recovery epoch of group 100 changed from 0 to 1"));
        let without_identity = origin(Opened { cluster_id: "a".to_owned(), ..Opened::default() });
        assert_eq!(discontinuity(&without_identity, &earlier), None);
    }

    #[test]
    fn add_accepts_a_recovered_group_and_rejects_a_group_of_another_cluster() {
        let mut origin = Origin::default();
        assert_eq!(origin.add(Some(100), &opened("a", 3, 0)), Ok(()));
        assert_eq!(origin.add(Some(101), &opened("a~2", 3, 1)), Ok(()));
        assert!(origin.add(Some(102), &opened("a", 4, 0)).is_err());
    }
}
