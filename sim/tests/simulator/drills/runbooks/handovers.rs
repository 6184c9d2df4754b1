//! Runbooks in which a group restarts in the middle of a handover, on its own disk or on a snapshot from that time.

use bytes::Bytes;
use eraft_client::Client;
use eraft_machine::ctrler::Config;
use eraft_proto::ctrler::change::Change;

use super::expect::Succeeds as _;
use super::sandbox::{Sandbox, expect_contents, key};
use super::sharded::{Sharded, owned};
use crate::drills::{Checked, ensure, mentions, same, sleep_ms};

const OLD_OWNER: u64 = 100;
const NEW_OWNER: u64 = 101;
/// Longer than a restart and a few polls for configs.
const SETTLES_MS: u64 = 8_000;

fn key_of(config: &Config, shard: u64) -> Bytes {
    (0..).map(key).find(|key| config.shard_of(key).0 == shard).expect("the keys reach every shard")
}

/// A cluster in which half of the shards are `Leaving`, because their new owner has not started.
struct Moving<'a> {
    cluster: Sharded<'a>,
    /// One of those shards.
    shard: u64,
    /// A key of that shard.
    moving: Bytes,
    /// A key of a shard that stays with the old owner.
    staying: Bytes,
    /// It knows the config of the move.
    client: Client,
}

impl<'a> Moving<'a> {
    async fn new(sandbox: &'a Sandbox) -> Checked<Self> {
        let mut cluster = Sharded::new(sandbox, 100).await?;
        cluster.add_groups(&[OLD_OWNER]).await?;
        cluster.prepare(NEW_OWNER, 1, 0);
        cluster.join(&[NEW_OWNER]).await?;
        sleep_ms(SETTLES_MS).await;
        let config = cluster.config().await?;
        let outgoing = owned(&config, NEW_OWNER);
        let moving = Self {
            moving: key_of(&config, outgoing[0]),
            staying: key_of(&config, owned(&config, OLD_OWNER)[0]),
            client: cluster.connection.client(None),
            shard: outgoing[0],
            cluster,
        };
        moving.put(&moving.moving, "old").await.succeeds("a put during the handover")?;
        moving.put(&moving.staying, "old").await.succeeds("a put to another shard")?;
        Ok(moving)
    }

    async fn put(&self, key: &Bytes, value: &'static str) -> Result<(), String> {
        self.client.put(key.clone(), value.into()).await.into_result().map(drop)
    }

    async fn expect_state(&self, expected: &str) -> Checked {
        let shards = self.cluster.groups[&OLD_OWNER].status(1).await?.shards;
        let state = shards.iter().find(|held| held.shard == self.shard).map(|held| held.state.as_str());
        same("the state of the shard at its old owner", state, Some(expected))
    }

    /// Checks that the old owner serves only the shard that stays.
    async fn expect_only_staying_served(&self) -> Checked {
        self.put(&self.staying, "new").await.succeeds("a put to the shard that stays")?;
        let written = self.put(&self.moving, "lost").await;
        ensure(written.is_err(), || "the old owner has acknowledged a write".to_owned())?;
        let read = self.client.get(self.moving.clone()).await.into_result();
        ensure(read.is_err(), || format!("the old owner has answered a read with {read:?}"))
    }
}

/// The old owner is restored after the handover has ended, while the new owner is down.
async fn restore_old_owner(sandbox: &Sandbox, has_ctrlers: bool) -> Checked {
    let moving = Moving::new(sandbox).await?;
    let Moving { cluster, .. } = &moving;
    let snapshot = cluster.groups[&OLD_OWNER].copy_disk(1).await?;
    cluster.groups[&NEW_OWNER].start(1);
    cluster.settle().await?;
    let other_client = cluster.connection.client(None);
    other_client
        .put(moving.moving.clone(), "new".into())
        .await
        .into_result()
        .succeeds("a put at the new owner")?;
    cluster.groups[&NEW_OWNER].stop(1).await;
    if !has_ctrlers {
        cluster.ctrlers.stop(1).await;
    }
    cluster.groups[&OLD_OWNER].restart_on(1, snapshot).await?;
    if !has_ctrlers {
        cluster.groups[&OLD_OWNER].confirm().await?;
    }
    sleep_ms(SETTLES_MS).await;
    moving.expect_only_staying_served().await?;
    if !has_ctrlers {
        cluster.ctrlers.start(1);
        sleep_ms(SETTLES_MS).await;
    }
    moving.expect_state("BePulling").await?;
    cluster.groups[&NEW_OWNER].start(1);
    sleep_ms(SETTLES_MS).await;
    let expected = [(moving.moving.clone(), "new".into()), (moving.staying.clone(), "new".into())].into();
    expect_contents("after the restore", &cluster.connection, &expected).await
}

pub(super) async fn restore(sandbox: &Sandbox) -> Checked {
    restore_old_owner(sandbox, true).await
}

pub(super) async fn restore_without_ctrlers(sandbox: &Sandbox) -> Checked {
    restore_old_owner(sandbox, false).await
}

/// The handover has not ended, so the shard waits only for the controllers, and not for its new owner.
pub(super) async fn restart(sandbox: &Sandbox) -> Checked {
    let moving = Moving::new(sandbox).await?;
    let old_owner = &moving.cluster.groups[&OLD_OWNER];
    moving.cluster.ctrlers.stop(1).await;
    moving.put(&moving.moving, "new").await.succeeds("a put without the controllers")?;
    old_owner.stop(1).await;
    old_owner.start(1);
    old_owner.confirm().await?;
    sleep_ms(SETTLES_MS).await;
    moving.expect_only_staying_served().await?;
    let waits = format!("does not serve the shards that it is handing over ({}, ", moving.shard);
    mentions("the notice", &old_owner.status(1).await?.notice, &waits, true)?;

    moving.cluster.ctrlers.start(1);
    sleep_ms(SETTLES_MS).await;
    moving.put(&moving.moving, "latest").await.succeeds("a put after the controllers have returned")?;
    mentions("the notice", &old_owner.status(1).await?.notice, &waits, false)?;
    moving.expect_state("Leaving").await
}

/// The snapshot precedes a move and the move back, of which the other group has no trace but its config.
pub(super) async fn round_trip(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[OLD_OWNER, NEW_OWNER]).await?;
    let config = cluster.config().await?;
    let shard = owned(&config, OLD_OWNER)[0];
    let client = cluster.connection.client(None);
    client.put(key_of(&config, shard), "old".into()).await.into_result().succeeds("the first put")?;
    sleep_ms(SETTLES_MS).await;
    let snapshot = cluster.groups[&OLD_OWNER].copy_disk(1).await?;
    cluster.migrate(shard, &[NEW_OWNER]).await?;
    cluster.change(Change::Rollback(config.num.0)).await?;
    cluster.settle().await?;
    cluster.ctrlers.stop(1).await;
    cluster.groups[&OLD_OWNER].restart_on(1, snapshot).await?;
    cluster.groups[&OLD_OWNER].confirm().await?;
    sleep_ms(SETTLES_MS).await;
    let written = client.put(key_of(&config, shard), "lost".into()).await.into_result();
    ensure(written.is_err(), || "the restored group has acknowledged a write to its old copy".to_owned())?;
    let staying = key_of(&config, owned(&config, OLD_OWNER)[1]);
    client
        .put(staying, "new".into())
        .await
        .into_result()
        .succeeds("a put to a shard that has stayed")
        .map(drop)
}
