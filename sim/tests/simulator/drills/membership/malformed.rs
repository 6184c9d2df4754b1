//! Checks that a node rejects malformed input from peers and from its own log, and that such input has no effect.

use bytes::Bytes;
use eraft_base::types::{Index, NodeId, Term};
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_raft::{Body, Entry, Membership, Message, Payload, Position};
use prost::Message as _;

use super::group::{Group, OTHER_STORE};
use crate::drills::rig::Rig;
use crate::drills::rig::rpc::{self, Method};
use crate::drills::{Checked, ensure, same};

/// Terms and log indexes are below this number.
pub(super) const NUMBER_LIMIT: u64 = 1 << 62;

fn at(index: u64, term: u64) -> Position {
    Position { index: Index(index), term: Term(term) }
}

fn message(term: u64, body: Body) -> pb::Message {
    (&Message { term: Term(term), body }).into()
}

/// Returns an AppendEntries request for an empty log, with no-op entries at `positions`.
fn append(term: u64, positions: &[(u64, u64)]) -> pb::Message {
    let entry = |(index, term): &(u64, u64)| Entry {
        index: Index(*index),
        term: Term(*term),
        payload: Payload::Noop,
    };
    let entries = positions.iter().map(entry).collect();
    message(term, Body::Append { previous: at(0, 0), entries, commit: Index(0) })
}

/// Returns one message for each field that holds a term or an index, with `number` in that field.
fn carrying(number: u64) -> Vec<pb::Message> {
    vec![
        message(number, Body::PreVote { last: at(0, 0) }),
        message(1, Body::PreVote { last: at(number, 1) }),
        message(1, Body::Vote { last: at(1, number), transfer: false }),
        message(1, Body::Append { previous: at(number, 1), entries: Vec::new(), commit: Index(0) }),
        message(1, Body::Append { previous: at(0, 0), entries: Vec::new(), commit: Index(number) }),
        append(1, &[(number, 1)]),
        append(1, &[(1, number)]),
        message(1, Body::AppendAccepted { matched: Index(number) }),
        message(1, Body::AppendRejected { previous: Index(number), conflict: at(1, 1) }),
        message(1, Body::AppendRejected { previous: Index(1), conflict: at(number, 1) }),
        message(1, Body::Heartbeat { commit: Index(number), round: 1 }),
    ]
}

/// Returns messages that lack a field or have a reserved value.
fn incomplete() -> Vec<pb::Message> {
    let with_body = |body| pb::Message { term: 1, body };
    let with_payload = |payload| {
        let entries = vec![pb::Entry { index: 1, term: 1, payload }];
        let append = pb::Append { previous: Some(pb::Position::default()), entries, ..Default::default() };
        with_body(Some(pb::message::Body::Append(append)))
    };
    let with_membership = |membership| with_payload(Some(pb::entry::Payload::Membership(membership)));
    vec![
        with_body(None),
        with_body(Some(pb::message::Body::PreVote(pb::Vote::default()))),
        with_payload(None),
        with_membership((&Membership::of([0, 1].map(NodeId))).into()),
        with_membership(pb::Membership { members: vec![pb::Member::default()], ..Default::default() }),
        message(0, Body::TimeoutNow),
        append(1, &[(0, 1)]),
        append(1, &[(1, 0)]),
    ]
}

pub(super) async fn run(rig: Rig) -> Checked {
    let mut group = Group::new(&rig, 3);
    group.join().await?;
    let mut valid = carrying(NUMBER_LIMIT - 1);
    // These requests are well-formed, but no leader sends them: they have a gap, a falling term, or a future term.
    valid.extend([append(3, &[(2, 1)]), append(3, &[(1, 2), (2, 1)]), append(3, &[(1, 4)])]);
    check_batch(&group, valid, true).await?;
    for invalid in carrying(rig.pick(&[NUMBER_LIMIT, NUMBER_LIMIT, u64::MAX])).into_iter().chain(incomplete())
    {
        check_batch(&group, vec![invalid], false).await?;
    }
    check_streams(&group).await?;
    let status = group.node.status().await?;
    same("the term and the log's end after invalid messages", (status.term, status.log_last), (3, 0))?;
    check_batch(&group, vec![append(3, &[(1, 3), (2, 3)])], true).await?;
    check_stored(&mut group).await
}

/// Checks that the node processes all `messages` if they are valid, and otherwise closes the stream.
async fn check_batch(group: &Group, messages: Vec<pb::Message>, is_valid: bool) -> Checked {
    let frames = vec![rpc::hello_frame(&group.peer(2).hello()), rpc::messages_frame(messages.clone())];
    let ended = rpc::exchange(group.node.address, Method::Messages, frames).await;
    group.node.status().await?;
    let (found, expected) = (group.node.take_messages(), if is_valid { messages.len() as u64 } else { 0 });
    ensure(ended.is_ok() == is_valid && found == expected, || {
        format!(
            "the node must process {expected} of {messages:?}, but processed {found} and responded {ended:?}"
        )
    })
}

/// Checks streams that violate the protocol, and the admission rules of the streams that carry no Raft messages.
async fn check_streams(group: &Group) -> Checked {
    let member = group.peer(2).hello();
    let (hello, garbage) = (rpc::hello_frame(&member), Bytes::from_static(&[0xff; 9]));
    let (messages, request) =
        (rpc::messages_frame(Vec::new()), rpc::batch(Content::Newcomer(Default::default())));
    let discovery = |hello| vec![rpc::hello_frame(&hello), request.clone()];
    let for_store = |to_store| vec![rpc::snapshot_hello_frame(&pb::Hello { to_store, ..member.clone() })];
    let streams = [
        (Method::Messages, vec![messages.clone()], false),
        (Method::Messages, vec![garbage.clone()], false),
        (Method::Messages, vec![hello.clone(), garbage], false),
        (Method::Messages, vec![hello.clone(), request.clone()], false),
        (Method::Meet, vec![hello.clone()], false),
        (Method::Meet, vec![hello, messages], false),
        (Method::Meet, discovery(pb::Hello { cluster_id: "other".to_owned(), ..member.clone() }), false),
        (Method::Meet, discovery(pb::Hello { log_version: 11, ..member.clone() }), false),
        (Method::Meet, discovery(member.clone()), true),
        (Method::Snapshot, vec![rpc::frame(&pb::SnapshotFrame::default())], false),
        (Method::Snapshot, for_store(OTHER_STORE), false),
        (Method::Snapshot, for_store(member.known_store), true),
    ];
    for (method, frames, is_valid) in streams {
        let answer = rpc::exchange(group.node.address, method, frames.clone()).await;
        ensure(answer.is_ok() == is_valid, || {
            format!("the node responded {answer:?} to the {method:?} stream {frames:?}")
        })?;
    }
    Ok(())
}

/// Checks that the node does not start if its log has a falling term, or if its hard state lacks the start of the log.
async fn check_stored(group: &mut Group) -> Checked {
    group.node.shut_down().await?;
    let keys = group.node.disk.pairs("log").into_iter().map(|(key, _)| key);
    let last = keys.rev().find(|key| key.starts_with(b"e")).ok_or("the node has stored no entry")?;
    let entry = pb::Entry::from(&Entry { index: Index(2), term: Term(2), payload: Payload::Noop });
    let hard = pb::HardState { term: 3, ..Default::default() };
    for (key, value) in [(&last[..], entry.encode_to_vec()), (&b"h"[..], hard.encode_to_vec())] {
        let mut node = group.node.copy();
        node.disk.set_keys("log", vec![(key.to_vec(), Some(value))]);
        let has_started = node.start().await.is_ok();
        ensure(!has_started, || format!("the node started with an invalid log record at {key:?}"))?;
    }
    Ok(())
}
