//! Selects the nodes that an admin command targets: those in `--node`, or the whole cluster.

use std::net::SocketAddr;

use clap::{Arg, ArgMatches, Command};

use crate::cli::common::client::Reach;
use crate::cli::common::failure::Failure;
use crate::cli::common::target::{Fallback, TargetArgs};
use crate::cli::common::values::Cluster;
use eraft_env::Env;
use eraft_ops::rpc::{self, Answer};
pub(crate) use eraft_ops::rpc::{accepted, ask_each, dial};

const NODE: &str = "node";

/// The nodes that a command targets.
#[derive(Clone, Debug)]
pub(crate) enum Nodes {
    /// The nodes at these addresses.
    These(Cluster),
    /// All nodes of the cluster.
    All(TargetArgs),
}

impl clap::Args for Nodes {
    fn augment_args(command: Command) -> Command {
        let parser = |text: &str| text.parse::<Cluster>();
        let node = Arg::new(NODE).long(NODE).value_name("A,B").value_parser(parser);
        <TargetArgs>::augment_args(
            command.arg(node.help("Target only the nodes at these addresses instead of the whole cluster")),
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Nodes {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        match matches.get_one::<Cluster>(NODE) {
            Some(nodes) => Ok(Self::These(nodes.clone())),
            None => TargetArgs::from_arg_matches(matches).map(Self::All),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Nodes {
    /// Returns the addresses of the nodes. For shard groups, these come from the controllers' latest config.
    pub(crate) async fn addresses(
        &self,
        reach: &Reach,
        around: &Env,
        fallback: Fallback,
    ) -> Result<Vec<SocketAddr>, Failure> {
        let groups = match self {
            Self::These(nodes) => vec![nodes.clone()],
            Self::All(target) => {
                reach.connection(&target.resolve(reach, fallback).await?, around.clone()).groups().await?
            }
        };
        Ok(groups.iter().flat_map(|group| group.nodes().into_values()).collect())
    }
}

/// Returns the first failure in `answers`, prefixed with the command `what` and the address of the node.
pub(crate) fn first_failure<T>(what: &str, answers: Vec<Answer<T>>) -> Result<(), Failure> {
    Ok(rpc::first_failure(what, answers)?)
}
