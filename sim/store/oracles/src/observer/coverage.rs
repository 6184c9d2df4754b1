//! Records the states of the protocol that a run reaches.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, NodeId};
use eraft_node::observe::Event;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::coverage::{Coverage, Map, Placement};
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::oracles::configs::Configs;
use eraft_sim_pure::oracles::shards::Shards;

use super::monitor::{Monitor, Notice, Run};

/// A state is relative to its group, so each group has a map.
#[derive(Default)]
pub(super) struct Maps(BTreeMap<Place, Map>);

impl Maps {
    pub fn reached(&self) -> Coverage {
        let mut coverage = Coverage::default();
        self.0.values().for_each(|map| coverage.add(map.reached()));
        coverage
    }
}

/// How far the group at `place` has followed the configs, and what its shards are doing; `None` if it serves no shards.
fn placement(run: &Run<'_>, place: Place) -> Option<Placement> {
    let Place::Group(group) = place else { return None };
    let known = run.earlier::<Shards>().groups().get(&group)?;
    let latest = run.earlier::<Configs>().latest().map_or(ConfigNum(0), |config| config.num);
    Some(Placement { configs_behind: latest.0.saturating_sub(known.adopted.0), ..known.placement() })
}

impl Monitor for Maps {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        if let Event::Opened { raft, .. } | Event::Stepped { raft, .. } = event {
            let place = Place::of(node);
            self.0.entry(place).or_default().see(node, raft, placement(run, place));
        }
        Ok(())
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::GroupIsNew(group) = notice {
            self.0.remove(&Place::Group(group));
        }
        Ok(())
    }
}
