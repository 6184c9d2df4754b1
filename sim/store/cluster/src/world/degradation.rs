//! The disks and links that stay slow after the other faults, and the time bounds that follow from their latencies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::Configuration;
use eraft_sim_pure::exemptions::Exemption;

/// A log write may queue behind the previous log write, a flush and the removal of a store.
const QUEUED_WRITES: u32 = 4;
/// A new client connects, finds the config and the leader, opens a session and writes, and a handover may make it repeat that.
const REQUEST_ROUNDS: u32 = 10;
/// A node opens its stores and bootstraps its group, and several elections fail while their timeouts grow.
const ELECTION_ROUNDS: u32 = 40;
/// Both groups adopt a config, and then copy, freeze, hand over and delete each shard.
const MIGRATION_ROUNDS: u32 = 30;
/// A lease's holder renews it after a third of its time to live, and gives up before its end.
const LEASE_ROUNDS: u32 = 4;
/// Covers the waits that do not depend on the latencies, such as reconnects, an election, and attempts at unreachable nodes.
const FIXED_WAITS: Duration = Duration::from_secs(10);
/// The time in which a slow leader hands over, besides its own slow writes. It allows for one attempt that an earlier fault has spoiled.
const HANDOVER_WAIT: Duration = Duration::from_secs(20);
/// A leader need not hand over for a disk below this latency, or for a latency below this multiple of the others'.
const TOLERATED_DISK: Duration = Duration::from_millis(60);
const TOLERATED_FACTOR: u32 = 5;

/// The latency that is added to a node's disk, and to each message on its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    pub disk: Duration,
    pub link: Duration,
}

/// The lasting faults of a run.
#[derive(Clone, Debug)]
pub struct Degradation {
    configuration: Configuration,
    /// The delays of the degraded nodes.
    nodes: BTreeMap<NodeId, Delays>,
    /// The nodes that count towards no majority.
    down: BTreeSet<NodeId>,
}

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

impl Degradation {
    pub fn new(configuration: &Configuration, mut nodes: BTreeMap<NodeId, Delays>) -> Self {
        nodes.retain(|_, delays| *delays != Delays::default());
        Self { configuration: configuration.clone(), nodes, down: BTreeSet::new() }
    }

    /// The same faults in a cluster in which the nodes `down` do not run, for example because their disks are corrupt.
    pub fn without(&self, down: BTreeSet<NodeId>) -> Self {
        Self { down, ..self.clone() }
    }

    fn delays(&self, node: NodeId) -> Delays {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn has_majorities(&self, counts: impl Fn(Delays) -> bool) -> bool {
        let has_majority = |(_, nodes): &(Place, Vec<NodeId>)| {
            let running = nodes.iter().filter(|node| !self.down.contains(node));
            2 * running.filter(|node| counts(self.delays(**node))).count() > nodes.len()
        };
        places::of(&self.configuration.cluster).iter().all(has_majority)
    }

    /// Whether every group has a majority whose round trips stay clearly below `peer_silence_ms`. Nodes treat a slower link as a partition.
    pub fn allows_progress(&self) -> bool {
        let round_trip_max = ms(self.configuration.cluster.peer_silence_ms) * 3 / 4;
        let is_near = |delays: Delays| 2 * delays.link <= round_trip_max;
        let has_remote_node = !self.nodes.values().copied().all(is_near);
        !Exemption::SilentLinks.applies(has_remote_node && !self.has_majorities(is_near))
    }

    /// Whether no member has a faster disk or link than `node`.
    pub fn is_fastest(&self, node: NodeId, members: &[NodeId]) -> bool {
        let own = self.delays(node);
        members
            .iter()
            .map(|member| self.delays(*member))
            .all(|other| own.disk <= other.disk && own.link <= other.link)
    }

    /// The usual time of a commit with `delays`, including the messages to and from the client.
    fn round(&self, delays: Delays) -> Duration {
        let Configuration { network, disk, .. } = &self.configuration;
        let message = ms(network.latency_ms + network.jitter_ms) + delays.link;
        4 * message + QUEUED_WRITES * (ms(disk.latency_ms + disk.jitter_ms) + delays.disk)
    }

    /// The round with the slowest disk and the slowest link.
    fn slowest_round(&self) -> Duration {
        let slowest = |part: fn(&Delays) -> Duration| self.nodes.values().map(part).max().unwrap_or_default();
        self.round(Delays { disk: slowest(|it| it.disk), link: slowest(|it| it.link) })
    }

    pub fn request_bound(&self) -> Duration {
        REQUEST_ROUNDS * self.slowest_round() + FIXED_WAITS
    }

    pub fn election_bound(&self) -> Duration {
        let Configuration { cluster, phases, .. } = &self.configuration;
        ELECTION_ROUNDS * self.slowest_round() + ms(2 * cluster.election_timeout_ms * phases.leader_timeouts)
    }

    /// The time in which the groups catch up with `configs` new configs.
    pub fn migration_bound(&self, configs: u32) -> Duration {
        configs * MIGRATION_ROUNDS * self.slowest_round() + ms(self.configuration.phases.settle_ms)
    }

    pub fn handover_bound(&self) -> Duration {
        REQUEST_ROUNDS * self.slowest_round() + HANDOVER_WAIT
    }

    /// The time of a write at the healthy majorities, or at a leader that is too little slower to hand over. `None` if a group has no
    /// such majority.
    pub fn healthy_write_bound(&self) -> Option<Duration> {
        if !self.has_majorities(|delays| delays == Delays::default()) {
            return None;
        }
        // A leader need not hand over for a round trip below half of the election timeout, and its client has a round trip too.
        let has_slow_links = self.nodes.values().any(|delays| !delays.link.is_zero());
        let links =
            if has_slow_links { ms(self.configuration.cluster.election_timeout_ms) } else { Duration::ZERO };
        Some(TOLERATED_FACTOR * self.round(Delays::default()) + 2 * TOLERATED_DISK + links)
    }

    /// A time to live within which a renewal fits, once the writes are as fast as they must become.
    pub fn lease_ttl(&self) -> Duration {
        let round = self.healthy_write_bound().unwrap_or_else(|| self.slowest_round());
        LEASE_ROUNDS * round + 4 * ms(self.configuration.cluster.election_timeout_ms)
    }
}

impl fmt::Display for Degradation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut clauses = Vec::new();
        for (node, delays) in &self.nodes {
            let parts = [("disk write", delays.disk), ("message", delays.link)];
            for (what, delay) in parts.into_iter().filter(|(_, delay)| !delay.is_zero()) {
                clauses.push(format!(
                    "each {what} of {} takes {} ms longer",
                    places::name(*node),
                    delay.as_millis()
                ));
            }
        }
        f.write_str(&if clauses.is_empty() { "no node is degraded".to_owned() } else { clauses.join(", ") })
    }
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;
    use eraft_sim_plan::schedule::Plan;

    use super::*;

    /// A group of three with `peer_silence_ms = 1000`, whose first nodes have these link delays.
    fn with_links(delays_ms: &[u64]) -> Degradation {
        let plan = Plan::new(&Scenario::parse("s.toml", "").unwrap(), 1);
        let delays = delays_ms.iter().map(|link| Delays { link: ms(*link), ..Delays::default() });
        Degradation::new(&plan.configuration, (1..).map(NodeId).zip(delays).collect())
    }

    #[test]
    fn allows_progress_excuses_only_a_group_whose_majority_is_too_remote() {
        assert!(Exemption::SilentLinks.is_used_by(|| assert!(!with_links(&[376, 376]).allows_progress())));
        assert!(with_links(&[375, 375, 375]).allows_progress());
        assert!(with_links(&[60_000]).allows_progress());
        let alone = |link_ms| with_links(&[link_ms]).without([NodeId(2), NodeId(3)].into()).allows_progress();
        assert_eq!([375, 376].map(alone), [true, false]);
    }

    #[test]
    fn healthy_write_bound_needs_a_healthy_majority_and_ignores_the_delay() {
        assert_eq!(with_links(&[100]).healthy_write_bound(), with_links(&[60_000]).healthy_write_bound());
        assert!(with_links(&[100]).healthy_write_bound().is_some());
        assert_eq!(with_links(&[100, 1]).healthy_write_bound(), None);
        let has_bound =
            |down| with_links(&[100]).without([NodeId(down)].into()).healthy_write_bound().is_some();
        assert_eq!([1, 2].map(has_bound), [true, false], "n1 is the slow node");
    }
}
