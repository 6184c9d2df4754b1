//! Finds the records behind two different state hashes.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{Index, NodeId};
use eraft_machine::view::Batch;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Value;
use eraft_sim_pure::statement;

/// The entries whose writes are kept, in all groups together.
const ENTRIES_MAX: usize = 10_000;
/// The differing records that a violation lists.
const RECORDS_MAX: usize = 6;

/// The writes of each entry on the first replica that applied it, and the resulting hash. Only a run with a timeline pays for these copies.
#[derive(Default)]
pub(super) struct FirstWrites(BTreeMap<(Index, Place), (NodeId, Batch, u64)>);

impl FirstWrites {
    /// Notes that the entry `index` has written `batch` on `node`, whose state then has `hash`.
    pub(super) fn record(&mut self, node: NodeId, index: Index, batch: &Batch, hash: u64) {
        self.0.entry((index, Place::of(node))).or_insert_with(|| (node, batch.clone(), hash));
        if self.0.len() > ENTRIES_MAX {
            self.0.pop_first();
        }
    }

    /// Names the records because of which the entry `index` has had another effect on `node` than on the first replica.
    pub(super) fn differences(&self, node: NodeId, index: Index, batch: &Batch, hash: u64) -> Vec<String> {
        let Some((first, first_batch, first_hash)) = self.0.get(&(index, Place::of(node))) else {
            return Vec::new();
        };
        let keys: BTreeSet<&[u8]> =
            batch.writes.iter().chain(&first_batch.writes).map(|(key, _)| &key[..]).collect();
        let differing = keys.iter().filter(|key| last_write(batch, key) != last_write(first_batch, key));
        let describe = |key: &&[u8]| {
            let here = words(last_write(batch, key));
            let there = words(last_write(first_batch, key));
            let record = Value(Some(key));
            statement!(
                "entry {index} {here} the record {record} on {node}, and {there} it on {first}",
                record
            )
            .to_string()
        };
        let sentences: Vec<String> = differing.take(RECORDS_MAX).map(describe).collect();
        if !sentences.is_empty() || keys.is_empty() || hash == *first_hash {
            return sentences;
        }
        // A write subtracts the stored value from the hash, so equal writes can differ only in the values that they replace.
        let records: Vec<_> = keys.iter().take(RECORDS_MAX).map(|key| Value(Some(key))).collect();
        let sentence = statement!(
            "entry {index} writes the same on {node} and {first}, so a value that it replaces had differed, as after a bit flip; it \
             writes {records}",
            records
        );
        vec![sentence.to_string()]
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

    fn batch(pairs: &[(&str, &str)]) -> Batch {
        let mut batch = Batch::new();
        pairs.iter().for_each(|(key, value)| batch.put(key.as_bytes(), value.as_bytes().to_vec()));
        batch
    }

    #[test]
    fn differences_list_only_the_records_that_two_replicas_write_differently() {
        let mut writes = FirstWrites::default();
        writes.record(NodeId(1), Index(4), &batch(&[("k/a", "1"), ("k/b", "2")]), 7);
        let other = batch(&[("k/a", "1"), ("k/c", "3")]);
        writes.record(NodeId(2), Index(4), &other, 8);
        assert_eq!(
            writes.differences(NodeId(2), Index(4), &other, 8),
            [
                r#"entry 4 does not change the record "k/b" on n2, and writes "2" to it on n1"#,
                r#"entry 4 writes "3" to the record "k/c" on n2, and does not change it on n1"#,
            ]
        );
    }

    #[test]
    fn differences_name_the_replaced_records_if_equal_writes_give_different_hashes() {
        let same = batch(&[("k/a", "1")]);
        let mut writes = FirstWrites::default();
        writes.record(NodeId(1), Index(4), &same, 7);
        assert!(writes.differences(NodeId(2), Index(4), &same, 7).is_empty());
        let sentence = writes.differences(NodeId(2), Index(4), &same, 8).concat();
        assert!(
            sentence.starts_with("entry 4 writes the same on n2 and n1") && sentence.ends_with(r#""k/a""#)
        );
    }
}
