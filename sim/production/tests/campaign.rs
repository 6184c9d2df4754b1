//! Runs a few seeds of the production build. `make fuzz-production` runs more.

use std::process::Command;

fn fuzz(arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-sim-production"));
    let output =
        command.arg("fuzz").args(arguments).args(["--out", env!("CARGO_TARGET_TMPDIR")]).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn production_build_passes_and_repeats() {
    let (code, output) = fuzz(&["eraft", "--seeds", "0..12", "--check-determinism", "25"]);
    assert_eq!(code, Some(0), "{output}");
}

#[test]
fn production_build_with_a_mutant_is_not_linearizable() {
    let (code, output) = fuzz(&["kv.no_dedup", "--seeds", "0..100", "--check-determinism", "0"]);
    assert!(code == Some(1) && output.contains("fail: linearizability"), "{output}");
}
