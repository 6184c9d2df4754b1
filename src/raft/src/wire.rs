//! Converts between the Raft core's types and protobuf. All input from peers and disks is validated here: a missing
//! field or an out-of-range number is an error, never a panic.

use bytes::Bytes;
use prost::Message as _;

use crate::bootstrap::{BootstrapReply, UninitializedNode};
use crate::message::NUMBER_MAX;
use crate::{Base, Body, Entry, HardState, MemberRecord, Membership, Message, Payload, Position};
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_messages::raft as pb;

/// A description of what is wrong with a message or a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub String);

fn malformed<T>(what: &str) -> Result<T, Malformed> {
    Err(Malformed(what.to_owned()))
}

/// Returns `number`, which is a term or an index, unless no group reaches it.
fn reachable(number: u64) -> Result<u64, Malformed> {
    if number < NUMBER_MAX { Ok(number) } else { malformed("a Raft term or log index is out of range") }
}

/// Converts what a peer has sent.
pub fn position(position: pb::Position) -> Result<Position, Malformed> {
    Ok(Position { index: Index(reachable(position.index)?), term: Term(reachable(position.term)?) })
}

impl From<&Membership> for pb::Membership {
    fn from(membership: &Membership) -> Self {
        let ids = |set: &std::collections::BTreeSet<NodeId>| set.iter().map(|node| node.0).collect();
        Self {
            voters: ids(&membership.voters),
            outgoing: ids(&membership.outgoing),
            learners: ids(&membership.learners),
            members: membership.records.iter().map(member).collect(),
            removed: ids(&membership.removed),
        }
    }
}

fn member((id, record): (&NodeId, &MemberRecord)) -> pb::Member {
    pb::Member { id: id.0, store: record.store.0, address: record.address.clone() }
}

impl TryFrom<pb::Membership> for Membership {
    type Error = Malformed;

    fn try_from(membership: pb::Membership) -> Result<Self, Malformed> {
        let set = |ids: Vec<u64>| ids.into_iter().map(NodeId).collect();
        let membership = Self {
            voters: set(membership.voters),
            outgoing: set(membership.outgoing),
            learners: set(membership.learners),
            records: membership.members.into_iter().map(record).collect(),
            removed: set(membership.removed),
        };
        if membership.members().contains(&NodeId(0)) || membership.records.contains_key(&NodeId(0)) {
            return malformed("the membership contains the invalid node ID 0");
        }
        Ok(membership)
    }
}

fn record(member: pb::Member) -> (NodeId, MemberRecord) {
    (NodeId(member.id), MemberRecord { store: StoreId(member.store), address: member.address })
}

impl From<&Entry> for pb::Entry {
    fn from(entry: &Entry) -> Self {
        let payload = match &entry.payload {
            Payload::Noop => pb::entry::Payload::Noop(true),
            Payload::Command(command) => pb::entry::Payload::Command(command.clone()),
            Payload::Membership(membership) => pb::entry::Payload::Membership(membership.into()),
        };
        Self { index: entry.index.0, term: entry.term.0, payload: Some(payload) }
    }
}

impl TryFrom<pb::Entry> for Entry {
    type Error = Malformed;

    fn try_from(entry: pb::Entry) -> Result<Self, Malformed> {
        let payload = match entry.payload {
            Some(pb::entry::Payload::Noop(_)) => Payload::Noop,
            Some(pb::entry::Payload::Command(command)) => Payload::Command(command),
            Some(pb::entry::Payload::Membership(membership)) => Payload::Membership(membership.try_into()?),
            None => return malformed("a Raft log entry has no payload"),
        };
        if entry.index == 0 || entry.term == 0 {
            return malformed("a Raft log entry has index 0 or term 0");
        }
        Ok(Self { index: Index(reachable(entry.index)?), term: Term(reachable(entry.term)?), payload })
    }
}

impl From<&UninitializedNode> for pb::Newcomer {
    fn from(newcomer: &UninitializedNode) -> Self {
        let met = newcomer.met.iter();
        Self {
            store: newcomer.store.0,
            list: newcomer.list.iter().map(|node| node.0).collect(),
            met: met
                .map(|(id, store)| pb::Member { id: id.0, store: store.0, address: String::new() })
                .collect(),
            address: String::new(),
        }
    }
}

impl From<pb::Newcomer> for UninitializedNode {
    fn from(newcomer: pb::Newcomer) -> Self {
        Self {
            store: StoreId(newcomer.store),
            list: newcomer.list.into_iter().map(NodeId).collect(),
            met: newcomer.met.into_iter().map(|member| (NodeId(member.id), StoreId(member.store))).collect(),
        }
    }
}

impl From<&BootstrapReply> for pb::Batch {
    fn from(standing: &BootstrapReply) -> Self {
        use pb::batch::Content;
        let content = match standing {
            BootstrapReply::Uninitialized(newcomer) => Content::Newcomer(newcomer.into()),
            BootstrapReply::Member { store, membership, term } => Content::Belongs(pb::Belongs {
                store: store.0,
                membership: Some(membership.into()),
                term: term.0,
                identities: None,
            }),
        };
        Self { content: Some(content) }
    }
}

/// Decodes the answer to the question which group a node belongs to.
pub fn standing(answer: Bytes) -> Result<BootstrapReply, String> {
    use pb::batch::Content;
    match pb::Batch::decode(answer).map_err(|error| error.to_string())?.content {
        Some(Content::Newcomer(newcomer)) => Ok(BootstrapReply::Uninitialized(newcomer.into())),
        Some(Content::Belongs(pb::Belongs { store, membership: Some(membership), term, .. })) => {
            let membership = membership.try_into().map_err(|error: Malformed| error.to_string())?;
            let term = Term(reachable(term).map_err(|error| error.to_string())?);
            Ok(BootstrapReply::Member { store: StoreId(store), membership, term })
        }
        _ => Err("unexpected response type".to_owned()),
    }
}

/// The record of the log store for hard state and base. Its encoding is that of [`hard_state`] and, behind it, that of the record
/// of the default hard state and `base`.
pub fn hard_state_record(hard: HardState, base: &Base) -> pb::HardState {
    pb::HardState {
        base: Some(base.position.into()),
        base_membership: Some((&base.membership).into()),
        ..hard_state(hard)
    }
}

/// The part of that record that a new term or vote changes.
pub fn hard_state(hard: HardState) -> pb::HardState {
    pb::HardState { term: hard.term.0, vote: hard.vote.map_or(0, |node| node.0), ..pb::HardState::default() }
}

/// The reverse of [`hard_state_record`].
pub fn from_hard_state_record(record: pb::HardState) -> Result<(HardState, Base), Malformed> {
    let (Some(position), Some(membership)) = (record.base, record.base_membership) else {
        return malformed("the Raft hard state lacks the position or membership at which the log starts");
    };
    let vote = (record.vote != 0).then_some(NodeId(record.vote));
    let hard = HardState { term: Term(record.term), vote };
    Ok((hard, Base { position: position.into(), membership: membership.try_into()? }))
}

impl From<&Message> for pb::Message {
    fn from(message: &Message) -> Self {
        use pb::message::Body as To;
        let body = match &message.body {
            Body::PreVote { last } => To::PreVote(pb::Vote { last: Some((*last).into()), transfer: false }),
            Body::PreVoteReply { granted } => To::PreVoteReply(pb::VoteReply { granted: *granted }),
            Body::Vote { last, transfer } => {
                To::Vote(pb::Vote { last: Some((*last).into()), transfer: *transfer })
            }
            Body::VoteReply { granted } => To::VoteReply(pb::VoteReply { granted: *granted }),
            Body::Append { previous, entries, commit } => To::Append(pb::Append {
                previous: Some((*previous).into()),
                entries: entries.iter().map(Into::into).collect(),
                commit: commit.0,
            }),
            Body::AppendAccepted { matched } => To::AppendAccepted(pb::AppendAccepted { matched: matched.0 }),
            Body::AppendRejected { previous, conflict } => To::AppendRejected(pb::AppendRejected {
                previous: previous.0,
                conflict_term: conflict.term.0,
                conflict_index: conflict.index.0,
            }),
            Body::Heartbeat { commit, round } => {
                To::Heartbeat(pb::Heartbeat { commit: commit.0, round: *round })
            }
            Body::HeartbeatReply { round, lacks_state } => {
                To::HeartbeatReply(pb::HeartbeatReply { round: *round, lacks_state: *lacks_state })
            }
            Body::TimeoutNow => To::TimeoutNow(pb::TimeoutNow {}),
        };
        Self { term: message.term.0, body: Some(body) }
    }
}

impl TryFrom<pb::Message> for Message {
    type Error = Malformed;

    fn try_from(message: pb::Message) -> Result<Self, Malformed> {
        use pb::message::Body as From;
        let at = |place: Option<pb::Position>| match place {
            Some(place) => position(place),
            None => malformed("a Raft message has no log position"),
        };
        let index = |number| reachable(number).map(Index);
        let body = match message.body {
            None => return malformed("a Raft message has no body"),
            Some(From::PreVote(vote)) => Body::PreVote { last: at(vote.last)? },
            Some(From::PreVoteReply(reply)) => Body::PreVoteReply { granted: reply.granted },
            Some(From::Vote(vote)) => Body::Vote { last: at(vote.last)?, transfer: vote.transfer },
            Some(From::VoteReply(reply)) => Body::VoteReply { granted: reply.granted },
            Some(From::Append(append)) => Body::Append {
                previous: at(append.previous)?,
                entries: append.entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
                commit: index(append.commit)?,
            },
            Some(From::AppendAccepted(reply)) => Body::AppendAccepted { matched: index(reply.matched)? },
            Some(From::AppendRejected(reply)) => Body::AppendRejected {
                previous: index(reply.previous)?,
                conflict: position(pb::Position { index: reply.conflict_index, term: reply.conflict_term })?,
            },
            Some(From::Heartbeat(beat)) => Body::Heartbeat { commit: index(beat.commit)?, round: beat.round },
            Some(From::HeartbeatReply(reply)) => {
                Body::HeartbeatReply { round: reply.round, lacks_state: reply.lacks_state }
            }
            Some(From::TimeoutNow(pb::TimeoutNow {})) => Body::TimeoutNow,
        };
        if message.term == 0 || message.term >= NUMBER_MAX {
            return malformed("a Raft message has an out-of-range term");
        }
        Ok(Self { term: Term(message.term), body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_kind_of_message() -> Vec<Message> {
        let position = Position { index: Index(7), term: Term(3) };
        let entry = |index, payload| Entry { index: Index(index), term: Term(3), payload };
        let joint = Membership {
            removed: [NodeId(9)].into(),
            voters: [NodeId(1), NodeId(2)].into(),
            outgoing: [NodeId(1)].into(),
            learners: [NodeId(9)].into(),
            records: [(NodeId(1), MemberRecord { store: StoreId(7), address: "a:1".to_owned() })].into(),
        };
        let entries = vec![
            entry(8, Payload::Noop),
            entry(9, Payload::Command(vec![0, 255].into())),
            entry(10, Payload::Membership(joint)),
        ];
        let bodies = [
            Body::PreVote { last: position },
            Body::PreVoteReply { granted: true },
            Body::Vote { last: Position::default(), transfer: true },
            Body::VoteReply { granted: false },
            Body::Append { previous: position, entries, commit: Index(5) },
            Body::AppendAccepted { matched: Index(10) },
            Body::AppendRejected { previous: Index(7), conflict: Position::default() },
            Body::Heartbeat { commit: Index(0), round: 12 },
            Body::HeartbeatReply { round: 12, lacks_state: false },
            Body::HeartbeatReply { round: 13, lacks_state: true },
            Body::TimeoutNow,
        ];
        bodies.into_iter().map(|body| Message { term: Term(4), body }).collect()
    }

    #[test]
    fn messages_survive_the_wire() {
        for message in every_kind_of_message() {
            let bytes = pb::Message::from(&message).encode_to_vec();
            let back = Message::try_from(pb::Message::decode(&bytes[..]).unwrap()).unwrap();
            assert_eq!(back, message);
        }
    }

    #[test]
    fn what_a_peer_may_not_send_is_refused_in_words() {
        let refused = |message: pb::Message| Message::try_from(message).unwrap_err().to_string();
        assert_eq!(refused(pb::Message { term: 1, body: None }), "a Raft message has no body");
        let vote = pb::message::Body::Vote(pb::Vote { last: None, transfer: false });
        assert_eq!(refused(pb::Message { term: 1, body: Some(vote) }), "a Raft message has no log position");
        let beat = pb::message::Body::HeartbeatReply(pb::HeartbeatReply { round: 0, lacks_state: false });
        assert_eq!(
            refused(pb::Message { term: 0, body: Some(beat) }),
            "a Raft message has an out-of-range term"
        );
        let (far, place) = (u64::MAX, pb::Position { index: u64::MAX, term: 1 });
        for body in [
            // After this one a leader looked for the next index, and its process ended.
            pb::message::Body::AppendRejected(pb::AppendRejected { previous: far, ..Default::default() }),
            pb::message::Body::AppendAccepted(pb::AppendAccepted { matched: far }),
            pb::message::Body::Heartbeat(pb::Heartbeat { commit: far, round: 1 }),
            pb::message::Body::PreVote(pb::Vote { last: Some(place), transfer: false }),
        ] {
            let message = pb::Message { term: 1, body: Some(body) };
            assert_eq!(refused(message), "a Raft term or log index is out of range");
        }
        // A new member began with this term, and its process ended at its first election.
        let membership = Some((&Membership::of([NodeId(1)])).into());
        let belongs =
            pb::batch::Content::Belongs(pb::Belongs { store: 1, membership, term: far, identities: None });
        let answer = pb::Batch { content: Some(belongs) }.encode_to_vec();
        assert_eq!(standing(answer.into()), Err("a Raft term or log index is out of range".to_owned()));
    }

    #[test]
    fn the_hard_state_record_is_complete() {
        let hard = HardState { term: Term(5), vote: Some(NodeId(2)) };
        let base = Base {
            position: Position { index: Index(4), term: Term(2) },
            membership: Membership::of([NodeId(1), NodeId(2)]),
        };
        let parts = [hard_state(hard), hard_state_record(HardState::default(), &base)];
        let parts = parts.map(|part| part.encode_to_vec()).concat();
        assert_eq!(parts, hard_state_record(hard, &base).encode_to_vec());
        assert_eq!(from_hard_state_record(hard_state_record(hard, &base)), Ok((hard, base)));
        assert!(from_hard_state_record(pb::HardState::default()).is_err());
    }
}
