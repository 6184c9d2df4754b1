//! Runs the drills: directed, seeded tests against scripted peers. `make drills` runs them, and `DRILL_SEEDS=1000..2000` chooses
//! other seeds.
#![cfg(madsim)]

use std::ops::Range;
use std::path::Path;

use eraft_sim::fuzz::Source;
use eraft_sim::outcome::{Outcome, Verdict};
use eraft_sim::runner::{self, RunOptions};

fn run(scenario: &str, seed: u64, mutant: Option<&str>) -> Outcome {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/swarm").join(scenario);
    let request = Source::read(&path).expect("the scenario is valid").request(seed, mutant);
    runner::run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error")
}

/// Every seed must pass, and the first ones must be deterministic. Without the feature, no run may count as a pass.
fn check(scenario: &str, seeds: Range<u64>) {
    if !cfg!(feature = "drills") {
        return assert_eq!(run(scenario, 0, None).verdict, Verdict::Vacuous, "{scenario}");
    }
    let seeds = std::env::var("DRILL_SEEDS").map_or(seeds, |text| {
        let bounds =
            text.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
        bounds.expect("DRILL_SEEDS is a range such as 1000..2000")
    });
    for seed in seeds.clone() {
        let outcome = run(scenario, seed, None);
        assert_eq!(outcome.verdict, Verdict::Pass, "{scenario}, seed {seed}: {:?}", outcome.violation);
        assert!(
            outcome.judged.values().any(|checks| *checks > 0),
            "{scenario}, seed {seed}: nothing was checked"
        );
        if seed < seeds.start + 2 {
            assert_eq!(run(scenario, seed, None).digest, outcome.digest, "{scenario}, seed {seed}");
        }
    }
}

macro_rules! drills {
    ($($name:ident: $scenario:literal, $seeds:expr;)*) => {
        pub const SCENARIOS: &[&str] = &[$($scenario),*];
        $(
            #[test]
            fn $name() {
                check($scenario, $seeds);
            }
        )*
    };
}

drills! {
    replica_handles_requests_in_flight: "replica_requests.toml", 0..60;
    replica_reports_limits_and_lag: "replica_status.toml", 0..60;
    replica_recovers_and_compacts_its_stores: "replica_storage.toml", 0..60;
    replica_resumes_and_validates_snapshots: "replica_snapshots.toml", 0..60;
    replica_throttles_large_snapshots: "replica_throttle.toml", 0..60;
    replica_enforces_roles_and_protocol_limits: "replica_protocol.toml", 0..60;
    group_admits_only_its_own_members: "admission_drills.toml", 0..60;
    leader_accepts_only_safe_membership_changes: "member_drills.toml", 0..60;
    group_identity_survives_upgrades_and_recovery: "identity_drills.toml", 0..60;
    runbooks_have_their_documented_results: "runbooks.toml", 0..144;
    client_follows_its_contract_with_scripted_servers: "client_contract.toml", 0..80;
    state_machines_match_their_reference_model: "machine_contract.toml", 0..200;
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs the feature `drills`")]
fn contract_drills_catch_mutants() {
    for (scenario, mutant, oracle) in [
        ("client_contract.toml", "members.client_keeps_list", "contract.client"),
        ("machine_contract.toml", "kv.no_dedup", "contract.machines"),
    ] {
        assert_eq!(run(scenario, 0, Some(mutant)).violation.expect("the mutant is caught").oracle, oracle);
    }
}
