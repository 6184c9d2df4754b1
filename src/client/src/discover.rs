//! Finds out from any node whether its cluster is sharded, and which nodes a client should start with.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tonic::{Code, Status};

use crate::error::Error;
use crate::{Addresses, Endpoints, Env, ErrorCode};
use eraft_base::addresses::ADDRESSES_MAX;
use eraft_base::errors::for_display;
use eraft_env::LinkExt as _;
use eraft_env::names::{one_dialable, written};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{self, StatusRequest};
use eraft_proto::fencing::{check_cluster_name, cluster_mismatch};
use eraft_proto::status::{MemberRole, NodeRole};

/// The default timeout of one round of status requests.
pub(crate) const ROUND: Duration = Duration::from_secs(2);

/// The pause after a round in which no endpoint answered.
const PAUSE: Duration = Duration::from_millis(100);

/// The kind of a cluster, with the nodes that a client starts with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Topology {
    /// An unsharded cluster, with members of its only group.
    Single(Addresses),
    /// A sharded cluster, with its controllers.
    Sharded(Addresses),
}

/// Asks all `endpoints` for their status, repeatedly, until one answers or `timeout` has passed.
pub async fn discover(endpoints: &Addresses, env: &Env, timeout: Duration) -> Result<Topology, Error> {
    Endpoints::from(endpoints).discover(env, timeout).await
}

/// A cluster that one of the seed endpoints belongs to.
#[derive(Clone, Debug)]
pub struct Discovered {
    /// The cluster's kind and members.
    pub topology: Topology,
    /// The cluster's ID, or 0 if it has no permanent one yet.
    pub id: u64,
}

/// The cluster that a node must belong to.
#[derive(Clone, Copy, Default)]
pub(crate) struct Expected<'a> {
    /// The name or the ID, as the user has given it; empty for any.
    pub name: &'a str,
    /// The pinned ID; 0 for any.
    pub id: u64,
}

impl Expected<'_> {
    /// Returns the ID of the cluster of the node that has sent `status`, or an error if that is another cluster. Returns 0
    /// while the node's group has never had a leader, because it may then be bootstrapped again with another ID.
    fn check(self, status: &admin::Status) -> Result<u64, String> {
        let cluster = status.identities.unwrap_or_default().of_cluster();
        check_cluster_name(self.name, &status.cluster_id, cluster)?;
        if self.id == 0 || self.id == cluster.id {
            Ok(if status.group == 0 && status.log_last == 0 { 0 } else { cluster.id })
        } else {
            Err(cluster_mismatch(cluster.id, self.id))
        }
    }
}

impl Endpoints {
    /// See [`discover`].
    pub async fn discover(&self, env: &Env, timeout: Duration) -> Result<Topology, Error> {
        Ok(self.find("", env, timeout, ROUND).await?.topology)
    }

    /// Like [`Self::discover`], without retries.
    pub async fn discover_once(&self, env: &Env, timeout: Duration) -> Result<Topology, Error> {
        Ok(ask_all(&self.dialable(), env, timeout, Expected::default()).await?.topology)
    }

    /// Like [`Self::discover`], in rounds of `round`, or longer ones after timeouts. Unless `cluster_id` is empty, skips the nodes of clusters with
    /// another name or ID.
    pub async fn find(
        &self,
        cluster_id: &str,
        env: &Env,
        timeout: Duration,
        round: Duration,
    ) -> Result<Discovered, Error> {
        let (addresses, deadline) = (self.dialable(), env.clock.now().after(timeout));
        let mut timeouts = 0;
        loop {
            let began = env.clock.now();
            let within = deadline.since(began).min(crate::patience::grown(round, timeouts)).max(PAUSE);
            match ask_all(&addresses, env, within, Expected { name: cluster_id, id: 0 }).await {
                Err(error) if error.is_retryable() && env.clock.now().after(PAUSE) < deadline => {}
                result => return result,
            }
            timeouts += u32::from(env.clock.now().since(began) >= within);
            env.clock.sleep(PAUSE).await;
        }
    }
}

/// Runs one round. The first node of the `expected` cluster that knows its group decides.
pub(crate) async fn ask_all(
    endpoints: &[SocketAddr],
    env: &Env,
    within: Duration,
    expected: Expected<'_>,
) -> Result<Discovered, Error> {
    let ask = |&address| async move { (address, status(address, env, within).await) };
    let mut answers: FuturesUnordered<_> = endpoints.iter().map(ask).collect();
    let (mut causes, mut is_retryable, mut fallback) = (Vec::new(), false, None);
    while let Some((address, answer)) = answers.next().await {
        let cause = match answer.map(|status| (expected.check(&status), status)) {
            Ok((_, status)) if status.is_second_cluster() => status.notice,
            Ok((Err(mismatch), status)) => {
                // A node that has no group yet has no cluster ID either.
                is_retryable |= status.is(NodeRole::Waiting);
                mismatch
            }
            Ok((Ok(id), status)) if status.group != 0 || !status.ctrlers.is_empty() => {
                match status.ctrlers.join(",").parse() {
                    Ok(ctrlers) => return Ok(Discovered { topology: Topology::Sharded(ctrlers), id }),
                    Err(_) => {
                        "this shard node does not report its controllers; use the address of a controller"
                            .to_owned()
                    }
                }
            }
            Ok((Ok(id), status)) => {
                if let Some(members) = members(&status, address, env, within).await {
                    return Ok(Discovered { topology: topology(&status, members), id });
                }
                // The node is waiting for its group's bootstrap, or is of a version that does not report members.
                let others = endpoints.iter().copied().filter(|other| *other != address);
                let all = std::iter::once(address).chain(others).take(ADDRESSES_MAX).map(written);
                let all = Addresses::new(all.collect()).ok();
                fallback = fallback.or(all.map(|all| Discovered { topology: topology(&status, all), id }));
                continue;
            }
            Err(status) => {
                is_retryable |= !matches!(
                    status.code(),
                    Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented
                );
                cause(&status)
            }
        };
        causes.push(format!("{}: {cause}", written(address)));
    }
    fallback.ok_or_else(|| {
        let otherwise = if is_retryable { ErrorCode::Unavailable } else { ErrorCode::NotANode };
        let code = causes.iter().find_map(|cause| ErrorCode::from_message(cause)).unwrap_or(otherwise);
        let message = format!("cannot get the status of any endpoint: {}", causes.join("; "));
        Error::NotExecuted { code, is_retryable, message }
    })
}

async fn status(address: SocketAddr, env: &Env, within: Duration) -> Result<admin::Status, Status> {
    let dialing = env.link.dial(address);
    let asking = async move {
        let channel = dialing.await.map_err(|error| match error.is_barred {
            true => Status::unauthenticated(error.reason),
            false => Status::unavailable(format!("cannot connect: {}", error.reason)),
        })?;
        Ok(AdminClient::new(channel).get_status(StatusRequest {}).await?.into_inner())
    };
    let late = || Err(Status::deadline_exceeded(format!("no answer within {within:.1?}")));
    env.clock.timeout(within, asking).await.unwrap_or_else(late)
}

fn cause(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => {
            "this address is not a node; a gateway serves only the HTTP and typed gRPC APIs".to_owned()
        }
        _ => for_display(status.message()).into_owned(),
    }
}

/// Returns the members of the group whose node has sent `reported` from `endpoint`, with one address for each.
///
/// The endpoint may be a load balancer or a forwarded port. It replaces the node's advertised address only if the client does
/// not reach the same process at that address.
async fn members(
    reported: &admin::Status,
    endpoint: SocketAddr,
    env: &Env,
    within: Duration,
) -> Option<Addresses> {
    let mut addresses = Vec::new();
    for member in reported.members.iter().filter(|member| !member.is(MemberRole::Awaited)) {
        let mut address = one_dialable(&member.address)?;
        if member.id == reported.node_id && address != endpoint {
            let direct = status(address, env, within).await;
            if !direct.is_ok_and(|direct| (direct.node_id, direct.run) == (reported.node_id, reported.run)) {
                address = endpoint;
            }
        }
        let address = written(address);
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Addresses::new(addresses).ok()
}

fn topology(status: &admin::Status, members: Addresses) -> Topology {
    if status.service == "ctrler" { Topology::Sharded(members) } else { Topology::Single(members) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::raft::{GroupIdentity, Identities};

    #[test]
    fn expected_returns_no_id_of_a_group_that_never_had_a_leader() {
        let cluster = Some(GroupIdentity { id: 7, ..GroupIdentity::default() });
        let identities = Some(Identities { cluster, ..Identities::default() });
        let id = |(group, log_last)| {
            Expected::default().check(&admin::Status { identities, group, log_last, ..Default::default() })
        };
        assert_eq!([(0, 0), (0, 1), (100, 0)].map(id), [Ok(0), Ok(7), Ok(7)]);
    }
}
