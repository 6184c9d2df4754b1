//! The program behind `cargo schedulers`. It is an example, so that `cargo install` does not install it.

use std::process::ExitCode;

use clap::Parser;
use eraft_base::untrusted;
use eraft_sim_schedulers::verdict::{Arguments, execute};
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::output::Stream;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            let _ = untrusted::print_usage(&error);
            return ExitCode::from(if error.use_stderr() { 2 } else { 0 });
        }
    };
    let started = eraft_sim_pure::watchdog::start().map_err(Failure::usage);
    match started.and_then(|()| execute(&arguments, &mut Stream(std::io::stdout().lock()))) {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            eprintln!("schedulers: {}", untrusted::message(&failure.message));
            ExitCode::from(failure.code)
        }
    }
}
