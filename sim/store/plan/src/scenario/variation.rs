//! Varies a dense scenario from seed to seed, for the default campaign.
//!
//! A scenario samples each buggify point, fault and setting independently, so three rare conditions seldom coincide, and features
//! of different scenarios never do. A variation is a list of `--set` overrides, so its run is repeated like any other.

use std::collections::BTreeSet;

use eraft_base::limits::Limit;
use eraft_env::buggify::Point;
use eraft_env::random::{Draw, Draws};
use eraft_sim_pure::oracles::RESOURCE_IDLE;
use toml::{Table, Value};

use super::buggify::OF_PARKING;
use super::{ActionKind, Cluster, Heal, Override, RandomFault, Scenario};
use crate::schedule::{Configuration, Plan};

/// The shares of the runs with each variation. They are independent, except that no run is both focused and overtaken, or crossed and scaled.
const FOCUSED_SHARE: f64 = 0.4;
const CROSSED_SHARE: f64 = 0.4;
const IDLE_SHARE: f64 = 0.1;
const OVERTAKEN_SHARE: f64 = 0.3;
const SCALED_SHARE: f64 = 0.25;
/// The scenarios of features mostly have groups of one node, which are cheap but never fail over or install a snapshot. So this
/// share of their crossed runs has groups of three, and borrows from one of the scenarios of replication.
const REPLICATED_SHARE: f64 = 0.6;
const OF_REPLICATION: [&str; 3] = ["dense_raft", "dense_snapshots", "dense_snapshots"];
/// The fault phase of a scaled run lasts for at least this many of its longest faults, but is at most doubled.
const LONGEST_FAULTS_PER_PHASE: u64 = 2;
/// A focused run lowers this many limits.
const FOCUSED_LIMITS: usize = 4;
/// The settings that say which nodes exist and how fast they must be, and not how they work.
const OF_TOPOLOGY: [&str; 8] =
    ["nodes", "ctrlers", "groups", "joined", "shards", "spares", "election_timeout_ms", "heartbeat_ms"];

/// A scenario that is varied, or that lends its faults and settings to others.
#[derive(Debug)]
pub struct Variable {
    scenario: Scenario,
    written: Table,
}

impl Variable {
    /// Returns `None` for a scenario without random faults. `text` is the source of `scenario`.
    pub fn new(scenario: &Scenario, text: &str) -> Option<Self> {
        let written = text.parse().ok().filter(|_| !scenario.is_scripted())?;
        Some(Self { scenario: scenario.clone(), written })
    }

    /// Returns the overrides of the run with `seed`, which may borrow from one of `others`.
    pub fn overrides(&self, others: &[&Self], seed: u64) -> Vec<Override> {
        let draws = Draws::new(seed, "variation");
        let draw = |site| draws.draw(site, 0, 0);
        let mut overrides = Vec::new();
        // availability.progress expects every node to return with its data, and every write to be accepted.
        let scripted = self.scenario.faults.iter().map(|fault| &fault.profile);
        let mut profiles = scripted.chain(self.random_faults().map(|fault| &fault.profile));
        let is_degraded = profiles.any(|profile| profile.kind.is_degradation());
        let cluster = self.scenario.cluster.largest();
        if !is_degraded && draw("is crossed").chance(CROSSED_SHARE) {
            let is_replicated = cluster.nodes > 1 && draw("is replicated").chance(REPLICATED_SHARE);
            let name = draw("lender").pick(&OF_REPLICATION).filter(|_| is_replicated);
            if let Some(lender) =
                others.iter().find(|other| name.is_some_and(|name| other.scenario.name == *name))
            {
                overrides.push(set(&["cluster", "nodes"], 3));
                overrides.extend(
                    self.crossed_with(lender, &Cluster { nodes: 3, ..self.scenario.cluster.smallest() }),
                );
            } else if let Some(other) = draw("other").pick(others) {
                overrides.extend(self.crossed_with(other, &self.scenario.cluster.smallest()));
            }
        } else if !is_degraded && draw("is scaled").chance(SCALED_SHARE / (1.0 - CROSSED_SHARE)) {
            // Borrowed settings would move the thresholds.
            overrides.extend(self.scaled(seed, &mut draw("scale")));
        }
        if draw("is focused").chance(FOCUSED_SHARE) {
            overrides.extend(self.focused(&mut draw("focus")));
        } else if !is_degraded && draw("is overtaken").chance(OVERTAKEN_SHARE / (1.0 - FOCUSED_SHARE)) {
            overrides.extend(self.overtaken());
        }
        // The addresses of a shard group whose members change are checked by new clients, which leave their sessions open.
        if draw("is idle").chance(IDLE_SHARE) && (cluster.groups == 0 || cluster.spares == 0) {
            let also = self.written.get("checks").and_then(|checks| checks.get("also")?.as_array());
            let also = also.into_iter().flatten().cloned().chain([RESOURCE_IDLE.into()]);
            overrides.push(set(&["checks", "also"], also.collect::<Vec<_>>()));
        }
        overrides
    }

    /// Forces two or three buggify points most of the time and no others, with more or fewer clients.
    fn focused(&self, draw: &mut Draw) -> Vec<Override> {
        let Some(buggify) = &self.scenario.buggify else { return Vec::new() };
        let (mut limits, mut points): (Vec<&str>, Vec<&str>) =
            buggify.points.iter().partition(|id| Limit::named(id).is_some());
        // This point acts once, when a group is bootstrapped.
        points.retain(|id| *id != Point::BootstrapWithoutId.id());
        for (ids, count) in [(&mut points, draw.between(2, 3) as usize), (&mut limits, FOCUSED_LIMITS)] {
            draw.shuffle(ids);
            ids.truncate(count);
        }
        let mut overrides = vec![
            set(&["buggify", "points"], [points, limits].concat()),
            set(&["buggify", "share"], 1),
            set(&["buggify", "chance"], vec![0.3, 0.7]),
        ];
        if self.scenario.workload.clients.high() > 1 {
            overrides.push(set(&["workload", "clients"], vec![2, 4]));
        }
        overrides
    }

    /// Adds the points at which tasks are parked.
    fn overtaken(&self) -> Vec<Override> {
        let Some(points) = self.written.get("buggify").and_then(|it| it.get("points")?.as_array()) else {
            return Vec::new();
        };
        let points = points.iter().cloned().chain([format!("{OF_PARKING}*").into()]);
        vec![
            set(&["buggify", "points"], points.collect::<Vec<_>>()),
            set(&["buggify", "share"], vec![0.25, 0.75]),
        ]
    }

    /// Draws the duration of faults around one of the run's timeouts, and sometimes the size of values around a size limit.
    fn scaled(&self, seed: u64, draw: &mut Draw) -> Vec<Override> {
        let configuration = Plan::new(&self.scenario, seed).configuration;
        let choices = |values: [u64; 3]| {
            Table::from_iter([("choices".to_owned(), values.map(integer).to_vec().into())])
        };
        let mut overrides = Vec::new();
        if let Some(timeout_ms) = draw.pick(&configuration.timeouts_ms()) {
            let durations_ms @ [.., longest_ms] = Configuration::around(*timeout_ms);
            let usual_ms = configuration.phases.safety_ms;
            let phase_ms = (LONGEST_FAULTS_PER_PHASE * longest_ms).clamp(usual_ms, 2 * usual_ms);
            overrides.push(set(&["random_faults", "duration_ms"], choices(durations_ms)));
            overrides.push(set(&["phases", "safety_ms"], integer(phase_ms)));
        }
        if let Some(limit) = draw.pick(&configuration.reachable_size_limits()).filter(|_| draw.chance(0.5)) {
            overrides.push(set(&["workload", "value_bytes"], choices(Configuration::around(*limit))));
        }
        overrides
    }

    /// Takes the settings of `other`, and those of its faults that fit `cluster`. The workload and the faults that have a table stay.
    fn crossed_with(&self, other: &Self, cluster: &Cluster) -> Vec<Override> {
        let borrowed = other.random_faults().filter(|fault| fits(fault, cluster));
        let borrowed: Vec<ActionKind> = borrowed.map(|fault| fault.profile.kind).collect();
        let own = self.random_faults().map(|fault| fault.profile.kind);
        let kept = own.filter(|kind| is_workload(*kind) || self.table_of(*kind).is_some());
        let kinds: BTreeSet<&str> = kept.chain(borrowed.iter().copied()).map(ActionKind::id).collect();

        let mut overrides = vec![set(&["random_faults", "kinds"], Vec::from_iter(kinds))];
        let table =
            |kind: &ActionKind| Some(set(&["random_faults", kind.id()], other.table_of(*kind)?.clone()));
        overrides.extend(borrowed.iter().filter_map(table));
        let settings = other.written.get("cluster").and_then(Value::as_table).into_iter().flatten();
        let settings = settings.filter(|(key, _)| !OF_TOPOLOGY.contains(&key.as_str()));
        overrides.extend(settings.map(|(key, value)| set(&["cluster", key], value.clone())));
        if other.scenario.heal == Heal::All {
            overrides.push(set(&["phases", "heal"], "all"));
        }
        overrides
    }

    fn random_faults(&self) -> impl Iterator<Item = &RandomFault> {
        self.scenario.random_faults.iter().flat_map(|random| &random.kinds)
    }

    fn table_of(&self, kind: ActionKind) -> Option<&Value> {
        self.written.get("random_faults")?.get(kind.id())
    }
}

/// Whether `kind` is part of a scenario's workload: it starts clients or autoscalers, or changes the placement or the members.
fn is_workload(kind: ActionKind) -> bool {
    use ActionKind as K;
    kind.is_placement_change()
        || kind.catalogue() == super::Catalogue::Workload
        || [K::OpsMembers, K::OpsAutoscale].contains(&kind)
}

/// Whether a scenario of `cluster` can borrow `fault`.
fn fits(fault: &RandomFault, cluster: &Cluster) -> bool {
    let (kind, mut triggers) = (fault.profile.kind, fault.profile.after.iter().flatten());
    let can_fire = cluster.groups > 0 || !triggers.any(|trigger| trigger.is_of_shards());
    !is_workload(kind) && !kind.is_degradation() && kind.check_cluster(cluster).is_ok() && can_fire
}

fn integer(number: u64) -> Value {
    i64::try_from(number).unwrap_or(i64::MAX).into()
}

fn set(path: &[&str], value: impl Into<Value>) -> Override {
    Override { path: path.iter().map(|part| (*part).to_owned()).collect(), value: value.into() }
}
