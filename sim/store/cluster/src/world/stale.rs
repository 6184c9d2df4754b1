//! The fault `net.stale`: holds control messages until the state that they describe has changed. Random delays seldom carry a
//! message across such a change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{NodeId, ShardId};
use eraft_env::link::Party;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::shards::{is_here, serving};
use madsim::time::sleep;

use super::World;
use crate::net::Topic;

/// The interval at which the state is compared.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// A reply is held for at most this long, because its receiver would discard it after a timeout of one second.
const REPLY_HELD_MAX: Duration = Duration::from_millis(850);
/// After a change, a message is held for up to this long, so that its receiver can hear of the change first.
const AFTER_CHANGE_MS_MAX: u64 = 200;

impl World {
    /// Holds the share `rate` of the control messages of `targets`, until the network is told to stop holding for `fault`.
    pub fn hold_until_stale(self: &Arc<Self>, fault: &str, targets: &[Party], rate: f64) {
        self.net.start_holding(fault, targets, rate);
        let (world, fault) = (self.clone(), fault.to_owned());
        self.spawn(async move {
            // The state that each message describes, and the time of its release once that has changed.
            let mut seen: BTreeMap<u64, (Vec<u64>, Option<Duration>)> = BTreeMap::new();
            while let Some(held) = world.net.held_by(&fault) {
                let now = world.time.elapsed();
                let mut states: Vec<(Topic, Vec<u64>)> = Vec::new();
                for (number, topic, sent_at) in held {
                    if states.iter().all(|(known, _)| *known != topic) {
                        states.push((topic, world.state_of(topic)));
                    }
                    let Some((_, state)) = states.iter().find(|(known, _)| *known == topic) else { continue };
                    let (described, release_at) = seen.entry(number).or_insert_with(|| (state.clone(), None));
                    if described != state && release_at.is_none() {
                        let delay_ms = world.draws.draw(&fault, 1, number).below(AFTER_CHANGE_MS_MAX);
                        *release_at = Some(now + Duration::from_millis(delay_ms));
                    }
                    let is_reply = !matches!(topic, Topic::Report | Topic::Handover(..) | Topic::Vote(_));
                    if release_at.is_some_and(|at| at <= now) || (is_reply && sent_at + REPLY_HELD_MAX <= now)
                    {
                        world.net.release(number);
                        seen.remove(&number);
                    }
                }
                sleep(POLL_EVERY).await;
            }
        });
    }

    /// Returns numbers that change whenever the state of `topic` does.
    fn state_of(&self, topic: Topic) -> Vec<u64> {
        // A recovery counts once the rest of the cluster knows of it.
        let epochs = || {
            let is_known = |id: &NodeId| self.superseded(*id).is_none() && self.knows_of_recovery(*id);
            let known = self.node_ids().into_iter().filter(|id| self.is_survivor(*id)).filter(is_known);
            known.map(|id| id.0)
        };
        match topic {
            Topic::Config | Topic::Report => {
                self.watcher.latest_config().map(|config| config.num.0).into_iter().chain(epochs()).collect()
            }
            Topic::Ownership(node) => {
                self.served_by(node).into_iter().flat_map(|(shard, born)| [shard.0, born]).collect()
            }
            // The request concerns a shard that has left the group, so it is out of date when the shard has returned.
            Topic::Handover(node, shard) => {
                self.served_by(node).get(&shard).copied().into_iter().chain(epochs()).collect()
            }
            Topic::Leader(node) | Topic::Vote(node) => {
                let views =
                    self.watcher.views().into_iter().filter(|(id, _)| Place::of(*id) == Place::of(node));
                views.map(|(_, view)| view.term.0).max().into_iter().collect()
            }
            Topic::Members(node) => {
                self.voters(Place::of(node)).into_iter().map(|id| id.0).chain(epochs()).collect()
            }
        }
    }

    /// The shards that the group of `node` owns and serves, with their data epochs.
    fn served_by(&self, node: NodeId) -> BTreeMap<ShardId, u64> {
        let Place::Group(group) = Place::of(node) else { return BTreeMap::new() };
        let known = self.watcher.shards().remove(&group).unwrap_or_default();
        let served = known.tenures.iter().filter_map(|(shard, tenures)| Some((*shard, serving(tenures)?)));
        served
            .filter(|(_, it)| is_here(it) && it.next.is_none())
            .map(|(shard, it)| (shard, it.born))
            .collect()
    }
}
