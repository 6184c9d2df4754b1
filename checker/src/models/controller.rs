//! A shard controller, which assigns shards to groups in a sequence of numbered configurations. A query returns a whole
//! configuration, so the history is a single partition.
//!
//! The model does not prescribe how shards are rebalanced after a join or leave. The first query that reveals a
//! placement fixes it, both for that configuration and for those derived from it by moves. Until then, the model knows
//! only that the groups' shard counts differ by at most one after a rebalance, that every shard belongs to an existing
//! group, and which shards have been moved since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::{Class, Model};

/// A group ID. 0 means no group.
pub type GroupId = u32;

/// The default number of shards.
pub const SHARDS_DEFAULT: usize = 10;

/// A request to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ControllerOp {
    /// Adds groups and rebalances the shards.
    Join(BTreeSet<GroupId>),
    /// Removes groups and rebalances the shards.
    Leave(BTreeSet<GroupId>),
    /// Moves one shard to a group.
    Move {
        /// The 0-based shard number.
        shard: usize,
        /// The destination group.
        group: GroupId,
    },
    /// Queries a configuration by number. `None`, or a number that does not exist yet, returns the latest.
    Query(Option<u64>),
}

/// The result of a controller operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ControllerRet {
    /// The change was applied.
    Done,
    /// The change was rejected: a joining group already exists, or a group or shard does not exist.
    Refused,
    /// The result of a query.
    Config(Configuration),
}

/// A configuration as returned by a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Configuration {
    /// The configuration number. Configuration 0 has no groups.
    pub number: u64,
    /// The groups in this configuration.
    pub groups: BTreeSet<GroupId>,
    /// The owner of each shard, or 0 if it is unassigned.
    pub shards: Vec<GroupId>,
}

/// The placement after a rebalance, as far as queries have revealed it. Configurations derived from the same rebalance
/// by moves share it, so a query of one constrains all of them.
type Spread = Vec<Option<GroupId>>;

/// The known part of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct KnownConfiguration {
    groups: BTreeSet<GroupId>,
    /// The index of the rebalance that this configuration derives from.
    spread: usize,
    /// The shards that were moved explicitly since the rebalance.
    moved: BTreeMap<usize, GroupId>,
}

/// The known parts of all configurations.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ControllerState {
    configurations: Vec<Arc<KnownConfiguration>>,
    spreads: Vec<Arc<Spread>>,
}

/// The model of a shard controller that starts with no groups.
#[derive(Clone, Copy, Debug)]
pub struct Controller {
    shards: usize,
}

impl Controller {
    /// Creates a controller with the given number of shards.
    pub fn new(shards: usize) -> Controller {
        Controller { shards }
    }

    /// Returns the number of shards.
    pub fn shards(&self) -> usize {
        self.shards
    }

    /// Returns the placement implied by an observed configuration, or `None` if that configuration is impossible.
    fn shown(&self, known: &KnownConfiguration, spread: &Spread, shown: &Configuration) -> Option<Spread> {
        if known.groups != shown.groups || shown.shards.len() != self.shards {
            return None;
        }
        let mut spread = spread.clone();
        for (shard, group) in shown.shards.iter().enumerate() {
            let expected = match known.moved.get(&shard) {
                Some(moved) => Some(*moved),
                None => spread[shard].replace(*group),
            };
            if expected.is_some_and(|expected| expected != *group) {
                return None;
            }
        }
        self.can_be_even(&known.groups, &spread).then_some(spread)
    }

    /// Whether the shards that no query has revealed can be assigned so that the placement is balanced.
    fn can_be_even(&self, groups: &BTreeSet<GroupId>, spread: &Spread) -> bool {
        if groups.is_empty() {
            return spread.iter().flatten().all(|group| *group == 0);
        }
        let mut counts: BTreeMap<GroupId, usize> = groups.iter().map(|group| (*group, 0)).collect();
        for group in spread.iter().flatten() {
            match counts.get_mut(group) {
                Some(count) => *count += 1,
                None => return false,
            }
        }
        let (least, larger) = (self.shards / counts.len(), self.shards % counts.len());
        let missing: usize = counts.values().map(|count| least.saturating_sub(*count)).sum();
        let largest = counts.values().filter(|count| **count == least + 1).count();
        let too_many = counts.values().any(|count| *count > least + 1);
        !too_many && largest <= larger && missing <= spread.iter().filter(|group| group.is_none()).count()
    }

    /// Returns the state after a change, or `None` if the change is rejected.
    fn change(&self, state: &ControllerState, op: &ControllerOp) -> Option<ControllerState> {
        let mut next = state.clone();
        let mut latest = state.configurations.last()?.as_ref().clone();
        let made = match op {
            ControllerOp::Join(groups) => {
                !groups.is_empty() && groups.iter().all(|group| *group != 0 && latest.groups.insert(*group))
            }
            ControllerOp::Leave(groups) => {
                !groups.is_empty() && groups.iter().all(|group| latest.groups.remove(group))
            }
            ControllerOp::Move { shard, group } => {
                latest.moved.insert(*shard, *group);
                *shard < self.shards && latest.groups.contains(group)
            }
            ControllerOp::Query(_) => false,
        };
        if matches!(op, ControllerOp::Join(_) | ControllerOp::Leave(_)) {
            latest.spread = next.spreads.len();
            latest.moved.clear();
            next.spreads.push(Arc::new(vec![None; self.shards]));
        }
        next.configurations.push(Arc::new(latest));
        made.then_some(next)
    }
}

impl Model for Controller {
    type State = ControllerState;
    type Op = ControllerOp;
    type Ret = ControllerRet;
    type Key = ();

    fn init(&self) -> Self::State {
        let first = KnownConfiguration { groups: BTreeSet::new(), spread: 0, moved: BTreeMap::new() };
        let nowhere = vec![Some(0); self.shards];
        ControllerState { configurations: vec![Arc::new(first)], spreads: vec![Arc::new(nowhere)] }
    }

    fn step(
        &self,
        state: &Self::State,
        op: &ControllerOp,
        ret: Option<&ControllerRet>,
    ) -> Option<Self::State> {
        let latest = state.configurations.len() - 1;
        match (op, ret) {
            (ControllerOp::Query(_), None) => Some(state.clone()),
            (ControllerOp::Query(number), Some(ControllerRet::Config(shown))) => {
                let asked = number.and_then(|number| usize::try_from(number).ok());
                let asked = asked.map_or(latest, |number| number.min(latest));
                if shown.number != asked as u64 {
                    return None;
                }
                let known = &state.configurations[asked];
                let spread = self.shown(known, &state.spreads[known.spread], shown)?;
                let mut next = state.clone();
                next.spreads[known.spread] = Arc::new(spread);
                Some(next)
            }
            (ControllerOp::Query(_), Some(_)) | (_, Some(ControllerRet::Config(_))) => None,
            (_, answer) => match (self.change(state, op), answer) {
                (None, Some(ControllerRet::Done)) | (Some(_), Some(ControllerRet::Refused)) => None,
                (None, _) => Some(state.clone()),
                (Some(changed), _) => Some(changed),
            },
        }
    }

    fn class(&self, op: &ControllerOp, ret: Option<&ControllerRet>) -> Class {
        match (op, ret) {
            (ControllerOp::Query(_), None) | (_, Some(ControllerRet::Refused)) => Class::ReadOnly,
            _ => Class::General,
        }
    }

    fn describe(&self, op: &ControllerOp, ret: Option<&ControllerRet>) -> String {
        let request = match op {
            ControllerOp::Join(groups) => format!("join {groups:?}"),
            ControllerOp::Leave(groups) => format!("leave {groups:?}"),
            ControllerOp::Move { shard, group } => format!("move shard {shard} to {group}"),
            ControllerOp::Query(None) => "query".to_owned(),
            ControllerOp::Query(Some(number)) => format!("query {number}"),
        };
        let answer = match ret {
            None => "unknown".to_owned(),
            Some(ControllerRet::Done) => "ok".to_owned(),
            Some(ControllerRet::Refused) => "refused".to_owned(),
            Some(ControllerRet::Config(Configuration { number, groups, shards })) => {
                format!("configuration {number}, groups {groups:?}, shards {shards:?}")
            }
        };
        format!("{request} -> {answer}")
    }

    fn describe_state(&self, state: &Self::State) -> String {
        let latest = state.configurations.len() - 1;
        let KnownConfiguration { groups, spread, moved } = state.configurations[latest].as_ref();
        let spread = &state.spreads[*spread];
        let shards = (0..).zip(spread.iter()).map(|(shard, group)| {
            let group = moved.get(&shard).copied().or(*group);
            group.map_or_else(|| "?".to_owned(), |group| group.to_string())
        });
        let shards = shards.collect::<Vec<_>>().join(", ");
        format!("configuration {latest}, groups {groups:?}, shards [{shards}]")
    }

    fn state_bytes(&self, state: &Self::State) -> usize {
        state.configurations.len() * size_of::<Arc<KnownConfiguration>>()
            + state.spreads.len() * size_of::<Arc<Spread>>()
            + self.shards * size_of::<Option<GroupId>>()
    }
}
