//! Runs the drills that a scenario names as faults.
//!
//! Drills are directed tests in `sim/tests/simulator/drills`, which would slow down every build if the simulator contained
//! them. It builds their test binary from the checkout on first use instead, unless `ERAFT_DRILLS` names that binary.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;

use crate::artifact::RunRequest;
use crate::runner::RunError;

const SOURCES: &str = env!("CARGO_MANIFEST_DIR");

fn prebuilt() -> Option<PathBuf> {
    std::env::var_os("ERAFT_DRILLS").map(PathBuf::from)
}

/// Whether this machine has the drills' binary or their sources.
pub(crate) fn are_available() -> bool {
    prebuilt().is_some() || Path::new(SOURCES).join("tests/simulator/drills").is_dir()
}

fn build() -> Result<PathBuf, String> {
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args([
            "test",
            "--no-run",
            "--config",
            "build.rustflags=['--cfg','madsim']",
            "--target-dir=target/sim",
        ])
        .args([
            "--profile=sim",
            "--package=eraft-sim",
            "--test=simulator",
            "--message-format=json-render-diagnostics",
        ])
        .current_dir(Path::new(SOURCES).join(".."))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cargo: {error}"))?;
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    let mut tests = messages.map_while(Result::ok).filter(|message| message["target"]["name"] == "simulator");
    let binary = tests.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    binary.ok_or_else(|| format!("cargo did not build them ({})", output.status))
}

/// Runs the tests of `module` with the request's seed and mutant. Returns a message if one of them fails.
pub(crate) fn run(module: &str, request: &RunRequest) -> Result<Option<Statement>, RunError> {
    static BINARY: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| prebuilt().map_or_else(build, Ok));
    let error = |why: &str| {
        RunError::Internal(format!(
            "cannot run the drills `{module}`: {why}; try `make drills ONLY={module}`"
        ))
    };
    let binary = BINARY.as_ref().map_err(|why| error(why))?;
    let output = Command::new(binary)
        .args([&format!("drills::{module}::"), "--test-threads=1", "--color=never"])
        .env("DRILL_SEEDS", request.seed.to_string())
        .env("DRILL_MUTANT", request.mutant.as_deref().unwrap_or_default())
        .env_remove("RUST_TEST_NOCAPTURE")
        .output()
        .map_err(|why| error(&format!("{}: {why}", binary.display())))?;
    let report = String::from_utf8_lossy(&output.stdout);
    let tests = |result| {
        report.lines().filter_map(move |line| line.strip_prefix("test drills::")?.strip_suffix(result))
    };
    match tests(" ... FAILED").next() {
        Some(test) => {
            let mutant = request.mutant.as_ref().map(|id| format!("DRILL_MUTANT={id} ")).unwrap_or_default();
            let message = statement!(
                "the drill {test} failed; for details, run `{mutant}DRILL_SEEDS={seed} make drills \
                 ONLY={test}`",
                seed = request.seed
            );
            Ok(Some(message))
        }
        None if output.status.success() && tests(" ... ok").next().is_some() => Ok(None),
        None => Err(error(&format!("{} reported no result ({})", binary.display(), output.status))),
    }
}
