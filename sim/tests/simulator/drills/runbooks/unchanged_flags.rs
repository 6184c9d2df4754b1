//! Runbooks in which a service manager restarts a node with flags that its cluster has outgrown, or on a wrong disk.

use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_node::replica::Service;
use eraft_ops::members::{self, ChangeOptions};
use eraft_ops::{Connection, Reporter};
use eraft_proto::ctrler::Move;
use eraft_proto::ctrler::change::Change;
use futures_util::future::join;

use super::expect::Succeeds as _;
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::{Sharded, owned};
use crate::drills::{Checked, same, sleep_ms};

/// Longer than a grace period, an election and a disk replacement together.
const SETTLES_MS: u64 = 8_000;

/// Adds the nodes from 2 to `size` to a group of one.
async fn grow(group: &Group<'_>, size: u64) -> Checked<Connection> {
    let connection = group.connect()?;
    let options = ChangeOptions::default();
    let reporter = Reporter::default();
    for id in 2..=size {
        let address = group.address(id);
        let start = async {
            sleep_ms(500).await;
            group.start(id);
        };
        join(members::add(&connection, &address, &options, &reporter), start)
            .await
            .0
            .succeeds("adding a member")?;
    }
    Ok(connection)
}

/// Replaces the only member of a group with node 2.
async fn replace_first_node(group: &Group<'_>) -> Checked {
    let connection = grow(group, 2).await?;
    members::remove(&connection, &[NodeId(1)], &ChangeOptions::default(), &Reporter::default())
        .await
        .succeeds("the removal")
        .map(drop)
}

/// Restarts the first node on an empty disk, and returns its role a while later.
async fn wipe_first_node(sandbox: &Sandbox, group: &Group<'_>) -> Checked<String> {
    group.stop(1).await;
    group.node(1).disk.take();
    sleep_ms(sandbox.between(0, 10_000)).await;
    group.start(1);
    role_of_first_node(group).await
}

async fn role_of_first_node(group: &Group<'_>) -> Checked<String> {
    sleep_ms(SETTLES_MS).await;
    Ok(group.status(1).await?.role)
}

pub(super) async fn late_claim(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 2);
    let pairs = sandbox.write(&group.start_all().await?, 0..3, 8).await?;
    let connection = grow(&group, 3).await?;
    group.stop(2).await;
    group.stop(3).await;
    same("the role of a node that nobody claims", &*wipe_first_node(sandbox, &group).await?, "leader")?;
    group.start(2);
    same("the role after the claim of a leftover member", &*role_of_first_node(&group).await?, "leader")?;
    group.start(3);
    same("the role after the claim of a leader", &*role_of_first_node(&group).await?, "fenced")?;
    expect_contents("through all three addresses", &sandbox.connect(group.list(&[1, 2, 3]))?, &pairs).await?;
    same(
        "the role of a node that is claimed in time",
        &*wipe_first_node(sandbox, &group).await?,
        "follower",
    )?;
    expect_contents("through the first node", &connection, &pairs).await
}

pub(super) async fn claim_without_quorum(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 1);
    group.start_all().await?;
    grow(&group, 2).await?;
    same("the role of a node that cannot be admitted", &*wipe_first_node(sandbox, &group).await?, "waiting")
}

async fn voter_with_learner(sandbox: &Sandbox) -> Checked<Group<'_>> {
    let group = Group::kv(sandbox, 1, 1);
    let connection = group.start_all().await?;
    members::add_learner(&connection, &group.address(2), &ChangeOptions::default(), &Reporter::default())
        .await
        .succeeds("adding a learner")?;
    group.start(2);
    sleep_ms(SETTLES_MS).await;
    Ok(group)
}

pub(super) async fn copy_behind_learner(sandbox: &Sandbox) -> Checked {
    let group = voter_with_learner(sandbox).await?;
    let copy = group.copy_disk(1).await?;
    sandbox.write(&group.connect()?, 0..3, 8).await?;
    same("the role of the original", &*role_of_first_node(&group).await?, "leader")?;
    group.stop(1).await;
    group.node(1).disk.replace(copy);
    group.start(1);
    same("the role of the old copy", &*role_of_first_node(&group).await?, "fenced")
}

pub(super) async fn claim_of_learner(sandbox: &Sandbox) -> Checked {
    let group = voter_with_learner(sandbox).await?;
    same("the role of a node that its learner claims", &*wipe_first_node(sandbox, &group).await?, "waiting")
}

pub(super) async fn copy_before_growth(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 2);
    group.start_all().await?;
    let copy = group.copy_disk(1).await?;
    grow(&group, 3).await?;
    group.stop(1).await;
    group.node(1).disk.replace(copy);
    sleep_ms(sandbox.between(0, 10_000)).await;
    group.start(1);
    let pairs = sandbox.write(&sandbox.connect(group.list(&[1, 2, 3]))?, 0..3, 8).await?;
    same("the role of the old copy", &*role_of_first_node(&group).await?, "fenced")?;
    expect_contents("at the other members", &sandbox.connect(group.list(&[2, 3]))?, &pairs).await
}

pub(super) async fn old_copy(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = group.start_all().await?;
    let (leader, followers) = group.roles().await?;
    let [restored, lagging] = followers[..] else { return Err("the group lacks a follower".to_owned()) };
    let copy = group.copy_disk(restored).await?;
    group.stop(lagging).await;
    let pairs = sandbox.write(&connection, 0..3, 8).await?;
    group.restart_on(restored, copy).await?;
    sleep_ms(150).await;
    group.stop(leader).await;
    group.start(lagging);
    sleep_ms(SETTLES_MS).await;
    group.start(leader);
    expect_contents("after an election without the old leader", &connection, &pairs).await
}

pub(super) async fn replaced_controller(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::with_ctrlers(sandbox, Group::new(sandbox, Service::Ctrler, 1, 1)).await?;
    cluster.add_groups(&[100, 101]).await?;
    cluster.prepare(102, 1, 0).start(1);
    sleep_ms(SETTLES_MS).await;
    replace_first_node(&cluster.ctrlers).await?;
    // The operator learns the new controller from the old one.
    cluster.config().await?;
    sleep_ms(SETTLES_MS).await;
    cluster.ctrlers.stop(1).await;
    for joined_or_standby in [100, 102] {
        cluster.groups[&joined_or_standby].stop(1).await;
        cluster.groups[&joined_or_standby].start(1);
    }
    cluster.join(&[102]).await?;
    cluster.migrate(0, &[100, 102]).await
}

pub(super) async fn moved_only_voter(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    let pairs = sandbox.write(&cluster.connection, 0..3, 8).await?;
    sleep_ms(SETTLES_MS).await;
    let config = cluster.config().await?;
    cluster.groups.get_mut(&100).expect("it was added").move_node(1).await;
    sleep_ms(SETTLES_MS).await;
    same("the config before the confirmation", cluster.config().await?, config)?;
    let address = cluster.groups[&100].address(1);
    let notice = cluster.groups[&100].status(1).await?.notice;
    same(&notice, notice.contains(&format!("eraft update 100={address}")), true)?;
    cluster.update(100, address).await?;
    expect_contents("after the confirmation", &cluster.connection, &pairs).await
}

pub(super) async fn old_owner(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    let idle = cluster.connection.client(None);
    idle.put("key".into(), "old".into()).await.into_result().succeeds("the first put")?;
    sleep_ms(SETTLES_MS).await;
    let copy = cluster.groups[&100].copy_disk(1).await?;
    cluster.add_groups(&[101]).await?;
    cluster.leave(&[100]).await?;
    cluster.settle().await?;
    sleep_ms(1_000).await;
    cluster.ctrlers.stop(1).await;
    cluster.groups[&100].restart_on(1, copy).await?;
    let restart_controller = async {
        sleep_ms(1_500).await;
        cluster.ctrlers.start(1);
    };
    join(idle.put("key".into(), "new".into()), restart_controller)
        .await
        .0
        .into_result()
        .succeeds("the second put")?;
    sleep_ms(SETTLES_MS).await;
    expect_contents("at the new owner", &cluster.connection, &[("key".into(), "new".into())].into()).await
}

pub(super) async fn old_owner_without_ctrlers(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100, 101]).await?;
    let shard = cluster.config().await?.shard_of(b"key").0;
    cluster.migrate(shard, &[100]).await?;
    let idle = cluster.connection.client(None);
    idle.put("key".into(), "old".into()).await.into_result().succeeds("the first put")?;
    sleep_ms(SETTLES_MS).await;
    let copy = cluster.groups[&100].copy_disk(1).await?;
    cluster.leave(&[100]).await?;
    cluster.settle().await?;
    sleep_ms(1_000).await;
    cluster.ctrlers.stop(1).await;
    cluster.groups[&100].restart_on(1, copy).await?;
    let is_acknowledged = idle.put("key".into(), "new".into()).await.into_result().is_ok();
    cluster.ctrlers.start(1);
    sleep_ms(SETTLES_MS).await;
    let value = if is_acknowledged { "new" } else { "old" };
    expect_contents("at the new owner", &cluster.connection, &[("key".into(), value.into())].into()).await
}

pub(super) async fn old_ctrlers(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100, 101]).await?;
    let pairs = sandbox.write(&cluster.connection, 0..20, 8).await?;
    let shards = owned(&cluster.config().await?, 100);
    let copy = cluster.ctrlers.copy_disk(1).await?;
    cluster.migrate(shards[0], &[101]).await?;
    cluster.migrate(shards[1], &[101]).await?;
    cluster.ctrlers.restart_on(1, copy).await?;
    let operator = cluster.ctrlers.connect()?.client(None);
    for (index, is_allowed) in [(2, false), (1, false), (0, true), (2, false), (1, true), (2, true)] {
        let change = Change::Move(Move { shard: shards[index], group: 101 });
        let made = operator.change_after_asking_groups(change, false).await.into_result();
        same(&format!("the success of move {index} ({made:?})"), made.is_ok(), is_allowed)?;
    }
    cluster.settle().await?;
    expect_contents("after the repeated moves", &cluster.connection, &pairs).await
}

pub(super) async fn rollback_to_old_address(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    cluster.prepare(101, 1, 1).start(1);
    cluster.join(&[101]).await?;
    let with_old_address = cluster.settle().await?.num;
    let pairs = sandbox.write(&cluster.connection, 0..20, 8).await?;
    replace_first_node(&cluster.groups[&101]).await?;
    cluster.groups[&101].stop(1).await;
    sleep_ms(SETTLES_MS).await;
    cluster.leave(&[101]).await?;
    sleep_ms(SETTLES_MS).await;
    cluster.change(Change::Rollback(with_old_address.0)).await?;
    sleep_ms(SETTLES_MS).await;
    expect_contents("after the rollback", &cluster.connection, &pairs).await
}
