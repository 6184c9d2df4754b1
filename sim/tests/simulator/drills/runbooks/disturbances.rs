//! Random faults in a sharded sandbox, for runbooks whose result must not depend on them.

use std::cell::Cell;

use futures_util::future::join;

use super::sandbox::Sandbox;
use super::sharded::{SHARDS, Sharded};
use crate::drills::{Checked, sleep_ms};

/// Starts a cluster whose groups `gids` have three members each.
pub(super) async fn replicated<'a>(sandbox: &'a Sandbox, gids: &[u64]) -> Checked<Sharded<'a>> {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    for gid in gids {
        cluster.prepare(*gid, 3, 0).start_all().await?;
    }
    cluster.join(gids).await?;
    cluster.settle().await?;
    Ok(cluster)
}

/// Runs `work` while nodes crash, leaders are partitioned and shards move. The cluster is healthy again afterwards.
pub(super) async fn disturbed<T>(
    sandbox: &Sandbox,
    cluster: &Sharded<'_>,
    work: impl Future<Output = Checked<T>>,
) -> Checked<T> {
    let is_done = Cell::new(false);
    let working = async {
        let result = work.await;
        is_done.set(true);
        result
    };
    let faults = async {
        while !is_done.get() {
            sleep_ms(sandbox.between(0, 60)).await;
            inject(sandbox, cluster).await?;
        }
        cluster.settle().await
    };
    let (result, healed) = join(working, faults).await;
    healed.and(result)
}

async fn inject(sandbox: &Sandbox, cluster: &Sharded<'_>) -> Checked {
    let gid = sandbox.pick(&cluster.groups.keys().copied().collect::<Vec<_>>());
    let group = &cluster.groups[&gid];
    let duration_ms = sandbox.pick(&[10, 300, 3_000]);
    match sandbox.between(0, 3) {
        0 => return cluster.move_shard(sandbox.between(0, SHARDS - 1), gid).await,
        1 => {
            group.network.isolate(&[group.elected().await?]);
            sleep_ms(duration_ms).await;
            group.network.isolate(&[]);
        }
        crashes => {
            let first = sandbox.between(1, 3);
            let victims: Vec<u64> = (0..crashes - 1).map(|offset| (first + offset) % 3 + 1).collect();
            for id in &victims {
                group.stop(*id).await;
            }
            sleep_ms(duration_ms).await;
            victims.into_iter().for_each(|id| group.start(id));
        }
    }
    Ok(())
}
