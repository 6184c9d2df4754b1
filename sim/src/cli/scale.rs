//! The `scale` command, which compares the throughput of clusters with more and more groups.

use std::io::Write;

use clap::Args;

use super::Failure;
use super::output::{self, Output};
use crate::runner;
use crate::world::scale::{Figures, Load, Trial};

const HEADER: [&str; 13] = [
    "load",
    "groups",
    "ops/s",
    "ratio",
    "failed",
    "disk busy",
    "entries/op",
    "busiest/mean",
    "sessions/group",
    "conns/node",
    "conns/ctrler",
    "ctrler req/s",
    "ctrler kB/s",
];

#[derive(Debug, Args)]
#[command(
    after_help = "Each group has three nodes, and adds 10,000 keys and one client. Values have 100 bytes. \
                        Ratios are relative to the first row of a load. The disks are the limit if `disk busy` is close \
                        to 1. `busiest/mean` compares the numbers of log entries of the groups.\n\n\
                        Example:\n  cargo sim scale --groups 1,4 --loads txn"
)]
pub(super) struct Arguments {
    /// The numbers of groups to compare.
    #[arg(long, value_name = "N,…", default_value = "1,2,4,8,32", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=64))]
    groups: Vec<u64>,
    /// The number of shards of every cluster [default: 8 for each group].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=4_096))]
    shards: Option<u64>,
    /// The kinds of requests, which are measured separately.
    #[arg(long, value_name = "KIND,…", default_value = "put,txn", value_delimiter = ',')]
    loads: Vec<Load>,
    /// The concurrent requests of each client.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    in_flight: u64,
    /// The write bandwidth of each node's disk, in kB per second.
    #[arg(long, value_name = "KB", default_value_t = 200, value_parser = clap::value_parser!(u64).range(50..=100_000))]
    disk_kb: u64,
    /// The simulated seconds to measure, after the warm-up.
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// The random seed.
    #[arg(long, default_value_t = 0, env = "ERAFT_SEED")]
    seed: u64,
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let Arguments { ref groups, ref loads, shards, disk_kb, in_flight, seconds, seed } = *arguments;
    let (mut rows, mut has_failed) = (Vec::new(), false);
    for &load in loads {
        let mut first = None;
        for &groups in groups {
            let shards = shards.unwrap_or(8 * groups);
            let trial = Trial {
                seed,
                load,
                groups,
                shards,
                in_flight,
                disk_bytes_per_second: disk_kb * 1_000,
                seconds,
            };
            let figures = runner::in_thread(seed, || Ok(trial.run()))?;
            has_failed |= figures.failed > 0;
            rows.push(cells(trial, &figures, *first.get_or_insert(figures.completed)).to_vec());
        }
    }
    output::rows(out, Output::Table, &HEADER, &rows)?;
    Ok(has_failed.into())
}

/// Formats the results. `first` is the number of requests that the first cluster completed.
fn cells(
    Trial { load, groups, seconds, .. }: Trial,
    figures: &Figures,
    first: u64,
) -> [String; HEADER.len()] {
    let ratio = |a: u64, b: u64| format!("{:.2}", a as f64 / b as f64);
    let (entries, most) = (figures.entries.iter().sum(), figures.entries.iter().max().copied().unwrap_or(0));
    [
        format!("{load:?}").to_lowercase(),
        groups.to_string(),
        (figures.completed / seconds).to_string(),
        ratio(figures.completed, first),
        figures.failed.to_string(),
        ratio(figures.disk_busy.as_millis() as u64, seconds * 1_000),
        ratio(entries, figures.completed),
        ratio(most * figures.entries.len() as u64, entries),
        figures.sessions.to_string(),
        figures.node_connections.to_string(),
        figures.ctrler_connections.to_string(),
        (figures.ctrler_requests / seconds).to_string(),
        ratio(figures.ctrler_bytes, seconds * 1_000),
    ]
}
