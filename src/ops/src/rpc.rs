//! Sends admin requests to individual nodes and classifies their errors.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use eraft_base::errors::for_display;
use eraft_env::LinkExt as _;
use eraft_env::names::written;
use eraft_env::{BoxFuture, Env};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{Status, StatusRequest};
use futures_util::future::join_all;
use tonic::transport::Channel;

use crate::error::{Error, ErrorKind};
use eraft_proto::status::NodeRole;

/// A node counts as offline if it does not respond within this time, or within the request timeout if that is shorter.
pub const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Whether a node rejected a call permanently, because the call is meant for another node or the caller is not
/// authorized.
pub fn is_refusal(status: &tonic::Status) -> bool {
    use tonic::Code::{FailedPrecondition, PermissionDenied, Unauthenticated};
    matches!(status.code(), FailedPrecondition | PermissionDenied | Unauthenticated)
}

/// Connects to the node at `address`. Use [`is_refusal`] to tell whether an error is permanent.
pub fn dial(address: SocketAddr, around: &Env) -> BoxFuture<Result<Channel, tonic::Status>> {
    let dialing = around.link.dial(address);
    Box::pin(async move {
        dialing.await.map_err(|no| match no.is_barred {
            true => tonic::Status::unauthenticated(no.reason),
            false => tonic::Status::unavailable(no.reason),
        })
    })
}

/// Returns the first reason if every node rejected the request permanently, so that retrying cannot help.
pub fn refused_by_all<T>(answers: &[Result<T, tonic::Status>]) -> Option<&str> {
    let refuses = |answer: &Result<T, tonic::Status>| answer.as_ref().err().is_some_and(is_refusal);
    let first = answers.first()?.as_ref().err()?;
    answers.iter().all(refuses).then(|| first.message())
}

/// A node's address and its response.
pub type Answer<T> = (String, Result<T, Error>);

/// Sends a request to all `addresses` concurrently, and waits up to `within` for each response.
pub async fn ask_each<T>(
    addresses: Vec<SocketAddr>,
    within: Duration,
    around: &Env,
    ask: impl Fn(AdminClient<Channel>) -> BoxFuture<Result<T, tonic::Status>>,
) -> Vec<Answer<T>> {
    let ask = &ask;
    join_all(addresses.into_iter().map(|address| async move {
        #[cfg(not(madsim))]
        eraft_env::names::await_first_lookup(address).await;
        let asking = async { ask(AdminClient::new(dial(address, around).await?)).await };
        let answer = match around.clock.within(within, pin!(asking)).await {
            Some(answer) => answer.map_err(|status| failure(&status)),
            None => Err(Error::new(ErrorKind::Unavailable, "no response")),
        };
        (written(address), answer)
    }))
    .await
}

/// Returns the response, or an error if the field that `refused` selects holds a reason.
pub fn accepted<T>(answer: tonic::Response<T>, refused: fn(&T) -> &String) -> Result<T, tonic::Status> {
    let answer = answer.into_inner();
    let reason = refused(&answer);
    if reason.is_empty() { Ok(answer) } else { Err(tonic::Status::failed_precondition(reason)) }
}

/// Converts a gRPC error to the error of an operation.
pub fn failure(status: &tonic::Status) -> Error {
    let is_refused = is_refusal(status) || status.code() == tonic::Code::Unimplemented;
    let kind = if is_refused { ErrorKind::Refused } else { ErrorKind::Unavailable };
    match (status.code(), status.message()) {
        (tonic::Code::Unimplemented, "") => {
            Error::new(kind, "the node's version does not support this command; upgrade the node")
        }
        (_, message) => Error::new(kind, for_display(message)),
    }
}

/// Returns the first error in `answers`, prefixed with the operation `what` and the address of the node.
pub fn first_failure<T>(what: &str, answers: Vec<Answer<T>>) -> Result<(), Error> {
    let mut failures = answers.into_iter().filter_map(|(node, answer)| Some((node, answer.err()?)));
    match failures.next() {
        Some((node, Error { kind, message })) => {
            let others = match failures.count() {
                0 => String::new(),
                others => format!(" (and {others} more nodes)"),
            };
            Err(Error::new(kind, format!("{what}: {node}: {message}{others}")))
        }
        None => Ok(()),
    }
}

/// Requests the status of the node at `address`, without retries.
pub async fn ask(address: SocketAddr, within: Duration, around: &Env) -> Result<Status, String> {
    answer(address, within, around).await.map_err(|status| status.message().to_owned())
}

/// Like [`ask`], but returns the gRPC error, which distinguishes a rejection from an unreachable node.
pub async fn answer(address: SocketAddr, within: Duration, around: &Env) -> Result<Status, tonic::Status> {
    #[cfg(not(madsim))]
    eraft_env::names::await_first_lookup(address).await;
    let dialing = dial(address, around);
    let asking = async move {
        AdminClient::new(dialing.await?).get_status(StatusRequest {}).await.map(|answer| answer.into_inner())
    };
    let answer = around.clock.timeout(within, asking).await;
    let late = || format!("no response within {}", humantime::format_duration(within));
    let answer = answer.unwrap_or_else(|| Err(tonic::Status::deadline_exceeded(late())));
    answer.map_err(|status| tonic::Status::new(status.code(), for_display(status.message())))
}

/// Returns the ID of the leader with the highest term.
pub fn leader<'a>(answers: impl Iterator<Item = &'a Status>) -> Option<u64> {
    let leaders = answers.filter(|status| status.is(NodeRole::Leader));
    leaders.max_by_key(|status| status.term).map(|status| status.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_refuses_is_told_from_one_that_does_not_answer() {
        let kind = |status: tonic::Status| failure(&status).kind;
        assert_eq!(kind(tonic::Status::permission_denied("not an operator")), ErrorKind::Refused);
        assert_eq!(kind(tonic::Status::unauthenticated("no certificate")), ErrorKind::Refused);
        assert_eq!(kind(tonic::Status::unimplemented("")), ErrorKind::Refused);
        assert_eq!(kind(tonic::Status::unavailable("connection refused")), ErrorKind::Unavailable);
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
