//! Selects the nodes that an admin command targets: those in `--node`, or the whole cluster.

use std::net::SocketAddr;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use futures_util::future::join_all;
use tonic::transport::Channel;

use super::client::Reach;
use super::failure::{Code, Failure, is_refusal, outcome};
use super::target::Target;
use super::values::Cluster;
use crate::client::{Client, Found, Which};
use crate::env::names::written;
use crate::env::{BoxFuture, Surroundings};
use crate::proto::admin::admin_client::AdminClient;

const NODE: &str = "node";

/// The nodes that a command is for.
#[derive(Clone, Debug)]
pub(super) enum Nodes {
    /// Those at these addresses.
    These(Cluster),
    /// All nodes of the cluster.
    All(Target),
}

impl clap::Args for Nodes {
    fn augment_args(command: Command) -> Command {
        let parser = |text: &str| text.parse::<Cluster>();
        let node = Arg::new(NODE).long(NODE).value_name("A,B").value_parser(parser);
        Target::augment_args(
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
            None => Target::from_arg_matches(matches).map(Self::All),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Nodes {
    /// The addresses of the nodes. Those of groups come from the latest config of the controllers.
    pub(super) async fn addresses(
        &self,
        reach: &Reach,
        around: &Surroundings,
    ) -> Result<Vec<SocketAddr>, Failure> {
        let groups = match self {
            Self::These(nodes) => vec![nodes.clone()],
            Self::All(target) => groups(target, reach, around).await?,
        };
        Ok(groups.iter().flat_map(|group| group.nodes().into_values()).collect())
    }
}

/// The groups of a cluster: the controllers, and those of their latest config; or the one that stands alone.
pub(super) async fn groups(
    target: &Target,
    reach: &Reach,
    around: &Surroundings,
) -> Result<Vec<Cluster>, Failure> {
    let ctrlers = match target {
        Target::Group(group) => return Ok(vec![group.clone()]),
        Target::Ctrlers(ctrlers) => ctrlers,
    };
    let client = Client::new(reach.options(ctrlers.nodes()), around.clone(), None);
    let found = client.query(Which::Latest).await;
    let Found { config, .. } = outcome("finding the groups", found, "check `eraft query`")?;
    let groups = config.into_iter().flat_map(|config| config.groups.into_values().map(Cluster::from));
    Ok(std::iter::once(ctrlers.clone()).chain(groups).collect())
}

/// Connects to the node at `address`. Use [`is_refusal`] to tell whether an error is permanent.
pub(super) fn dial(address: SocketAddr, around: &Surroundings) -> BoxFuture<Result<Channel, tonic::Status>> {
    let dialing = around.link.dial(address);
    Box::pin(async move {
        dialing.await.map_err(|no| match no.is_barred {
            true => tonic::Status::unauthenticated(no.reason),
            false => tonic::Status::unavailable(no.reason),
        })
    })
}

/// Returns the reason if none of the nodes will answer this command, however often it asks.
pub(super) fn refused_by_all<T>(answers: &[Result<T, tonic::Status>]) -> Option<&str> {
    let refuses = |answer: &Result<T, tonic::Status>| answer.as_ref().err().is_some_and(is_refusal);
    let first = answers.first()?.as_ref().err()?;
    answers.iter().all(refuses).then(|| first.message())
}

/// The answer of the node at an address.
pub(super) type Answer<T> = (String, Result<T, Failure>);

/// Asks all nodes at the same time.
pub(super) async fn ask_each<T>(
    addresses: Vec<SocketAddr>,
    within: Duration,
    around: &Surroundings,
    ask: impl Fn(AdminClient<Channel>) -> BoxFuture<Result<T, tonic::Status>>,
) -> Vec<Answer<T>> {
    let ask = &ask;
    join_all(addresses.into_iter().map(|address| async move {
        crate::env::names::await_first_lookup(address).await;
        let asking = async { ask(AdminClient::new(dial(address, around).await?)).await };
        // The future is polled here, so it need not be `Send`.
        let answer = match tokio::time::timeout(within, asking).await {
            Ok(answer) => answer.map_err(|status| failure(&status)),
            Err(_) => Err(Failure::new(Code::Unavailable, "no response")),
        };
        (written(address), answer)
    }))
    .await
}

/// Returns the answer, unless the node has `refused` with a reason.
pub(super) fn accepted<T>(
    answer: tonic::Response<T>,
    refused: fn(&T) -> &String,
) -> Result<T, tonic::Status> {
    let answer = answer.into_inner();
    let reason = refused(&answer);
    if reason.is_empty() { Ok(answer) } else { Err(tonic::Status::failed_precondition(reason)) }
}

/// The failure of a command that got this answer.
pub(super) fn failure(status: &tonic::Status) -> Failure {
    let is_refused = is_refusal(status) || status.code() == tonic::Code::Unimplemented;
    let code = if is_refused { Code::Refused } else { Code::Unavailable };
    match (status.code(), status.message()) {
        (tonic::Code::Unimplemented, "") => {
            Failure::new(code, "the node's version does not support this command; upgrade the node")
        }
        (_, message) => Failure::new(code, crate::errors::for_display(message)),
    }
}

/// Returns the first failure among `answers`, with the node that it is of.
pub(super) fn first_failure<T>(what: &str, answers: Vec<Answer<T>>) -> Result<(), Failure> {
    let mut failures = answers.into_iter().filter_map(|(node, answer)| Some((node, answer.err()?)));
    match failures.next() {
        Some((node, Failure { code, message })) => {
            let others = match failures.count() {
                0 => String::new(),
                others => format!(" (and {others} more nodes)"),
            };
            Err(Failure::new(code, format!("{what}: {node}: {message}{others}")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_refuses_is_told_from_one_that_does_not_answer() {
        let code = |status: tonic::Status| failure(&status).code;
        assert_eq!(code(tonic::Status::permission_denied("not an operator")), Code::Refused);
        assert_eq!(code(tonic::Status::unauthenticated("no certificate")), Code::Refused);
        assert_eq!(code(tonic::Status::unimplemented("")), Code::Refused);
        assert_eq!(code(tonic::Status::unavailable("connection refused")), Code::Unavailable);
    }

    #[test]
    fn to_ask_again_is_in_vain_only_if_every_node_refuses() {
        let barred = || Err::<(), _>(tonic::Status::unauthenticated("no certificate"));
        let down = || Err(tonic::Status::unavailable("connection refused"));
        assert_eq!(refused_by_all(&[barred(), barred()]), Some("no certificate"));
        for others in [down(), Ok(())] {
            assert_eq!(refused_by_all(&[barred(), others]), None);
        }
        assert_eq!(refused_by_all::<()>(&[]), None);
    }
}
