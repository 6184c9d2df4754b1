//! Lists the contents of a disk, for the resource oracles.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::NodeId;

use super::DiskSim;
use super::device::Work;

/// The contents of one disk.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The names of the stores, except those whose removal is queued.
    pub stores: BTreeSet<String>,
    /// The size of each small file.
    pub files: BTreeMap<String, usize>,
}

impl DiskSim {
    /// Lists the disk of `node` without involving the node.
    pub fn inventory(&self, node: NodeId) -> Inventory {
        self.with(node, |_, state| {
            let mut stores: BTreeSet<String> = state.stores.keys().cloned().collect();
            for operation in &state.queue {
                if let Work::Remove { store } = &operation.work {
                    stores.remove(store);
                }
            }
            let files = state.files.iter().map(|(name, content)| (name.clone(), content.len())).collect();
            Inventory { stores, files }
        })
    }
}
