//! `member`: shows and changes the members of a group and its leader.

use serde_json::json;

use crate::cli::cluster::drain::Drain;
use crate::cli::cluster::group::GroupArgs;
use crate::cli::cluster::members::{Add, List, Promote, Remove, Replace};
use crate::cli::common::client::Reach;
use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::common::target::{Fallback, Target};
use crate::cli::common::values::Cluster;
use eraft_base::types::NodeId;
use eraft_ops::members::{bootstrap_without, confirm, transfer_leadership};

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Member {
    /// Transfer leadership to another member without downtime.
    #[command(after_help = "Examples:
  eraft member transfer --to 2 --endpoints db1:5001
  eraft member transfer --to 2 --endpoints db1:5001 --group 100      in a sharded cluster

The leader pauses new writes, brings the target up to date and tells it to start an election. If the transfer does
not finish within an election timeout, the old leader resumes. Clients retry automatically.
Exit codes: 0 the target is the leader, 1 the transfer failed (the target is not a voter, is too far behind or is
unreachable, or another node was elected), 3 there is no leader, 4 outcome unknown (check `eraft status`).")]
    Transfer(Transfer),
    /// Drain a running node for maintenance: transfer its leadership and mark it not ready.
    #[command(after_help = "Examples:
  eraft member drain 2                    before maintenance on its host
  eraft member drain 2 --end              return it to service

A drained node keeps its vote and its data, and is the leader only if no other node can be. Its /readyz returns 503,
so load balancers and Kubernetes send clients elsewhere. The drain lasts until --end or until the node restarts.
Exit codes: 0 success, 1 there is no such member, or it is still the leader because no other node can take over, 3
the node does not respond.")]
    Drain(Drain),
    /// List the members of the group.
    #[command(after_help = "Examples:
  eraft member list --endpoints db1:5001
  eraft member list --endpoints db1:5001 --group ctrler      the controllers of a sharded cluster

One address is enough. BEHIND is the number of log entries that a member is missing.
ROLE is one of: leader; voter; learner (replicates data but does not vote); awaited (added, but not started yet);
joining or leaving (a voter being added or removed by joint consensus).")]
    List(List),
    /// Add a node as a learner, and promote it to voter once it has caught up.
    #[command(after_help = "Examples:
  eraft member add db4:5001 --cluster db1:5001
  eraft serve kv --join db1:5001 --db /var/lib/eraft      run on db4, before or after the command above

Waits without a time limit until the node has started and caught up; --timeout applies to each request. If the
command is interrupted, run it again to resume. The group continues to serve during the change.")]
    Add(Add),
    /// Promote learners to voters.
    #[command(after_help = "Examples:
  eraft member promote 4 --cluster db1:5001

Use this for members added with --learner. The command waits until they have caught up. It is refused if too few of
the resulting voters are reachable to form a quorum; --force skips both checks.")]
    Promote(Promote),
    /// Remove members from the group. They cannot rejoin with the same data directories.
    #[command(after_help = "Examples:
  eraft member remove 3 --cluster db1:5001

If the leader is removed, it transfers leadership. The command is refused if too few of the remaining voters are
reachable to form a quorum; --force skips this check. A removed node reports its removal and stops serving. Stop it,
and keep its data directory until the group is healthy.")]
    Remove(Remove),
    /// Replace a member with a new node, or readmit a member that lost its disk.
    #[command(after_help = "Examples:
  eraft member replace 3 db4:5001 --cluster db1:5001
  eraft serve kv --join db1:5001 --db /var/lib/eraft      run on db4, before or after the command above

  eraft member replace 3 --cluster db1:5001               n3 lost its disk
  eraft serve kv --join db1:5001 --db /var/lib/eraft      run on its host, or use its original flags

With an address, the new node catches up first and is then swapped for the old member in one step, so the number of
voters never drops.
Without an address, the member keeps its ID and address and restarts with an empty data directory. Its old data is
invalid from then on, so do not restore the old disk.
The command is refused if the other members cannot form a quorum; --force skips this check.")]
    Replace(Replace),
    /// Bootstrap a new group without nodes that will never start.
    #[command(after_help = "Examples:
  eraft member found --without 3 --cluster db1:5001,db2:5001,db3:5001

A new group normally bootstraps only when all listed nodes are running, because a missing node might hold data from
an existing group. Exclude only nodes that have never held data. `eraft status` shows which nodes the bootstrap is
waiting for.
Exit codes: 0 the other nodes bootstrap, 1 refused (an excluded node is running, or the group is already
bootstrapped), 3 one of the other nodes does not respond.")]
    Found(Found),
    /// Let a shard group that has restarted serve without the controllers.
    #[command(after_help = "Examples:
  eraft member confirm --cluster db1:6001                 the address of any member of the group

A shard group whose members have all restarted serves no keys until the controllers confirm its shard config. If the
group was restored from older disks, this command makes it accept writes to shards that it has handed over since, and
those writes are lost. Prefer to start the controllers.
The consent is not stored. It lasts through a rolling restart, and ends once all members have stopped.
Exit codes: 0 the group serves, 1 the group knows that its config is outdated and allows only backups, 3 the group
has no leader.")]
    Confirm(Confirm),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Found {
    /// IDs of the nodes to exclude from the bootstrap.
    #[arg(long, value_name = "N,…", required = true, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    without: Vec<u64>,
    // There is no --endpoints, because a group has no members to discover before its bootstrap.
    /// Addresses of all initial nodes of the group in node ID order, as HOST:PORT,HOST:PORT,…
    #[arg(long, value_name = "A,B,C")]
    cluster: Cluster,
    #[command(flatten)]
    reach: Reach,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Confirm {
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Transfer {
    /// ID of the new leader.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    #[command(flatten)]
    group: GroupArgs,
}

impl Member {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Member::Transfer(transfer) => transfer.run(output).await,
            Member::Found(found) => found.run(output).await,
            Member::Confirm(confirm) => confirm.run(output).await,
            Member::Drain(drain) => drain.run(output).await,
            Member::List(list) => list.run(output).await,
            Member::Add(add) => add.run(output).await,
            Member::Promote(promote) => promote.run(output).await,
            Member::Remove(remove) => remove.run(output).await,
            Member::Replace(replace) => replace.run(output).await,
        }
    }
}

impl Found {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let without: Vec<NodeId> = self.without.iter().copied().map(NodeId).collect();
        let nodes = bootstrap_without(&self.reach.connect(&Target::Group(self.cluster))?, &without).await?;
        let founders: Vec<u64> = nodes.iter().map(|node| node.0).collect();
        if output.is_json() {
            return output.json(&json!({ "founders": founders }));
        }
        let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        output.line(&format!("OK: bootstrapping with {}", names.join(", ")))
    }
}

impl Confirm {
    async fn run(self, output: Output) -> Result<(), Failure> {
        confirm(&self.group.connect(Fallback::Never).await?).await?;
        match output.is_json() {
            true => output.json(&json!({ "confirmed": true })),
            false => {
                output.line("OK: the group serves without the controllers until all its members have stopped")
            }
        }
    }
}

impl Transfer {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let (connection, now) = (self.group.connect(Fallback::Never).await?, NodeId(self.to));
        let moved = transfer_leadership(&connection, now).await?;
        if output.is_json() {
            return output.json(&json!({ "leader": now.0, "transferred": moved }));
        }
        output.line(&format!("{now} is {} the leader", if moved { "now" } else { "already" }))
    }
}
