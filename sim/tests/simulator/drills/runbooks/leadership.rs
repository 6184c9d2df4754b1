//! The runbook for leadership transfers and drains, and for admin calls that a node rejects or does not answer.

use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_ops::ErrorKind::{InvalidInput, OutcomeUnknown, Refused, Unavailable};
use eraft_ops::Reporter;
use eraft_ops::inspect::Severity::Advice;
use eraft_ops::members::{self, ChangeOptions, drain, leader_status, transfer_leadership, undrain};
use eraft_ops::rpc::{ANSWER_MAX, Answer, ask_each, first_failure};
use eraft_proto::admin::SettingsRequest;
use eraft_proto::admin::transfer_reply::Outcome;
use tonic::Code;

use super::expect::{Fails as _, Succeeds as _, findings};
use super::group::Group;
use super::sandbox::Sandbox;
use super::stub::Stub;
use crate::drills::rig::Behavior;
use crate::drills::{Checked, ensure, same};

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    group.start_all().await?;
    transfers(sandbox, &group).await?;
    drains(sandbox, &group).await?;
    earlier_version(sandbox, &group).await?;
    failed_calls(sandbox, &group).await
}

async fn transfers(sandbox: &Sandbox, group: &Group<'_>) -> Checked {
    let (connection, (_, followers)) = (group.connect()?, group.roles().await?);
    let (one, to) = (sandbox.connect(group.address(followers[0]))?, NodeId(followers[1]));
    same("a transfer through a follower", transfer_leadership(&one, to).await, Ok(true))?;
    same("the leader", group.elected().await?, to.0)?;
    same("a transfer to the leader", transfer_leadership(&connection, to).await, Ok(false))?;
    transfer_leadership(&connection, NodeId(9))
        .await
        .fails("a transfer to an unlisted node", InvalidInput)?;
    transfer_leadership(&one, NodeId(9)).await.fails("a transfer to a non-member", Refused)?;
    let partial = sandbox.connect(group.list(&[1, 2]))?;
    same("a transfer to an unlisted member", transfer_leadership(&partial, NodeId(3)).await, Ok(to.0 != 3))?;

    let away = sandbox.between(1, 2);
    group.network.isolate(&[away]);
    transfer_leadership(&connection, NodeId(away))
        .await
        .fails("a transfer to a partitioned member", Refused)?;
    group.network.isolate(&[]);
    same("the leader after a failed transfer", group.elected().await?, 3)
}

async fn drains(sandbox: &Sandbox, group: &Group<'_>) -> Checked {
    let connection = group.connect()?;
    drain(&connection, NodeId(9)).await.fails("draining a non-member", Refused)?;
    findings(&connection, "a healthy group", &[]).await?;
    let leader = group.elected().await?;
    drain(&connection, NodeId(leader)).await.succeeds("draining the leader")?;
    ensure(group.elected().await? != leader, || "a drained node is still the leader".to_owned())?;
    findings(&connection, "a drained node", &[("drained", Advice)]).await?;
    undrain(&connection, NodeId(leader)).await.succeeds("ending the drain")?;
    findings(&connection, "an ended drain", &[]).await?;

    let id = group.roles().await?.1[0];
    group.node(id).machine.pause();
    drain(&connection, NodeId(id)).await.fails("draining a paused node", Unavailable)?;
    group.node(id).machine.resume();
    undrain(&connection, NodeId(id)).await.succeeds("ending a drain that may have begun")?;
    *group.node(id).host.drain.lock() = None;
    drain(&connection, NodeId(id)).await.fails("draining a starting node", Refused)?;

    let alone = Group::kv(sandbox, 1, 0);
    let connection = alone.start_all().await?;
    drain(&connection, NodeId(1)).await.fails("draining the only member", Refused)?;
    findings(&connection, "one drained member", &[("drained", Advice), ("redundancy", Advice)]).await?;
    alone.stop(1).await;

    let mut embedded = Group::kv(sandbox, 2, 0);
    embedded.has_controls = false;
    drain(&embedded.start_all().await?, NodeId(1)).await.fails("draining an embedded node", Refused)?;
    first_failure("config", settings(sandbox, &embedded).await)
        .fails("settings of embedded nodes", Refused)?;
    embedded.stop(1).await;
    embedded.stop(2).await;
    let listed: Vec<_> = settings(sandbox, group).await.into_iter().map(|(_, count)| count).collect();
    same("the number of settings", listed, vec![Ok(1), Ok(1)])
}

/// Counts the settings of the first two nodes.
async fn settings(sandbox: &Sandbox, group: &Group<'_>) -> Vec<Answer<usize>> {
    let addresses = [1, 2].map(|id| group.node(id).machine.address).into();
    ask_each(addresses, ANSWER_MAX, &sandbox.env(), |mut node| {
        Box::pin(
            async move { Ok(node.settings(SettingsRequest::default()).await?.into_inner().settings.len()) },
        )
    })
    .await
}

/// An address list that leads to two groups is refused, also if the nodes report no group IDs.
async fn earlier_version(sandbox: &Sandbox, group: &Group<'_>) -> Checked {
    let other = Group::kv(sandbox, 1, 0);
    other.start_all().await?;
    let mixed = sandbox.connect(format!("{},{}", group.address(1), other.address(1)))?;
    leader_status(&mixed).await.fails("a list of two groups", Refused)?;
    for (group, id) in [(group, 1), (group, 2), (group, 3), (&other, 1)] {
        group.set_condition(id, |status| status.identities = None);
    }
    leader_status(&mixed).await.fails("a list of two groups without IDs", Refused)?;
    let status = leader_status(&group.connect()?).await.succeeds("listing a group without an ID")?;
    group.clear_conditions();
    other.stop(1).await;
    same("the leader", status.node_id, group.elected().await?)
}

/// An operation may report a refusal only if it certainly had no effect.
async fn failed_calls(sandbox: &Sandbox, group: &Group<'_>) -> Checked {
    let (leader, followers) = group.roles().await?;
    let (status, target) = (Some(group.status(leader).await?), NodeId(followers[0]));
    for id in 1..=3 {
        group.stop(id).await;
    }
    let respond = |outcome| Behavior::Respond(Some(outcome));
    for (status, behavior, of_transfer, of_removal) in [
        (&None, Behavior::Fail(Code::PermissionDenied), Refused, Refused),
        (&status, Behavior::Fail(Code::PermissionDenied), Refused, Refused),
        (&status, Behavior::Fail(Code::Unavailable), OutcomeUnknown, OutcomeUnknown),
        (&status, Behavior::Hang, OutcomeUnknown, OutcomeUnknown),
        (&status, Behavior::Respond(None), OutcomeUnknown, OutcomeUnknown),
        (&status, respond(Outcome::Unknown("the node stopped".to_owned())), OutcomeUnknown, OutcomeUnknown),
        (&status, respond(Outcome::Leader(followers[1])), Refused, OutcomeUnknown),
        (&status, respond(Outcome::NotLeader(0)), Unavailable, OutcomeUnknown),
    ] {
        let what = format!("a call with the response {behavior:?}");
        let mut connection =
            sandbox.connect(Stub { status: status.clone(), behavior }.start(sandbox).await)?;
        connection.timeout = Duration::from_millis(350);
        transfer_leadership(&connection, target).await.fails(&what, of_transfer)?;
        let removed =
            members::remove(&connection, &[target], &ChangeOptions::default(), &Reporter::default()).await;
        removed.fails(&what, of_removal)?;
    }
    let old = Stub { status, behavior: Behavior::Fail(Code::Unimplemented) }.start(sandbox).await;
    drain(&sandbox.connect(old)?, NodeId(leader))
        .await
        .fails("draining a node of an earlier version", Refused)
}

pub(super) async fn slow_links(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = group.start_all().await?;
    sandbox.write(&connection, 0..1, 8).await?;
    let term = group.core(group.elected().await?).term;
    group.network.throttle(250);
    sandbox.write(&connection, 0..1, 600_000).await?;
    same("the term after a large value", group.core(group.elected().await?).term, term)
}
