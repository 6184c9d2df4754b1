//! The batching, backpressure and timers of the replica's event loop.

use std::time::Duration;

use eraft_base::errors::ErrorCode;
use eraft_base::types::Index;
use eraft_env::buggify::Point;
use eraft_env::timers::Moment;
use eraft_node::replica::members::{Change, ChangeError};
use eraft_node::replica::{Decision, Denial, TransferError, Tuning};
use eraft_raft::Body;
use madsim::time::sleep;

use super::bench::{Bench, DONE, N2, NEVER_MS, Node, filler, put};
use crate::drills::rig::{Kind, Pending, settle};
use crate::drills::{Checked, between, ms, near, same};

const OVERLOADED: Option<Decision<()>> = Some(Decision::Refused(Denial::Overloaded));
const REDIRECTED: Option<Decision<()>> = Some(Decision::Refused(Denial::NotLeader(Some(N2))));

/// Returns the number of entries in each AppendEntries request since the last call.
async fn append_sizes(node: &Node) -> Vec<usize> {
    settle().await;
    node.peers.take_appends(N2).iter().map(Vec::len).collect()
}

fn count_done(requests: &[Pending<Decision<()>>]) -> usize {
    requests.iter().filter(|request| request.get() == DONE).count()
}

/// Proposals that arrive during a log write share the next write and one message, up to the size of a message.
pub(super) async fn batching(bench: &mut Bench) -> Checked {
    let (entries_max, bytes_max) = (bench.size(4, 7), bench.size(1_000, 2_000));
    (bench.options.raft.append_entries_max, bench.options.raft.append_bytes_max) = (entries_max, bytes_max);
    let node = bench.start_leader().await?;
    append_sizes(&node).await;
    node.disk.take_writes(Kind::Log);
    node.disk.hold(Kind::Log);

    let mut proposals: Vec<_> = (0..3).map(|_| node.propose(filler(9))).collect();
    same("the requests for three simultaneous proposals", append_sizes(&node).await, vec![3])?;
    for count in 1..=entries_max {
        proposals.push(node.propose(filler(9)));
        let expected = if count == entries_max { vec![count] } else { Vec::new() };
        same(
            &format!("the requests for {count} proposals during a write"),
            append_sizes(&node).await,
            expected,
        )?;
    }
    proposals.push(node.propose(filler(bytes_max - 1)));
    same("the requests for a batch below the byte limit", append_sizes(&node).await, Vec::new())?;
    proposals.push(node.propose(filler(1)));
    same("the requests for a batch at the byte limit", append_sizes(&node).await, vec![1, 1])?;
    proposals.push(node.propose(filler(9)));
    settle().await;
    same("the proposals that completed before the write", count_done(&proposals), 0)?;
    node.disk.release(Kind::Log);
    same("the requests after the write", append_sizes(&node).await, vec![1])?;
    same("the proposals that completed after the write", count_done(&proposals), proposals.len())?;
    same("the number of log writes", node.disk.take_writes(Kind::Log).len(), 2)?;

    bench.options.raft.uncommitted_entries_max = 1;
    let node = bench.start_leader().await?;
    node.disk.hold(Kind::Log);
    node.propose(filler(9)).settled().await;
    same(
        "a proposal beyond the backlog limit, during a write",
        node.propose(filler(9)).settled().await,
        OVERLOADED,
    )?;

    (bench.options.raft.uncommitted_entries_max, bench.options.replica.inbox_batch_max) = (100, 2);
    bench.rig.force(Point::GatheredProposals, false);
    let node = bench.start_leader().await?;
    node.next_heartbeat().await?;
    append_sizes(&node).await;
    (0..5).for_each(|_| drop(node.propose(filler(9))));
    same("the requests for five proposals in batches of two events", append_sizes(&node).await, vec![2, 2, 1])
}

/// A follower writes the entries that arrive during a log write together, and acknowledges them afterwards.
pub(super) async fn group_commit(bench: &mut Bench) -> Checked {
    let (node, requests) = (bench.start_follower().await?, bench.draw.between(3, 6));
    let first = node.last() + 1;
    node.peers.take_bodies(N2);
    node.disk.take_writes(Kind::Log);
    node.disk.hold(Kind::Log);
    for _ in 0..requests {
        node.append(vec![filler(9)], 0).await;
    }
    same("a proposal to a follower, during a write", node.propose(filler(9)).settled().await, REDIRECTED)?;
    same("the replies before the write", node.peers.take_bodies(N2), Vec::new())?;
    node.disk.release(Kind::Log);
    settle().await;
    let accepted = (first..first + requests).map(|index| Body::AppendAccepted { matched: Index(index) });
    same("the replies after the write", node.peers.take_bodies(N2), accepted.collect())?;
    same("the number of log writes", node.disk.take_writes(Kind::Log).len(), 2)?;

    let handle = node.handle.clone();
    let waiter = Pending::start(async move { handle.applied().await });
    same("the task that waits for applied entries, before a commit", waiter.settled().await, None)?;
    node.commit(Vec::new()).await;
    same("that task after the commit", waiter.get(), Some(()))
}

/// Requests are rejected immediately if the inbox is full or their deadline has passed.
pub(super) async fn full_inbox(bench: &mut Bench) -> Checked {
    let capacity = bench.size(2, 8);
    bench.options.replica.inbox_capacity = capacity;
    let node = bench.start_follower().await?;
    settle().await;
    let queued: Vec<_> = (0..capacity).map(|_| node.propose(filler(1))).collect();
    same("a proposal", node.propose(filler(1)).get(), OVERLOADED)?;
    same("a read", node.read().get(), OVERLOADED)?;
    same("a transfer", node.transfer(N2).get(), Some(Err(TransferError::Overloaded)))?;
    let changed = node.handle.change_members(Change::default()).await;
    same("a membership change", changed.clone(), Err(ChangeError::Busy))?;
    same("its error code", changed.map_err(|error| error.code()), Err(ErrorCode::ChangeInProgress))?;
    settle().await;
    queued.iter().try_for_each(|proposal| same("a proposal that fitted", proposal.get(), REDIRECTED))?;
    let changed = node.handle.change_members(Change::default()).await;
    same(
        "the code of a change on a follower",
        changed.map_err(|error| error.code()),
        Err(ErrorCode::NotLeader),
    )?;

    let (passed, late) = (Moment(node.now()), Some(Decision::Refused(Denial::Deadline)));
    same("a proposal after its deadline", node.propose_by(filler(1), passed).settled().await, late.clone())?;
    same("a read after its deadline", node.read_by(false, passed).settled().await, late)?;
    let codes = [Denial::Overloaded.code(), TransferError::Overloaded.code(), Denial::Deadline.code()];
    same(
        "the error codes",
        codes,
        [ErrorCode::Overloaded, ErrorCode::Overloaded, ErrorCode::DeadlineExceeded],
    )
}

/// The state is flushed after its delay or at its size limit. At twice that size, the node stops applying and sheds load.
pub(super) async fn flushing(bench: &mut Bench) -> Checked {
    let (delay, bytes_max, reads_max) =
        (ms(bench.draw.between(20, 30)), bench.size(600, 900), bench.size(1, 4));
    let options = &mut bench.options.replica;
    (options.apply_flush_ms, options.apply_overlay_bytes_max) = (delay.as_millis() as u64, bytes_max);
    // The flush timer must fire on time even if no heartbeat wakes the node.
    (options.reads_max, options.heartbeat_ms) = (reads_max, 1_000);
    let node = bench.start_leader().await?;
    let flush_times = || node.disk.take_writes(Kind::State).iter().map(|write| write.at).collect::<Vec<_>>();
    sleep(2 * delay).await;
    flush_times();

    let begun = node.now();
    node.propose(node.command(put("a", 1)));
    sleep(delay / 2).await;
    node.propose(node.command(put("a", 100)));
    sleep(3 * delay).await;
    let flushes = flush_times();
    same("the number of flushes for two writes", flushes.len(), 1)?;
    near("the delay of a flush", flushes[0].saturating_sub(begun), delay)?;

    let overhead = node.events().applied_bytes.saturating_sub(100);
    let write = |bytes: usize| node.propose(node.command(put("a", bytes.saturating_sub(overhead))));
    write(bytes_max - 1).settled().await;
    same("the flushes below the size limit", flush_times().len(), 0)?;
    sleep(2 * delay).await;
    flush_times();
    node.disk.hold(Kind::State);
    write(bytes_max).settled().await;
    same("the flushes at the size limit", flush_times().len(), 1)?;

    let sizes = if bench.draw.chance(0.5) { vec![2 * bytes_max] } else { vec![2 * bytes_max - 1, 0] };
    for bytes in sizes {
        same("a write below twice the size limit", write(bytes).settled().await, DONE)?;
    }
    let mut waiting = vec![write(0)];
    for _ in 0..reads_max {
        settle().await;
        waiting.push(node.read());
    }
    sleep(2 * delay).await;
    same(
        "the answered requests at twice the size limit",
        waiting.iter().filter_map(Pending::get).count(),
        0,
    )?;
    same("the flushes during a flush", flush_times().len(), 0)?;
    same("a write while entries wait", write(0).settled().await, OVERLOADED)?;
    same("a read beyond the limit", node.read().settled().await, OVERLOADED)?;
    node.disk.release(Kind::State);
    settle().await;
    same("the requests that completed after the flush", count_done(&waiting), waiting.len())
}

/// Reads wait while their client has no buffer space, up to a limit.
pub(super) async fn deferred_reads(bench: &mut Bench) -> Checked {
    let reads_max = bench.size(1, 4);
    bench.options.replica.reads_max = reads_max;
    let node = bench.start_follower().await?;
    bench.rig.force(Point::FullStream, true);
    let reads: Vec<_> = (0..=reads_max).map(|_| node.read_by(true, node.deadline())).collect();
    sleep(ms(12)).await;
    let outcomes: Vec<_> = reads.iter().map(Pending::get).collect();
    same(
        "the outcomes while the client is stuck",
        outcomes,
        [vec![None; reads_max], vec![OVERLOADED]].concat(),
    )?;
    bench.rig.force(Point::FullStream, false);
    sleep(ms(7)).await;
    same("the reads that were served afterwards", count_done(&reads), reads_max)
}

/// A long series of slow entries or reads delays no heartbeat by much, and the node does not sleep in between.
pub(super) async fn time_slices(bench: &mut Bench) -> Checked {
    const COUNT: usize = 60;
    const READ_TIME: Duration = ms(3);
    let commands =
        |node: &Node| (0..COUNT).map(|key| node.command(put(&format!("s{key}"), 1))).collect::<Vec<_>>();
    bench.options.replica.apply_flush_ms = NEVER_MS;
    let node = bench.start_leader().await?;
    node.next_heartbeat().await?;
    node.disk.hold(Kind::Log);
    let mut requests: Vec<_> = commands(&node).into_iter().map(|command| node.propose(command)).collect();
    settle().await;
    node.disk.faults().read_time = READ_TIME;
    node.disk.release(Kind::Log);
    requests.push(node.propose(filler(1)));
    settle().await;
    same("the completed writes", count_done(&requests), COUNT + 1)?;
    let reads: Vec<_> = (0..COUNT).map(|_| node.read()).collect();
    settle().await;
    same("the completed reads", count_done(&reads), COUNT)?;
    node.next_heartbeat().await?;
    // An entry reads at most five records, and a slice is a quarter of the heartbeat interval.
    let longest = node.heartbeat + node.heartbeat / 4 + 5 * READ_TIME;
    let heartbeats = node.events().heartbeats.clone();
    for pair in heartbeats.windows(2) {
        between("the time between two heartbeats", pair[1] - pair[0], node.heartbeat, longest)?;
    }

    bench.options.replica.inbox_capacity = COUNT / 4;
    let node = bench.start_follower().await?;
    node.disk.hold(Kind::Log);
    node.commit(commands(&node)).await;
    node.disk.faults().read_time = READ_TIME;
    node.disk.release(Kind::Log);
    same(
        "a proposal while more entries wait than the inbox holds",
        node.propose(filler(1)).settled().await,
        OVERLOADED,
    )
}

/// Timers fire on time, and a new setting restarts them.
pub(super) async fn timers(bench: &mut Bench) -> Checked {
    let node = bench.start_follower().await?;
    node.peers.script_both(|script| script.ignores_elections = true);
    let heartbeat_ms = bench.draw.between(10, 30);
    let (low, high) = (2 * heartbeat_ms, 4 * heartbeat_ms);
    let tuning = Tuning { heartbeat_ms, election_timeout_ms: (low, high), ..bench.options.replica.tuning() };
    for invalid in [
        Tuning { heartbeat_ms: 0, ..tuning },
        Tuning { election_timeout_ms: (low - 1, high), ..tuning },
        Tuning { election_timeout_ms: (low, low - 1), ..tuning },
    ] {
        same(&format!("whether {invalid:?} is accepted"), node.handle.tune(invalid).await.is_ok(), false)?;
    }
    let begun = node.now();
    same("the reply to valid settings", node.handle.tune(tuning).await, Ok(()))?;
    sleep(ms(5 * high)).await;
    let times = [vec![begun], node.events().election_timeouts.clone()].concat();
    between(
        "the time since the last election timeout",
        node.now() - times[times.len() - 1],
        ms(0),
        ms(high),
    )?;
    for pair in times.windows(2) {
        between("an election timeout", pair[1] - pair[0], ms(low), ms(high))?;
    }
    same("the heartbeat timeouts of a follower", node.events().heartbeats.len(), 0)
}
