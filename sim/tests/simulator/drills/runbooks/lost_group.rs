//! Runbooks for a shard group that starts without its latest data, after the controller has discarded the old configs.

use eraft_base::types::GroupId;

use super::Pairs;
use super::sandbox::{Sandbox, contents, expect_contents};
use super::sharded::{SHARDS, Sharded, owned};
use crate::drills::rig::Disk;
use crate::drills::{Checked, ensure, sleep_ms};

const GROUPS: [u64; 3] = [100, 101, 102];
/// The group that loses its data.
const LOST: u64 = 100;
const KEYS: u64 = 24;

pub(super) async fn empty_disk(sandbox: &Sandbox) -> Checked {
    lose_data(sandbox, false).await
}

pub(super) async fn old_disk(sandbox: &Sandbox) -> Checked {
    lose_data(sandbox, true).await
}

async fn move_randomly(sandbox: &Sandbox, cluster: &Sharded<'_>, gids: &[u64]) -> Checked {
    for _ in 0..sandbox.between(0, 3) {
        cluster.migrate(sandbox.between(0, SHARDS - 1), &[sandbox.pick(gids)]).await?;
    }
    Ok(())
}

/// The group restarts with `--data-lost`. Only the shards that it owned may lose writes.
async fn lose_data(sandbox: &Sandbox, has_copy: bool) -> Checked {
    let mut cluster = Sharded::new(sandbox, sandbox.between(0, 1)).await?;
    cluster.add_groups(&GROUPS).await?;
    let (group, connection) = (&cluster.groups[&LOST], &cluster.connection);
    let early = sandbox.write(connection, 0..KEYS, 8).await?;
    let at_copy = cluster.config().await?;
    // Some copies date from a time without any joined group, when shards stay with their last owners.
    let is_vacant = has_copy && sandbox.between(0, 2) == 0;
    if is_vacant {
        cluster.leave(&GROUPS).await?;
        sleep_ms(600).await;
    }
    let copy = group.copy_disk(1).await?;
    if is_vacant {
        cluster.join(&GROUPS).await?;
    }
    let config = cluster.settle().await?;

    // After the copy, one shard leaves the group, one moves on from its next owner, one arrives, and one passes through.
    let (own, others) = (owned(&config, LOST), owned(&config, 101));
    cluster.migrate(own[0], &[101, 102]).await?;
    cluster.migrate(own[1], &[102]).await?;
    cluster.migrate(others[0], &[LOST]).await?;
    cluster.migrate(others[1], &[LOST, 101]).await?;
    move_randomly(sandbox, &cluster, &GROUPS).await?;
    let late = sandbox.write(connection, 0..KEYS, 8).await?;
    sleep_ms(600).await;
    let at_loss = cluster.config().await?;
    group.stop(1).await;
    for _ in 0..sandbox.between(0, 2) {
        cluster.move_shard(sandbox.between(0, SHARDS - 1), sandbox.pick(&GROUPS)).await?;
    }
    group.data_lost.set(true);
    group.restart_on(1, if has_copy { copy } else { Disk::default() }).await?;
    cluster.settle().await?;

    let found = contents(connection).await?;
    for (key, latest) in &late {
        let shard = at_loss.shard_of(key);
        let [before, after] = [&at_copy, &at_loss].map(|config| {
            config.placement(shard).filter(|at| at.owner == Some(GroupId(LOST))).map(|at| at.epoch)
        });
        let allowed = match (before.filter(|_| has_copy), after) {
            (_, None) => vec![Some(latest)],
            (None, Some(_)) => vec![None],
            (before, after) if before == after => vec![early.get(key)],
            // The shard has left the group and returned.
            _ => vec![early.get(key), None],
        };
        ensure(allowed.contains(&found.get(key)), || {
            format!(
                "{key:?} of shard {shard} has the value {:?}, but only {allowed:?} is possible",
                found.get(key)
            )
        })?;
    }
    check_usable(sandbox, &cluster, own[0]).await
}

/// All shards accept writes, and `shard` keeps them while it passes through the group.
async fn check_usable(sandbox: &Sandbox, cluster: &Sharded<'_>, shard: u64) -> Checked {
    let pairs: Pairs = sandbox.write(&cluster.connection, 0..KEYS, 8).await?;
    cluster.migrate(shard, &[LOST, 101]).await?;
    expect_contents("after further migrations", &cluster.connection, &pairs).await
}

/// A new group takes the ID of one that has left, while the config still names the old one as the source of shards.
pub(super) async fn reused_id(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, sandbox.pick(&[0, 100])).await?;
    cluster.add_groups(&GROUPS).await?;
    let pairs = sandbox.write(&cluster.connection, 0..KEYS, 8).await?;
    let shard = owned(&cluster.config().await?, LOST)[0];
    cluster.leave(&[LOST]).await?;
    cluster.settle().await?;
    move_randomly(sandbox, &cluster, &GROUPS[1..]).await?;
    // The old group reports that it holds nothing, which releases its ID.
    sleep_ms(2_000).await;
    cluster.groups[&LOST].stop(1).await;

    cluster.prepare(LOST, 1, 0).start(1);
    if sandbox.pick(&[false, true]) {
        cluster.settle().await?;
    }
    cluster.join(&[LOST]).await?;
    cluster.settle().await?;
    expect_contents("after the new group has joined", &cluster.connection, &pairs).await?;
    check_usable(sandbox, &cluster, shard).await
}
