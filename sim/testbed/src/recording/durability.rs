//! The oracle that requires every decided entry to be durable on enough nodes.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use crate::plan::NodeId;

/// What one node has reported as durable.
#[derive(Default)]
struct Stored {
    /// The last index of its snapshot.
    snapshot: Option<u64>,
    entries: BTreeMap<u64, String>,
}

pub(crate) struct Durability {
    /// The number of nodes that must have a decided entry.
    pub copies: usize,
    nodes: BTreeMap<NodeId, Stored>,
}

impl Durability {
    pub fn new(copies: usize) -> Self {
        Self { copies, nodes: BTreeMap::new() }
    }

    /// Replaces a node's log from the index `first` on.
    pub fn store(&mut self, node: NodeId, first: u64, entries: Vec<String>) {
        let log = &mut self.nodes.entry(node).or_default().entries;
        log.split_off(&first);
        log.extend((first..=u64::MAX).zip(entries));
    }

    pub fn store_snapshot(&mut self, node: NodeId, last: u64) {
        let stored = self.nodes.entry(node).or_default();
        stored.snapshot = stored.snapshot.max(Some(last));
    }

    /// Returns the first of the `decided` entries in a range that has too few copies, and the nodes that have it.
    pub fn shortfall(
        &self,
        decided: &BTreeMap<u64, (NodeId, String)>,
        range: impl RangeBounds<u64>,
    ) -> Option<(u64, Vec<NodeId>)> {
        let holders = |(index, (_, entry)): (&u64, &(NodeId, String))| {
            let has =
                |stored: &Stored| stored.snapshot >= Some(*index) || stored.entries.get(index) == Some(entry);
            (
                *index,
                self.nodes
                    .iter()
                    .filter(|(_, stored)| has(stored))
                    .map(|(node, _)| *node)
                    .collect::<Vec<_>>(),
            )
        };
        decided.range(range).map(holders).find(|(_, nodes)| nodes.len() < self.copies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durability_counts_equal_entries_and_snapshots_until_a_truncation() {
        let (mut durability, decided) = (Durability::new(2), [(2, (1, "b".to_owned()))].into());
        let entries = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        durability.store(1, 1, entries(&["a", "b"]));
        durability.store(2, 1, entries(&["a", "other"]));
        assert_eq!(durability.shortfall(&decided, ..), Some((2, vec![1])));
        durability.store_snapshot(3, 2);
        assert_eq!(durability.shortfall(&decided, ..), None);
        durability.store(1, 2, Vec::new());
        assert_eq!(durability.shortfall(&decided, 2..), Some((2, vec![3])));
    }
}
