//! The streams between the node and its peers.

use bytes::Bytes;
use eraft_env::frames::Splitter;
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_proto::raft::message::Body;
use madsim::time::sleep;

use super::bench::{Bench, N2, N3};
use crate::drills::{Checked, between, mentions, ms, same};

fn frame(content: Content) -> Bytes {
    Splitter::default().split(&pb::Batch { content: Some(content) }).swap_remove(0)
}

/// The node closes a stream that violates the protocol, and says why.
pub(super) async fn invalid_streams(bench: &mut Bench) -> Checked {
    let node = bench.start_follower().await?;
    let (hello, before) = (frame(Content::Hello(node.hello_of(N3))), node.status().await?);
    let message = |term, body| {
        frame(Content::Messages(pb::Messages {
            messages: vec![pb::Message { term, body }],
            ..Default::default()
        }))
    };
    let append = |entry| {
        let previous = Some(pb::Position { index: before.log_last, term: 1 });
        Some(Body::Append(pb::Append { previous, entries: vec![entry], commit: 0 }))
    };
    let (term, noop) = (before.term + 1, Some(pb::entry::Payload::Noop(true)));
    let with_node_0 =
        pb::entry::Payload::Membership(pb::Membership { voters: vec![0], ..Default::default() });
    let cases = [
        (hello.clone(), "expected Raft messages"),
        (Bytes::from_static(b"\xff"), "cannot decode a frame"),
        (message(term, None), "no body"),
        (message(0, Some(Body::TimeoutNow(Default::default()))), "out-of-range term"),
        (message(term, Some(Body::Vote(Default::default()))), "no log position"),
        (message(term, append(pb::Entry { index: 11, term, payload: None })), "no payload"),
        (message(term, append(pb::Entry { index: 0, term, payload: noop })), "index 0"),
        (message(term, append(pb::Entry { index: 11, term, payload: Some(with_node_0) })), "node ID 0"),
    ];
    let cases = cases.map(|(second, phrase)| (vec![hello.clone(), second], phrase));
    for (frames, phrase) in
        cases.into_iter().chain([(vec![message(term, None)], "did not start with a Hello")])
    {
        let (stream, end) = node.open_stream(None);
        frames.into_iter().for_each(|frame| drop(stream.send(frame)));
        mentions("the end of the stream", &end.settled().await.flatten().unwrap_or_default(), phrase, true)?;
    }
    let after = node.status().await?;
    same("the term and the log", (after.term, after.log_last), (before.term, before.log_last))
}

/// A leader keeps a stream as long as the peer answers. Otherwise it reconnects, with a growing backoff.
pub(super) async fn reconnection(bench: &mut Bench) -> Checked {
    let (silence_ms, backoff_ms) = (bench.draw.between(200, 300), (40, bench.draw.between(300, 400)));
    let options = &mut bench.options.replica;
    (options.peer_silence_ms, options.reconnect_backoff_ms, options.heartbeat_ms) =
        (silence_ms, backoff_ms, 20);
    let (node, silence) = (bench.start_leader().await?, ms(silence_ms));
    sleep(silence).await;
    node.connect(N3);
    sleep(2 * silence).await;
    same("the streams to peers that answer", [N2, N3].map(|peer| node.peers.dials(peer).len()), [1, 1])?;

    node.next_heartbeat().await?;
    let begun = node.now();
    node.peers.script(N3, |script| {
        script.set_silent(true);
        script.refuses_connections = true;
    });
    sleep(2 * silence + ms(1_300)).await;
    let dials = node.peers.dials(N3);
    same("whether the node keeps reconnecting", dials.len() > 5, true)?;
    let latest = silence + silence / 2 + ms(backoff_ms.0) + 2 * node.heartbeat;
    between("the time until a silent stream is replaced", dials[1].saturating_sub(begun), silence, latest)?;
    for (pair, attempt) in dials[1..].windows(2).zip(1..) {
        let backoff = ms(backoff_ms.1.min(backoff_ms.0 << attempt.min(8)));
        between(
            "the pause after a refused attempt",
            pair[1] - pair[0],
            backoff / 2,
            backoff + node.heartbeat,
        )?;
    }
    same("the streams to the other peer", node.peers.dials(N2).len(), 1)?;

    // A follower gets no answers. It replaces its stream if the leader has replaced its own.
    let node = bench.start_follower().await?;
    for streams in [1, 2] {
        for _ in 0..8 {
            sleep(silence / 4).await;
            node.send_heartbeat().await;
        }
        same("the streams to the leader", node.peers.dials(N2).len(), streams)?;
        node.connect(N2);
    }
    Ok(())
}
