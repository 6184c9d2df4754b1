//! The flags that select one Raft group, for the `member` commands.

use std::str::FromStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use crate::cli::common::client::Reach;
use crate::cli::common::failure::{Code, Failure, outcome};
use crate::cli::common::target::{Fallback, Target, TargetArgs};
use crate::cli::common::values::{Cluster, group_id};
use eraft_base::types::GroupId;
use eraft_client::{Client, Which};
use eraft_ops::Connection;
use eraft_ops::foreign::check_listed;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GroupArgs {
    #[command(flatten)]
    target: TargetArgs<false, true>,
    #[command(flatten)]
    group: GroupFlag,
    #[command(flatten)]
    reach: Reach,
}

const GROUP: &str = "group";

/// `--group`. Its value is parsed only when it is needed, because `--cluster` overrides the variable.
#[derive(Clone, Debug)]
struct GroupFlag {
    text: Option<String>,
    is_on_command_line: bool,
}

impl clap::Args for GroupFlag {
    fn augment_args(command: Command) -> Command {
        let help =
            "With --endpoints and a sharded cluster: the ID of a shard group, or ctrler for the controllers";
        command.arg(Arg::new(GROUP).long(GROUP).value_name("GID").help(help))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for GroupFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_on_command_line = matches.value_source(GROUP) == Some(ValueSource::CommandLine);
        Ok(Self { text: matches.get_one::<String>(GROUP).cloned(), is_on_command_line })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// A group of a sharded cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupName {
    Ctrlers,
    Shard(GroupId),
}

impl FromStr for GroupName {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "ctrler" | "ctrlers" | "controller" | "controllers" => Ok(Self::Ctrlers),
            _ => group_id(text.strip_prefix('g').unwrap_or(text)).map(Self::Shard).map_err(|_| {
                Failure::usage(format!("--group {text}: expected a group ID such as 100, or ctrler"))
            }),
        }
    }
}

impl GroupArgs {
    /// Returns a connection to the group. An endpoint does not imply its own group, because it may be a load balancer and all
    /// groups use the same node IDs.
    pub(crate) async fn connect(&self, fallback: Fallback) -> Result<Connection, Failure> {
        if self.group.is_on_command_line && self.target.lists_nodes() {
            return Err(Failure::usage(
                "--group cannot be used with --cluster, which selects the group; pass --endpoints",
            ));
        }
        let name = self.group.text.as_deref().filter(|_| !self.target.lists_nodes());
        let name = name.map(GroupName::from_str).transpose()?;
        let nodes = match (self.target.resolve(&self.reach, fallback).await?, name) {
            (Target::Group(nodes), None) | (Target::Ctrlers(nodes), Some(GroupName::Ctrlers)) => nodes,
            (Target::Group(_), Some(_)) => {
                return Err(Failure::usage(
                    "the cluster is not sharded and has only one group; omit --group",
                ));
            }
            (Target::Ctrlers(ctrlers), Some(GroupName::Shard(group))) => {
                let nodes = self.members(&ctrlers, group).await?;
                let cluster = self.reach.connect(&Target::Ctrlers(ctrlers))?;
                check_listed(&cluster, nodes.nodes().into_values().collect()).await?;
                nodes
            }
            (Target::Ctrlers(_), None) => {
                return Err(Failure::usage(
                    "the cluster is sharded, so pass --group GID or --group ctrler; `eraft status` shows the groups. Without \
                     the controllers, pass the group's addresses in --cluster",
                ));
            }
        };
        self.reach.connect(&Target::Group(nodes))
    }

    /// Looks up the addresses of `group` in the latest config.
    async fn members(&self, ctrlers: &Cluster, group: GroupId) -> Result<Cluster, Failure> {
        let client = Client::new(self.reach.options(ctrlers.nodes()), self.reach.surroundings()?, None);
        let what = format!("--group {group}");
        let config = outcome(&what, client.query(Which::Latest).await, "check `eraft query`")?.config;
        let addresses = config.as_ref().and_then(|config| config.addresses(group));
        addresses.cloned().map(Cluster::from).ok_or_else(|| {
            let message = format!(
                "{what}: no such group has joined the cluster; see `eraft query`, or pass its addresses in --cluster"
            );
            Failure::new(Code::Refused, message)
        })
    }
}
