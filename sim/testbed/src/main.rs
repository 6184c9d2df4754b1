//! The command `eraft-testbed`, which tests the programs that a TOML file describes.

fn main() -> std::process::ExitCode {
    eraft_testbed::programs_main()
}
