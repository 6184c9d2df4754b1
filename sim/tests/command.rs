//! The smallest test that makes Cargo build `eraft-sim` with the features of the tests, as `make test` needs for its campaign.
#![cfg(madsim)]

use std::process::Command;

#[test]
fn version_flag_prints_the_package_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_eraft-sim")).arg("--version").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(env!("CARGO_PKG_VERSION")), "{output:?}");
}
