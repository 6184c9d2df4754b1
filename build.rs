//! Gives `eraft --version` the commit, if the sources are a git checkout.
//!
//! The script runs again only when the sources change, so a commit of documentation recompiles nothing.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=Cargo.toml");
    println!("cargo:rerun-if-changed=Cargo.lock");
    let sources = std::fs::read_dir("src").expect("the package has sources").flatten();
    // eraft-etcd is a separate program.
    for entry in sources.filter(|entry| entry.file_name() != "etcd") {
        println!("cargo:rerun-if-changed={}", entry.path().display());
    }
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).map(|commit| {
        let changes = git(&["status", "--porcelain", "--untracked-files=no"]).unwrap_or_default();
        format!(" ({commit}{})", if changes.is_empty() { "" } else { " with changes" })
    });
    println!("cargo:rustc-env=BUILD_VERSION={}{}", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default());
}

fn git(arguments: &[&str]) -> Option<String> {
    // Vendored sources must not report the commit of the repository around them.
    let output =
        Command::new("git").args(["--git-dir=.git", "--no-optional-locks"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
