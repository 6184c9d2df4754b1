//! This store beside etcd: the same clients, sizes and operations on three processes of each in turn, on one machine.
//! `make bench-etcd` runs it. With several `--eraft NAME=PATH` it compares binaries of this store as well.
//! The subcommand `server` measures `eraft-etcd` beside etcd, with the same client: `make bench-etcd` runs it too.
//! The subcommands `api` and `watches` measure the HTTP and typed gRPC APIs: `make bench-api`.
//! The subcommand `failover` measures the longest put when the leader is killed: `make bench-failover`.
//! The subcommand `coordination` measures transactions, leases and prefix watches: `make bench-coordination`.
#![cfg_attr(madsim, allow(unused))]

#[cfg(not(madsim))]
mod api;
#[cfg(not(madsim))]
mod cluster;
#[cfg(not(madsim))]
mod coordination;
#[cfg(not(madsim))]
mod eraft_client;
#[cfg(not(madsim))]
mod etcd_client;
#[cfg(not(madsim))]
mod failover;
#[cfg(not(madsim))]
mod floor;
#[cfg(not(madsim))]
mod instant;
#[cfg(not(madsim))]
mod load;
#[cfg(not(madsim))]
mod report;
#[cfg(not(madsim))]
mod run;
#[cfg(not(madsim))]
mod scale;
#[cfg(not(madsim))]
mod server;

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    run::main()
}

/// The simulator builds everything, but has no processes.
#[cfg(madsim)]
fn main() {}
