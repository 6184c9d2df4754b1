//! Checks when a leader concludes that a follower has lost acknowledged entries: after at least 10 rejections over at least
//! four election timeouts, during which the follower has made no progress.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{Index, Term};
use eraft_env::timers::Moment;
use eraft_raft::Body;

use super::group::{Group, member_in};
use super::node::PROMPTLY_MS;
use crate::drills::rig::{Conduct, Rig, rejection_of};
use crate::drills::{Checked, same, sleep_ms};

/// The election timeout. Four of them are 1,200 ms.
const ELECTION_MS: u64 = 300;

/// A step of the follower: a pause in milliseconds, a number of rejections, and whether the last one confirms a regression.
type Step = (u64, usize, bool);

/// Runs `steps`, in which n3 rejects the entries after the index that is `offset` above its match index.
async fn check(group: &Group, offset: i64, steps: &[Step]) -> Checked {
    let (node, peer) = (&group.node, group.peer(3));
    node.replica()?.propose(Bytes::new(), Moment(Duration::from_secs(3_600))).await;
    let status =
        node.until("progress", PROMPTLY_MS, |status| member_in(status, 3).matched == status.log_last).await?;
    let rejection = rejection_of(Index(status.log_last.saturating_add_signed(offset)), 0);
    for (pause_ms, count, is_confirmed) in steps {
        peer.script().received.clear();
        sleep_ms(*pause_ms).await;
        let before = node.events().regressions;
        peer.send(Term(status.term), vec![rejection.clone(); *count]);
        sleep_ms(20).await;
        let detected = node.events().regressions - before;
        let what = format!("the regressions after {count} rejections in {steps:?}");
        same(&what, detected, usize::from(*is_confirmed))?;
        if offset <= 0 {
            let is_probed = peer.bodies().iter().any(|body| !matches!(body, Body::Heartbeat { .. }));
            same("whether the leader sends more than heartbeats", is_probed, *is_confirmed)?;
        }
    }
    Ok(())
}

pub(super) async fn run(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.set_conduct(Conduct::Follower);
    group.join().await?;
    group.node.lead(ELECTION_MS / 2, ELECTION_MS).await?;
    // Rejections of entries that the follower has not acknowledged are normal.
    check(&group, 1, &[(0, 10, false), (1_250, 1, false)]).await?;
    check(&group, 0, &[(0, 8, false), (1_250, 1, false)]).await?;
    // The progress of the follower has ended that series, and a confirmation ends the next one.
    let steps =
        [(0, 12, false), (1_100, 1, false), (100, 1, true), (0, 1, false), (1_250, 8, false), (0, 1, true)];
    check(&group, rig.pick(&[0, 0, -1]), &steps).await
}
