//! Drills of scans over several shards.

use std::collections::BTreeSet;

use bytes::Bytes;
use eraft_base::types::ShardId;
use eraft_client::{ErrorCode, Page, Store};
use eraft_machine::ctrler::shard_of;
use eraft_proto::kv::RefusedReason::RefusedForbidden;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, done};
use futures_util::StreamExt;
use madsim::time::Instant;

use super::replies::{Act, FORBIDDEN, done, refuse, serve};
use super::shards::{CONFIG_AGE_MS, CTRLERS, Cluster, Role, answer};
use super::{ATTEMPT_MS, Drill, Failure, Returned as _, SLACK_MS, ms_since};
use crate::drills::{Checked, Choose as _, in_case, ms, same, within};

/// The keys of a cluster whose nodes return at most `page_max` pairs at a time. Each key is its own value.
#[derive(Clone)]
struct Data {
    keys: BTreeSet<Bytes>,
    shards: usize,
    page_max: usize,
}

impl Data {
    fn after(&self, after: &Option<Bytes>) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().filter(move |key| after.as_ref().is_none_or(|after| *key > after))
    }

    fn page(&self, shard: u64, after: &Option<Bytes>, limit: usize) -> pb::ScanResult {
        let mut keys = self.after(after).filter(|key| shard_of(key, self.shards) == ShardId(shard));
        let pair = |key: &Bytes| pb::Pair { key: key.clone(), value: key.clone() };
        let pairs = keys.by_ref().take(limit.min(self.page_max)).map(pair).collect();
        pb::ScanResult { pairs, more: keys.next().is_some() }
    }

    /// Returns the longest page that follows from one page of each shard.
    fn merged(&self, after: &Option<Bytes>, limit: usize) -> Page {
        let mut left = vec![limit.min(self.page_max); self.shards];
        let mut pairs = Vec::new();
        for key in self.after(after).take(limit) {
            pairs.push((key.clone(), key.clone()));
            let shard = shard_of(key, self.shards).0;
            left[shard as usize] -= 1;
            if left[shard as usize] == 0 && self.page(shard, after, limit).more {
                break;
            }
        }
        Page { more: pairs.len() < self.after(after).count(), pairs }
    }
}

/// A page has the first keys of all shards, as far as their pages show them. An error of one shard ends the scan.
pub(super) async fn merges_shards(mut drill: Drill) -> Checked {
    for shards in [1, 3, 66] {
        let cluster = Cluster::start(&drill, 1, shards).await;
        let keys = (0..24).map(|_| Bytes::from(drill.draw.below(1_000).to_string())).collect();
        let data = Data { keys, shards, page_max: drill.draw.count(1..=5) };
        let served = data.clone();
        cluster.publish_with(move |seen| match (&seen.request.operation, seen.request.shard) {
            (Some(Operation::Scan(scan)), Some(shard)) => {
                done(done::Result::Scan(served.page(shard, &scan.after, scan.pairs_max as usize)))
            }
            _ => Act::Hold,
        });
        let client = cluster.client();
        for _ in 0..if shards > 3 { 1 } else { 6 } {
            let after = drill.draw.chance(0.7).then(|| Bytes::from(drill.draw.below(1_000).to_string()));
            let limit = drill.draw.one_of(&[1, 2, 4, 100]);
            let page = client.scan(Bytes::new(), after.clone(), limit).await.result();
            in_case((shards, &after, limit), same("the page", page, Ok(data.merged(&after, limit))))?;
        }
        if shards > 3 {
            continue;
        }
        let store = Store::from(client);
        let scanned: Vec<_> = store.scan("").take(100).map(|pair| pair.result()).collect().await;
        same("a whole scan", scanned, data.keys.iter().map(|key| Ok((key.clone(), key.clone()))).collect())?;
        cluster.publish_with(move |seen| match seen.request.shard == Some(shards as u64 - 1) {
            true => refuse(RefusedForbidden, FORBIDDEN),
            false => serve(seen),
        });
        let scanned: Vec<_> = store.scan("").take(2).map(|pair| pair.result()).collect().await;
        same("a failed scan", scanned, vec![Err(Failure::Permanent(ErrorCode::PermissionDenied))])?;
    }
    Ok(())
}

/// A scan checks an old config, because it could miss shards, but does not depend on the controllers.
pub(super) async fn refreshes_old_configs(drill: Drill) -> Checked {
    let mut cluster = Cluster::start(&drill, 2, 2).await;
    let (client, clock) = (cluster.client(), cluster.servers.env.clock.clone());
    let parts = |count: u64| Ok((0..count).map(|shard| Some(ShardId(shard))).collect());
    same("the first parts", client.parts().await.result(), parts(2))?;
    cluster.restore(3, 1);
    clock.jump(ms(CONFIG_AGE_MS - 1_000));
    same("the parts in a recent config", client.parts().await.result(), parts(2))?;
    clock.jump(ms(1_000));
    same("the parts in an old config", client.parts().await.result(), parts(3))?;
    same("the parts in the new config", client.parts().await.result(), parts(3))?;
    same("the queries", cluster.visits()[CTRLERS], 2)?;

    cluster.set(CTRLERS, Role::Silent);
    clock.jump(ms(CONFIG_AGE_MS));
    for most_ms in [ATTEMPT_MS + SLACK_MS, SLACK_MS] {
        let start = Instant::now();
        same(
            "a scan without controllers",
            client.scan(Bytes::new(), None, 1).await.result(),
            Ok(Page::default()),
        )?;
        within("its latency", ms_since(start), 0..=most_ms)?;
    }
    cluster.restore(4, 1);
    cluster.servers.assign([(0, Act::Hold), (1, answer(&cluster.config))]);
    clock.jump(ms(CONFIG_AGE_MS));
    same("the parts while one controller stays silent", client.parts().await.result(), parts(4))
}
