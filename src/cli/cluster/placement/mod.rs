//! Commands that manage shard groups and shard placement through the controllers.
//!
//! Each change is one entry in the controllers' log and creates at most one new config. Errors that are evident from
//! the command line (exit code 2) are never sent. The controllers validate everything else and reject invalid changes
//! with a message (exit code 1).

mod advice;
mod follow;
mod groups;
mod leaders;
mod plan;
mod query;
mod rebalance;
mod scale;
mod visit;

use serde_json::json;

use self::groups::{GroupAt, encode};
use self::visit::VisitArgs;
use crate::cli::common::client::CtrlersArgs;
use crate::cli::common::failure::{Code, Failure, outcome};
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use eraft_base::errors::ErrorCode;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::internal::*;
use eraft_client::{Client, Outcome, Which};
use eraft_ops::space::preview;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{Create, GroupIds, Move, Stop, StopPhase};

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum PlacementCommand {
    /// Add shard groups to the cluster and rebalance the shards evenly.
    #[command(after_help = "Examples:
  eraft join 100=10.0.1.1:6001,10.0.1.2:6001,10.0.1.3:6001
  eraft join 100=127.0.0.1:6001 101=127.0.0.1:6002     one config for both, with fewer shard moves

GID is the --gid of the group's nodes (1 or higher), and the addresses are their --cluster list. The nodes can be
started later.
Exit code 1 if a group has already joined (see `eraft update`) or an address belongs to another group or cluster,
and while the autoscaler is stopping one of the groups.")]
    Join(Join),
    /// Remove shard groups and migrate their shards to the remaining groups.
    #[command(after_help = "Examples:
  eraft leave 101
  eraft leave 101 102

Keep the group's nodes running until `eraft status` shows no shards on them, because the other groups copy the data
from these nodes.
If the last group leaves, no key can be read or written.")]
    Leave(Leave),
    /// Move a shard to a group and pin it, so that rebalancing does not move it.
    #[command(after_help = "Examples:
  eraft move 3 101 --endpoints db1:5001
  eraft unpin 3                          rebalancing may move it again")]
    Move(MoveTo),
    /// Unpin a manually moved shard and rebalance.
    #[command(after_help = "Examples:
  eraft unpin 3")]
    Unpin(Unpin),
    /// Change the addresses of joined groups without moving shards.
    #[command(after_help = "Examples:
  eraft update 100=10.0.2.1:6001,10.0.2.2:6001,10.0.2.3:6001

The nodes can be started at the new addresses later. Exit code 1 if an address belongs to another group or cluster.")]
    Update(Update),
    /// Show a shard config: the assignment of shards to groups.
    #[command(after_help = "Examples:
  eraft query                            the latest
  eraft query 3
  eraft query -o json | jq '.shards[] | select(.pinned)'

Exit code 1 if the config does not exist or is no longer retained.")]
    Query(query::Query),
    /// Reapply an earlier shard config (groups, shard owners and pins); shards migrate to match.
    #[command(after_help = "Examples:
  eraft query 3 && eraft rollback 3

Groups that are currently joined keep their current addresses.")]
    Rollback(Rollback),
    /// Set the number of shards of a new cluster, before the first group joins.
    #[command(after_help = "Examples:
  eraft create --shards 256

The default is 10 shards. Exit code 1 if the cluster's config has already been changed.")]
    Create(CreateCluster),
    /// Balance shards between groups by measured requests and bytes, or leaders between machines.
    #[command(after_help = "Examples:
  eraft rebalance                        measure for 10s and print a plan
  eraft rebalance --apply
  eraft rebalance --continuous --window 1m
  eraft rebalance --continuous --standby 101=db4:5001,db5:5001,db6:5001 --group-requests 20000
  eraft rebalance plan --leave 100       preview the removal of a group
  eraft rebalance leaders --apply        spread the leaders over the machines

Busy shards are swapped with quiet ones, so the numbers of shards stay even. Pinned shards never move.
With --standby, groups also join and leave as the load changes: see docs/operate/AUTOSCALING.md.
Exit code 3 while a shard is migrating or a group has no leader.")]
    Rebalance(Box<rebalance::Rebalance>),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Join {
    /// Group IDs, each with its node addresses in node ID order.
    #[arg(value_name = "GID=A,B,C", required = true)]
    groups: Vec<GroupAt>,
    #[command(flatten)]
    visit: VisitArgs,
    #[command(flatten)]
    stops: StopArgs,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

/// The flags of every change of the config.
#[derive(Clone, Debug, clap::Args)]
struct ChangeArgs {
    /// Make the change although the controllers were recovered and a group does not answer. If that group has a config that they
    /// have lost, a shard can get two owners or none.
    #[arg(long)]
    ignore_silent_groups: bool,
    #[command(flatten)]
    ctrlers: CtrlersArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct StopArgs {
    /// Add a group although the autoscaler's stop command for it has not finished. If that command still takes effect, the
    /// group's keys are unavailable until it is started again.
    #[arg(long)]
    ignore_pending_stop: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Leave {
    /// IDs of the groups to remove.
    #[arg(value_name = "GID", required = true)]
    groups: Vec<u64>,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MoveTo {
    /// Shard number, starting at 0.
    shard: u64,
    /// ID of the destination group.
    #[arg(value_name = "GID")]
    group: u64,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Unpin {
    /// Shard number, starting at 0.
    shard: u64,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Update {
    /// Group IDs, each with its node addresses in node ID order.
    #[arg(value_name = "GID=A,B,C", required = true)]
    groups: Vec<GroupAt>,
    #[command(flatten)]
    visit: VisitArgs,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Rollback {
    /// Number of the config to restore.
    num: u64,
    #[command(flatten)]
    stops: StopArgs,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateCluster {
    /// Number of shards; cannot be changed later.
    #[arg(long, value_name = "N")]
    shards: u64,
    #[command(flatten)]
    ctrlers: ChangeArgs,
}

impl PlacementCommand {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        // `to_visit` holds the command and the groups whose addresses are checked before the change.
        let mut to_visit = None;
        let mut overrides_stops = false;
        let (what, change, ChangeArgs { ignore_silent_groups, ctrlers }) = match self {
            Self::Join(Join { groups, visit, stops, ctrlers }) => {
                overrides_stops = stops.ignore_pending_stop;
                to_visit = Some(("join", groups.clone(), visit));
                (format!("join {}", groups::ids(&groups)), Change::Join(encode(&groups)), ctrlers)
            }
            Self::Leave(Leave { groups, ctrlers }) => {
                let ids: Vec<_> = groups.iter().map(u64::to_string).collect();
                (format!("leave {}", ids.join(" ")), Change::Leave(GroupIds { groups }), ctrlers)
            }
            Self::Move(MoveTo { shard, group, ctrlers }) => {
                (format!("move {shard} {group}"), Change::Move(Move { shard, group }), ctrlers)
            }
            Self::Unpin(Unpin { shard, ctrlers }) => {
                (format!("unpin {shard}"), Change::Unpin(shard), ctrlers)
            }
            Self::Update(Update { groups, visit, ctrlers }) => {
                to_visit = Some(("update", groups.clone(), visit));
                (format!("update {}", groups::ids(&groups)), Change::Update(encode(&groups)), ctrlers)
            }
            Self::Rollback(Rollback { num, stops, ctrlers }) => {
                overrides_stops = stops.ignore_pending_stop;
                (format!("rollback {num}"), Change::Rollback(num), ctrlers)
            }
            Self::Create(CreateCluster { shards, ctrlers }) => {
                ("create".to_owned(), Change::Create(Create { shards }), ctrlers)
            }
            Self::Query(query) => return query.run(output).await,
            Self::Rebalance(rebalance) => return rebalance.run(output).await,
        };
        let ctrlers = ctrlers.resolve(Fallback::Never).await?;
        let mut notes = match to_visit {
            Some((command, groups, flags)) => visit::visit(command, &groups, flags, &ctrlers).await?,
            None => Vec::new(),
        };
        let may_remove_groups = matches!(change, Change::Leave(_) | Change::Rollback(_));
        let client = ctrlers.client()?;
        let connection = ctrlers.connection()?;
        let preview = preview(&connection, &client, &change).await;
        if let Some(why) = preview.as_ref().and_then(|preview| preview.freezes.as_ref()) {
            return Err(Failure::new(Code::Refused, format!("{what}: refused: {why}")));
        }
        if overrides_stops {
            override_stops(&client, &change).await;
        }
        let num = make(&client, &what, change, ignore_silent_groups).await?;
        if may_remove_groups {
            notes.extend(warn_after_removal(&client, num).await);
        }
        notes.extend(preview.iter().flat_map(|preview| preview.forecast.warnings(num)));
        notes.iter().for_each(|words| note(words));
        match output.is_json() {
            true => output.json(&json!({ "config": num })),
            false => output.line(&format!("OK: config {num}")),
        }
    }
}

/// Makes the controllers forget the pending stops of the groups that `change` adds. If that fails, they refuse `change`.
async fn override_stops(client: &Client, change: &Change) {
    let groups: Vec<u64> = match change {
        Change::Join(joining) => joining.groups.iter().map(|at| at.group).collect(),
        Change::Rollback(num) => {
            let config = client
                .query(Which::Num(ConfigNum(*num)))
                .await
                .into_result()
                .ok()
                .and_then(|found| found.config);
            config.iter().flat_map(|config| config.groups.keys()).map(|group| group.0).collect()
        }
        _ => Vec::new(),
    };
    for group in groups {
        let _ = client
            .change(Change::Stop(Stop { group, phase: StopPhase::Overridden.into(), ..Stop::default() }))
            .await;
    }
}

/// Returns a warning about config `num`, in which an operator has just removed groups.
async fn warn_after_removal(client: &Client, num: ConfigNum) -> Option<String> {
    let config = client.query(Which::Num(num)).await.into_result().ok()?.config?;
    if config.groups.is_empty() {
        return Some(format!(
            "warning: the last group has left, so no key can be read or written. The groups still have their \
             data. To undo this, run: eraft rollback {}",
            num.0.saturating_sub(1)
        ));
    }
    let groups: Vec<GroupId> = config.groups.keys().take(1).chain(config.left.keys()).copied().collect();
    let (registry, _) = client.registry(Default::default(), &groups).await.ok()?;
    // In a cluster of an earlier release, no group has a record.
    registry.of(groups[0]).identity?;
    let absent = config
        .left
        .keys()
        .find(|group| registry.of(**group).active && registry.of(**group).identity.is_none())?;
    Some(format!(
        "warning: group {absent} has never contacted the controllers, and the migrations of its shards will wait for it. Start the \
         group, run `eraft join {absent}=HOST:PORT,…` with its correct addresses, and let it leave again"
    ))
}

/// Has the controllers make a config. `what` names the change for messages.
pub(crate) async fn make(
    client: &Client,
    what: &str,
    change: Change,
    ignores_silence: bool,
) -> Result<ConfigNum, Failure> {
    let mut answer = client.change_after_asking_groups(change.clone(), ignores_silence).await;
    if answer.code() == Some(ErrorCode::NoChange)
        && let Some(num) = relocation(client, &change).await
    {
        answer = Outcome::Ok(num);
    }
    if !matches!(answer, Outcome::Unknown(_)) {
        client.close().await; // a loop of one-shot commands must not fill the table of sessions
    }
    outcome(what, advice::advised(answer), "check `eraft query`")
}

/// Returns the config in which a group of the update `change` has changed its addresses itself. A script that moves nodes and then
/// runs `eraft update` must not fail because the group was faster.
async fn relocation(client: &Client, change: &Change) -> Option<ConfigNum> {
    let Change::Update(update) = change else { return None };
    let groups: Vec<GroupId> = update.groups.iter().map(|at| GroupId(at.group)).collect();
    let (registry, _) = client.registry(Default::default(), &groups).await.ok()?;
    registry.groups.iter().map(|record| record.relocated_in).filter(|num| *num != 0).max().map(ConfigNum)
}
