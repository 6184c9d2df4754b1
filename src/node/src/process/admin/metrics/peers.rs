//! The histograms of the round-trip time to each peer.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::times;
use eraft_base::types::NodeId;
use eraft_proto::admin::MemberStatus;

type Labels = [(&'static str, String); 1];
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

fn labels(peer: NodeId) -> Labels {
    [("peer", peer.to_string())]
}

pub(super) struct RoundTripTimes {
    seconds: Histograms,
    /// The peers that have a series.
    peers: Mutex<BTreeSet<NodeId>>,
}

impl RoundTripTimes {
    pub fn register(registry: &mut Registry) -> Self {
        let seconds: Histograms = Family::new_with_constructor(times);
        registry.register(
            "peer_round_trip_time_seconds",
            "Network round-trip time to a member of the group, excluding its processing and fsync",
            seconds.clone(),
        );
        Self { seconds, peers: Mutex::default() }
    }

    pub fn observe(&self, peer: NodeId, time: Duration) {
        let mut peers = self.peers.lock();
        peers.insert(peer);
        self.seconds.get_or_create(&labels(peer)).observe(time.as_secs_f64());
    }

    /// Removes the series of the peers that are not among `members`.
    pub fn retain(&self, members: &[MemberStatus]) {
        self.peers.lock().retain(|peer| {
            let is_member = members.iter().any(|member| member.id == peer.0);
            if !is_member {
                self.seconds.remove(&labels(*peer));
            }
            is_member
        });
    }
}
