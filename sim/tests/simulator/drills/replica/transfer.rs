//! Leadership transfers to a peer that takes over late or never.

use std::sync::Arc;

use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_node::process::admin::Watch;
use eraft_node::process::drain_of;
use eraft_node::replica::members::{Change, ChangeError};
use eraft_node::replica::{Decision, Denial, TransferError};
use eraft_raft::Body;
use madsim::time::sleep;

use super::bench::{Bench, DONE, N1, N2, N3, Node, filler};
use crate::drills::assertions::TOLERANCE;
use crate::drills::rig::{Pending, settle};
use crate::drills::{Checked, between, ms, same};

/// The number of replies that a node holds back during a transfer.
const HELD_MAX: usize = 4096;

fn refused(denial: Denial) -> Option<Decision<()>> {
    Some(Decision::Refused(denial))
}

fn check_failed(
    what: &str,
    result: Option<Result<NodeId, TransferError>>,
    error: TransferError,
    code: ErrorCode,
) -> Checked {
    same(what, result.map(|result| result.map_err(|error| (error.code(), error))), Some(Err((code, error))))
}

/// Makes `N2` campaign, as it does when it gets TimeoutNow.
async fn campaign(node: &Node) {
    let last = node.events().core.last;
    node.peers.send_in(node.peers.term().next(), N2, Body::Vote { last, transfer: true });
    settle().await;
}

/// Requests that arrive during a transfer are answered once the next leader is known, or after an election timeout.
pub(super) async fn replies(bench: &mut Bench) -> Checked {
    let timeout_ms = bench.draw.between(150, 250);
    bench.set_election_ms(timeout_ms);
    bench.options.replica.inbox_capacity = 2 * HELD_MAX;
    let (node, timeout) = (bench.start_leader().await?, ms(timeout_ms));
    let term = node.peers.term();
    same("the term in which the node leads", node.handle.leadership().begin().await, term)?;
    let handle = node.handle.clone();
    let has_ended = Pending::start(async move { handle.leadership().end(term).await });
    same("a transfer to the leader", node.transfer(N1).settled().await, Some(Ok(N1)))?;
    let non_member = node.transfer(NodeId(9)).settled().await;
    check_failed("a transfer to a non-member", non_member, TransferError::NotVoter, ErrorCode::NotVoter)?;

    let everybody = Change { remove: [N1, N2, N3].into(), ..Change::default() };
    let rejected = node.handle.change_members(everybody).await.map_err(|error| error.code());
    same(
        "the removal of all members",
        rejected.is_err_and(|code| code != ErrorCode::ChangeInProgress),
        true,
    )?;

    let (begun, transfer) = (node.now(), node.transfer(N2));
    let count = if bench.draw.chance(0.2) { HELD_MAX + 1 } else { 2 };
    let proposals: Vec<_> = (0..count).map(|_| node.propose(filler(1))).collect();
    let second = node.transfer(N3).settled().await;
    check_failed("a second transfer", second, TransferError::UnderWay(N2), ErrorCode::TransferInProgress)?;
    let change = Change { remove: [N3].into(), ..Change::default() };
    same(
        "a membership change during a transfer",
        node.handle.change_members(change).await,
        Err(ChangeError::Busy),
    )?;
    node.sleep_until(begun + timeout - 2 * TOLERANCE).await;
    let answered =
        || proposals.iter().filter(|proposal| proposal.get() == refused(Denial::Transferring(N2))).count();
    same(
        "the transfer and the rejections before the timeout",
        (transfer.get(), answered()),
        (None, count.saturating_sub(HELD_MAX)),
    )?;
    sleep(4 * TOLERANCE).await;
    check_failed(
        "a transfer that timed out",
        transfer.get(),
        TransferError::GivenUp,
        ErrorCode::TransferTimedOut,
    )?;
    same("the rejections after the timeout", answered(), count)?;
    same("their error code", Denial::Transferring(N2).code(), ErrorCode::TransferInProgress)?;
    same("a proposal afterwards", node.propose(filler(1)).settled().await, DONE)?;
    same("the end of a leadership that lasts", has_ended.get(), None)?;

    let (transfer, before) = (node.transfer(N2), node.propose(filler(1)));
    settle().await;
    campaign(&node).await;
    let during = node.read();
    settle().await;
    same(
        "the replies during the election",
        (transfer.get(), before.get(), during.get()),
        (None, None, None),
    )?;
    same("the end of the leadership", has_ended.get(), Some(()))?;
    node.send_heartbeat().await;
    let redirected = refused(Denial::NotLeader(Some(N2)));
    let replies = (transfer.get(), before.get(), during.get());
    same("the replies after the election", replies, (Some(Ok(N2)), redirected.clone(), redirected))?;
    let on_follower = node.transfer(N3).settled().await;
    check_failed(
        "a transfer on a follower",
        on_follower,
        TransferError::NotLeader(Some(N2)),
        ErrorCode::NotLeader,
    )?;

    node.lead().await?;
    node.peers.script_both(|script| script.set_silent(true));
    let appended = node.propose(filler(1));
    let transfer = node.transfer(N2);
    settle().await;
    campaign(&node).await;
    sleep(timeout - 3 * TOLERANCE).await;
    same("the replies while no leader appears", (transfer.get(), appended.get()), (None, None))?;
    sleep(5 * TOLERANCE).await;
    let expected = (Some(Err(TransferError::NotLeader(None))), Some(Decision::Unknown(None)));
    same("the replies after an election timeout", (transfer.get(), appended.get()), expected)?;
    same(
        "a proposal without a leader",
        node.propose(filler(1)).settled().await,
        refused(Denial::NotLeader(None)),
    )
}

/// A drained leader that finds no successor asks each voter once per round, and doubles the pause between rounds.
pub(super) async fn drain(bench: &mut Bench) -> Checked {
    let timeout_ms = bench.draw.between(500, 700);
    bench.set_election_ms(timeout_ms);
    bench.options.replica.heartbeat_ms = 250;
    let (node, watch) = (bench.start_leader().await?, Arc::<Watch>::default());
    let set_drained = drain_of(node.handle.clone(), watch.clone());
    same("whether the drained node still leads", set_drained(true).await, Ok(true))?;
    sleep(ms(8 * timeout_ms + 7_000 + 3_100)).await;
    same("whether the node leads after the drain", set_drained(false).await, Ok(true))?;

    // The first two attempts belong to the operator's request.
    let attempts = node.events().transfers.clone();
    let rounds: Vec<_> = attempts.as_chunks::<2>().0.iter().skip(1).collect();
    same("the number of rounds", rounds.len(), 4)?;
    for round in &rounds {
        same("the sum of the IDs that a round asks", round[0].1.0 + round[1].1.0, N2.0 + N3.0)?;
    }
    for (pair, seconds) in rounds.windows(2).zip([1, 2, 4]) {
        let pause = (pair[1][0].0 - pair[0][1].0).saturating_sub(ms(timeout_ms));
        between("the pause between two rounds", pause, ms(1_000 * seconds), ms(1_000 * seconds + 1_000))?;
    }
    watch.drains();
    same("whether a stopping node can be drained", set_drained(true).await.is_ok(), false)
}
