//! The connections of long polls. They are separate from those of ordinary requests, where a long poll would delay the detection
//! of a dead connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Client;
use eraft_base::types::ShardId;

/// The number of shards that share connections. It stays below the nodes' limit of in-flight requests per stream.
const SHARDS_PER_LANE: u64 = 128;

#[derive(Default)]
pub(super) struct Lanes(BTreeMap<u64, Arc<Client>>);

impl Lanes {
    /// Returns the sibling of `client` that polls `shard`.
    pub(super) fn of(&mut self, client: &Client, shard: Option<ShardId>) -> Arc<Client> {
        let lane = self.0.entry(shard.unwrap_or_default().0 / SHARDS_PER_LANE);
        lane.or_insert_with(|| Arc::new(client.sibling())).clone()
    }
}
