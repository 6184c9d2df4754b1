//! The inputs from which a placement change chooses its controller command when it fires.

use eraft_base::types::GroupId;
use eraft_env::random::Draw;

use crate::scenario::Target;
use crate::scenario::places::Place;

/// The shard placement at the time when a placement change fires.
pub struct Placed {
    /// The owner of each shard, and whether the shard is pinned to that owner.
    pub shards: Vec<(Option<GroupId>, bool)>,
    /// The groups that have joined.
    pub joined: Vec<GroupId>,
    /// The numbers of the configs that a rollback can return to.
    pub earlier: Vec<u64>,
}

/// The argument of an entry's `command` function.
pub(super) struct Chooser<'a> {
    pub(super) target: &'a Target,
    pub(super) placement: &'a Placed,
    /// The number of groups in the cluster, whether they have joined or not.
    pub(super) groups: u64,
    pub(super) draw: &'a mut Draw,
}

impl Chooser<'_> {
    /// Picks a random candidate. If the fault's target names a group, only that group can be picked.
    pub(super) fn group(&mut self, candidates: Vec<GroupId>) -> Option<GroupId> {
        match self.target {
            Target::Of(_, Place::Group(named)) => candidates.contains(named).then_some(*named),
            _ => self.draw.pick(&candidates).copied(),
        }
    }
}
