//! The recovery phase: chooses the nodes to heal, and bounds the time they may take to elect a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_proto::admin::Status;
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{Direction, Heal};
use eraft_sim_pure::outcome::{Hit, Violation};
use tokio::time::{Instant, sleep};

use super::World;
use crate::cluster::status;
use crate::net::{Effect, How};

/// The time between two looks for a leader.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A node that was started a moment ago has this much time to open its stores and answer.
const OPENING_MAX: Duration = Duration::from_secs(2);
/// Real nodes have at least this much time to elect a leader: another program may keep the machine busy.
const LEADER_MIN: Duration = Duration::from_secs(30);

impl World {
    /// Heals a random majority of each group, or all nodes. The others stay dead, partitioned or slow for the
    /// rest of the run.
    pub(super) async fn heal(&self) -> Result<BTreeMap<Place, Vec<NodeId>>, String> {
        let mut healthy = BTreeMap::new();
        for (number, (place, mut nodes)) in (0..).zip(self.cluster.layout().places()) {
            let mut draw = self.draws.draw("heal", number, 0);
            draw.shuffle(&mut nodes);
            nodes.sort_by_key(|id| self.cluster.has_lost_data(*id));
            for id in &nodes {
                self.cluster.start(*id).map_err(|error| error.to_string())?;
            }
            let healed = match self.plan.configuration.heal {
                Heal::Majority
                    if self.plan.configuration.cluster.spares == 0 && self.has_begun(&nodes).await =>
                {
                    nodes.len() / 2 + 1
                }
                _ => nodes.len(),
            };
            nodes.retain(|id| !self.cluster.is_retired(*id));
            let broken = nodes.split_off(healed.min(nodes.len()));
            for id in broken {
                let how = ["dead", "cut", "slow"][self.draws.draw("broken", id.0, 0).below(3) as usize];
                self.stays(id, how)?;
            }
            healthy.insert(place, nodes);
        }
        Ok(healthy)
    }

    /// Whether a majority of these nodes is known to have joined their group. Bootstrap needs all of them.
    async fn has_begun(&self, nodes: &[NodeId]) -> bool {
        let is_majority = |said: &BTreeMap<NodeId, Status>| {
            said.values().filter(|status| status.term > 0).count() > nodes.len() / 2
        };
        let said = status::of_enough(self.cluster.layout(), || nodes.to_vec(), OPENING_MAX, is_majority);
        said.await.is_ok_and(|said| is_majority(&said))
    }

    /// Breaks a node for the rest of the run.
    fn stays(&self, id: NodeId, how: &str) -> Result<(), String> {
        let name = places::name(id);
        self.note(&format!("{name} stays {how}"));
        self.hits.lock().push(Hit::staying(&name, how, self.elapsed_ms()));
        let effect = match how {
            "dead" => {
                self.cluster.kill(id, None);
                self.cluster.retire(id);
                return Ok(());
            }
            "cut" => Effect::Cut(Partition::Isolate(Party::Node(id))),
            _ => {
                // Slow, but not so slow that a group led by it could not work.
                let how = How::Late(self.plan.configuration.cluster.election_timeout_ms / 8);
                Effect::Bad { parties: [Party::Node(id)].into(), direction: Direction::Both, how }
            }
        };
        self.cluster.start(id).map_err(|error| error.to_string())?;
        self.net.links.begin(&format!("{name} permanently"), effect);
        Ok(())
    }

    /// Waits until a leader is followed by all healthy nodes of its group; a wait of too long is a violation.
    pub(super) async fn leaders(&self, healthy: &BTreeMap<Place, Vec<NodeId>>) {
        let configuration = &self.plan.configuration;
        let timeouts_ms =
            configuration.phases.leader_timeouts * 2 * configuration.cluster.election_timeout_ms;
        let most = Duration::from_millis(timeouts_ms).max(LEADER_MIN);
        let begun = Instant::now();
        let layout = self.cluster.layout();
        for (place, nodes) in healthy {
            loop {
                let members = if configuration.cluster.spares > 0 { self.voters(*place).await } else { None };
                let nodes = members.as_ref().unwrap_or(nodes);
                // The leader may be a node that stays slow.
                let said = status::of_all(layout, &layout.of(*place)).await;
                if status::is_led(&said, nodes) {
                    break;
                }
                if begun.elapsed() > most {
                    let seen = said.iter().map(|(id, status)| {
                        format!("{} is {} in term {}", places::name(*id), status.role, status.term)
                    });
                    let seen = seen.collect::<Vec<_>>().join(", ");
                    let message = format!(
                        "{place} has no leader {} s after the faults had stopped: {seen}",
                        most.as_secs()
                    );
                    return self.violate(Violation::new("sim.liveness", message));
                }
                sleep(LOOK_EVERY).await;
            }
        }
    }
}
