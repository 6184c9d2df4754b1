//! Generates the operators' commands.
//!
//! The placement is not known when a plan is generated, so some of these commands will be rejected. Operator commands
//! that are scheduled as faults are resolved when they fire.

use std::collections::BTreeSet;

use eraft_base::types::GroupId;
use eraft_env::random::{Draw, Draws};

use super::{Configuration, FaultEvent, Placed};
use crate::scenario::{Command, CommandKind, Operators, places};

/// One in this many commands names a group or shard that does not exist.
const STRAY_ONE_OF: u64 = 20;
/// Groups of one join or leave, at most.
const GROUPS_MAX: u64 = 3;

/// `count` commands of each operator.
pub(super) fn generate(
    configuration: &Configuration,
    count: u64,
    phase: &str,
    seed: u64,
) -> Vec<Vec<Command>> {
    let (operators, cluster) = (&configuration.operators, &configuration.cluster);
    let names = if cluster.groups > 0 { cluster.groups } else { operators.names };
    let draws = Draws::new(seed, "operators");
    let one = |operator: u64, number: u64| {
        let mut draw = draws.draw(phase, operator, number);
        let kind = kind(operators, names, cluster.shards, number, &mut draw);
        Command { kind, think_ms: draw.between(0, operators.think_ms * 2) }
    };
    let of_operator = |operator| (1..=count).map(|number| one(operator, number)).collect();
    (1..=operators.operators).map(of_operator).collect()
}

fn kind(operators: &Operators, names: u64, shards: u64, number: u64, draw: &mut Draw) -> CommandKind {
    let Operators { joins, leaves, moves, unpins, rollbacks, queries, .. } = *operators;
    let mut left = draw.below(joins + leaves + moves + unpins + rollbacks + queries);
    let mut is_next = |weight: u64| {
        let is_it = left < weight;
        left = left.saturating_sub(weight);
        is_it
    };
    if is_next(joins) {
        CommandKind::Join(groups(names, draw))
    } else if is_next(leaves) {
        CommandKind::Leave(groups(names, draw))
    } else if is_next(moves) {
        CommandKind::Move(shard(shards, draw), group(names, draw))
    } else if is_next(unpins) {
        CommandKind::Unpin(shard(shards, draw))
    } else if is_next(rollbacks) {
        // The later in a run, the more configs there are to go back to.
        CommandKind::Rollback(draw.between(0, number))
    } else {
        let is_old = draw.chance(0.5);
        CommandKind::Query(is_old.then(|| draw.between(0, number)))
    }
}

/// One to three of the groups; seldom more than there are.
fn groups(names: u64, draw: &mut Draw) -> BTreeSet<GroupId> {
    // The smaller of two draws, so that one group is the most likely.
    let count = draw.between(1, GROUPS_MAX).min(draw.between(1, GROUPS_MAX));
    (0..count).map(|_| group(names, draw)).collect()
}

fn group(names: u64, draw: &mut Draw) -> GroupId {
    let is_stray = draw.below(STRAY_ONE_OF) == 0;
    let number = draw.below(names);
    places::group(if is_stray && names < places::GROUPS_MAX { names } else { number })
}

fn shard(shards: u64, draw: &mut Draw) -> u64 {
    let is_stray = draw.below(STRAY_ONE_OF) == 0;
    let number = draw.below(shards);
    if is_stray { shards } else { number }
}

impl FaultEvent {
    /// Chooses the controller command of a placement change, or returns `None` if no command is valid in the placement
    /// `now`. `groups` is the number of groups in the cluster, whether they have joined or not.
    pub fn command(&self, now: &Placed, groups: u64, draw: &mut Draw) -> Option<CommandKind> {
        self.kind().command(&self.target, now, groups, draw)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Action, Direction, Target};

    #[test]
    fn a_change_makes_sense_in_the_latest_config() {
        let now = Placed {
            shards: vec![(Some(places::group(0)), false)],
            joined: vec![places::group(0)],
            earlier: vec![],
        };
        let mut draw = Draws::new(1, "test").draw("ops", 0, 0);
        let mut of = |action, target: &str| {
            let fault = FaultEvent {
                id: "ops#1".to_owned(),
                at_ms: 0,
                after: None,
                delay_after_ms: 0,
                action,
                target: Target::parse(target).unwrap(),
                direction: Direction::Both,
                duration_ms: None,
            };
            fault.command(&now, 2, &mut draw).map(|command| command.to_string())
        };
        assert_eq!(of(Action::OpsJoin, "random").as_deref(), Some("join g101"));
        assert_eq!(of(Action::OpsJoin, "all of g100"), None);
        assert_eq!(of(Action::OpsLeave, "random"), None, "the last group stays");
        assert_eq!(of(Action::OpsMove, "random"), None, "there is no other group");
        assert_eq!(of(Action::OpsUnpin, "random"), None);
        assert_eq!(of(Action::OpsRollback, "random"), None);
    }
}
