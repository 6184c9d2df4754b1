//! A replica that stops, or stops leading, while its process still answers clients.

use eraft_base::errors::ErrorCode;
use eraft_node::replica::members::{Change, ChangeError};
use eraft_node::replica::{Decision, Denial, TransferError};
use eraft_proto::kv::RefusedReason;
use eraft_proto::kv::request::Operation;
use eraft_proto::raft::Sum;
use eraft_storage::StorageError;
use madsim::time::sleep;

use super::bench::{Bench, Client, N1, N2, N3, Node, Outcome, filler, get, put};
use crate::drills::rig::{Kind, settle};
use crate::drills::{Checked, in_case, mentions, ms, same};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Shutdown,
    LogError,
    FlushError,
    CorruptFlush,
    ReadError,
    Fenced,
    Deposed,
    Removed,
    Rebuild,
}

/// A write whose entry has reached the followers may still commit, so its outcome is unknown whatever happens to the leader.
pub(super) async fn requests_in_flight(bench: &mut Bench) -> Checked {
    use Cause::*;
    for cause in [Fenced, Shutdown, LogError, FlushError, CorruptFlush, ReadError, Deposed, Removed, Rebuild]
    {
        in_case(cause, interrupt(bench, cause).await)?;
    }
    Ok(())
}

async fn interrupt(bench: &mut Bench, cause: Cause) -> Checked {
    let node = bench.start_leader().await?;
    let (store, index) = (bench.directory.store(), node.last() + 1);
    let mut snapshot = None;
    match cause {
        Cause::FlushError | Cause::CorruptFlush => {
            node.disk.hold(Kind::State);
            let corrupt =
                StorageError::Corrupt { path: store.clone(), offset: 0, reason: "checksum".to_owned() };
            let error = if cause == Cause::FlushError { disk_full() } else { corrupt };
            node.disk.memory.fail_next_write(&store, error);
            node.propose(filler(1));
            sleep(ms(bench.options.replica.apply_flush_ms + 2)).await;
        }
        Cause::Rebuild => {
            node.handle.compare(node.deadline()).await;
            snapshot = Some(node.request_snapshot(N3).await?.0);
        }
        Cause::Removed => {
            node.peers.script_both(|script| script.ignores_entries = true);
            // Without force, the leader would first wait for the peers to store an entry.
            let removal = Change { remove: [N1].into(), force: true, ..Change::default() };
            same("the start of the removal", node.handle.change_members(removal).await, Ok(None))?;
            node.peers.acknowledge(index);
            settle().await;
        }
        _ => {}
    }

    node.peers.script_both(|script| script.set_silent(true));
    settle().await;
    let (client, execute, first) = (node.client(), node.execute(put("a", 5)), node.last() + 1);
    let writes = [execute.clone(), execute].map(|execute| client.send(Operation::Execute(execute)));
    let read = client.send(get(false));
    settle().await;
    if cause == Cause::LogError {
        node.disk.hold(Kind::Log);
        node.disk.memory.fail_next_write("log", disk_full());
    }
    let (proposal, query) = (node.propose(filler(1)), node.read());
    settle().await;
    let sent =
        node.peers.take_appends(N2).concat().into_iter().filter(|entry| entry.index.0 >= first).count();
    same("the entries that were sent for a write, its retry and a proposal", sent, 2)?;
    // The removal makes the leader transfer leadership automatically.
    let transfer = (cause != Cause::Removed).then(|| node.transfer(N3));
    settle().await;

    match cause {
        Cause::Shutdown => node.stop(),
        Cause::LogError => node.disk.release(Kind::Log),
        Cause::FlushError | Cause::CorruptFlush => node.disk.release(Kind::State),
        Cause::ReadError => {
            node.disk.faults().read_error = Some("input/output error");
            node.disk.faults().has_read_only_files = bench.draw.chance(0.3);
            let failed = node.read_by(true, node.deadline()).settled().await;
            same("a read that failed on the disk", failed, Some(Decision::Refused(Denial::Unhealthy)))?;
        }
        Cause::Fenced => bench.fence.notify_one(),
        Cause::Deposed => node.follow().await?,
        Cause::Removed => node.peers.acknowledge(index + 1),
        Cause::Rebuild => {
            node.peers.script_both(|script| script.condition.sum = Some(Sum { index, ..Sum::default() }));
            [N2, N3].into_iter().for_each(|peer| node.peers.report(peer, None));
        }
    }
    sleep(node.heartbeat + ms(10)).await;

    same(
        "the outcomes of a write and its retry",
        writes.map(|id| client.outcome(id)),
        [Some(Outcome::Unknown); 2],
    )?;
    let leader = (cause == Cause::Deposed).then_some(N2);
    same("the outcome of a proposal", proposal.get(), Some(Decision::Unknown(leader)))?;
    let is_running = matches!(cause, Cause::Deposed | Cause::Removed | Cause::Rebuild);
    let (reason, denial) = match is_running {
        true => (RefusedReason::RefusedNotLeader, Denial::NotLeader(leader)),
        false => (RefusedReason::RefusedUnhealthy, Denial::Unhealthy),
    };
    same("the outcome of a get", client.outcome(read), Some(Outcome::Refused(reason)))?;
    same("the outcome of a query", query.get(), Some(Decision::Refused(denial)))?;
    let transferred = match cause {
        Cause::Removed => None,
        Cause::Deposed => Some(Ok(N2)),
        Cause::Rebuild => Some(Err(TransferError::NotLeader(None))),
        _ => Some(Err(TransferError::Stopped)),
    };
    same("the outcome of a transfer", transfer.and_then(|transfer| transfer.get()), transferred)?;
    same(
        "whether a snapshot of the discarded state is still sent",
        snapshot.is_some_and(|sent| !sent.is_closed()),
        false,
    )?;
    let codes = [TransferError::Stopped.code(), ChangeError::Stopped.code()];
    same("the codes of interrupted operations", codes, [ErrorCode::OutcomeUnknown; 2])?;
    let is_suspect =
        matches!(cause, Cause::CorruptFlush | Cause::ReadError) && !node.disk.faults().has_read_only_files;
    mentions("the state pointer", &node.disk.pointer(), "suspect", is_suspect)?;

    if is_running || cause == Cause::Fenced {
        check_redirect(bench, &client, cause).await?;
    }
    if cause == Cause::Deposed {
        node.commit(vec![filler(1)]).await;
        return same(
            "the applied index after the new leader's commit",
            node.status().await?.applied,
            first + 2,
        );
    }
    if is_running { Ok(()) } else { rejects_requests(&node, cause).await }
}

/// Checks what a former leader tells a new client request about its group.
async fn check_redirect(bench: &Bench, client: &Client, cause: Cause) -> Checked {
    let id = client.send(get(false));
    settle().await;
    let refusal = client.refusal(id).unwrap_or_default();
    let address = |node| bench.address(node).to_string();
    let leader = if cause == Cause::Deposed { (N2.0, address(N2)) } else { Default::default() };
    same("the leader in a redirect", (refusal.leader, refusal.leader_address), leader)?;
    let members = [N1, N2, N3].into_iter().skip(usize::from(cause == Cause::Removed));
    same("the members in a redirect", refusal.members, members.map(address).collect())?;
    same("whether the node has left", refusal.not_member, matches!(cause, Cause::Removed | Cause::Fenced))?;
    mentions("the redirect", &refusal.detail, "fenced", cause == Cause::Fenced)
}

fn disk_full() -> StorageError {
    StorageError::Full { action: "writing".to_owned() }
}

/// Checks that a replica that no longer serves refuses new requests, which have certainly no effect.
async fn rejects_requests(node: &Node, cause: Cause) -> Checked {
    let is_fenced = cause == Cause::Fenced;
    let denial = if is_fenced { Denial::NotLeader(None) } else { Denial::Unhealthy };
    same(
        "the error code",
        denial.code(),
        if is_fenced { ErrorCode::NotLeader } else { ErrorCode::NodeUnavailable },
    )?;
    same("a new proposal", node.propose(filler(1)).settled().await, Some(Decision::Refused(denial.clone())))?;
    same("a new read", node.read().settled().await, Some(Decision::Refused(denial.clone())))?;
    same("a new consistency check", node.handle.compare(node.deadline()).await, Decision::Refused(denial))?;
    same("a new transfer", node.handle.transfer(N2).await, Err(TransferError::NotLeader(None)))?;
    let changed = node.handle.change_members(Change::default()).await;
    same("a new membership change", changed, Err(ChangeError::NotLeader(None)))?;
    let tuned = node.handle.tune(node.handle.options().tuning()).await.err().unwrap_or_default();
    mentions("the reply to new settings", &tuned, if is_fenced { "fenced" } else { "stopped" }, true)?;
    let role = node.handle.status().await.map(|status| (status.role, status.leader));
    same("the role and the leader", role, is_fenced.then(|| ("fenced".to_owned(), 0)))?;
    if is_fenced {
        same("the term in which a fenced node leads", node.handle.leadership().term(), None)?;
        let status = node.status().await?;
        same("the later epoch", status.fenced_by.map(|by| by.epoch), Some(1))?;
        mentions("the notice", &status.notice, "is fenced", true)?;
        same("the exit of a fenced node", node.exit.get(), None)?;
        node.stop();
    }
    let is_clean = is_fenced || cause == Cause::Shutdown;
    same("whether the node exited without an error", node.exit.settled().await, Some(is_clean))?;
    same("whether the observer learned of an error", node.events().has_failed, Some(!is_clean))
}

/// A graceful shutdown waits for the writes in flight, and then flushes the entries that were applied since.
pub(super) async fn final_flush(bench: &mut Bench) -> Checked {
    for kind in [Kind::Log, Kind::State] {
        let node = bench.start_follower().await?;
        node.disk.hold(Kind::State);
        node.commit(vec![node.command(put("a", 5))]).await;
        sleep(ms(bench.options.replica.apply_flush_ms + 2)).await;
        node.commit(vec![node.command(put("b", 5))]).await;
        let applied = node.last();
        node.disk.hold(Kind::Log);
        node.append(vec![filler(1)], 0).await;
        node.stop();
        settle().await;
        node.disk.release(kind);
        same("the exit during a write", node.exit.settled().await, None)?;
        [Kind::Log, Kind::State].into_iter().for_each(|kind| node.disk.release(kind));
        same("the exit after the writes", node.exit.settled().await, Some(true))?;
        same("the applied index after a restart", bench.restart().await?.status().await?.applied, applied)?;
    }
    Ok(())
}
