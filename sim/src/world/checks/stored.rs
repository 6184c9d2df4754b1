//! Checks kv.replicas_equal against the disks. A replica's state hash is maintained incrementally and reloaded from a
//! stored record at startup, so equal hashes do not prove equal disk contents. At the end of a run, the hash of every
//! disk is recomputed and must match the stored one.

use std::collections::BTreeMap;

use bytes::Bytes;
use eraft_base::types::Index;
use eraft_machine::{DRIVER_PREFIX, StateDigest};
use eraft_node::replica::APPLIED_KEY;
use eraft_proto::raft::AppliedState;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use prost::Message as _;

use super::Checks;

const ORACLE: &str = "kv.replicas_equal";

impl Checks<'_> {
    /// Adds up the states of all nodes, including dead ones. A store with rotten data that was not read since is left
    /// out, because its node cannot have noticed it yet.
    pub(crate) fn check_stored_states(&self) {
        for id in self.world.node_ids() {
            let name = self.world.state_store(id);
            let Some(store) =
                self.world.disk.durable(id, &name).filter(|_| !self.world.disk.is_rotten(id, &name))
            else {
                continue;
            };
            self.world.judged(ORACLE, 1);
            if let Some(why) = contradiction(&store) {
                return self
                    .world
                    .fail(ORACLE, statement!("the store {name} on the disk of {id} {why}", id, why));
            }
        }
    }
}

/// Describes how a store's pairs differ from its own record.
fn contradiction(store: &BTreeMap<Bytes, Bytes>) -> Option<Statement> {
    let recorded = store
        .get(APPLIED_KEY)
        .map_or_else(|| Ok(AppliedState::default()), |record| AppliedState::decode(record.clone()));
    let Ok(recorded) = recorded else { return Some("has a corrupt record of its applied state".into()) };
    let pairs = store.range(Bytes::from_static(&[DRIVER_PREFIX + 1])..);
    let held = pairs.fold(StateDigest::default(), |held, (key, value)| held.with(key, value));
    let said = StateDigest { hash: recorded.replica_hash, keys: recorded.keys, bytes: recorded.bytes };
    (held != said).then(|| {
        let index = recorded.applied.unwrap_or_default().index;
        let shown =
            |it: StateDigest| format!("{} keys, {} bytes and the hash {:016x}", it.keys, it.bytes, it.hash);
        statement!(
            "has {actual}, but its own record for applied index {index} says {expected}",
            actual = shown(held),
            index = Index(index),
            expected = shown(said)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_is_not_what_its_record_says_is_noticed() {
        let (key, value) = (Bytes::from_static(b"k/a"), Bytes::from_static(b"1"));
        let content = StateDigest::default().with(&key, &value);
        let record = AppliedState {
            replica_hash: content.hash,
            keys: content.keys,
            bytes: content.bytes,
            ..AppliedState::default()
        };
        let mut store = BTreeMap::from([(key.clone(), value)]);
        assert!(contradiction(&store).is_some(), "data without a record");
        store.insert(Bytes::from_static(APPLIED_KEY), record.encode_to_vec().into());
        assert_eq!(contradiction(&store), None);
        store.insert(key, Bytes::from_static(b"2"));
        assert!(contradiction(&store).is_some(), "another value");
        assert_eq!(contradiction(&BTreeMap::new()), None, "nothing yet");
    }
}
