//! Descriptions of Raft messages, states and effects. A log position is written as `index@term`.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_raft::{Body, Effect, Membership, Message, Position, Raft};

use super::story::Label;

/// The name of a message's type.
pub(crate) fn message_type(body: &Body) -> &'static str {
    match body {
        Body::PreVote { .. } => "PreVote",
        Body::PreVoteReply { .. } => "PreVoteReply",
        Body::Vote { .. } => "RequestVote",
        Body::VoteReply { .. } => "RequestVoteReply",
        Body::Append { .. } => "AppendEntries",
        Body::AppendAccepted { .. } => "AppendAccepted",
        Body::AppendRejected { .. } => "AppendRejected",
        Body::Heartbeat { .. } => "Heartbeat",
        Body::HeartbeatReply { .. } => "HeartbeatReply",
        Body::TimeoutNow => "TimeoutNow",
    }
}

pub(crate) fn message(from: NodeId, to: NodeId, message: &Message) -> Label {
    let answer = |granted: bool| if granted { ", granted" } else { ", denied" }.to_owned();
    let (kind, details) = match &message.body {
        Body::PreVote { last } => ("pre-vote", format!(", last entry {}", position(*last))),
        Body::PreVoteReply { granted } => ("pre-vote", answer(*granted)),
        Body::Vote { last, transfer } => {
            let reason = if *transfer { ", leadership transfer" } else { "" };
            ("vote", format!(", last entry {}{reason}", position(*last)))
        }
        Body::VoteReply { granted } => ("vote", answer(*granted)),
        Body::Append { previous, entries, commit } => {
            let entries = match entries.as_slice() {
                [] => "no entries".to_owned(),
                [entry] => format!("entry {}", position(entry.position())),
                [first, .., last] => {
                    format!("entries {} to {}", position(first.position()), position(last.position()))
                }
            };
            ("append", format!(", {entries} after {}, commit {commit}", position(*previous)))
        }
        Body::AppendAccepted { matched } => ("append", format!(", up to index {matched}")),
        Body::AppendRejected { previous, conflict } => {
            ("append", format!(", after index {previous}, conflict at {}", position(*conflict)))
        }
        Body::Heartbeat { commit, round } => ("heartbeat", format!(", round {round}, commit {commit}")),
        Body::HeartbeatReply { round, lacks_state } => {
            ("heartbeat", format!(", round {round}{}", if *lacks_state { ", needs a snapshot" } else { "" }))
        }
        Body::TimeoutNow => ("vote", String::new()),
    };
    let text = format!("{} (term {}{details})", message_type(&message.body), message.term);
    Label { from: from.to_string(), to: to.to_string(), kind, text }
}

/// The sentence for the delivery of a message.
pub(crate) fn delivery(label: &Label) -> String {
    format!("{} receives {} from {}", label.to, label.text, label.from)
}

pub(crate) fn position(position: Position) -> String {
    format!("{}@{}", position.index, position.term)
}

/// A number with its noun: `1 write`, `2 writes`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(crate) fn members(members: &Membership) -> String {
    let sets = [
        ("voters", &members.voters),
        ("outgoing voters", &members.outgoing),
        ("learners", &members.learners),
    ];
    let list = |nodes: &BTreeSet<NodeId>| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ");
    let sets = sets.into_iter().filter(|(name, nodes)| *name == "voters" || !nodes.is_empty());
    sets.map(|(name, nodes)| format!("{name} [{}]", list(nodes))).collect::<Vec<_>>().join(", ")
}

/// The state of a core, as named facts.
pub(crate) fn state(raft: &Raft) -> Vec<(String, String)> {
    let (hard, log) = (raft.hard(), raft.log());
    let facts = [
        ("role", Some(format!("{} in term {}", raft.role().name(), hard.term))),
        ("vote", hard.vote.map(|vote| format!("voted for {vote} in term {}", hard.term))),
        ("base", Some(format!("log starts after {}", position(log.base())))),
        ("last", Some(format!("log ends at {}", position(log.last())))),
        ("commit", Some(format!("commit index {}", raft.commit()))),
        ("members", Some(members(raft.membership()))),
    ];
    facts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?))).collect()
}

/// Describes an effect that neither the state of the core nor its messages show.
pub(crate) fn effect(effect: &Effect) -> Option<String> {
    Some(match effect {
        Effect::Apply(entries) => format!("applies up to {}", position(entries.last()?.position())),
        Effect::ReadReady { id, index } => format!("serves read {} at index {index}", id.0),
        Effect::Refused { id, reason } => format!("rejects request {} ({reason:?})", id.0),
        Effect::SendSnapshot { to, .. } => format!("offers a snapshot to {to}"),
        Effect::RefuseSnapshot { .. } => "rejects the snapshot".to_owned(),
        Effect::InstallSnapshot { .. } => "installs the snapshot".to_owned(),
        _ => return None,
    })
}
