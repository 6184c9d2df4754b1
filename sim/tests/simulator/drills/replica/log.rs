//! The size of the log, and followers that lose entries.

use eraft_base::types::Index;
use eraft_raft::{Body, ENTRY_OVERHEAD_BYTES};
use madsim::time::sleep;

use super::bench::{Bench, DONE, N2, N3, Node, at, filler};
use crate::drills::rig::{Kind, settle};
use crate::drills::{Checked, in_case, ms, same};

/// The number of entries that one write of a compaction deletes, besides those that were appended since the last.
const BATCH_ENTRIES: usize = 2048;

async fn reports_full_log(node: &Node) -> bool {
    node.send_heartbeat().await;
    node.peers.condition_at(N2).log_full
}

/// A follower whose flush is stuck drops entries beyond its limit, and its leader sends it none.
pub(super) async fn full(bench: &mut Bench) -> Checked {
    let (log_bytes, uncommitted) = (bench.size(500, 900), bench.size(300, 400));
    (bench.options.replica.log_bytes_max, bench.options.raft.uncommitted_bytes_max) =
        (log_bytes, uncommitted);
    let limit = 2 * log_bytes + uncommitted - ENTRY_OVERHEAD_BYTES;
    for (bytes, is_committed, is_full) in
        [(limit, true, false), (limit + 1, false, false), (limit + 1, true, true)]
    {
        let node = bench.start_follower().await?;
        node.disk.hold(Kind::State);
        node.append(vec![filler(bytes)], if is_committed { node.last() + 1 } else { 0 }).await;
        let (reported, last) = (reports_full_log(&node).await, node.last());
        node.append(vec![filler(1)], 0).await;
        let verdict = same(
            "whether the log is full and drops an entry",
            (reported, node.last() == last),
            (is_full, is_full),
        );
        in_case((bytes, limit, is_committed), verdict)?;
        if is_full {
            node.peers.take_bodies(N2);
            node.append(Vec::new(), 0).await;
            let accepted = Body::AppendAccepted { matched: Index(last) };
            same("the reply to a probe", node.peers.take_bodies(N2), vec![accepted])?;
            node.disk.release(Kind::State);
            sleep(ms(bench.options.replica.apply_flush_ms + 2)).await;
            same("whether the log is full after the flush", reports_full_log(&node).await, false)?;
        }
    }

    let node = bench.start_leader().await?;
    node.peers.script(N2, |script| script.condition.log_full = true);
    node.next_heartbeat().await?;
    node.peers.take_appends(N2);
    same("a proposal while one log is full", node.propose(filler(1)).settled().await, DONE)?;
    sleep(3 * node.heartbeat).await;
    same("the requests with entries to a full log", node.peers.take_appends(N2).len(), 0)?;
    node.peers.script(N2, |script| script.condition.log_full = false);
    sleep(3 * node.heartbeat).await;
    same("the requests with entries afterwards", node.peers.take_appends(N2).len(), 1)
}

/// A log above its limit is compacted to half of the limit, in batches that grow with the load.
pub(super) async fn compaction(bench: &mut Bench) -> Checked {
    let (flush, kept) = (ms(bench.options.replica.apply_flush_ms + 2), bench.size(3, 9));
    let entry_bytes = ENTRY_OVERHEAD_BYTES + 1;
    bench.options.replica.log_bytes_max = 2 * kept * entry_bytes;
    let node = bench.start_follower().await?;
    for (added, expected) in [(2 * kept, 2 * kept), (1, kept)] {
        node.commit(vec![filler(1); added]).await;
        sleep(flush).await;
        same("the size of the log", node.status().await?.log_bytes, (expected * entry_bytes) as u64)?;
    }
    let first = node.status().await?.log_first;
    same("the first entry after a restart", bench.restart().await?.status().await?.log_first, first)?;

    let (rest, appended) = (bench.size(20, 200), bench.size(1, 9));
    let last = bench.directory.base.index.0 + (2 * BATCH_ENTRIES + rest) as u64;
    bench.directory.extend_log(last, 1);
    (bench.directory.applied, bench.options.replica.log_bytes_max) = (at(last, 1), 2 * entry_bytes);
    let node = bench.start_follower().await?;
    node.commit(vec![filler(1)]).await;
    node.disk.take_writes(Kind::Log);
    node.disk.hold(Kind::Log);
    sleep(flush).await;
    node.append(vec![filler(1); appended], 0).await;
    node.disk.release(Kind::Log);
    settle().await;
    let deletes: Vec<usize> = node.disk.take_writes(Kind::Log).iter().map(|write| write.deletes).collect();
    same(
        "the entries that each write deletes",
        deletes,
        vec![BATCH_ENTRIES, BATCH_ENTRIES + appended, rest - appended],
    )
}

/// A leader resends acknowledged entries after ten rejections of them that span four election timeouts.
pub(super) async fn regression(bench: &mut Bench) -> Checked {
    let timeout_ms = bench.draw.between(100, 120);
    bench.set_election_ms(timeout_ms);
    let (node, span) = (bench.start_leader().await?, ms(4 * timeout_ms));
    let reject = async |peer, ahead: u64, count: usize| {
        let body =
            Body::AppendRejected { previous: Index(node.last() + ahead), conflict: at(node.last(), 0) };
        (0..count).for_each(|_| node.peers.send(peer, body.clone()));
        settle().await;
        node.events().regressions
    };
    let begun = node.now();
    reject(N2, 0, 1).await;
    reject(N3, 0, 15).await;
    node.sleep_until(begun + span - ms(5)).await;
    same("the regressions after many early rejections", reject(N3, 0, 1).await, 0)?;
    sleep(ms(10)).await;
    same("the regressions after nine rejections", reject(N2, 0, 8).await, 0)?;
    same("the regressions after rejections of other entries", reject(N2, 1, 3).await, 0)?;
    same("the regressions after ten rejections", reject(N2, 0, 1).await, 1)?;
    same("the regressions after one more", reject(N2, 0, 1).await, 1)?;
    node.propose(filler(1)).settled().await;
    same("the regressions after the follower's progress", reject(N3, 0, 15).await, 1)
}
