//! Labels the frames of the simulated network.

use bytes::Bytes;
use eraft_env::frames::Joiner;
use eraft_env::link::Channel;
use eraft_proto::raft;
use eraft_sim_pure::words::message::{of_batch, of_client, of_snapshot};
use prost::Message as _;

use crate::scenario::places::Place;

/// The frames of gateway clients consist of one of these prefixes and their label.
pub const GATEWAY_REQUEST: &str = "gateway request: ";
/// The prefix of a reply to a gateway client.
pub const GATEWAY_REPLY: &str = "gateway reply: ";

/// Kind and words of what one frame on `channel` to or from a group at `place` says; `is_reply`: it comes from a node.
pub fn frame(place: Place, channel: Channel, is_reply: bool, frame: &Bytes) -> (&'static str, String) {
    for (kind, prefix) in [("request", GATEWAY_REQUEST), ("reply", GATEWAY_REPLY)] {
        if frame.starts_with(prefix.as_bytes()) {
            return (kind, String::from_utf8_lossy(frame).into_owned());
        }
    }
    let joined = Joiner::default().join(frame.clone()).ok().flatten();
    match channel {
        Channel::Snapshot => {
            let part = || format!("a part of a snapshot, {} bytes", frame.len());
            ("snapshot", joined.and_then(|bytes| of_snapshot(&bytes)).unwrap_or_else(part))
        }
        Channel::Peer => joined.and_then(|bytes| raft::Batch::decode(bytes).ok()).map_or_else(
            || ("part", format!("a part of a message, {} bytes", frame.len())),
            |batch| of_batch(place, &batch),
        ),
        Channel::Client => of_client(joined, is_reply, frame),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_env::frames::Splitter;
    use eraft_proto::{ctrler, kv};
    use eraft_sim_pure::words::command;

    #[test]
    fn a_batch_is_named_after_its_weightiest_message() {
        use raft::message::Body;
        let of = |body| raft::Message { term: 3, body: Some(body) };
        let messages = vec![
            of(Body::Heartbeat(raft::Heartbeat { commit: 4, round: 1 })),
            of(Body::VoteReply(raft::VoteReply { granted: true })),
        ];
        let batch = raft::Messages { messages, ..raft::Messages::default() };
        let batch = raft::Batch { content: Some(raft::batch::Content::Messages(batch)) };
        let bytes = Splitter::default().split(&batch).remove(0);
        let (kind, words) = frame(Place::Alone, Channel::Peer, false, &bytes);
        assert_eq!(
            (kind, words.as_str()),
            ("vote", "RequestVoteReply (term 3, granted); Heartbeat (term 3, round 1, commit 4)")
        );
        assert_eq!(frame(Place::Alone, Channel::Peer, false, &Bytes::from_static(&[0xff; 3])).0, "part");
    }

    #[test]
    fn messages_between_nodes_name_their_operation_and_config() {
        let of_node = |frame: Vec<Bytes>| self::frame(Place::Ctrlers, Channel::Client, true, &frame[0]);
        let query = ctrler::Query { which: Some(ctrler::query::Which::After(3)), ..Default::default() };
        let operation = Some(kv::request::Operation::Query(query));
        let request = kv::Request { id: 1, deadline_ms: 2, operation, ..Default::default() };
        assert_eq!(
            of_node(Splitter::default().split(&request)),
            ("request", "#1 query the config after 3".to_owned())
        );

        let config = Some(ctrler::Config { num: 4, ..Default::default() });
        let result =
            Some(kv::done::Result::Query(ctrler::Answer { config, latest: 5, ..Default::default() }));
        let reason = kv::RefusedReason::RefusedElsewhere.into();
        for (outcome, words) in [
            (kv::reply::Outcome::Done(kv::Done { result, index: 16 }), "config 4; the latest config is 5"),
            (
                kv::reply::Outcome::Refused(kv::Refused { reason, config: 4, ..Default::default() }),
                "refused: another group has the shard in config 4",
            ),
        ] {
            let reply = kv::Reply { id: 1, outcome: Some(outcome), cluster: 0 };
            assert_eq!(of_node(Splitter::default().split(&reply)), ("reply", format!("#1 {words}")));
        }
    }

    #[test]
    fn frame_tells_the_two_directions_of_a_snapshot_stream_apart() {
        use raft::snapshot_answer::Content as Answer;
        use raft::snapshot_frame::Content;
        let words = |parts: Vec<Bytes>| frame(Place::Alone, Channel::Snapshot, false, &parts[0]).1;
        let sent =
            |content| words(Splitter::default().split(&raft::SnapshotFrame { content: Some(content) }));
        let answered =
            |content| words(Splitter::default().split(&raft::SnapshotAnswer { content: Some(content) }));
        let state = Some(raft::AppliedState {
            applied: Some(raft::Position { index: 7, term: 2 }),
            ..Default::default()
        });
        let result = |installed, reason: &str| {
            Answer::Result(raft::SnapshotResult { installed, reason: reason.to_owned() })
        };
        assert_eq!(
            [
                sent(Content::Hello(raft::Hello { format_version: 1, ..Default::default() })),
                sent(Content::Offer(raft::SnapshotOffer { term: 3, state })),
                answered(Answer::Wanted(raft::SnapshotWanted::default())),
                sent(Content::Chunk(raft::SnapshotChunk::default())),
                sent(Content::End(raft::SnapshotEnd { pairs: 4 })),
                answered(result(true, "")),
                answered(result(false, "busy")),
            ],
            [
                "opens a snapshot stream",
                "offers a snapshot of 7@2 in term 3",
                "wants the snapshot, of which it has 0 pairs",
                "a snapshot chunk of 0 pairs, after 0",
                "the snapshot ends after 4 pairs",
                "has installed the snapshot",
                "declines the snapshot: busy",
            ]
        );
    }

    #[test]
    fn entries_and_requests_name_their_keys() {
        let put = kv::mutation::Operation::Put(kv::Put { key: "k7".into(), value: "v".into() });
        let execute = kv::Execute {
            sequence: 9,
            mutation: Some(kv::Mutation { operation: Some(put) }),
            ..Default::default()
        };
        let command = kv::Command {
            time_ms: 1,
            operation: Some(kv::command::Operation::Execute(execute.clone())),
            ..Default::default()
        };
        assert_eq!(command::words(Place::Alone, &command.encode_to_vec().into()), "put k7 (number 9)");
        let request = kv::Request {
            id: 1,
            deadline_ms: 2,
            operation: Some(kv::request::Operation::Execute(execute)),
            ..Default::default()
        };
        let bytes = Splitter::default().split(&request).remove(0);
        assert_eq!(
            frame(Place::Alone, Channel::Client, false, &bytes),
            ("request", "#1 put k7 (number 9)".to_owned())
        );
    }
}
