//! Receiving snapshots from a leader that is interrupted, slow or faulty.

use std::time::Duration;

use eraft_base::errors::ErrorCode;
use eraft_base::types::Term;
use eraft_node::replica::APPLIED_KEY;
use eraft_proto::raft as pb;
use eraft_proto::raft::snapshot_answer::Content as Answer;
use eraft_proto::raft::snapshot_frame::Content;
use eraft_storage::StorageError;
use madsim::time::sleep;

use super::bench::{Bench, Image, Incoming, N2, N3, Node, checksum, filler};
use crate::drills::assertions::TOLERANCE;
use crate::drills::rig::{Kind, Pending, settle};
use crate::drills::{Checked, in_case, mentions, ms, same};

/// The progress of a state up to this size is recorded with every chunk.
const SMALL_BYTES: u64 = 8 << 20;

fn set_hold(bench: &mut Bench) -> Duration {
    bench.options.replica.snapshot_hold_ms = bench.draw.between(200, 900);
    ms(bench.options.replica.snapshot_hold_ms)
}

/// Returns the reason if `answer` rejects a snapshot.
fn rejection(answer: Option<Answer>) -> Option<String> {
    if let Some(Answer::Result(pb::SnapshotResult { installed: false, reason })) = answer {
        Some(reason)
    } else {
        None
    }
}

/// Offers `image` to a node that must have `count` pairs of it.
async fn offer(node: &Node, image: &Image, count: usize) -> Result<Incoming, String> {
    let (stream, answer) = node.offer(image).await;
    same("the answer to an offer", answer, image.wanted(count)).map(|()| stream)
}

/// Sends the first `count` pairs of `image` one by one, and breaks the stream.
async fn interrupt(node: &Node, image: &Image, count: usize) -> Checked {
    let stream = offer(node, image, 0).await?;
    for pair in 0..count {
        same("the answer to a chunk", stream.send_chunk(image.chunk(pair..pair + 1)).await, None)?;
    }
    drop(stream);
    settle().await;
    Ok(())
}

/// An interrupted transfer continues after the last chunk, also after a restart.
pub(super) async fn resume(bench: &mut Bench) -> Checked {
    let (hold, image, count) = (set_hold(bench), Image::new(bench, 50), bench.size(2, 6));
    let (mut node, next) = (bench.start_follower().await?, bench.directory.number + 1);
    let (old, applied) = (Image::new(bench, node.last()), node.last());
    mentions(
        "the answer to an old state",
        &rejection(node.offer(&old).await.1).unwrap_or_default(),
        "not newer",
        true,
    )?;
    same(
        "whether an old term is rejected",
        rejection(node.offer_from(N3, Term(1), &image).await.1).is_some(),
        true,
    )?;

    interrupt(&node, &Image::new(bench, 40), 2).await?;
    let before = node.status().await?.snapshot_received_bytes;
    interrupt(&node, &image, count).await?;
    let bytes: usize = image.pairs[..count].iter().map(|pair| pair.key.len() + pair.value.len()).sum();
    let status = node.status().await?;
    same(
        "the received bytes and the applied index",
        (status.snapshot_received_bytes - before, status.applied),
        (bytes as u64, applied),
    )?;
    if bench.draw.chance(0.5) {
        node = bench.restart().await?;
        node.follow().await?;
    }
    sleep(hold / 2).await;
    let stream = offer(&node, &image, count).await?;
    let busy = rejection(node.offer(&image).await.1).and_then(|reason| ErrorCode::from_message(&reason));
    same("the answer to a second stream", busy, Some(ErrorCode::SnapshotInProgress))?;
    sleep(hold).await;
    let handle = node.handle.clone();
    let waiter = Pending::start(async move { handle.applied().await });
    same("whether the snapshot is installed", stream.finish(&image, count).await, true)?;
    same("the task that waits for applied entries", waiter.get(), Some(()))?;
    sleep(2 * hold).await;
    let status = node.status().await?;
    let found = (status.applied, status.log_first, status.replica_hash, status.keys);
    same(
        "the applied index, first entry, hash and keys",
        found,
        (50, 51, image.record.replica_hash, Image::PAIRS as u64),
    )?;
    same(
        "the pointer and the stores",
        (node.disk.pointer(), node.disk.state_stores()),
        (format!("state.{next}"), vec![next]),
    )?;

    // The node does not verify the offered size before the last chunk.
    for (index, bytes, records) in [(60, SMALL_BYTES, count), (70, SMALL_BYTES + 1, 1)] {
        let mut image = Image::new(bench, index);
        image.record.bytes = bytes;
        node.disk.take_writes(Kind::State);
        interrupt(&node, &image, count).await?;
        let stream = offer(&node, &image, count).await?;
        let writes = node.disk.take_writes(Kind::State);
        same("the progress records", writes.iter().filter(|write| write.has_progress).count(), records)?;
        stream.send_chunk(image.chunk(count..count + 1)).await;
        let has_progress = node.disk.take_writes(Kind::State).iter().any(|write| write.has_progress);
        same("whether a resumed chunk has a progress record", has_progress, bytes == SMALL_BYTES)?;
        drop(stream);
        settle().await;
    }

    let image = Image::new(bench, 80);
    interrupt(&node, &image, count).await?;
    let store = format!("state.{}", next + 1);
    let corrupt = StorageError::Corrupt { path: store.clone(), offset: 0, reason: "checksum".to_owned() };
    node.disk.faults().open_error = Some((store, corrupt));
    same(
        "whether a snapshot replaces a corrupt part",
        offer(&node, &image, 0).await?.finish(&image, 0).await,
        true,
    )
}

/// A partial snapshot that no leader resumes is deleted after `snapshot_hold_ms`.
pub(super) async fn partial_is_deleted(bench: &mut Bench) -> Checked {
    let (hold, number) = (set_hold(bench), bench.directory.number);
    for case in ["interrupted", "restarted", "overtaken by the log"] {
        let mut node = bench.start_follower().await?;
        let image = Image::new(bench, node.last() + 2);
        interrupt(&node, &image, 2).await?;
        if case == "restarted" {
            sleep(hold / 2).await;
            node = bench.restart().await?;
        } else if case != "interrupted" {
            let stream = offer(&node, &image, 2).await?;
            node.commit(vec![filler(1); 2]).await;
            same("whether an obsolete snapshot is installed", stream.finish(&image, 2).await, false)?;
        }
        sleep(hold - 2 * TOLERANCE).await;
        in_case(
            case,
            same("the stores before the timeout", node.disk.state_stores(), vec![number, number + 1]),
        )?;
        sleep(3 * TOLERANCE).await;
        in_case(case, same("the stores after the timeout", node.disk.state_stores(), vec![number]))?;
    }
    Ok(())
}

/// A stream that violates the protocol is rejected and changes nothing, and a correct one succeeds afterwards.
pub(super) async fn invalid_streams(bench: &mut Bench) -> Checked {
    let image = Image::new(bench, 50);
    let chunk_of =
        |pairs: Vec<pb::KeyValue>, before| pb::SnapshotChunk { checksum: checksum(&pairs), before, pairs };
    let chunk = |chunk| Some(Content::Chunk(chunk));
    let end = |pairs: usize| Some(Content::End(pb::SnapshotEnd { pairs: pairs as u64 }));
    let mut altered = image.pairs[2..].to_vec();
    altered[0].value = vec![b'x'; altered[0].value.len()].into();
    let own_record = pb::KeyValue { key: APPLIED_KEY.into(), value: "x".into() };
    let (head, rest) = (chunk(image.chunk(0..2)), image.chunk(2..Image::PAIRS));
    // Each case has its frames, a phrase of the reason, and the number of pairs that the node keeps.
    let cases = [
        (
            vec![head.clone(), chunk(pb::SnapshotChunk { pairs: altered.clone(), ..rest.clone() })],
            "checksum mismatch",
            2,
        ),
        (vec![head.clone(), chunk(image.chunk(3..4))], "out of sequence", 2),
        (vec![head.clone(), chunk(chunk_of(image.pairs[1..3].to_vec(), 2))], "out of order", 2),
        (vec![chunk(chunk_of(vec![own_record], 0))], "out of range", 0),
        (vec![head.clone(), end(2)], "does not match", 0),
        (vec![head.clone(), chunk(rest), end(Image::PAIRS + 1)], "does not match", 0),
        (vec![head.clone(), chunk(chunk_of(altered, 2)), end(Image::PAIRS)], "does not match", 0),
        (vec![head.clone(), Some(Content::Offer(Default::default()))], "unexpected offer", 2),
        (vec![head, None], "empty frame", 2),
    ];
    for (number, (frames, phrase, kept)) in cases.into_iter().enumerate() {
        let node = bench.start_follower().await?;
        let (stream, mut answer) = (offer(&node, &image, 0).await?, None);
        for frame in frames {
            answer = stream.send(frame).await;
        }
        in_case(number, mentions("the rejection", &rejection(answer).unwrap_or_default(), phrase, true))?;
        in_case(number, same("the applied index", node.status().await?.applied, node.last()))?;
        let is_installed = offer(&node, &image, kept).await?.finish(&image, kept).await;
        in_case(number, same("whether the next attempt succeeds", is_installed, true))?;
    }

    let node = bench.start_follower().await?;
    let hello = Content::Hello(node.hello_of(N2));
    let offer = |state| Some(Content::Offer(pb::SnapshotOffer { term: node.peers.term().0, state }));
    for (first, second, phrase) in [
        (Content::End(Default::default()), end(0), "did not start with a Hello"),
        (hello.clone(), end(0), "did not start with an offer"),
        (hello.clone(), offer(None), "describes no state"),
        (hello, offer(Some(Default::default())), "lacks its log position"),
    ] {
        let answer = node.open_snapshot(first).send(second).await;
        mentions("the rejection", &rejection(answer).unwrap_or_default(), phrase, true)?;
    }
    Ok(())
}

/// A silent stream ends after `snapshot_silence_ms`, or after `peer_silence_ms` if a later leader is waiting.
pub(super) async fn silence(bench: &mut Bench) -> Checked {
    let (long_ms, short_ms) = (bench.draw.between(700, 900), bench.draw.between(200, 300));
    (bench.options.replica.snapshot_silence_ms, bench.options.replica.peer_silence_ms) = (long_ms, short_ms);
    let image = Image::new(bench, 50);
    for (later_terms, timeout_ms) in [(0, long_ms), (1, short_ms)] {
        let node = bench.start_follower().await?;
        let stream = offer(&node, &image, 0).await?;
        sleep(ms(long_ms - 50)).await;
        let begun = node.now();
        stream.send_chunk(image.chunk(0..2)).await;
        node.offer_from(N3, Term(node.peers.term().0 + later_terms), &image).await;
        node.sleep_until(begun + ms(timeout_ms) - TOLERANCE).await;
        in_case(later_terms, same("the answer before the timeout", stream.answer(), None))?;
        sleep(2 * TOLERANCE).await;
        in_case(
            later_terms,
            mentions("the answer", &rejection(stream.answer()).unwrap_or_default(), "timed out", true),
        )?;
    }
    Ok(())
}

/// A corrupt store is kept until a snapshot is installed, or until one arrives while disk space is low.
pub(super) async fn corrupt_store(bench: &mut Bench) -> Checked {
    let (image, corrupt) = (Image::new(bench, 50), bench.directory.number);
    bench.directory.is_corrupt = true;
    for is_low in [false, true] {
        bench.format();
        bench.disk.set_file("state", format!("state.{corrupt} suspect"));
        let node = bench.restart().await?;
        node.handle.set_no_room(is_low.then(|| "1 byte free".to_owned()));
        node.follow().await?;
        let is_kept = || node.disk.state_stores().contains(&corrupt);
        in_case(is_low, same("whether the store is kept before a snapshot", is_kept(), true))?;
        let stream = offer(&node, &image, 0).await?;
        in_case(is_low, same("whether the store is kept during a snapshot", is_kept(), !is_low))?;
        same("whether the snapshot is installed", stream.finish(&image, 0).await, true)?;
        in_case(is_low, same("the stores after the snapshot", node.disk.state_stores(), vec![corrupt + 2]))?;
        mentions("the notice", &node.status().await?.notice, "corrupt", false)?;
    }
    Ok(())
}
