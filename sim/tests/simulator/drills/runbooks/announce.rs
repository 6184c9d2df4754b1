//! The runbook for membership changes in a sharded cluster, whose controllers must learn the new addresses.

use std::collections::BTreeSet;

use eraft_base::types::{GroupId, NodeId};
use eraft_node::replica::Service;
use eraft_ops::ErrorKind::InvalidInput;
use eraft_ops::members::{self, ChangeOptions, ControllerUpdate};
use futures_util::future::join;

use super::expect::{Fails as _, Messages, Succeeds as _};
use super::group::Group;
use super::members::expect_voters;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::Sharded;
use crate::drills::{Checked, contains, same, sleep_ms};

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let (options, messages) = (ChangeOptions::default(), Messages::default());
    let reporter = messages.reporter();
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.prepare(101, 1, 0);
    let stopped = cluster.groups.remove(&101).expect("it was just prepared");
    let connection = cluster.prepare(100, 2, 2).start_all().await?;
    cluster.join(&[100]).await?;
    cluster.settle().await?;
    cluster.groups.insert(101, stopped);
    let (group, pairs) = (&cluster.groups[&100], sandbox.write(&cluster.connection, 0..10, 8).await?);
    let listed =
        async || Checked::Ok(cluster.config().await?.addresses(GroupId(100)).map(ToString::to_string));
    let removed = members::remove(&cluster.connection, &[NodeId(1)], &options, &reporter).await;
    removed.fails("a removal with --ctrlers", InvalidInput)?;

    let old = sandbox.between(1, 2);
    let start = async {
        sleep_ms(1_000).await;
        group.start(3);
    };
    let address = group.address(3);
    let replace = members::replace(&connection, NodeId(old), Some(&address), &options, &reporter);
    let (_, changed) = join(replace, start).await.0.succeeds("the replacement")?;
    expect_voters(group, &changed, &BTreeSet::from([3 - old, 3])).await?;
    messages.waited_for("--gid 100")?;
    same("the update", changed.controllers, ControllerUpdate::Updated(cluster.config().await?.num))?;
    let voters = format!("{},{address}", group.address(3 - old));
    same("the addresses in the config", listed().await?, Some(voters.clone()))?;
    group.stop(old).await;
    expect_contents("after the replacement", &cluster.connection, &pairs).await?;

    // Adding the same learner again changes nothing in the group, and repeats the update.
    let update = async || {
        let added = members::add_learner(&connection, &group.address(4), &options, &reporter).await;
        Checked::Ok(added.succeeds("adding a learner")?.1.controllers)
    };
    same("the update for a learner", update().await?, ControllerUpdate::NotNeeded)?;
    messages.warnings("successful updates", 0)?;
    let expect_failure = async |situation: &str, verb: &str| {
        let ControllerUpdate::Failed { command } = update().await? else {
            return Err(format!("an update is not reported as failed, although {situation}"));
        };
        contains("the command", &command, &format!("eraft {verb} 100={voters} --ctrlers "))?;
        contains("the warning", &messages.warnings(situation, 1)?, &command)
    };

    let alias = sandbox.machine().address.to_string();
    cluster.update(100, alias.clone()).await?;
    expect_failure("clients use other addresses than the members", "update").await?;
    same("the addresses that clients use", listed().await?, Some(alias))?;

    cluster.update(100, address.clone()).await?;
    cluster.join(&[101]).await?;
    cluster.leave(&[100]).await?;
    expect_failure("the group has left", "join").await?;
    same("the addresses of the group that has left", listed().await?, Some(address))?;

    cluster.ctrlers.stop(1).await;
    expect_failure("the controller is down", "update").await?;

    let ctrlers = Group::new(sandbox, Service::Ctrler, 2, 0);
    let connection = ctrlers.start_all().await?;
    let changed = members::remove(&connection, &[NodeId(2)], &options, &reporter).await;
    expect_voters(&ctrlers, &changed.succeeds("removing a controller")?, &[1].into()).await?;
    let expected = format!("ERAFT_CTRLERS={}", ctrlers.address(1));
    contains("the warning", &messages.warnings("removing a controller", 1)?, &expected)
}
