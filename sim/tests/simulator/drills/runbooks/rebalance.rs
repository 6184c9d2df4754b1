//! The runbook for rebalancing by bytes, between two bulk loads into a sharded cluster.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::GroupId;
use eraft_ops::ErrorKind::Refused;
use eraft_ops::loader::Loader;
use eraft_ops::rebalance::{Metric, Plan, RebalanceOptions, apply, measure};

use super::Pairs;
use super::expect::{Fails as _, Succeeds as _};
use super::sandbox::{Sandbox, expect_contents, key};
use super::sharded::{Sharded, owned};
use crate::drills::{Checked, ensure, same, sleep_ms};

const WINDOW: Duration = Duration::from_millis(50);

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100, 101]).await?;
    let pinned = sandbox.pick(&owned(&cluster.config().await?, 101));
    cluster.move_shard(pinned, 100).await?;
    let (config, connection) = (cluster.settle().await?, &cluster.connection);

    // The values in the shards of group 100 are much larger, and keys repeat.
    let load = async |pairs: &mut Pairs| {
        let mut loader = Loader::new(connection);
        for _ in 0..300 {
            let key = key(sandbox.between(0, 200));
            let is_large =
                config.placement(config.shard_of(&key)).is_some_and(|it| it.owner == Some(GroupId(100)));
            let value = Bytes::from(format!("{:09}", sandbox.between(0, 1 << 29)).repeat(if is_large {
                100
            } else {
                1
            }));
            loader.put(key.clone(), value.clone()).await.succeeds("a load")?;
            pairs.insert(key, value);
        }
        loader.finish().await.succeeds("a load")?;
        same("the loaded keys", loader.counts().written_in_order, 300)
    };
    let mut pairs = Pairs::new();
    load(&mut pairs).await?;
    let options = RebalanceOptions { metric: Metric::Bytes, ..Default::default() };
    let plan = Plan::new(&measure(connection, WINDOW).await.succeeds("measuring")?, &options);
    ensure(
        plan.groups[0].now.bytes > 0.9 && plan.groups.iter().all(|group| group.after.bytes < 0.7),
        || format!("the plan does not balance the bytes: {plan:?}"),
    )?;
    apply(connection, &plan).await.succeeds("applying a plan")?;
    apply(connection, &plan).await.fails("applying a plan again", Refused)?;

    // The second load meets the migrations, and a restart of one group.
    let restart = async {
        sleep_ms(sandbox.between(0, 200)).await;
        let group = &cluster.groups[&sandbox.pick(&[100, 101])];
        group.stop(1).await;
        group.start(1);
    };
    futures_util::future::join(load(&mut pairs), restart).await.0?;
    let after = cluster.settle().await?;
    for (shard, placement) in after.placements() {
        let planned = plan.moves.iter().find(|to| to.shard == shard).map(|to| to.to);
        let expected = planned.or(config.placement(shard).and_then(|it| it.owner));
        same(
            &format!("the owner of shard {shard}"),
            (placement.owner, placement.pinned),
            (expected, shard.0 == pinned),
        )?;
    }
    expect_contents("after rebalancing", connection, &pairs).await
}

/// Regression: at 1 Mbit/s, pulls timed out while their chunks were in flight, and the data crossed the link three times.
pub(super) async fn slow_migration(sandbox: &Sandbox) -> Checked {
    const KEYS: usize = 200;
    const VALUE_BYTES: usize = 10_000;
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    sandbox.write(&cluster.connection, 0..KEYS as u64, VALUE_BYTES).await?;
    let receiver = cluster.prepare(101, 1, 0);
    receiver.network.throttle_replies(125);
    receiver.start(1);
    cluster.join(&[101]).await?;
    cluster.settle().await?;
    cluster.leave(&[100]).await?;
    cluster.settle().await?;
    let percent = 100 * cluster.groups[&101].network.reply_bytes() / (KEYS * VALUE_BYTES);
    same("the received bytes, in percent of the data", percent, percent.clamp(100, 110))
}
