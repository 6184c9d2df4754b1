//! Replays a shrunk failure of each mutant. `make fuzz` runs the scenarios without mutants.

#[path = "../src/promise.rs"]
mod promise;

use std::path::Path;
use std::process::Command;

use eraft_base::mutants::PRODUCTION_CATALOGUE;

#[test]
#[ignore = "slow"]
fn production_oracles_detect_each_mutant_in_its_recorded_run() {
    let own = PRODUCTION_CATALOGUE.iter().map(|mutant| (mutant.id, mutant.oracle));
    for (mutant, oracle) in own.chain([("fencing.later_epoch_ignored", "assertion")]) {
        let artifact = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("mutants/{mutant}.json"));
        let run = Command::new(env!("CARGO_BIN_EXE_eraft-sim-production"))
            .arg("replay")
            .arg(artifact)
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned();
        assert!(
            run.status.code() == Some(1) && output.contains(&format!("\n{oracle}: ")),
            "{mutant}: {output}"
        );
    }
}

#[test]
fn promise_excuses_only_the_writes_beyond_the_declared_entry_and_on_the_old_members() {
    use promise::{Promise, Write};

    let declared = Some((3, 40));
    for write in [Write::Before((3, 41)), Write::Before((4, 40)), Write::Unprotected] {
        assert_eq!(write.promise(declared), None, "{write:?}");
        assert_eq!(write.promise(None), Some(Promise::NoRecovery), "{write:?}");
    }
    assert_eq!(Write::Before((3, 40)).promise(declared), Some(Promise::DeclaredEntries));
    assert_eq!(Write::After.promise(declared), Some(Promise::SingleGroup));
}

/// The operator adds a node of another cluster by mistake. The action may fail, but it must not change that cluster.
#[test]
#[ignore = "slow"]
fn operator_action_may_fail_but_must_do_no_damage() {
    let mutant = "operator.group_not_pinned";
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("mutants/{mutant}.json"));
    let correct = Path::new(env!("CARGO_TARGET_TMPDIR")).join("action_without_its_mutant.json");
    std::fs::write(&correct, std::fs::read_to_string(&recorded).unwrap().replace(mutant, "members")).unwrap();
    let replay = |artifact: &Path| {
        let mut replay = Command::new(env!("CARGO_BIN_EXE_eraft-sim-production"));
        String::from_utf8(replay.args(["replay", "--trace"]).arg(artifact).output().unwrap().stdout).unwrap()
    };

    let excused = replay(&correct);
    assert!(excused.contains("replace_by_other_cluster: exit code 1"), "{excused}");
    assert!(excused.contains("\nthe run passes"), "{excused}");
    assert!(replay(&recorded).contains("\nforeign_cluster: "));
}

/// The leader waited ten seconds for the answer to its offer, although the receiver had restarted and reconnected.
#[test]
#[ignore = "slow"]
fn member_that_loses_power_after_a_snapshot_offer_recovers() {
    let artifact = concat!(env!("CARGO_MANIFEST_DIR"), "/regressions/power_loss_after_snapshot_offer.json");
    let run =
        Command::new(env!("CARGO_BIN_EXE_eraft-sim-production")).args(["replay", artifact]).output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&[run.stdout, run.stderr].concat()));
}

#[test]
#[ignore = "slow"]
fn storage_scenario_passes_its_first_seed() {
    assert_first_seed_passes("storage");
}

#[test]
#[ignore = "slower"]
fn deletions_scenario_passes_its_first_seed() {
    assert_first_seed_passes("deletions");
}

#[test]
#[ignore = "slow"]
fn etcd_serves_puts_on_disks_slower_than_its_request_timeout() {
    assert_first_seed_passes("etcd_slow_disks");
}

#[test]
#[ignore = "slow"]
fn gateway_repeats_no_write_after_a_long_pause() {
    assert_first_seed_passes("pauses");
}

fn assert_first_seed_passes(scenario: &str) {
    let mut fuzz = Command::new(env!("CARGO_BIN_EXE_eraft-sim-production"));
    fuzz.args(["fuzz", scenario, "--seeds", "0..1", "--check-determinism", "0"]);
    let run = fuzz.args(["--out", env!("CARGO_TARGET_TMPDIR")]).output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&[run.stdout, run.stderr].concat()));
}
