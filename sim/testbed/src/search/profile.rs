//! What a campaign on several hosts has learned from its runs: what the hosts do, their timeouts, and what each type of run costs.
//!
//! Costs are counted in system calls and not in CPU time, so that the same command repeats the same runs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::description::config::{Config, DEFAULT_OUTAGE_MAX};
use crate::generation::aim;
use crate::generation::outage::{self, USUAL_TIMEOUT_SECONDS};
use crate::plan::{Fault, FaultKind, NodeId, Plan};
use crate::recording::behavior::Activity;
use crate::recording::outcome::Outcome;
use crate::rng::Rng;

/// A handshake and one request take this long.
const COMMAND_LATENCIES_MIN: u64 = 4;
const COMMANDS_MAX: usize = 256;
/// The cost of a run without any call.
const RUN_COST: u64 = 1_000;
/// Breakpoints and single steps make a run with holds this many times as expensive as its calls.
const HOLDS_FACTOR: u64 = 3;
/// An outage may cost a quarter of what the campaign has spent, within these bounds.
const OUTAGE_COST: (u64, u64) = (100_000, 1_000_000);
/// An outage is at most this many times as long as an earlier one, which has shown its cost.
const OUTAGE_GROWTH: u64 = 10;
/// A program that computes without calls is more expensive than it seems. After a run that has taken this many core-seconds for
/// each call of its cost, outages do not grow.
const SECONDS_PER_CALL_MAX: f64 = 0.002;
/// The calls of the start-up are not counted, so a run gets this much time besides.
const START_UP_SECONDS: f64 = 10.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum RunType {
    Plain,
    Outage,
    Holds,
}

impl RunType {
    pub fn of(plan: &Plan) -> Self {
        match plan.outage() {
            Some(_) => Self::Outage,
            None if plan.holding.is_some() => Self::Holds,
            None => Self::Plain,
        }
    }

    /// The percentage of a campaign's cost that goes to runs of this type.
    fn share(self, config: &Config) -> u64 {
        match self {
            Self::Plain => 45,
            Self::Outage if outage::is_enabled(config) => 40,
            Self::Holds if config.kind.programs().is_some_and(|it| it.has_holds) => 15,
            Self::Outage | Self::Holds => 0,
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Mean {
    count: u64,
    sum: u64,
}

impl Mean {
    fn add(&mut self, value: u64) {
        self.count += 1;
        self.sum += value;
    }

    fn get(self) -> Option<u64> {
        self.sum.checked_div(self.count)
    }
}

#[derive(Default)]
pub(super) struct Profile {
    activities: BTreeSet<(NodeId, Activity)>,
    pub timeout_seconds: BTreeSet<u64>,
    /// The durations of the first commands, in message latencies and in ascending order.
    commands: Vec<u64>,
    /// The calls of all runs.
    calls: Mean,
    /// By [`RunType`].
    costs: [Mean; 3],
    pub outages: OutageCosts,
}

/// What decides how long the next outage may be. The results log stores it, so any numbers are possible.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct OutageCosts {
    /// The cost of the campaign's runs of all types.
    spent: u64,
    /// The total length of the outages, and the calls during them.
    seconds: u64,
    calls: u64,
    longest_ms: u64,
    is_compute_bound: bool,
}

impl Profile {
    pub fn learn(&mut self, plan: &Plan, outcome: &Outcome) {
        let behavior = &outcome.behavior;
        self.activities.extend(&behavior.activities);
        self.timeout_seconds.extend(&behavior.timeout_seconds);
        let commands = behavior.commands_us.iter().map(|us| us / plan.latency_us.max(1));
        self.commands.extend(commands.take(COMMANDS_MAX - self.commands.len()));
        self.commands.sort_unstable();
        // A failure cuts a run short, which says little about costs.
        if outcome.violation.is_some() && !outcome.is_undecided {
            return;
        }
        let calls = RUN_COST + behavior.calls;
        let run_type = RunType::of(plan);
        self.calls.add(calls);
        let cost = if run_type == RunType::Holds { HOLDS_FACTOR * calls } else { calls };
        self.costs[run_type as usize].add(cost);
        let outages = &mut self.outages;
        outages.spent = outages.spent.saturating_add(cost);
        if let Some((outage, rate)) = plan.outage().zip(behavior.calls_per_outage_second) {
            // Each second counts once, because the commands at the ends of a short outage inflate its rate.
            let seconds = outage.duration_ms.div_ceil(1_000);
            outages.seconds = outages.seconds.saturating_add(seconds);
            outages.calls = outages.calls.saturating_add(seconds * rate);
            outages.longest_ms = outages.longest_ms.max(outage.duration_ms);
            outages.is_compute_bound |=
                outcome.core_seconds > START_UP_SECONDS + SECONDS_PER_CALL_MAX * calls as f64;
        }
    }

    /// The usual duration of a command. Faults end some commands early and delay many others, so this is below the median.
    pub fn command_latencies(&self) -> u64 {
        self.commands
            .get(self.commands.len() * 2 / 5)
            .copied()
            .unwrap_or(aim::COMMAND_LATENCIES)
            .max(COMMAND_LATENCIES_MIN)
    }

    /// Whether `node` has done what `fault` needs to take effect. Before the first complete run, it may still do so.
    pub fn can_affect(&self, fault: &Fault, node: NodeId) -> bool {
        use FaultKind::*;
        let needed = match fault.kind {
            CrashAtSync | DiskSlow => Activity::Sync,
            Duplicate | HoldCopy => Activity::Datagram,
            DnsSlow => Activity::Lookup,
            DiskFull | DiskError => Activity::Write,
            _ if fault.in_write.is_some() => Activity::Write,
            _ => return true,
        };
        self.calls.count == 0 || self.activities.contains(&(node, needed))
    }

    /// Chooses the type of the run with a `number`. Each type gets its share of the cost: one that is twice as expensive is
    /// chosen half as often.
    pub fn run_type(&self, config: &Config, number: u64) -> RunType {
        let calls = self.calls.get().unwrap_or(RUN_COST);
        let weighted = [RunType::Plain, RunType::Outage, RunType::Holds].map(|run_type| {
            let guess = if run_type == RunType::Holds { HOLDS_FACTOR * calls } else { calls };
            let cost = self.costs[run_type as usize].get().unwrap_or(guess);
            (run_type, (run_type.share(config) << 40) / cost)
        });
        // Multiples of the golden ratio spread more evenly than random numbers, so the shares hold from the first runs on.
        let total: u64 = weighted.iter().map(|(_, weight)| weight).sum();
        let mut point = total / 1_000 * (number * 618 % 1_000);
        for (run_type, weight) in weighted {
            if point < weight {
                return run_type;
            }
            point -= weight;
        }
        RunType::Plain
    }

    /// Samples the timeout that the next outage outlasts, among those of the programs and the usual ones.
    pub fn outage_timeout(&self, config: &Config, rng: &mut Rng) -> u64 {
        let OutageCosts { spent, seconds, calls, longest_ms, is_compute_bound } = self.outages;
        let budget = (spent / 4).clamp(OUTAGE_COST.0, OUTAGE_COST.1);
        let rate = calls.checked_div(seconds).unwrap_or(0);
        let is_affordable = |seconds: &u64| {
            let is_gradual = outage::length_ms(*seconds) <= longest_ms.saturating_mul(OUTAGE_GROWTH);
            *seconds <= USUAL_TIMEOUT_SECONDS[0]
                || (is_gradual && !is_compute_bound && seconds.saturating_mul(rate) <= budget)
        };
        // Outages should reach a raised limit. One hour and six hours keep each increase within `OUTAGE_GROWTH`.
        let limit = config.kind.programs().map_or(0, |it| it.outage_max.as_secs());
        let raised = [3_600, 6 * 3_600, limit]
            .into_iter()
            .filter(|it| (DEFAULT_OUTAGE_MAX.as_secs() + 1..=limit).contains(it));
        let usual: Vec<u64> = USUAL_TIMEOUT_SECONDS.into_iter().chain(raised).filter(is_affordable).collect();
        let own: Vec<u64> = self.timeout_seconds.iter().copied().filter(is_affordable).collect();
        let longest = usual.iter().chain(&own).copied().max();
        match longest.filter(|seconds| outage::length_ms(*seconds) > longest_ms) {
            Some(untried) if rng.percent(75) => untried,
            _ if !own.is_empty() && rng.percent(50) => rng.pick(&own),
            _ => rng.pick(&usual),
        }
    }
}
