//! Names a node in violations that concern a whole group, shard or key, so that the timeline has a lane for them.

use eraft_base::types::ShardId;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;

use super::World;

impl World {
    /// `g100 (now led by g100n2)`, or the group with its voters if it has no leader.
    pub fn group_with_leader(&self, place: Place) -> Statement {
        let group = wording::group(place);
        match self.leader_of(&self.nodes_of(place)) {
            Some(leader) => statement!("{group} (now led by {leader})", group, leader),
            None => statement!(
                "{group} (now without a leader among {voters})",
                group,
                voters = self.voters(place)
            ),
        }
    }

    /// Begins a `statement` that names no node or client with the group that now owns its first shard or key.
    pub fn at_owner(&self, statement: Statement) -> Statement {
        let diagnosis = statement.diagnosis();
        if diagnosis.parties().next().is_some() {
            return statement;
        }
        let owner = self.watcher.latest_config().and_then(|config| {
            let of_key = || diagnosis.keys.first().map(|key| config.shard_of(key.as_bytes()));
            config.placement(diagnosis.shards.first().copied().map(ShardId).or_else(of_key)?)?.owner
        });
        let unowned =
            if self.plan.configuration.cluster.ctrlers == 0 { Place::Alone } else { Place::Ctrlers };
        let group = self.group_with_leader(owner.map_or(unowned, Place::Group));
        statement!("in {group}, {statement}", group, statement)
    }
}
