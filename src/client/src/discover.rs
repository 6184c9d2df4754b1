//! Finds out from any node whether its cluster is sharded, and which nodes a client should start with.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tonic::{Code, Status};

use crate::store::Error;
use crate::{Addresses, Env, ErrorCode};
use eraft_base::errors::for_display;
use eraft_env::names::{dialable, written};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{self, StatusRequest};

/// The timeout of one round of status requests.
const ROUND_MAX: Duration = Duration::from_secs(2);

/// The pause after a round in which no endpoint answered.
const PAUSE: Duration = Duration::from_millis(100);

/// The kind of a cluster, with the nodes that a client starts with.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Topology {
    /// An unsharded cluster, with members of its only group.
    Single(Addresses),
    /// A sharded cluster, with its controllers.
    Sharded(Addresses),
}

/// Asks all `endpoints` for their status, repeatedly, until one answers or `timeout` has passed.
#[doc(hidden)]
pub async fn discover(endpoints: &Addresses, env: &Env, timeout: Duration) -> Result<Topology, Error> {
    let (addresses, deadline) = (dialable(endpoints), env.clock.now().after(timeout));
    loop {
        let within = deadline.since(env.clock.now()).min(ROUND_MAX).max(PAUSE);
        let ask = |&address| async move { (address, status(address, env, within).await) };
        let mut answers: FuturesUnordered<_> = addresses.iter().map(ask).collect();
        let (mut causes, mut is_retryable) = (Vec::new(), false);
        while let Some((address, answer)) = answers.next().await {
            match answer {
                Ok(status) => return Ok(topology(&status, endpoints, address)),
                Err(status) => {
                    is_retryable |= !matches!(
                        status.code(),
                        Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented
                    );
                    causes.push(format!("{}: {}", written(address), cause(&status)));
                }
            }
        }
        if !is_retryable || env.clock.now().after(PAUSE) >= deadline {
            let code = causes
                .iter()
                .find_map(|cause| ErrorCode::from_message(cause))
                .unwrap_or(ErrorCode::Unavailable);
            let message = format!("cannot get the status of any endpoint: {}", causes.join("; "));
            return Err(Error::NotExecuted { code, is_retryable, message });
        }
        env.clock.sleep(PAUSE).await;
    }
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

/// Derives the topology from the `status` of the endpoint at `address`.
fn topology(status: &admin::Status, endpoints: &Addresses, address: SocketAddr) -> Topology {
    let parse = |addresses: Vec<&str>| addresses.join(",").parse::<Addresses>().ok();
    if let Some(ctrlers) = parse(status.ctrlers.iter().map(String::as_str).collect()) {
        return Topology::Sharded(ctrlers);
    }
    // The other endpoints may belong to other groups, so the answering node's members are used. The answering endpoint comes
    // last, in case the client cannot reach the addresses that the members use among themselves.
    let answering = written(address);
    let mut members: Vec<&str> = status.members.iter().map(|member| &member.address[..]).collect();
    members.retain(|member| !member.is_empty());
    if !members.contains(&&answering[..]) {
        members.push(&answering);
    }
    let members = parse(members).unwrap_or_else(|| endpoints.clone());
    if status.service == "ctrler" { Topology::Sharded(members) } else { Topology::Single(members) }
}
