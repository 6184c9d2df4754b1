//! Decides whether a cluster, or a later backup, continues the history of an earlier backup.
//!
//! `save` uses this to keep another cluster out of a backup directory, `prune` to keep the last backup of every cluster,
//! and `restore` to notice that the latest backup in a directory may not be the intended one.

use std::collections::BTreeMap;

use super::super::values::shown;
use super::manifest::Manifest;

/// The cluster that data was read from, and how far its history had advanced.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    pub cluster_name: String,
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
            shards: manifest.shards,
            config: manifest.config.as_ref().and_then(|config| config["config"].as_u64()),
            // Parts are in the order in which they were read, so each group ends up with its highest index.
            indexes: manifest.parts.iter().map(|part| (part.group, part.index)).collect(),
        }
    }
}

/// Returns the evidence that `later` does not continue the history of `earlier`, or `None` if there is no such evidence.
pub(super) fn discontinuity(earlier: &Origin, later: &Origin) -> Option<String> {
    if earlier.cluster_name != later.cluster_name {
        let [was, is] = [earlier, later].map(|origin| shown(origin.cluster_name.as_bytes()));
        return Some(format!("the cluster name changed from {was} to {is}"));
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
        let group = group.map(|group| format!(" of group {group}")).unwrap_or_default();
        Some(format!("the log index{group} went back from {was} to {is}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(name: &str, shards: u64, config: u64, (group, index): (u64, u64)) -> Origin {
        let indexes = BTreeMap::from([(Some(group), index)]);
        Origin { cluster_name: name.to_owned(), shards: Some(shards), config: Some(config), indexes }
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
}
