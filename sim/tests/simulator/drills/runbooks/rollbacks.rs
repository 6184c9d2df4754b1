//! Runbooks in which the controllers are restored from disk snapshots that predate a migration, but not all groups are.

use eraft_client::Client;

use super::expect::Succeeds as _;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::Sharded;
use crate::drills::rig::Disk;
use crate::drills::{Checked, ensure, same, sleep_ms};

/// Longer than a restart and a few polls for configs.
const SETTLES_MS: u64 = 8_000;

/// A cluster whose group 100 has handed all shards over to group 101, after the snapshots were taken.
struct Migrated<'a> {
    cluster: Sharded<'a>,
    of_ctrlers: Disk,
    of_old_owner: Disk,
}

async fn put(client: &Client, value: &'static str) -> Result<(), String> {
    client.put("key".into(), value.into()).await.into_result().map(drop)
}

async fn expect_value(cluster: &Sharded<'_>, value: &'static str) -> Checked {
    expect_contents("after the restore", &cluster.connection, &[("key".into(), value.into())].into()).await
}

impl<'a> Migrated<'a> {
    /// Group 101 has joined before the snapshots if it `is_known`.
    async fn new(sandbox: &'a Sandbox, is_known: bool) -> Checked<Self> {
        let mut cluster = Sharded::new(sandbox, 100).await?;
        cluster.add_groups(&[100]).await?;
        if is_known {
            cluster.add_groups(&[101]).await?;
            cluster.migrate(cluster.config().await?.shard_of(b"key").0, &[100]).await?;
        }
        put(&cluster.connection.client(None), "old").await.succeeds("the first put")?;
        sleep_ms(SETTLES_MS).await;
        let of_ctrlers = cluster.ctrlers.copy_disk(1).await?;
        let of_old_owner = cluster.groups[&100].copy_disk(1).await?;
        if !is_known {
            cluster.add_groups(&[101]).await?;
        }
        cluster.leave(&[100]).await?;
        cluster.settle().await?;
        put(&cluster.connection.client(None), "new").await.succeeds("the second put")?;
        Ok(Self { cluster, of_ctrlers, of_old_owner })
    }

    /// Restores the controllers and group 100.
    async fn restore(self) -> Checked<Sharded<'a>> {
        self.cluster.groups[&100].stop(1).await;
        self.cluster.ctrlers.restart_on(1, self.of_ctrlers).await?;
        self.cluster.groups[&100].restart_on(1, self.of_old_owner).await?;
        sleep_ms(SETTLES_MS).await;
        Ok(self.cluster)
    }
}

async fn expect_frozen(cluster: &Sharded<'_>) -> Checked {
    sleep_ms(SETTLES_MS).await;
    let shards = cluster.groups[&100].status(1).await?.shards;
    ensure(shards.iter().all(|held| held.state == "BePulling"), || format!("the old owner has {shards:?}"))?;
    expect_value(cluster, "new").await
}

pub(super) async fn with_old_owner(sandbox: &Sandbox) -> Checked {
    let cluster = Migrated::new(sandbox, true).await?.restore().await?;
    let written = put(&cluster.connection.client(None), "lost").await;
    ensure(written.is_err(), || "the old owner has acknowledged a write".to_owned())?;
    let notice = cluster.groups[&100].status(1).await?.notice;
    ensure(notice.contains("another group serves"), || format!("the old owner reports {notice:?}"))?;
    cluster.leave(&[100]).await?;
    expect_frozen(&cluster).await
}

pub(super) async fn with_absent_owner(sandbox: &Sandbox) -> Checked {
    let migrated = Migrated::new(sandbox, true).await?;
    migrated.cluster.groups[&101].stop(1).await;
    let cluster = migrated.restore().await?;
    cluster.leave(&[100]).await?;
    sleep_ms(SETTLES_MS).await;
    cluster.groups[&101].start(1);
    expect_frozen(&cluster).await
}

pub(super) async fn before_join(sandbox: &Sandbox) -> Checked {
    let migrated = Migrated::new(sandbox, false).await?;
    let with_later_config = migrated.cluster.connection.client(None);
    put(&with_later_config, "new").await.succeeds("a put before the restore")?;
    let cluster = migrated.restore().await?;
    let status = cluster.groups[&101].status(1).await?;
    ensure(status.is_fenced() && status.notice.contains("before this group joined"), || {
        format!("{status:?}")
    })?;
    let is_acknowledged = put(&with_later_config, "latest").await.is_ok();
    expect_value(&cluster, if is_acknowledged { "latest" } else { "old" }).await
}

pub(super) async fn of_ctrlers_only(sandbox: &Sandbox) -> Checked {
    let Migrated { cluster, of_ctrlers, .. } = Migrated::new(sandbox, false).await?;
    cluster.ctrlers.restart_on(1, of_ctrlers).await?;
    sleep_ms(SETTLES_MS).await;
    same("whether the new owner is fenced", cluster.groups[&101].status(1).await?.is_fenced(), false)?;
    cluster.join(&[101]).await?;
    cluster.leave(&[100]).await?;
    cluster.settle().await?;
    expect_value(&cluster, "new").await
}
