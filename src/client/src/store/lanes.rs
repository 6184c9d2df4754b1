//! The connections of long polls. They are separate from those of ordinary requests, where a long poll would delay the detection
//! of a dead connection.

use std::sync::Arc;

use crate::Client;
use eraft_base::limits::Limit;

/// The number of polls that share connections. It stays below the nodes' limit of in-flight requests per stream.
const POLLS_PER_LANE: usize = 128;

#[derive(Default)]
pub(super) struct Lanes(Vec<Arc<Client>>);

impl Lanes {
    /// Returns a sibling of `client` for one poll at a time.
    pub(super) fn take(&mut self, client: &Client) -> Arc<Client> {
        let polls_max = Limit::LanePolls.of(POLLS_PER_LANE);
        let free = self.0.iter().find(|lane| Arc::strong_count(lane) <= polls_max).cloned();
        free.unwrap_or_else(|| {
            let lane = Arc::new(client.sibling());
            self.0.push(lane.clone());
            lane
        })
    }
}
