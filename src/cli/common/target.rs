//! The flags that select a cluster: `--endpoints` (any nodes), `--ctrlers` (the controllers of a sharded cluster) and `--cluster`
//! (the nodes of one group).
//!
//! A flag takes precedence over all variables, and `ERAFT_CTRLERS` and `ERAFT_CLUSTER` take precedence over `ERAFT_ENDPOINTS`,
//! which must then lead to the same cluster. Two choices of the same rank are an error. Clap cannot express this, so the flags are parsed manually.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use futures_util::future::try_join;

use crate::cli::cluster::settings::is_switched_on;
use crate::cli::common::client::Reach;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::note;
use crate::cli::common::values::Cluster;
use eraft_client::{Endpoints, Topology};
use eraft_env::names::written;
use eraft_ops::rpc::ANSWER_MAX;

const ENDPOINTS: &str = "endpoints";
const CTRLERS: &str = "ctrlers";
const CLUSTER: &str = "cluster";

/// The first port of `eraft up`, unless `--port-base` or its variable sets another.
pub(crate) const DEFAULT_PORT: u16 = 5001;

/// The maximum time for the default endpoint to answer. It is contacted only once.
const DEFAULT_ANSWER_MAX: Duration = Duration::from_secs(5);

/// The nodes that a command connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The controllers of a sharded cluster.
    Ctrlers(Cluster),
    /// The nodes of the one group.
    Group(Cluster),
}

impl From<Topology> for Target {
    fn from(topology: Topology) -> Self {
        match topology {
            Topology::Single(nodes) => Self::Group(nodes.into()),
            Topology::Sharded(ctrlers) => Self::Ctrlers(ctrlers.into()),
        }
    }
}

/// Whether a command that was given no address may use the local cluster of `eraft up`. A production node may listen on the same
/// port, so this depends on the damage that the command can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fallback {
    /// For commands that only read.
    Silent,
    /// For writes to a single key, which need a node with `--default-cluster`. The command names the address on standard error.
    Announced,
    /// For backups, bulk writes and changes to the cluster.
    Never,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Given {
    Target(Target),
    Endpoints(Endpoints),
}

/// `--endpoints`, and those of `--ctrlers` and `--cluster` that the parameters enable.
#[derive(Clone, Debug)]
pub(crate) struct TargetArgs<const HAS_CTRLERS: bool = true, const HAS_CLUSTER: bool = true> {
    given: Option<Given>,
    /// The name of the flag whose variable overrides `ERAFT_ENDPOINTS`, and the overridden endpoints.
    overriding: Option<(&'static str, Endpoints)>,
}

impl<const HAS_CTRLERS: bool, const HAS_CLUSTER: bool> clap::Args for TargetArgs<HAS_CTRLERS, HAS_CLUSTER> {
    fn augment_args(command: Command) -> Command {
        let endpoints = Arg::new(ENDPOINTS)
            .long(ENDPOINTS)
            .value_name("A,B")
            .value_parser(|text: &str| text.parse::<Endpoints>().map_err(|error| error.message().to_owned()))
            .help(
                "Address of any node of the cluster, as HOST:PORT or a URL; list several in case one is down",
            );
        let list = |name: &'static str, help: &'static str| {
            let parser = |text: &str| text.parse::<Cluster>();
            Arg::new(name).long(name).value_name("A,B,C").value_parser(parser).help(help)
        };
        let ctrlers = "Controller addresses in node ID order; use instead of --endpoints";
        let cluster = match HAS_CTRLERS {
            true => "Node addresses of an unsharded (single-group) cluster; use instead of --endpoints",
            false => "Addresses of the group's nodes in node ID order; use instead of --endpoints",
        };
        command
            .arg(endpoints)
            .args(HAS_CTRLERS.then(|| list(CTRLERS, ctrlers)))
            .args(HAS_CLUSTER.then(|| list(CLUSTER, cluster)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const HAS_CTRLERS: bool, const HAS_CLUSTER: bool> clap::FromArgMatches
    for TargetArgs<HAS_CTRLERS, HAS_CLUSTER>
{
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let list = |name, is_offered: bool| is_offered.then(|| matches.get_one::<Cluster>(name).cloned())?;
        let all = [
            (CTRLERS, list(CTRLERS, HAS_CTRLERS).map(Target::Ctrlers).map(Given::Target)),
            (CLUSTER, list(CLUSTER, HAS_CLUSTER).map(Target::Group).map(Given::Target)),
            (ENDPOINTS, matches.get_one::<Endpoints>(ENDPOINTS).cloned().map(Given::Endpoints)),
        ];
        let (flags, variables): (Vec<_>, Vec<_>) = all
            .into_iter()
            .filter_map(|(name, given)| Some((name, given?)))
            .partition(|(name, _)| matches.value_source(name) == Some(ValueSource::CommandLine));
        let conflict = |text: String| Err(clap::Error::raw(ErrorKind::ArgumentConflict, text));
        match (&flags[..], &variables[..]) {
            ([], []) => Ok(Self { given: None, overriding: None }),
            ([(_, given)], _) | ([], [(_, given)]) => Ok(Self { given: Some(given.clone()), overriding: None }),
            ([(one, _), (other, _), ..], _) => conflict(format!(
                "--{one} and --{other} cannot be used together: pass only one of them; --endpoints accepts any node \
                 of any cluster"
            )),
            ([], [(name, given), (_, Given::Endpoints(endpoints))]) => {
                Ok(Self { given: Some(given.clone()), overriding: Some((*name, endpoints.clone())) })
            }
            ([], _) => conflict(
                "ERAFT_CTRLERS and ERAFT_CLUSTER are both set: unset one, or pass --endpoints, --ctrlers or --cluster"
                    .to_owned(),
            ),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<const HAS_CTRLERS: bool, const HAS_CLUSTER: bool> TargetArgs<HAS_CTRLERS, HAS_CLUSTER> {
    /// Whether a flag or a variable selects a cluster.
    pub(crate) fn is_given(&self) -> bool {
        self.given.is_some()
    }

    /// The endpoints, if a flag or a variable gives them.
    pub(crate) fn endpoints(&self) -> Option<&Endpoints> {
        match &self.given {
            Some(Given::Endpoints(endpoints)) => Some(endpoints),
            _ => None,
        }
    }

    /// Whether `--ctrlers` or `--cluster` lists the nodes, so that nothing has to be discovered.
    pub(crate) fn lists_nodes(&self) -> bool {
        matches!(self.given, Some(Given::Target(_)))
    }

    /// Returns the nodes to connect to. Unless the flags list them, an endpoint is asked for them.
    pub(crate) async fn resolve(&self, reach: &Reach, fallback: Fallback) -> Result<Target, Failure> {
        match &self.given {
            Some(Given::Target(target)) => {
                if let Some((name, endpoints)) = &self.overriding {
                    check_same_cluster(name, target, endpoints, reach).await?;
                }
                Ok(target.clone())
            }
            Some(Given::Endpoints(endpoints)) => discover(endpoints, reach).await,
            None if fallback == Fallback::Never => {
                Err(Self::missing("; this command never uses a default address"))
            }
            None => Self::discover_default(reach, fallback).await,
        }
    }

    async fn discover_default(reach: &Reach, fallback: Fallback) -> Result<Target, Failure> {
        let address = default_endpoint().map_err(|cause| Self::missing(&format!("; {cause}")))?;
        let (around, timeout) = (reach.surroundings()?, reach.timeout.min(DEFAULT_ANSWER_MAX));
        let found = async { Endpoints::parse([address])?.discover_once(&around, timeout).await };
        let topology = found.await.map_err(|error| {
            Self::missing(&format!("; no local cluster from `eraft up` was found ({})", error.message()))
        })?;
        if fallback == Fallback::Announced {
            let answer = is_switched_on("default-cluster", vec![address], timeout, &around).await.pop();
            if let Some((_, Err(error))) = &answer {
                return Err(Self::missing(&format!(
                    "; cannot read the settings of the node at {address}: {error}"
                )));
            }
            if !matches!(answer, Some((_, Ok(true)))) {
                return Err(Self::missing(&format!(
                    "; the node at {address} was not started by `eraft up` or with --default-cluster, so writes must name it"
                )));
            }
            note(&format!(
                "using the local cluster at {address}; set --endpoints or ERAFT_ENDPOINTS to choose one"
            ));
        }
        Ok(topology.into())
    }

    /// The failure of a command without an address. `detail` says why the default did not apply.
    fn missing(detail: &str) -> Failure {
        let others = match (HAS_CTRLERS, HAS_CLUSTER) {
            (true, true) => "--ctrlers <A,B,C> or --cluster <A,B,C>",
            (true, false) => "--ctrlers <A,B,C>",
            (false, _) => "--cluster <A,B,C> with the group's addresses, which `eraft status` shows",
        };
        Failure::usage(format!(
            "no cluster address given: --endpoints <A,B> (or ERAFT_ENDPOINTS) is required, or {others}{detail}"
        ))
    }
}

/// Returns an error unless the variable of the flag `name`, which selects `target`, and `ERAFT_ENDPOINTS` lead to the same cluster.
/// Either may be left over from other work.
async fn check_same_cluster(
    name: &str,
    target: &Target,
    endpoints: &Endpoints,
    reach: &Reach,
) -> Result<(), Failure> {
    let (Target::Ctrlers(listed) | Target::Group(listed)) = target;
    let listed: Vec<SocketAddr> = listed.nodes().into_values().collect();
    if endpoints.dialable().iter().any(|endpoint| listed.contains(endpoint)) {
        return Ok(());
    }
    let (name, around) = (variable(name), reach.surroundings()?);
    let unverified = |error: eraft_client::Error| {
        let code = if error.is_retryable() { Code::Unavailable } else { Code::Refused };
        let cause = error.message();
        Failure::new(
            code,
            format!(
                "cannot verify that {name} and ERAFT_ENDPOINTS lead to the same cluster: {cause}; unset one of them"
            ),
        )
    };
    let listed = Endpoints::parse(listed.into_iter().map(written)).map_err(unverified)?;
    let found = try_join(
        listed.find("", &around, reach.timeout, ANSWER_MAX),
        endpoints.find("", &around, reach.timeout, ANSWER_MAX),
    );
    let (one, other) = found.await.map_err(unverified)?;
    // A cluster has no ID before its first election.
    if one.topology == other.topology || (one.id != 0 && one.id == other.id) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{name} and ERAFT_ENDPOINTS lead to different clusters: unset one, or pass --endpoints"
    )))
}

async fn discover(endpoints: &Endpoints, reach: &Reach) -> Result<Target, Failure> {
    let around = reach.surroundings()?;
    if endpoints.requires_tls() && around.link.is_plain() {
        return Err(Failure::usage("--endpoints: the URL's scheme requires TLS; pass --tls-ca"));
    }
    let found = endpoints.find("", &around, reach.timeout, ANSWER_MAX).await.map_err(|error| {
        let code = if error.is_retryable() { Code::Unavailable } else { Code::Refused };
        Failure::new(code, format!("--endpoints: {}", error.message()))
    })?;
    reach.discovered.get_or_init(|| (found.id, endpoints.clone()));
    Ok(found.topology.into())
}

/// Returns the address at which `eraft up` without flags starts its first node, or the reason why commands must not use it.
pub(crate) fn default_endpoint() -> Result<SocketAddr, String> {
    // The variable shows that the user works with some cluster, even if the command cannot use the variable.
    let mut variables = [CTRLERS, CLUSTER, ENDPOINTS].map(variable).into_iter();
    if let Some(set) = variables.find(|variable| std::env::var_os(variable).is_some()) {
        return Err(format!("{set} does not apply to this command"));
    }
    let port = match std::env::var_os("ERAFT_PORT_BASE") {
        Some(text) => text.to_str().and_then(|text| text.parse().ok()),
        None => Some(DEFAULT_PORT),
    };
    Ok((Ipv4Addr::LOCALHOST, port.ok_or("ERAFT_PORT_BASE is not a port number")?).into())
}

fn variable(flag: &str) -> String {
    format!("ERAFT_{}", flag.to_uppercase())
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    /// Parses `arguments`. Default values stand in for `variables`, which a test cannot set safely.
    fn given(arguments: &[&str], variables: &[(&str, &'static str)]) -> Result<Option<Given>, String> {
        let mut command = <TargetArgs>::augment_args(Command::new("test").no_binary_name(true));
        for (name, value) in variables {
            command = command.mut_arg(name, |arg| arg.default_value(*value));
        }
        let matches = command.try_get_matches_from(arguments).map_err(|error| error.to_string())?;
        <TargetArgs>::from_arg_matches(&matches).map(|args| args.given).map_err(|error| error.to_string())
    }

    fn listed(kind: fn(Cluster) -> Target, text: &str) -> Result<Option<Given>, String> {
        Ok(Some(Given::Target(kind(text.parse().unwrap()))))
    }

    #[test]
    fn it_is_one_or_the_other() {
        assert_eq!(given(&["--ctrlers", "a:1"], &[]), listed(Target::Ctrlers, "a:1"));
        assert_eq!(given(&["--cluster", "a:1"], &[]), listed(Target::Group, "a:1"));
        for [one, other] in
            [["--cluster", "--ctrlers"], ["--cluster", "--endpoints"], ["--ctrlers", "--endpoints"]]
        {
            assert!(given(&[one, "a:1", other, "b:1"], &[]).unwrap_err().contains("cannot be used together"));
        }
        assert_eq!(given(&[], &[]), Ok(None));
        assert!(given(&["--ctrlers", "a"], &[]).unwrap_err().contains("HOST:PORT"));
    }

    #[test]
    fn target_args_rank_flags_then_node_lists_then_endpoints() {
        let endpoints = |text: &str| Ok(Some(Given::Endpoints(text.parse().unwrap())));
        let all = [(CTRLERS, "a:1"), (CLUSTER, "b:1"), (ENDPOINTS, "c:1")];
        assert_eq!(given(&["--endpoints", "d:1"], &all), endpoints("d:1"));
        assert_eq!(given(&["--cluster", "d:1"], &all), listed(Target::Group, "d:1"));
        assert_eq!(given(&[], &all[1..]), listed(Target::Group, "b:1"));
        assert_eq!(given(&[], &all[2..]), endpoints("c:1"));
        for variables in [&all[..], &all[..2]] {
            assert!(given(&[], variables).unwrap_err().contains("both set"));
        }
    }
}
