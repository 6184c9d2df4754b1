//! The `eraft` binary with mutants compiled in. The `ERAFT_MUTANT` environment variable enables one.

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eraft::cli::main()
}

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!("eraft-planted: built for the simulator (`--cfg madsim`), which has no real processes");
    std::process::ExitCode::from(70)
}
