//! Chooses the shards to move. Pure.
//!
//! The controllers keep the numbers of shards even, and would undo any move that made them uneven. A plan therefore swaps
//! pairs of shards, or moves a shard to a group that has one shard less.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Load;
use eraft_base::types::{ConfigNum, GroupId, ShardId};

/// Below these totals, [`Metric::Both`] ignores the requests per second and the bytes.
const SIGNIFICANT: [f64; 2] = [100.0, (64 << 20) as f64];

/// A step is worth its migrations if it lowers a group's load by this fraction of it, or by half of its average shard.
const GAIN_MIN: f64 = 0.03;

/// The number of consecutive unbalanced measurements after which a [`Balancer`] acts.
const MEASUREMENTS: u32 = 3;

/// The quantity to balance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Metric {
    /// The larger of a group's shares of the requests and of the bytes. Requests count from 100 per second in the whole
    /// cluster, and bytes from 64 MiB.
    #[default]
    Both,
    /// Client requests per second.
    Requests,
    /// Stored bytes.
    Bytes,
}

/// The options of [`Plan::new`] and [`Balancer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(madsim), non_exhaustive)]
pub struct RebalanceOptions {
    /// The quantity to balance.
    pub metric: Metric,
    /// Nothing moves unless a group exceeds its fair share by more than this percentage. The default is 10.
    pub threshold_percent: u32,
    /// The maximum number of shards that one plan moves. The default is 8.
    pub moves_max: usize,
}

impl Default for RebalanceOptions {
    fn default() -> Self {
        Self { metric: Metric::Both, threshold_percent: 10, moves_max: 8 }
    }
}

/// Shard moves that lower the load of the busiest groups. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Plan {
    /// The config that the plan starts from.
    pub config: ConfigNum,
    /// The measured rate of the whole cluster.
    pub requests_per_second: f64,
    /// The moves, which take effect together. Empty if the load is balanced or cannot be improved.
    pub moves: Vec<ShardMove>,
    /// The load of each group.
    pub groups: Vec<GroupShare>,
}

/// One move of a [`Plan`].
#[derive(Clone, Copy, Debug, Serialize)]
#[non_exhaustive]
pub struct ShardMove {
    /// The shard.
    pub shard: ShardId,
    /// Its current owner.
    pub from: GroupId,
    /// Its new owner.
    pub to: GroupId,
    /// The load that moves with the shard.
    pub load: Share,
}

/// The load of a group before and after a [`Plan`].
#[derive(Clone, Copy, Debug, Serialize)]
#[non_exhaustive]
pub struct GroupShare {
    /// The group.
    pub group: GroupId,
    /// The measured load.
    pub now: Share,
    /// The expected load.
    pub after: Share,
}

/// A part of the cluster's load, as fractions between 0 and 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Share {
    /// The fraction of all requests.
    pub requests: f64,
    /// The fraction of all stored bytes.
    pub bytes: f64,
}

impl Share {
    fn plus(self, sign: f64, other: Self) -> Self {
        Self { requests: self.requests + sign * other.requests, bytes: self.bytes + sign * other.bytes }
    }
}

/// A group while a plan is being made.
#[derive(Clone, Default)]
struct Group {
    load: Share,
    shards: usize,
    /// The shards that are neither pinned nor moved already.
    movable: Vec<(ShardId, Share)>,
}

/// A shard that leaves the busiest group for `to`, and the shard that comes back, by their positions in `movable`.
struct Step {
    to: GroupId,
    leaving: usize,
    coming: Option<usize>,
    /// The load of the busier of the two groups afterwards.
    peak: f64,
}

impl Plan {
    /// Plans the moves for `load`. Pinned shards never move.
    pub fn new(load: &Load, options: &RebalanceOptions) -> Self {
        let [requests, bytes] =
            [0, 1].map(|metric| load.shards.iter().map(|shard| shard[metric]).sum::<f64>());
        let counts = match options.metric {
            Metric::Both => [requests >= SIGNIFICANT[0], bytes >= SIGNIFICANT[1]],
            Metric::Requests => [true, false],
            Metric::Bytes => [false, true],
        };
        let cost =
            |share: Share| (share.requests * f64::from(counts[0])).max(share.bytes * f64::from(counts[1]));
        let fraction = |part: f64, total: f64| if total > 0.0 { part / total } else { 0.0 };
        let mut groups: BTreeMap<_, _> =
            load.config.groups.keys().map(|id| (*id, Group::default())).collect();
        for ((shard, placement), own) in load.config.placements().zip(&load.shards) {
            let Some(group) = placement.owner.and_then(|owner| groups.get_mut(&owner)) else { continue };
            let share = Share { requests: fraction(own[0], requests), bytes: fraction(own[1], bytes) };
            (group.load, group.shards) = (group.load.plus(1.0, share), group.shards + 1);
            group.movable.extend((!placement.pinned).then_some((shard, share)));
        }
        let before: Vec<Share> = groups.values().map(|group| group.load).collect();
        let limit = (1.0 + f64::from(options.threshold_percent) / 100.0) / groups.len() as f64;
        let mut moves = Vec::new();
        loop {
            // The busiest group may be beyond help, because of pins or a single hot shard. The next one is tried then.
            let mut busy: Vec<_> = groups.iter().filter(|(_, group)| cost(group.load) > limit).collect();
            busy.sort_by(|(_, one), (_, other)| cost(other.load).total_cmp(&cost(one.load)));
            let room = options.moves_max - moves.len();
            let step =
                busy.into_iter().find_map(|(from, _)| Some((*from, best_step(&groups, *from, room, &cost)?)));
            let Some((from, Step { to, leaving, coming, .. })) = step else { break };
            moves.extend(transfer(&mut groups, leaving, from, to));
            moves.extend(coming.and_then(|coming| transfer(&mut groups, coming, to, from)));
        }
        let groups = groups.iter().zip(before).map(|((id, group), now)| GroupShare {
            group: *id,
            now,
            after: group.load,
        });
        Self { config: load.config.num, requests_per_second: requests, moves, groups: groups.collect() }
    }
}

/// Finds the step of at most `room` moves that helps the group `from` most.
fn best_step(
    groups: &BTreeMap<GroupId, Group>,
    from: GroupId,
    room: usize,
    cost: &impl Fn(Share) -> f64,
) -> Option<Step> {
    let (busy, mut best) = (&groups[&from], None::<Step>);
    let worthwhile = cost(busy.load) * (1.0 - GAIN_MIN.min(0.5 / busy.shards as f64));
    for (to, other) in groups.iter().filter(|(to, _)| **to != from) {
        let alone = (room >= 1 && busy.shards == other.shards + 1).then_some((None, Share::default()));
        let swaps =
            other.movable.iter().enumerate().filter(|_| room >= 2).map(|(at, (_, share))| (Some(at), *share));
        for (coming, back) in alone.into_iter().chain(swaps) {
            for (leaving, (_, share)) in busy.movable.iter().enumerate() {
                let net = share.plus(-1.0, back);
                let peak = cost(busy.load.plus(-1.0, net)).max(cost(other.load.plus(1.0, net)));
                if peak < best.as_ref().map_or(worthwhile, |best| best.peak) {
                    best = Some(Step { to: *to, leaving, coming, peak });
                }
            }
        }
    }
    best
}

fn transfer(
    groups: &mut BTreeMap<GroupId, Group>,
    position: usize,
    from: GroupId,
    to: GroupId,
) -> Option<ShardMove> {
    let source = groups.get_mut(&from)?;
    let (shard, load) = source.movable.remove(position);
    (source.load, source.shards) = (source.load.plus(-1.0, load), source.shards - 1);
    let target = groups.get_mut(&to)?;
    (target.load, target.shards) = (target.load.plus(1.0, load), target.shards + 1);
    Some(ShardMove { shard, from, to, load })
}

/// Adds hysteresis to planning: shards move only if three consecutive measurements under one config call for it, and the
/// moves are planned for the mean of the three.
#[derive(Clone, Debug)]
pub struct Balancer {
    options: RebalanceOptions,
    /// The sum and the number of the unbalanced measurements so far.
    streak: Option<(Load, u32)>,
}

impl Balancer {
    /// Creates a balancer that has seen no measurement.
    pub fn new(options: RebalanceOptions) -> Self {
        Self { options, streak: None }
    }

    /// Takes the next measurement. Returns a plan if shards should move now.
    pub fn observe(&mut self, mut load: Load) -> Option<Plan> {
        let earlier = self.streak.take().filter(|(earlier, _)| earlier.config.num == load.config.num);
        if Plan::new(&load, &self.options).moves.is_empty() {
            return None;
        }
        let count = earlier.map_or(1, |(earlier, count)| {
            load.shards
                .as_flattened_mut()
                .iter_mut()
                .zip(earlier.shards.as_flattened())
                .for_each(|(sum, more)| *sum += more);
            count + 1
        });
        if count < MEASUREMENTS {
            self.streak = Some((load, count));
            return None;
        }
        load.shards.as_flattened_mut().iter_mut().for_each(|sum| *sum /= f64::from(count));
        Some(Plan::new(&load, &self.options)).filter(|plan| !plan.moves.is_empty())
    }
}
