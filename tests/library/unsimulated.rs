//! Checks the message of the simulator's binary if it was built without the simulator. Its main file has no other
//! dependencies then, so it is compiled alone.

use std::path::Path;
use std::process::Command;

#[test]
fn built_without_the_simulator_it_says_so_and_exits_70() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let binary = directory.path().join("eraft-sim");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("sim/src/main.rs");
    let built = Command::new("rustc").args(["--edition", "2024", "-o"]).arg(&binary).arg(source).output();
    let built = built.expect("the compiler that built this");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let output = Command::new(&binary).args(["run", "scenarios/idle.toml"]).output().expect("it runs");
    assert_eq!(output.status.code(), Some(70));
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("cargo sim"), "{message}");
}
