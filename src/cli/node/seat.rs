//! Parses a node's identity: `--id` and `--cluster`, or `--join`.
//!
//! Client commands also use `ERAFT_CLUSTER`, so it is often set where a node is started with `--join`. A flag therefore
//! takes precedence over an environment variable, and a variable over the configuration file. Only a conflict at the
//! same level is an error. Clap cannot express this, so the flags are parsed manually.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};

use crate::cli::common::values::Cluster;
use eraft_base::types::NodeId;

const ID: &str = "id";
const CLUSTER: &str = "cluster";
const JOIN: &str = "join";

/// What a node is told about its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seat {
    /// The node's id, and all nodes.
    Told { id: NodeId, nodes: Cluster },
    /// The node is added to a group that these nodes belong to.
    Joins(Cluster),
}

impl Seat {
    /// The node's id, unless the group tells it.
    pub(crate) fn id(&self) -> Option<NodeId> {
        match self {
            Seat::Told { id, .. } => Some(*id),
            Seat::Joins(_) => None,
        }
    }
}

impl clap::Args for Seat {
    fn augment_args(command: Command) -> Command {
        let list = |name: &'static str, value: &'static str| {
            Arg::new(name).long(name).value_name(value).value_parser(|text: &str| text.parse::<Cluster>())
        };
        let id = Arg::new(ID).long(ID).value_name("N").value_parser(value_parser!(u64));
        command
            .arg(id.help("Node ID: the position of this node's address in --cluster, starting at 1"))
            .arg(list(CLUSTER, "A,B,C").help(
                "Addresses of all nodes as HOST:PORT,HOST:PORT,…; use the same list on every node. If removed \
                 members left gaps in the IDs, write 1=HOST:PORT,4=HOST:PORT,…",
            ))
            .arg(list(JOIN, "A,B").help(
                "Addresses of existing members, for a node added with `eraft member add` or `replace`. Use \
                 instead of --id and --cluster",
            ))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Seat {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let weight = |name| match matches.value_source(name) {
            Some(ValueSource::CommandLine) => 3,
            Some(ValueSource::EnvVariable) => 2,
            Some(_) => 1, // the configuration file
            None => 0,
        };
        let list = |name| matches.get_one::<Cluster>(name).cloned();
        let error = |kind, text: &str| Err(clap::Error::raw(kind, text));
        let (joins, told) = (weight(JOIN), weight(ID).max(weight(CLUSTER)));
        if joins > 0 && joins == told {
            let text = "--join cannot be used with --id or --cluster: a joining node gets both from the existing members";
            return error(ErrorKind::ArgumentConflict, text);
        }
        if let Some(members) = list(JOIN).filter(|_| joins > told) {
            return Ok(Self::Joins(members));
        }
        match (matches.get_one::<u64>(ID), list(CLUSTER)) {
            (Some(id), Some(nodes)) => Ok(Self::Told { id: NodeId(*id), nodes }),
            _ => error(
                ErrorKind::MissingRequiredArgument,
                "no node identity given: --id <N> and --cluster <A,B,C> are required, or --join <A,B> for a \
                 node that is being added to a group",
            ),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    /// Reads `arguments` as if `file` were the node's configuration file.
    fn seat(arguments: &[&str], file: &[(&'static str, &'static str)]) -> Result<Seat, String> {
        let command = Seat::augment_args(Command::new("test").no_binary_name(true));
        let command = command.mut_args(|arg| {
            let value = file.iter().find(|(name, _)| arg.get_id() == name);
            value.map_or(arg.clone(), |(_, value)| arg.default_value(*value))
        });
        let matches = command.try_get_matches_from(arguments).map_err(|error| error.to_string())?;
        Seat::from_arg_matches(&matches).map_err(|error| error.to_string())
    }

    #[test]
    fn a_node_has_a_place_or_joins_and_what_is_said_more_explicitly_counts() {
        let (told, joins) = (["--id", "2", "--cluster", "a:1,b:1"], ["--join", "a:1"]);
        let place = Seat::Told { id: NodeId(2), nodes: "a:1,b:1".parse().unwrap() };
        let join = Seat::Joins("a:1".parse().unwrap());
        assert_eq!((seat(&told, &[]), seat(&joins, &[])), (Ok(place.clone()), Ok(join.clone())));
        assert_eq!(seat(&joins, &[("cluster", "a:1,b:1")]), Ok(join));
        assert_eq!(seat(&told, &[("join", "a:1")]), Ok(place));
        assert!(seat(&[&told[..], &joins[..]].concat(), &[]).unwrap_err().contains("--join cannot be used"));
        assert!(seat(&["--id", "2"], &[]).unwrap_err().contains("--cluster <A,B,C> are required"));
    }
}
