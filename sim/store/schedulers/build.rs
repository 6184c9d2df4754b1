//! Tells artifacts what built the simulator: the commit, the sources, the lockfile and the compiler.
//!
//! It runs again only when sources change, and then the crate is built again anyway: a commit of documentation costs
//! nothing. Without git the commit and the lockfile are unknown, which is said so.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The constants of the hash FNV-1a, which does not depend on the compiler's version.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

fn main() {
    let mut sources = ["../../src", "../../testbed/core/src", "../../../checker/src", "../../../Cargo.lock"]
        .map(PathBuf::from)
        .to_vec();
    let not_built = ["etcd", "production", "blind_spots"];
    let crates = ["../../../src", ".."].into_iter().flat_map(entries);
    sources.extend(crates.filter(|path| !not_built.iter().any(|name| path.ends_with(name))));
    for path in &sources {
        println!("cargo:rerun-if-changed={}", path.display());
    }
    let commit = said("git", &["rev-parse", "--short=12", "HEAD"]);
    let is_changed = said("git", &["status", "--porcelain", "--untracked-files=no"]).is_some();
    let commit = commit.map(|commit| if is_changed { format!("{commit} with changes") } else { commit });
    let rustc = std::env::var("RUSTC").unwrap_or_else(|_| "rustc".to_owned());
    tell("ERAFT_BUILD_COMMIT", commit);
    let hash = sources.iter().fold(FNV_OFFSET, |hash, path| hash_sources(hash, path));
    tell("ERAFT_BUILD_SOURCES", Some(format!("{hash:016x}")));
    tell("ERAFT_BUILD_LOCKFILE", said("git", &["hash-object", "../../../Cargo.lock"]));
    tell("ERAFT_BUILD_RUSTC", said(&rustc, &["--version"]));
}

/// The paths in a directory, in the same order on every machine.
fn entries(directory: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Adds the code and the manifests at or below `path` to `hash`. Unlike the commit, this tells uncommitted changes apart.
fn hash_sources(hash: u64, path: &Path) -> u64 {
    let is_source = path.extension().is_some_and(|it| it == "rs" || it == "toml" || it == "lock");
    if !is_source {
        return entries(path).iter().fold(hash, |hash, path| hash_sources(hash, path));
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}

fn tell(name: &str, value: Option<String>) {
    println!("cargo:rustc-env={name}={}", value.as_deref().unwrap_or("unknown"));
}

/// The first line that a command prints; `None` if it fails or prints nothing.
fn said(command: &str, arguments: &[&str]) -> Option<String> {
    let output =
        Command::new(command).args(arguments).output().ok().filter(|output| output.status.success())?;
    let line = String::from_utf8(output.stdout).ok()?.lines().next()?.trim().to_owned();
    (!line.is_empty()).then_some(line)
}
