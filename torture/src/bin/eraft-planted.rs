//! The `eraft` command line for mutation testing: unlike `eraft`, it activates the mutant that `ERAFT_MUTANT` names.

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eraft::cli::main_with_mutants()
}

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!("eraft-planted: built for the simulator (`--cfg madsim`), which has no real processes");
    std::process::ExitCode::from(70)
}
