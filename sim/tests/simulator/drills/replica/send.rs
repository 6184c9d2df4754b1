//! Sending snapshots to a follower that is interrupted, busy or silent.

use bytes::Bytes;
use eraft_proto::raft as pb;
use eraft_proto::raft::snapshot_frame::Content;
use eraft_raft::{Body, ENTRY_OVERHEAD_BYTES};
use madsim::time::sleep;

use super::bench::{Bench, N2, N3, NEVER_MS, Node, checksum, content_of, filler};
use crate::drills::assertions::TOLERANCE;
use crate::drills::rig::{Outgoing, settle};
use crate::drills::{Checked, in_case, mentions, ms, same};

/// The reason that a receiver gives while it has another stream. It is part of the wire protocol.
const BUSY: &str = "another snapshot is being received";
/// A receiver has this many times `snapshot_silence_ms` to install a snapshot.
const INSTALL_SILENCES: u64 = 6;

fn bytes_of(pairs: &[pb::KeyValue]) -> usize {
    pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}

fn index_of(state: &pb::AppliedState) -> u64 {
    state.applied.unwrap_or_default().index
}

/// Commits an entry of `bytes` bytes, and waits for the flush.
async fn advance(bench: &Bench, node: &Node, bytes: usize) {
    node.propose(filler(bytes - ENTRY_OVERHEAD_BYTES));
    sleep(ms(bench.options.replica.apply_flush_ms) + TOLERANCE).await;
}

/// Asks for the pairs after `pairs` and adds up to `chunks_max` chunks to them. Returns whether the stream is complete.
async fn read(
    bench: &Bench,
    stream: &mut Outgoing,
    pairs: &mut Vec<pb::KeyValue>,
    chunks_max: usize,
) -> Result<bool, String> {
    let (bytes_max, total) = (bench.options.replica.snapshot_chunk_bytes_max, bench.directory.pairs.len());
    stream.want(pairs.last().map(|pair| pair.key.clone()).unwrap_or_default(), pairs.len() as u64);
    for _ in 0..chunks_max {
        match stream.next(TOLERANCE).await {
            Some(Content::Chunk(chunk)) if !chunk.pairs.is_empty() => {
                same(
                    "the position and checksum of a chunk",
                    (chunk.before, chunk.checksum),
                    (pairs.len() as u64, checksum(&chunk.pairs)),
                )?;
                let is_last = pairs.len() + chunk.pairs.len() == total;
                let is_full = bytes_of(&chunk.pairs) >= bytes_max || is_last;
                let fits = bytes_of(&chunk.pairs[..chunk.pairs.len() - 1]) < bytes_max;
                same("whether a chunk ends with the pair that reaches the limit", is_full && fits, true)?;
                pairs.extend(chunk.pairs);
            }
            Some(Content::End(end)) => {
                return same("the pairs at the end", end.pairs, pairs.len() as u64).map(|()| true);
            }
            other => return Err(format!("a snapshot stream continues with {other:?}")),
        }
    }
    Ok(false)
}

/// After an interruption the leader offers the same state again, and sends only the rest of it.
pub(super) async fn resume(bench: &mut Bench) -> Checked {
    bench.options.replica.snapshot_chunk_bytes_max = bench.size(20, 40);
    let node = bench.start().await?;
    node.peers.script(N2, |script| script.last = 0);
    node.lead().await?;
    let ((mut stream, state), mut pairs) = (node.offered_snapshot().await?, Vec::new());
    same("the offered hash", state.replica_hash, content_of(&bench.directory.pairs).hash)?;
    read(bench, &mut stream, &mut pairs, 1).await?;
    advance(bench, &node, 40).await;
    drop(stream);

    let (mut stream, again) = node.offered_snapshot().await?;
    same("the state in the second offer", &again, &state)?;
    let (sent_before, first) = (node.status().await?.snapshot_sent_bytes, pairs.len());
    same("whether the stream is complete", read(bench, &mut stream, &mut pairs, 100).await?, true)?;
    let received = pairs.iter().map(|pair| (pair.key.to_vec(), pair.value.to_vec())).collect();
    same("the received pairs", &received, &bench.directory.pairs)?;
    same(
        "the sent bytes",
        node.status().await?.snapshot_sent_bytes - sent_before,
        bytes_of(&pairs[first..]) as u64,
    )?;

    node.next_heartbeat().await?;
    node.peers.take_bodies(N2);
    node.peers.script(N2, |script| script.last = index_of(&state));
    stream.end(true, "");
    settle().await;
    let previous =
        |body| if let Body::Append { previous, .. } = body { Some(previous.index.0) } else { None };
    let continued = node.peers.take_bodies(N2).into_iter().find_map(previous);
    same("the entry after which replication continues", continued, Some(index_of(&state)))?;
    same("the open store snapshots", node.disk.open_snapshots(), 0)
}

/// The leader keeps a snapshot and the log after it while a follower may still need them, but not for longer.
pub(super) async fn retention(bench: &mut Bench) -> Checked {
    let (hold_ms, log_bytes) = (bench.draw.between(250, 350), bench.size(500, 900));
    (bench.options.replica.snapshot_hold_ms, bench.options.replica.log_bytes_max) = (hold_ms, log_bytes);
    let node = bench.start_leader().await?;
    for (reason, is_kept) in [(BUSY, true), ("not newer", false)] {
        let (stream, state) = node.request_snapshot(N2).await?;
        advance(bench, &node, 40).await;
        stream.end(false, reason);
        settle().await;
        let (stream, again) = node.request_snapshot(N2).await?;
        in_case(reason, same("whether the same state is offered again", again == state, is_kept))?;
        stream.end(false, "not newer");
        settle().await;
    }

    // The timeout begins when the last stream fails.
    let (first, second) = (node.request_snapshot(N2).await?, node.request_snapshot(N3).await?);
    drop(first);
    sleep(ms(hold_ms / 2)).await;
    drop(second);
    sleep(ms(hold_ms) - TOLERANCE).await;
    same("the open store snapshots before the timeout", node.disk.open_snapshots(), 1)?;
    sleep(2 * TOLERANCE).await;
    same("the open store snapshots after the timeout", node.disk.open_snapshots(), 0)?;

    for is_streaming in [true, false] {
        let node = bench.start_leader().await?;
        advance(bench, &node, 40).await;
        let (stream, state) = node.request_snapshot(N2).await?;
        let _stream = is_streaming.then_some(stream);
        let used = node.events().core.log_bytes;
        advance(bench, &node, 2 * log_bytes - used).await;
        let first = node.status().await?.log_first;
        in_case(is_streaming, same("the first entry at twice the limit", first, index_of(&state) + 1))?;
        if !is_streaming {
            let again = node.request_snapshot(N2).await?.1;
            same("the state that the log still continues", &again, &state)?;
        }
        advance(bench, &node, used + 1).await;
        let is_compacted = node.events().core.log_bytes <= log_bytes;
        in_case(is_streaming, same("whether a longer log is compacted", is_compacted, true))?;
        in_case(
            is_streaming,
            same("the open store snapshots", node.disk.open_snapshots(), usize::from(is_streaming)),
        )?;
    }
    Ok(())
}

/// The leader ends a transfer when the follower is silent for too long or has restarted, or when its own disk fails.
pub(super) async fn failures(bench: &mut Bench) -> Checked {
    let silence_ms = bench.draw.between(60, 90);
    (bench.options.replica.snapshot_silence_ms, bench.options.replica.snapshot_chunk_bytes_max) =
        (silence_ms, 1);
    let node = bench.start_leader().await?;
    for case in ["no answer", "no progress", "no result", "second position", "reconnected"] {
        let (mut stream, _) = node.request_snapshot(N2).await?;
        let mut timeout_ms = silence_ms;
        if case == "no progress" {
            stream.want(Bytes::new(), 0);
        } else if case != "no answer" {
            read(bench, &mut stream, &mut Vec::new(), 100).await?;
            timeout_ms = if case == "no result" { INSTALL_SILENCES * silence_ms } else { 10 };
        }
        sleep(ms(timeout_ms) - TOLERANCE).await;
        in_case(case, same("whether the transfer ends early", stream.is_closed(), false))?;
        match case {
            "second position" => stream.want(Bytes::new(), 0),
            "reconnected" => node.connect(N2),
            _ => {}
        }
        sleep(2 * TOLERANCE).await;
        in_case(case, same("whether the transfer ends", stream.is_closed(), true))?;
    }

    let (stream, _) = node.request_snapshot(N2).await?;
    node.disk.faults().read_error = Some("input/output error");
    stream.want(Bytes::new(), 0);
    same("the exit after a failed read", node.exit.settled().await, Some(false))?;
    mentions("the state pointer", &node.disk.pointer(), "suspect", true)?;

    // A leader that has not flushed anything yet offers the empty state.
    bench.options.replica.apply_flush_ms = NEVER_MS;
    bench.directory.complete_log();
    bench.format();
    bench.disk.remove_store(&bench.directory.store());
    let node = bench.restart().await?;
    node.lead().await?;
    let state = node.request_snapshot(N2).await?.1;
    let voters = state.membership.as_ref().map(|membership| membership.voters.len());
    same("the index, keys and voters of the offer", (index_of(&state), state.keys, voters), (0, 0, Some(3)))
}
