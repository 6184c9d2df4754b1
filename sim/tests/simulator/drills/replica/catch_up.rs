//! The status field `behind`, on which the readiness check relies.

use eraft_base::types::{Index, StoreId, Term};
use eraft_node::replica::Tuning;
use eraft_raft::Body;
use madsim::time::sleep;

use super::bench::{Bench, Image, N1, N2, N3, Node, filler};
use crate::drills::rig::settle;
use crate::drills::{Checked, in_case, mentions, ms, same};

/// A replica that has caught up before may take this long to apply a committed entry.
const LAG_MAX_MS: u64 = 5_000;

async fn check_behind(node: &Node, case: &str, missing: u64) -> Checked {
    let behind = node.status().await?.behind;
    let verdict = match missing {
        0 => same("the field behind", &behind[..], ""),
        _ => mentions("the field behind", &behind, &format!(" is {missing} behind"), true),
    };
    in_case(case, verdict)
}

/// Sends a heartbeat that announces a commit index `ahead` entries beyond the node's log.
async fn announce(node: &Node, ahead: u64) {
    let commit = node.last() + ahead;
    node.peers.script(N2, |script| script.condition.commit = commit);
    node.send_heartbeat().await;
}

/// Commits `count` entries. The heartbeat afterwards makes the node look at its lag again.
async fn deliver(node: &Node, count: u64) {
    node.commit((0..count).map(|_| filler(1)).collect()).await;
    node.send_heartbeat().await;
}

pub(super) async fn follower(bench: &mut Bench) -> Checked {
    let (node, step) = (bench.start_follower().await?, bench.draw.between(2, 9));
    node.peers.script_both(|script| script.ignores_elections = true);
    check_behind(&node, "no announcement", 0).await?;
    announce(&node, step).await;
    check_behind(&node, "a node that has never caught up", step).await?;
    node.peers.script(N3, |script| script.condition.commit = 1_000);
    node.peers.send_in(Term(1), N3, Body::Heartbeat { commit: Index(0), round: 0 });
    node.offer_from(N3, Term(1), &Image::new(bench, 1_000)).await;
    check_behind(&node, "a former leader", step).await?;
    deliver(&node, step).await;
    check_behind(&node, "caught up", 0).await?;

    announce(&node, step).await;
    sleep(ms(LAG_MAX_MS - 10)).await;
    check_behind(&node, "a short lag", 0).await?;
    sleep(ms(20)).await;
    check_behind(&node, "a long lag", step).await?;
    announce(&node, 3 * step).await;
    deliver(&node, step).await;
    check_behind(&node, "a target that was reached late", 2 * step).await?;
    announce(&node, 3 * step).await;
    deliver(&node, 2 * step).await;
    check_behind(&node, "a target that was reached in time", 0).await?;

    let tuning = bench.options.replica.tuning();
    node.handle.tune(Tuning { election_timeout_ms: (100, 100), ..tuning }).await?;
    sleep(ms(110)).await;
    node.handle.tune(tuning).await?;
    announce(&node, step).await;
    check_behind(&node, "after the loss of the leader", step).await?;

    node.peers.script(N2, |script| script.condition.commit = 0);
    node.append(Vec::new(), node.last() + 2 * step).await;
    check_behind(&node, "a leader that announces nothing", 2 * step).await?;
    let _stream = node.offer(&Image::new(bench, node.last() + 3 * step)).await;
    check_behind(&node, "a snapshot offer", 3 * step).await?;

    bench.directory.membership.records.entry(N1).and_modify(|record| record.store = StoreId(5));
    let behind = bench.start().await?.status().await?.behind;
    mentions("the field behind on a retired directory", &behind, "another data directory", true)
}

/// A leader announces its no-op entry until it has committed more.
pub(super) async fn leader(bench: &mut Bench) -> Checked {
    let node = bench.start().await?;
    node.peers.script_both(|script| script.ignores_entries = true);
    let no_op = node.last() + 1;
    node.lead().await?;
    same("the announcement of a new leader", node.peers.condition_at(N2).commit, no_op)?;
    check_behind(&node, "a leader that has committed nothing", 1).await?;
    (0..bench.draw.between(1, 5)).for_each(|_| drop(node.propose(filler(1))));
    settle().await;
    node.peers.acknowledge(node.last());
    settle().await;
    node.next_heartbeat().await?;
    same("the announcement with a heartbeat", node.peers.condition_at(N2).commit, node.last())?;
    check_behind(&node, "a leader that has committed everything", 0).await
}
