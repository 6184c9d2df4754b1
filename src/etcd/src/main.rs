//! The `eraft-etcd` binary.

fn main() -> std::process::ExitCode {
    eraft_etcd::cli::main()
}
