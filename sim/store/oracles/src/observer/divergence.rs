//! Finds the records behind two different state hashes.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{Index, NodeId};
use eraft_machine::view::Batch;
use eraft_sim_pure::diagnosis::Value;
use eraft_sim_pure::statement;

use crate::scenario::places::Place;

/// The entries whose writes are kept, in all groups together.
const ENTRIES_MAX: usize = 10_000;
/// The differing records that a violation lists.
const RECORDS_MAX: usize = 6;

/// The writes of each entry on the first replica that applied it. Only a run with a timeline pays for these copies.
#[derive(Default)]
pub(super) struct FirstWrites(BTreeMap<(Index, Place), (NodeId, Batch)>);

impl FirstWrites {
    /// Notes that the entry `index` has written `batch` on `node`.
    pub(super) fn record(&mut self, node: NodeId, index: Index, batch: &Batch) {
        self.0.entry((index, Place::of(node))).or_insert_with(|| (node, batch.clone()));
        if self.0.len() > ENTRIES_MAX {
            self.0.pop_first();
        }
    }

    /// Describes each record that the entry `index` has written differently on `node` than on the first replica.
    pub(super) fn differences(&self, node: NodeId, index: Index, batch: &Batch) -> Vec<String> {
        let Some((first, first_batch)) = self.0.get(&(index, Place::of(node))) else { return Vec::new() };
        let keys: BTreeSet<&[u8]> =
            batch.writes.iter().chain(&first_batch.writes).map(|(key, _)| &key[..]).collect();
        let differing = keys.into_iter().filter(|key| last_write(batch, key) != last_write(first_batch, key));
        let describe = |key: &[u8]| {
            let here = words(last_write(batch, key));
            let there = words(last_write(first_batch, key));
            let record = Value(Some(key));
            statement!(
                "entry {index} {here} the record {record} on {node}, and {there} it on {first}",
                record
            )
            .to_string()
        };
        differing.take(RECORDS_MAX).map(describe).collect()
    }
}

/// The last write of `key` in `batch`, if there is one: a value or a deletion.
fn last_write<'a>(batch: &'a Batch, key: &[u8]) -> Option<Option<&'a [u8]>> {
    batch.writes.iter().rev().find(|(written, _)| written[..] == *key).map(|(_, value)| value.as_deref())
}

fn words(write: Option<Option<&[u8]>>) -> String {
    match write {
        None => "does not change".to_owned(),
        Some(None) => "deletes".to_owned(),
        Some(value) => statement!("writes {value} to", value = Value(value)).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_list_only_the_records_that_two_replicas_write_differently() {
        let batch = |pairs: &[(&str, &str)]| {
            let mut batch = Batch::new();
            pairs.iter().for_each(|(key, value)| batch.put(key.as_bytes(), value.as_bytes().to_vec()));
            batch
        };
        let mut writes = FirstWrites::default();
        writes.record(NodeId(1), Index(4), &batch(&[("k/a", "1"), ("k/b", "2")]));
        let other = batch(&[("k/a", "1"), ("k/c", "3")]);
        writes.record(NodeId(2), Index(4), &other);
        assert_eq!(
            writes.differences(NodeId(2), Index(4), &other),
            [
                r#"entry 4 does not change the record "k/b" on n2, and writes "2" to it on n1"#,
                r#"entry 4 writes "3" to the record "k/c" on n2, and does not change it on n1"#,
            ]
        );
    }
}
