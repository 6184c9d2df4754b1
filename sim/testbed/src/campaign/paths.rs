//! The locations of artifacts and regressions, and the commands that are printed for them.

use std::fs;
use std::path::{Path, PathBuf};

use eraft_checker::internal::cargo_test_profile;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::files::{file_word, shell_word};

/// If Cargo built this binary as a test, returns its target name and the directory of its profile.
fn cargo_test() -> Option<(String, PathBuf)> {
    let binary = std::env::current_exe().ok()?;
    let profile = cargo_test_profile(&binary)?;
    let (name, _hash) = binary.file_name()?.to_str()?.rsplit_once('-')?;
    Some((name.to_owned(), profile.to_owned()))
}

/// The words that run this binary with a command.
pub(crate) fn invocation() -> String {
    let Some((name, profile)) = cargo_test() else {
        return shell_word(&std::env::args_os().next().unwrap_or_default().to_string_lossy()).into_owned();
    };
    // The binary's name has underscores where the target's name has hyphens.
    let hyphenated = name.replace('_', "-");
    let name =
        if Path::new("tests").join(&hyphenated).with_extension("rs").exists() { hyphenated } else { name };
    format!("cargo test{} --test {name} --", if profile.ends_with("release") { " --release" } else { "" })
}

/// The command line that applies `command` to an artifact.
pub(crate) fn command(command: &str, artifact: &Path) -> String {
    format!("{} {command} {}", invocation(), shell_word(&artifact.to_string_lossy()))
}

/// The default directory for artifacts: `testbed` in Cargo's target directory.
pub(crate) fn artifacts() -> PathBuf {
    let target = cargo_test().and_then(|(_, profile)| Some(profile.parent()?.to_owned()));
    let directory = target.unwrap_or_else(|| "target".into()).join("testbed");
    let relative =
        std::env::current_dir().ok().and_then(|here| Some(directory.strip_prefix(here).ok()?.to_owned()));
    relative.unwrap_or(directory)
}

/// Creates the directory of `--out`, and checks that it accepts files.
pub(crate) fn create_out(directory: &Path) -> Result<(), Failure> {
    let probe = directory.join(format!(".probe-{}", std::process::id()));
    let result = fs::create_dir_all(directory).and_then(|()| fs::write(&probe, ""));
    // A job in another container may have the same process ID, and have removed it.
    _ = fs::remove_file(probe);
    result.map_err(|error| {
        Failure::usage(format!(
            "cannot write the results to {}: {error}; choose another directory with --out",
            directory.display()
        ))
    })
}

/// The directory of a test's regressions. Cargo runs tests in the root of their package.
pub(crate) fn regressions(test: &str) -> PathBuf {
    Path::new("tests/regressions").join(file_word(test))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if Cargo changes its layout.
    #[test]
    fn cargo_test_finds_the_name_and_the_profile_of_this_binary() {
        let (name, profile) = cargo_test().expect("Cargo has built this test");
        assert_eq!(name, "eraft_testbed");
        assert!(profile.join(".cargo-build-lock").exists(), "{}", profile.display());
    }
}
