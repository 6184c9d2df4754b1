//! Varies a dense or composed scenario from seed to seed, for the default campaign.
//!
//! A scenario samples each buggify point, fault and setting independently, so three rare conditions seldom coincide.
//! A variation is a list of `--set` overrides, so its run is repeated like any other.

use eraft_base::limits::Limit;
use eraft_env::buggify::Point;
use eraft_env::random::{Draw, Draws};
use eraft_sim_pure::oracles::RESOURCE_IDLE;
use toml::{Table, Value};

use super::buggify::OF_PARKING;
use super::{Override, Scenario};
use crate::schedule::{Configuration, Plan};

/// The shares of the runs with each variation. They are independent, except that no run is both focused and overtaken.
const FOCUSED_SHARE: f64 = 0.4;
const IDLE_SHARE: f64 = 0.1;
const OVERTAKEN_SHARE: f64 = 0.3;
const SCALED_SHARE: f64 = 0.25;
/// The fault phase of a scaled run lasts for at least this many of its longest faults, but is at most doubled.
const LONGEST_FAULTS_PER_PHASE: u64 = 2;
/// A focused run lowers this many limits.
const FOCUSED_LIMITS: usize = 4;

/// A scenario that is varied.
#[derive(Debug)]
pub struct Variable {
    scenario: Scenario,
    written: Table,
}

impl Variable {
    /// Returns `None` for a scenario without random faults. `text` is the source of `scenario`.
    pub fn new(scenario: &Scenario, text: &str) -> Option<Self> {
        let written = text.parse().ok().filter(|_| !scenario.is_scripted())?;
        Some(Self::of(scenario.clone(), written))
    }

    pub(super) fn of(scenario: Scenario, written: Table) -> Self {
        Self { scenario, written }
    }

    /// Returns the overrides of the run with `seed`.
    pub fn overrides(&self, seed: u64) -> Vec<Override> {
        let draws = Draws::new(seed, "variation");
        let draw = |site| draws.draw(site, 0, 0);
        let mut overrides = Vec::new();
        // availability.progress expects every node to return with its data, and every write to be accepted.
        let scripted = self.scenario.faults.iter().map(|fault| &fault.profile);
        let random = self.scenario.random_faults.iter().flat_map(|random| &random.kinds);
        let mut profiles = scripted.chain(random.map(|fault| &fault.profile));
        let is_degraded = profiles.any(|profile| profile.kind.is_degradation());
        let cluster = self.scenario.cluster.largest();
        if !is_degraded && draw("is scaled").chance(SCALED_SHARE) {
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
}

fn integer(number: u64) -> Value {
    i64::try_from(number).unwrap_or(i64::MAX).into()
}

fn set(path: &[&str], value: impl Into<Value>) -> Override {
    Override { path: path.iter().map(|part| (*part).to_owned()).collect(), value: value.into() }
}
