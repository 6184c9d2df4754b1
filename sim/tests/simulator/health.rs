//! The availability and resource oracles apply in the scenarios that are meant for them. Campaigns do not enforce this,
//! because the oracles are conditional.
#![cfg(madsim)]

use std::collections::BTreeMap;
use std::path::Path;

use eraft_sim::fuzz::Source;
use eraft_sim::runner::{RunOptions, run};
use eraft_sim_pure::outcome::Verdict;

/// Runs the first `seeds` seeds of a swarm scenario, and returns the total number of checks of each oracle.
fn judged(scenario: &str, seeds: u64) -> BTreeMap<String, u64> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../scenarios/swarm/{scenario}.toml"));
    let source = Source::read(&path).expect("the scenario is valid");
    let mut total = BTreeMap::new();
    for seed in 0..seeds {
        let request = source.request(seed, None);
        let outcome =
            run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error");
        assert_eq!(outcome.verdict, Verdict::Pass, "{scenario} seed {seed}: {:?}", outcome.violation);
        for (oracle, count) in outcome.judged {
            *total.entry(oracle).or_default() += count;
        }
    }
    total
}

#[test]
fn availability_oracles_apply_to_most_of_the_minority_scenarios() {
    for (scenario, seeds) in [("minority", 4), ("shard_minority", 2)] {
        let judged = judged(scenario, seeds);
        for oracle in ["availability.leader", "availability.clients"] {
            let (checks, occasions) = (judged[oracle], judged[&format!("{oracle}.occasions")]);
            assert!(2 * checks > occasions, "{scenario}: {oracle} applied {checks} of {occasions} times");
        }
        assert!(judged["availability.catch_up"] > 0, "{scenario}");
    }
}

#[test]
fn client_availability_applies_to_transactions_and_gateways() {
    let judged = judged("contention", 3);
    let (checks, occasions) = (judged["availability.clients"], judged["availability.clients.occasions"]);
    assert!(5 * checks > occasions, "the oracle applied {checks} of {occasions} times");
}

#[test]
fn failover_oracle_applies_to_the_failover_scenario() {
    assert!(judged("failover", 8)["availability.failover"] > 0);
}

#[test]
fn resource_oracles_apply_to_the_limits_scenario() {
    let judged = judged("limits", 2);
    for oracle in ["flow_control", "log", "sessions", "disk", "idle"] {
        assert!(judged[&format!("resource.{oracle}")] > 0, "{oracle}");
    }
}
