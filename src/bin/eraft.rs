//! The `eraft` binary: servers, clients and operator commands. The implementation is in `src/cli`.

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eraft::cli::main()
}

/// The simulation build has no production storage or network code, so this binary cannot run.
#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!("eraft: this binary was built for the simulator (--cfg madsim); build it without that flag");
    std::process::ExitCode::from(70)
}
