//! Points to the tests that run the drills. Released scenarios name drills as faults, but they are directed tests, which the
//! simulator contains only with the feature `drills`.

use super::Failure;
use super::output::{self, Stream};
use crate::fuzz::Source;
use crate::scenario::FaultKind;

/// Each drill, and its test in `sim/tests/simulator/drills.rs`.
const TESTS: [(FaultKind, &str); 12] = [
    (FaultKind::ReplicaRequests, "replica_handles_requests_in_flight"),
    (FaultKind::ReplicaStatus, "replica_reports_limits_and_lag"),
    (FaultKind::ReplicaStorage, "replica_recovers_and_compacts_its_stores"),
    (FaultKind::ReplicaSnapshots, "replica_resumes_and_validates_snapshots"),
    (FaultKind::ReplicaThrottle, "replica_throttles_large_snapshots"),
    (FaultKind::ReplicaProtocol, "replica_enforces_roles_and_protocol_limits"),
    (FaultKind::OpsAdmissionDrills, "group_admits_only_its_own_members"),
    (FaultKind::OpsMemberDrills, "leader_accepts_only_safe_membership_changes"),
    (FaultKind::OpsIdentityDrills, "group_identity_survives_upgrades_and_recovery"),
    (FaultKind::OpsRunbook, "runbooks_have_their_documented_results"),
    (FaultKind::ClientContract, "client_follows_its_contract_with_scripted_servers"),
    (FaultKind::ClientCommands, "state_machines_match_their_reference_model"),
];

/// Omits the scenarios whose faults are all drills, and names the test of every drill that this build does not run. Fails if no
/// scenario is left.
pub(super) fn without_drills(sources: Vec<Source>) -> Result<Vec<Source>, Failure> {
    if cfg!(feature = "drills") {
        return Ok(sources);
    }
    let (mut left, mut notices) = (Vec::new(), Vec::new());
    for source in sources {
        let random = source.scenario.random_faults.iter().flat_map(|random| &random.kinds);
        let timed = source.scenario.faults.iter().map(|fault| fault.profile.kind);
        let kinds: Vec<FaultKind> = timed.chain(random.map(|fault| fault.profile.kind)).collect();
        notices.extend(TESTS.iter().filter(|(drill, _)| kinds.contains(drill)).map(|(drill, test)| {
            let file = &source.file;
            format!("{file}: not checked: {drill} is a directed test, not a fault; run it with `make drills ONLY={test}`")
        }));
        if kinds.is_empty() || kinds.iter().any(|kind| TESTS.iter().all(|(drill, _)| drill != kind)) {
            left.push(source);
        }
    }
    if left.is_empty() {
        return Err(Failure::usage(notices.join("\n")));
    }
    for notice in notices {
        output::line(&mut Stream(std::io::stderr()), format!("eraft-sim: {notice}"))?;
    }
    Ok(left)
}

#[cfg(all(test, not(feature = "drills")))]
mod tests {
    use std::path::Path;

    use super::*;

    fn swarm(name: &str) -> Source {
        Source::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../scenarios/swarm/{name}.toml")))
            .unwrap()
    }

    #[test]
    fn drill_scenario_is_omitted_and_names_a_test_that_exists() {
        let left = without_drills(vec![swarm("runbooks"), swarm("kv")]).unwrap();
        assert_eq!(left.iter().map(|source| &source.scenario.name[..]).collect::<Vec<_>>(), ["kv"]);
        let refusal = without_drills(vec![swarm("runbooks")]).err().unwrap().message;
        assert!(refusal.ends_with("`make drills ONLY=runbooks_have_their_documented_results`"), "{refusal}");
        let tests = include_str!("../../tests/simulator/drills.rs");
        assert!(TESTS.iter().all(|(_, test)| tests.contains(&format!("{test}: "))));
    }
}
