//! Runbooks in which members of a shard group start while the controllers cannot confirm their config.

use eraft_base::mutants::{MutantId, Mutants};
use eraft_client::Client;

use super::expect::Succeeds as _;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::Sharded;
use crate::drills::rig::Disk;
use crate::drills::{Checked, mentions, same, sleep_ms};

const GROUP: u64 = 100;
const NEW_OWNER: u64 = 101;
const CONSENT: &str = "eraft member confirm --cluster";
/// Longer than a restart and a few polls for configs.
const SETTLES_MS: u64 = 5_000;

/// A cluster of one group with `size` members, and a client that has written a key to it.
async fn cluster(sandbox: &Sandbox, size: u64) -> Checked<(Sharded<'_>, Client)> {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.prepare(GROUP, size, 0).start_all().await?;
    cluster.join(&[GROUP]).await?;
    cluster.settle().await?;
    let client = cluster.connection.client(None);
    put(&client, "old").await?;
    sleep_ms(SETTLES_MS).await;
    Ok((cluster, client))
}

async fn put(client: &Client, value: &'static str) -> Checked {
    client.put("key".into(), value.into()).await.into_result().map(drop)
}

/// Checks that a write and a read are refused for this `reason`.
async fn expect_refusals(client: &Client, reason: &str) -> Checked {
    sleep_ms(SETTLES_MS).await;
    let write = put(client, "lost").await.err().unwrap_or_default();
    mentions("the refusal of a write", &write, reason, true)?;
    let read = client.get("key".into()).await.into_result().err().unwrap_or_default();
    mentions("the refusal of a read", &read, reason, true)
}

/// Copies the disks of the `members`, moves the key's shard to another group, and stops that group and the controller.
async fn outdated_copies(cluster: &mut Sharded<'_>, members: &[u64]) -> Checked<Vec<(u64, Disk)>> {
    let mut copies = Vec::new();
    for id in members {
        copies.push((*id, cluster.groups[&GROUP].copy_disk(*id).await?));
    }
    cluster.add_groups(&[NEW_OWNER]).await?;
    cluster.migrate(cluster.config().await?.shard_of(b"key").0, &[NEW_OWNER]).await?;
    sleep_ms(SETTLES_MS).await;
    cluster.groups[&NEW_OWNER].stop(1).await;
    cluster.ctrlers.stop(1).await;
    Ok(copies)
}

async fn restore(cluster: &Sharded<'_>, copies: Vec<(u64, Disk)>) {
    let group = &cluster.groups[&GROUP];
    for (id, _) in &copies {
        group.stop(*id).await;
    }
    for (id, disk) in copies {
        group.node(id).disk.replace(disk);
        group.start(id);
    }
}

async fn expect_old_value_after_outage(cluster: &Sharded<'_>) -> Checked {
    cluster.ctrlers.start(1);
    cluster.groups[&NEW_OWNER].start(1);
    sleep_ms(SETTLES_MS).await;
    expect_contents("after the outage", &cluster.connection, &[("key".into(), "old".into())].into()).await
}

pub(super) async fn consent(sandbox: &Sandbox) -> Checked {
    let (cluster, client) = cluster(sandbox, 1).await?;
    let group = &cluster.groups[&GROUP];
    cluster.ctrlers.stop(1).await;
    put(&client, "new").await.succeeds("a put to the running group")?;
    for has_consent in [true, false] {
        group.stop(1).await;
        group.start(1);
        expect_refusals(&client, CONSENT).await?;
        mentions("the notice", &group.status(1).await?.notice, CONSENT, true)?;
        match has_consent {
            true => group.confirm().await?,
            false => cluster.ctrlers.start(1),
        }
        put(&client, "new").await.succeeds("a put to the confirmed group")?;
        mentions("the notice", &group.status(1).await?.notice, CONSENT, false)?;
    }
    Ok(())
}

pub(super) async fn rolling_restart(sandbox: &Sandbox) -> Checked {
    let (cluster, client) = cluster(sandbox, 3).await?;
    let group = &cluster.groups[&GROUP];
    cluster.ctrlers.stop(1).await;
    for id in 1..=3 {
        group.stop(id).await;
        put(&client, "new").await.succeeds("a put while a member is down")?;
        group.start(id);
        group.elected().await?;
        same("whether a member with a leader is unconfirmed", group.status(id).await?.unconfirmed, false)?;
    }
    // One follower is enough.
    let (leader, followers) = group.roles().await?;
    for id in [leader, followers[0]] {
        group.stop(id).await;
    }
    sleep_ms(SETTLES_MS).await;
    group.start(leader);
    put(&client, "latest").await.succeeds("a put after the restart of a majority")
}

pub(super) async fn restored_group(sandbox: &Sandbox) -> Checked {
    let (mut cluster, client) = cluster(sandbox, 3).await?;
    let mut copies = outdated_copies(&mut cluster, &[1, 2]).await?;
    copies.push((3, Disk::default()));
    restore(&cluster, copies).await;
    sleep_ms(SETTLES_MS).await;
    expect_refusals(&client, CONSENT).await?;
    expect_old_value_after_outage(&cluster).await
}

pub(super) async fn restored_majority(sandbox: &Sandbox) -> Checked {
    let (mut cluster, client) = cluster(sandbox, 3).await?;
    let copies = outdated_copies(&mut cluster, &[1, 2]).await?;
    let group = &cluster.groups[&GROUP];
    // The member that kept running would otherwise win the election.
    group.network.isolate(&[3]);
    restore(&cluster, copies).await;
    group.elected().await?;
    group.network.isolate(&[]);
    sleep_ms(SETTLES_MS).await;
    same(
        "whether the restored majority has acknowledged a write",
        put(&client, "lost").await.is_ok(),
        false,
    )?;
    expect_old_value_after_outage(&cluster).await
}

pub(super) async fn old_ctrlers(sandbox: &Sandbox) -> Checked {
    let (mut cluster, client) = cluster(sandbox, 1).await?;
    let copy = cluster.ctrlers.copy_disk(1).await?;
    cluster.add_groups(&[NEW_OWNER]).await?;
    cluster.groups[&NEW_OWNER].stop(1).await;
    cluster.ctrlers.restart_on(1, copy).await?;
    let group = &cluster.groups[&GROUP];
    group.stop(1).await;
    group.start(1);
    expect_refusals(&client, CONSENT).await?;
    cluster.join(&[NEW_OWNER]).await?;
    sleep_ms(SETTLES_MS).await;
    same("whether the group waits after the repeated join", group.status(1).await?.unconfirmed, false)
}

#[test]
fn restored_majority_drill_catches_members_that_ignore_the_announced_config() {
    let mutants = Mutants::with(MutantId::FencingMemberConfigIgnored);
    let fails = |seed| {
        crate::drills::harness::run(seed, mutants, &|lab| super::start(lab, restored_majority)).is_err()
    };
    assert!((0..8).any(fails));
}
