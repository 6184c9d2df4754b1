//! Checks resource.disk at the end of a run: a running node keeps no obsolete store, log entry, record or file.

use std::collections::BTreeMap;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_proto::raft::HardState;
use eraft_sim_cluster::disk::Inventory;
use eraft_sim_pure::oracles::RESOURCE_DISK;
use eraft_sim_pure::statement;
use prost::Message as _;

use super::Checks;

/// A node has a few small files, such as its identity and the pointer to its state store.
const FILES_MAX: usize = 8;
const FILE_BYTES_MAX: usize = 16 << 10;

impl Checks<'_> {
    /// Checks the disks of all nodes that have had the opportunity to clean up.
    pub(crate) fn check_disk_usage(&self) {
        for node in self.world.watcher.views().into_keys().filter(|node| self.has_cleaned_up(*node)) {
            self.world.judged(RESOURCE_DISK, 1);
            let log = self.world.disk.durable(node, "log").unwrap_or_default();
            // A partial snapshot is kept for a while, so that its transfer can resume.
            let found = obsolete_files(&self.world.disk.inventory(node), &self.world.state_store(node), true);
            if let Some(what) = found.or_else(|| compacted_entries(&log)) {
                return self.world.fail(RESOURCE_DISK, statement!("{node} {what}", node));
            }
        }
    }

    /// Whether `node` runs and has no reason to keep an earlier state store. A corrupt store is kept until a snapshot
    /// arrives, and a removal that has failed is repeated only at the next start.
    pub(crate) fn has_cleaned_up(&self, node: NodeId) -> bool {
        let disk = self.world.disk.counters(node);
        self.world.watcher.views().get(&node).is_some_and(|view| view.is_up)
            && !self.world.watcher.usage(node).is_installing
            && !self.world.rotten.lock().contains(&node)
            && !self.world.is_astray(node)
            && disk.write_errors + disk.read_errors + disk.full == 0
    }
}

/// Describes a store or file that a node whose state is in the store `current` does not need.
pub(crate) fn obsolete_files(
    inventory: &Inventory,
    current: &str,
    allows_partial_snapshot: bool,
) -> Option<String> {
    let number = |store: &str| store.strip_prefix("state.")?.parse::<u64>().ok();
    let is_partial =
        |store: &str| number(store).is_some() && number(store) == number(current).map(|number| number + 1);
    let is_needed = |store: &&String| {
        *store == "log" || *store == current || (allows_partial_snapshot && is_partial(store))
    };
    if let Some(store) = inventory.stores.iter().find(|store| !is_needed(store)) {
        return Some(format!(
            "has not deleted the obsolete store {store}, although its state is now in {current}"
        ));
    }
    let (files, bytes) = (inventory.files.len(), inventory.files.values().sum::<usize>());
    (files > FILES_MAX || bytes > FILE_BYTES_MAX).then(|| {
        format!("keeps {files} files with {bytes} bytes; the limits are {FILES_MAX} and {FILE_BYTES_MAX}")
    })
}

/// Describes the entries in a log store that precede the base of the log.
fn compacted_entries(log: &BTreeMap<Bytes, Bytes>) -> Option<String> {
    let base = HardState::decode(log.get(&b"h"[..])?.clone()).ok()?.base?.index;
    let index = |key: &Bytes| Some(u64::from_be_bytes(key.strip_prefix(b"e")?.try_into().ok()?));
    let count = log.keys().filter_map(index).take_while(|index| *index <= base).count();
    (count > 0).then(|| format!("keeps {count} entries on disk that were compacted up to entry {base}"))
}

#[cfg(test)]
mod tests {
    use eraft_proto::raft::Position;

    use super::*;

    #[test]
    fn obsolete_files_allows_only_the_log_the_state_and_a_partial_snapshot() {
        let check = |stores: &[&str], allows_partial| {
            let stores = stores.iter().map(|store| (*store).to_owned()).collect();
            obsolete_files(&Inventory { stores, ..Inventory::default() }, "state.2", allows_partial)
        };
        assert_eq!(check(&["log", "state.2", "state.3"], true), None);
        assert!(check(&["log", "state.2", "state.3"], false).is_some());
        let found = check(&["log", "state.1", "state.2"], true).expect("resource.disk is violated");
        assert_eq!(found, "has not deleted the obsolete store state.1, although its state is now in state.2");
    }

    #[test]
    fn compacted_entries_finds_entries_up_to_the_base() {
        let hard = HardState { base: Some(Position { index: 5, term: 1 }), ..HardState::default() };
        let entry = |index: u64| (Bytes::from([&b"e"[..], &index.to_be_bytes()].concat()), Bytes::new());
        let mut log = BTreeMap::from([(Bytes::from_static(b"h"), hard.encode_to_vec().into()), entry(6)]);
        assert_eq!(compacted_entries(&log), None);
        log.extend([entry(5)]);
        assert!(compacted_entries(&log).is_some());
    }
}
