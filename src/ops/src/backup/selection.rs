//! Selects the keys of a backup that a restore writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::text::shown;
use eraft_base::types::ShardId;
use eraft_machine::ctrler::Config;

/// A key is selected if it has one of the prefixes and belongs to one of the shards. An empty list accepts every key.
pub(super) struct Selection {
    prefixes: Vec<Bytes>,
    shards: Vec<ShardId>,
    /// Maps keys to shards, unless `shards` is empty.
    config: Option<Arc<Config>>,
    /// The prefixes that no key has had so far. They may be typos.
    pub unmatched: BTreeSet<Bytes>,
}

impl Selection {
    pub(super) fn new(prefixes: &[Bytes], shards: &[ShardId], config: Option<Arc<Config>>) -> Self {
        let unmatched = prefixes.iter().cloned().collect();
        Self { prefixes: prefixes.to_vec(), shards: shards.to_vec(), config, unmatched }
    }

    pub(super) fn takes(&mut self, key: &[u8]) -> bool {
        self.unmatched.retain(|prefix| !key.starts_with(prefix));
        self.contains(key)
    }

    /// Returns one selection for each prefix, or this selection if it has none, each with a description.
    pub(super) fn parts(&self) -> Vec<(Self, String)> {
        let of_shards = if self.config.is_some() { " of the selected shards" } else { "" };
        let part = |prefixes: &[Bytes]| Self::new(prefixes, &self.shards, self.config.clone());
        if self.prefixes.is_empty() {
            return vec![(part(&[]), format!("key{of_shards}"))];
        }
        let described =
            |one: &[Bytes]| (part(one), format!("key{of_shards} with the prefix {}", shown(&one[0])));
        self.prefixes.chunks(1).map(described).collect()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let has_prefix =
            self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix));
        has_prefix && self.config.as_ref().is_none_or(|config| self.shards.contains(&config.shard_of(key)))
    }
}
