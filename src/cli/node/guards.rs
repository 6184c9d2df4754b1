//! Flags that protect a node's data against a full disk and silent corruption.

use std::time::Duration;

use crate::cli::common::values::{byte_count, duration};
use eraft_node::process::NodeBuilder;
use eraft_node::process::room::Reserve;
use eraft_node::service::Served;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Guards {
    /// Storage quota for the total size of keys and values. Once it is reached, all writes except deletes are rejected.
    /// The leader's setting applies. Unlimited by default.
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    quota: Option<usize>,
    /// Minimum free disk space, such as 1GiB or 5%. Unless a majority of voters has this much, all writes except
    /// deletes are rejected. The default is smaller on disks below 2.5GiB, and larger if --write-buffer needs it [default: 256MiB].
    #[arg(long, value_name = "BYTES|PERCENT")]
    disk_reserve: Option<Reserve>,
    /// Interval between background consistency checks of all replicas. A replica that differs from the majority is
    /// repaired from a snapshot. 0s disables the checks [default: 24h].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    compare_every: Option<Duration>,
}

impl Guards {
    pub(crate) fn apply<M: Served>(&self, mut builder: NodeBuilder<M>) -> NodeBuilder<M> {
        if let Some(bytes) = self.quota {
            builder = builder.quota(bytes as u64);
        }
        if let Some(reserve) = self.disk_reserve {
            builder = builder.disk_reserve(reserve);
        }
        if let Some(interval) = self.compare_every {
            builder = builder.consistency_check_interval(interval);
        }
        builder
    }
}
