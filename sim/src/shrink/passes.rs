//! The shrinking passes that remove time, operations, faults, clients, operators and non-default settings.

use std::collections::BTreeMap;

use eraft_sim_plan::scenario::{Heal, Scenario, Target};
use eraft_sim_plan::schedule::{Configuration, Plan};
use eraft_sim_pure::outcome::Outcome;
use serde_json::Value;

use super::Shrinker;
use super::work::Work;
use crate::runner::RunError;

/// Fractions of the safety phase, in eighths, that are tried for a violation that is only found at the end.
const EIGHTHS: [u64; 4] = [1, 2, 4, 6];
/// The sections of the configuration with settings that go back to their defaults, and the settings that stay in each.
const SECTIONS: [(&str, &[&str]); 4] = [
    ("network", &[]),
    ("disk", &[]),
    ("workload", &["clients", "operations", "liveness_operations", "keys", "deadline_ms"]),
    ("cluster", &["nodes", "ctrlers", "groups", "shards", "election_timeout_ms", "heartbeat_ms"]),
];

impl Shrinker<'_, '_> {
    /// Tries a shorter safety phase, nothing after it, and no faults after the violation.
    pub(super) fn time(&mut self) -> Result<(), RunError> {
        let failed_at_ms = super::failed_at_ms(&self.outcome);
        let is_judged_at_end = self.outcome.is_complete;
        self.each(|plan, _| {
            let phases = &plan.configuration.phases;
            let mut shorter = Vec::new();
            let mut lengths: Vec<u64> =
                EIGHTHS.iter().map(|eighths| phases.safety_ms * eighths / 8).collect();
            if !is_judged_at_end && failed_at_ms < phases.safety_ms {
                lengths = vec![failed_at_ms + 1];
            }
            for safety_ms in lengths.into_iter().filter(|length| *length < phases.safety_ms) {
                let mut plan = plan.clone();
                plan.configuration.phases.safety_ms = safety_ms;
                plan.faults.retain(|fault| fault.at_ms < safety_ms);
                shorter.push(plan);
            }
            let mut ending = plan.clone();
            ending.configuration.phases.liveness_ms = 0;
            ending.configuration.workload.keys = 0;
            Work::AFTER_THE_FAULTS.iter().for_each(|work| work.truncate(&mut ending, 0));
            if ending != *plan {
                shorter.push(ending);
            }
            shorter
        })
    }

    /// Keeps only the first operations of each client and operator, and at the end only the first keys.
    pub(super) fn first_operations(&mut self) -> Result<(), RunError> {
        let lengths = || std::iter::once(0).chain((0..usize::BITS).map(|power| 1usize << power));
        for work in Work::ALL {
            self.each(|plan, _| {
                let longest = work.lengths(plan).into_iter().max().unwrap_or(0);
                let of_length = |length| {
                    let mut plan = plan.clone();
                    work.truncate(&mut plan, length);
                    plan
                };
                lengths().take_while(|length| *length < longest).map(of_length).collect()
            })?;
        }
        self.each(|plan, _| {
            let with_keys = |keys| {
                let mut plan = plan.clone();
                plan.configuration.workload.keys = keys;
                plan
            };
            let fewer = lengths().map(|keys| keys as u64);
            fewer.take_while(|keys| *keys < plan.configuration.workload.keys).map(with_keys).collect()
        })
    }

    /// Removes faults, in groups and then one by one.
    pub(super) fn faults(&mut self, other_seeds: u64) -> Result<(), RunError> {
        self.remove(
            other_seeds,
            |plan| plan.faults.len(),
            |plan, range| {
                let mut plan = plan.clone();
                plan.faults.drain(range);
                plan
            },
        )
    }

    /// Makes every node healthy after the faults, if a majority was.
    pub(super) fn rest(&mut self) -> Result<(), RunError> {
        self.each(|plan, _| {
            let mut healthy = plan.clone();
            healthy.configuration.heal = Heal::All;
            if healthy == *plan { Vec::new() } else { vec![healthy] }
        })
    }

    /// Removes clients: first the operations of one, then the clients without operations.
    pub(super) fn clients(&mut self) -> Result<(), RunError> {
        self.remove(
            0,
            |plan| plan.operations.len(),
            |plan, range| {
                let mut plan = plan.clone();
                for (work, client) in Work::OF_CLIENTS
                    .into_iter()
                    .flat_map(|work| range.clone().map(move |client| (work, client)))
                {
                    let all = work.lengths(&plan).get(client).copied().unwrap_or(0);
                    work.remove(&mut plan, client, 0..all);
                }
                plan
            },
        )?;
        let is_busy = |plan: &Plan, client: usize| {
            Work::OF_CLIENTS
                .iter()
                .any(|work| work.lengths(plan).get(client).is_some_and(|length| *length > 0))
        };
        self.each(|plan, _| with_clients(plan, &|client| is_busy(plan, client)).into_iter().collect())?;
        // A client without operations still reads at the end. The clients after the last busy one can be removed
        // without renumbering.
        self.each(|plan, _| {
            let busy = (0..plan.operations.len()).rev().find(|client| is_busy(plan, *client));
            with_clients(plan, &|client| busy.is_some_and(|last| client <= last)).into_iter().collect()
        })
    }

    /// Removes operators one after the other.
    pub(super) fn operators(&mut self) -> Result<(), RunError> {
        self.each(|plan, _| {
            let operators = plan.configuration.operators.operators;
            let without = |gone: u64| {
                let mut plan = plan.clone();
                let stays = |operator: usize| operator as u64 != gone;
                Work::OF_OPERATORS.iter().for_each(|work| work.retain(&mut plan, &stays));
                plan.configuration.operators.operators = operators - 1;
                plan
            };
            (0..operators).map(without).collect()
        })
    }

    /// Removes operations of clients and operators, in groups and then one by one.
    pub(super) fn single_operations(&mut self) -> Result<(), RunError> {
        for work in Work::ALL {
            for who in 0..work.lengths(&self.best.plan).len() {
                self.remove(
                    0,
                    |plan| work.lengths(plan).get(who).copied().unwrap_or(0),
                    |plan, range| {
                        let mut plan = plan.clone();
                        work.remove(&mut plan, who, range);
                        plan
                    },
                )?;
            }
        }
        Ok(())
    }

    /// Removes all buggify points, or some of them.
    pub(super) fn forced_points(&mut self) -> Result<(), RunError> {
        self.each(|plan, _| {
            if plan.configuration.buggify.is_empty() {
                return Vec::new();
            }
            let mut none = plan.clone();
            none.configuration.buggify.clear();
            vec![none]
        })?;
        self.remove(
            0,
            |plan| plan.configuration.buggify.len(),
            |plan, range| {
                let mut plan = plan.clone();
                let mut place = 0..;
                plan.configuration.buggify.retain(|_, _| !range.contains(&place.next().unwrap_or_default()));
                plan
            },
        )
    }

    /// Makes buggify points fire every time. Such a point no longer depends on how often it was reached before.
    pub(super) fn certain_points(&mut self) -> Result<(), RunError> {
        self.each(|plan, _| {
            let certain = |(point, _): (&String, &f64)| {
                let mut plan = plan.clone();
                plan.configuration.buggify.insert(point.clone(), 1.0);
                plan
            };
            plan.configuration.buggify.iter().filter(|(_, chance)| **chance < 1.0).map(certain).collect()
        })
    }

    /// Renames the keys to `k0`, `k1` and so on, so that fewer keys have to be read at the end.
    pub(super) fn lowest_keys(&mut self) -> Result<(), RunError> {
        self.each(|plan, _| {
            let mut renamed = plan.clone();
            let mut names = BTreeMap::new();
            for operation in renamed.operations.iter_mut().chain(&mut renamed.liveness_operations).flatten() {
                let next = names.len() as u64;
                operation.key = *names.entry(operation.key).or_insert(next);
            }
            let keys = &mut renamed.configuration.workload.keys;
            *keys = (*keys).min(names.len() as u64);
            if renamed == *plan { Vec::new() } else { vec![renamed] }
        })
    }

    /// Resets randomized settings to their defaults: first all together, then by section, then individually.
    pub(super) fn quiet_settings(&mut self) -> Result<(), RunError> {
        let defaults = match Scenario::parse("defaults", "") {
            Ok(scenario) => Plan::new(&scenario, 0).configuration,
            Err(error) => return Err(RunError::Internal(error.to_string())),
        };
        let defaults = serde_json::to_value(&defaults).unwrap_or_default();
        self.each(|plan, _| {
            let Ok(current) = serde_json::to_value(&plan.configuration) else { return Vec::new() };
            let mut changes: Vec<Vec<(&str, String)>> = Vec::new();
            let mut all = Vec::new();
            let mut single = Vec::new();
            for (section, kept) in SECTIONS {
                let Some(fields) = current[section].as_object() else { continue };
                let is_other = |key: &&String| {
                    !kept.contains(&key.as_str()) && current[section][*key] != defaults[section][*key]
                };
                let other: Vec<(&str, String)> =
                    fields.keys().filter(is_other).map(|key| (section, key.clone())).collect();
                all.extend(other.clone());
                single.extend(other.iter().map(|change| vec![change.clone()]));
                changes.push(other);
            }
            let chosen =
                std::iter::once(all).chain(changes).chain(single).filter(|change| !change.is_empty());
            chosen.filter_map(|change| with_defaults(plan, &current, &defaults, &change)).collect()
        })
    }
}

/// `plan` with the defaults for the settings `keys`.
fn with_defaults(plan: &Plan, current: &Value, defaults: &Value, keys: &[(&str, String)]) -> Option<Plan> {
    let mut value = current.clone();
    for (section, key) in keys {
        value[*section][key] = defaults[*section][key].clone();
    }
    let configuration: Configuration = serde_json::from_value(value).ok()?;
    Some(Plan { configuration, ..plan.clone() })
}

/// `plan` with only those clients for which `stays` is true, but at least one. Returns `None` if that removes no
/// client.
fn with_clients(plan: &Plan, stays: &dyn Fn(usize) -> bool) -> Option<Plan> {
    let mut fewer = plan.clone();
    // The remaining clients get new numbers.
    let left: Vec<u64> =
        (1..=plan.operations.len() as u64).filter(|client| stays(*client as usize - 1)).collect();
    Work::OF_CLIENTS.iter().for_each(|work| work.retain(&mut fewer, stays));
    let clients = fewer.operations.len().max(1);
    if clients >= plan.operations.len() {
        return None;
    }
    fewer.operations.resize(clients, Vec::new());
    fewer.configuration.workload.clients = clients as u64;
    fewer.faults.retain_mut(|fault| match &mut fault.target {
        Target::Clients(named) => {
            let now = |client: &u64| left.iter().position(|kept| kept == client).map(|at| at as u64 + 1);
            *named = named.iter().filter_map(now).collect();
            !named.is_empty()
        }
        _ => true,
    });
    Some(fewer)
}

/// The parties that a fault hit when it fired, for [`Shrinker::simpler_faults`].
pub(super) fn hit_of(outcome: &Outcome, fault: &str) -> Vec<Target> {
    let hit = outcome.hits.iter().find(|hit| hit.fault == fault);
    hit.map(|hit| hit.parties.iter().filter_map(|party| Target::parse(party).ok()).collect())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;

    use super::*;

    #[test]
    fn a_fault_stays_with_its_client_or_goes_with_it() {
        let text = "[workload]\nclients = 4\n[[faults]]\nat_ms = 100\naction = \"client.pause\"\ntarget = \"c3\"\n\
                    duration_ms = 100\n";
        let plan = Plan::new(&Scenario::parse("clients.toml", text).unwrap(), 1);
        let target = |gone: usize| {
            let fewer = with_clients(&plan, &|client| client != gone).unwrap();
            fewer.faults.first().map(|fault| fault.target.clone())
        };
        assert_eq!(target(0), Some(Target::Clients(vec![2])), "the third is the second now");
        assert_eq!(target(3), Some(Target::Clients(vec![3])));
        assert_eq!(target(2), None);
    }
}
