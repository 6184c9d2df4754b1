//! Descriptions of Raft messages, inputs, states and effects. A log position is written as `index@term`.

use std::collections::BTreeSet;

use eraft_base::types::{NodeId, Term};
use eraft_raft::{Body, Effect, Entry, Input, Membership, Message, Payload, Position, Raft, Refusal, Timer};

use crate::diagnosis::Statement;
pub(crate) use crate::diagnosis::words::count;
use crate::statement;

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

/// The text of a message, with the term and the entries that it concerns.
pub(crate) fn content(message: &Message) -> Statement {
    let text = Statement::from(kind_and_text(message).1).about(message.term);
    match &message.body {
        Body::PreVote { last } | Body::Vote { last, .. } => text.about(last),
        Body::Append { previous, entries, .. } => {
            text.about(previous).about(entries.last().map(Entry::position))
        }
        Body::AppendAccepted { matched: index } | Body::AppendRejected { previous: index, .. } => {
            text.about(index)
        }
        _ => text,
    }
}

/// The kind of a message in a timeline, and its text.
pub(crate) fn kind_and_text(message: &Message) -> (&'static str, String) {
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
            ("append", format!(", {} after {}, commit {commit}", span(entries), position(*previous)))
        }
        Body::AppendAccepted { matched } => ("append", format!(", up to index {matched}")),
        Body::AppendRejected { previous, conflict: Position { index, term: Term(0) } } => {
            ("append", format!(", after index {previous}, log ends before index {index}"))
        }
        Body::AppendRejected { previous, conflict } => {
            ("append", format!(", after index {previous}, conflict at {}", position(*conflict)))
        }
        Body::Heartbeat { commit, round } => ("heartbeat", format!(", round {round}, commit {commit}")),
        Body::HeartbeatReply { round, lacks_state } => {
            ("heartbeat", format!(", round {round}{}", if *lacks_state { ", needs a snapshot" } else { "" }))
        }
        Body::TimeoutNow => ("vote", String::new()),
    };
    (kind, format!("{} (term {}{details})", message_type(&message.body), message.term))
}

/// `entry 3@1`, or `entries 3@1 to 5@2`.
pub(crate) fn span(entries: &[Entry]) -> Statement {
    let text = match entries {
        [] => "no entries".to_owned(),
        [entry] => format!("entry {}", position(entry.position())),
        [first, .., last] => {
            format!("entries {} to {}", position(first.position()), position(last.position()))
        }
    };
    Statement::from(text)
        .about(entries.first().map(Entry::position))
        .about(entries.last().map(Entry::position))
}

/// Like [`span`], with the content of the last entry unless it is a command.
pub(crate) fn entries(entries: &[Entry]) -> Statement {
    let span = span(entries);
    match entries.last().map(|entry| &entry.payload) {
        Some(Payload::Membership(membership)) => statement!("{span} ({sets})", span, sets = sets(membership)),
        Some(Payload::Noop) => statement!("{span} (no-op)", span),
        Some(Payload::Command(_)) | None => span,
    }
}

/// The sentence for an input of `node`.
pub(crate) fn input(node: NodeId, input: &Input) -> Statement {
    match input {
        Input::Timeout(timer) => statement!("{node}'s {name} timer fires", node, name = timer_name(*timer)),
        Input::Message { from, message } => {
            statement!("{node} receives {message} from {from}", node, from, message = content(message))
        }
        Input::Propose(commands) => {
            statement!(
                "a client proposes {commands} to {node}",
                node,
                commands = count(commands.len(), "command")
            )
        }
        Input::Read(id) => statement!("a client sends read {id} to {node}", node, id = id.0),
        Input::Transfer { to, .. } => {
            statement!("an operator asks {node} to transfer leadership to {to}", node, to)
        }
        Input::Change { to, .. } => {
            statement!("an operator asks {node} to change the membership to {to}", node, to = sets(to))
        }
        Input::Removed => statement!("{node} learns that it was removed from the group", node),
        Input::Persisted(id) => {
            statement!("{node} completes its disk writes up to write {id}", node, id = id.0)
        }
        Input::Compact { through } => {
            statement!("{node} is asked to compact its log through index {through}", node, through)
        }
        Input::SnapshotOffered { from, term, position } => {
            statement!(
                "{node} receives the offer of {it} (term {term}) from {from}",
                node,
                from,
                term,
                it = snapshot(*position)
            )
        }
        Input::SnapshotReceived { from, term, base } => {
            statement!(
                "{node} receives the data of {it} (term {term}) from {from}",
                node,
                from,
                term,
                it = snapshot(base.position)
            )
        }
        Input::SnapshotSent { to, installed: Some(index) } => {
            statement!("{node} learns that {to} has installed its snapshot at index {index}", node, to, index)
        }
        Input::SnapshotSent { to, installed: None } => {
            statement!("{node} learns that its snapshot for {to} has failed", node, to)
        }
        Input::Identify { replaced: Some(of), .. } => {
            statement!("{node} is asked to record the new disk of {of}", node, of)
        }
        Input::Identify { records, .. } => {
            statement!(
                "{node} is asked to record the disks of {of}",
                node,
                of = Vec::from_iter(records.keys())
            )
        }
        Input::Forgot { node: member } => {
            statement!("{node} learns that {member} has lost acknowledged entries", node, member)
        }
    }
}

fn timer_name(timer: Timer) -> &'static str {
    match timer {
        Timer::Election => "election",
        Timer::Heartbeat => "heartbeat",
    }
}

/// `snapshot 5@2`.
pub(crate) fn snapshot(last: Position) -> Statement {
    Statement::from(format!("snapshot {}", position(last))).about(last)
}

/// [`members`], with the nodes that it mentions.
pub(crate) fn sets(membership: &Membership) -> Statement {
    Statement::from(members(membership)).about(membership.members())
}

fn refusal(reason: Refusal) -> Statement {
    match reason {
        Refusal::NotLeader(Some(leader)) => statement!("the leader is {leader}", leader),
        Refusal::NotLeader(None) => "not the leader".into(),
        Refusal::Overloaded => "overloaded".into(),
        Refusal::Transferring(to) => statement!("transferring leadership to {to}", to),
        Refusal::NotVoter => "not a voter".into(),
        Refusal::Changing => "a membership change may be in progress".into(),
    }
}

/// An effect as a verb phrase that can follow `must`: `send TimeoutNow (term 2) to n3`.
pub(crate) fn to_do(effect: &Effect) -> Statement {
    let (verb, object) = verb_and_object(effect);
    statement!("{verb} {object}", object)
}

/// An effect as a verb phrase that can follow a node: `sends TimeoutNow (term 2) to n3`.
pub(crate) fn does(effect: &Effect) -> Statement {
    match verb_and_object(effect) {
        ("apply", object) => statement!("applies {object}", object),
        (verb, object) => statement!("{verb}s {object}", object),
    }
}

fn verb_and_object(effect: &Effect) -> (&'static str, Statement) {
    match effect {
        Effect::Persist(write) => ("start", statement!("disk write {id}", id = write.id.0)),
        Effect::Send { to, message, .. } => {
            ("send", statement!("{message} to {to}", to, message = content(message)))
        }
        Effect::Apply(entries) => ("apply", span(entries)),
        Effect::Proposed { id, position } => {
            ("accept", statement!("proposal {id} as {position}", id = id.0, position))
        }
        Effect::ReadReady { id, index } => {
            ("serve", statement!("read {id} at index {index}", id = id.0, index))
        }
        Effect::Changing { .. } => ("start", "the membership change".into()),
        Effect::TransferEnded { given_up: true, .. } => ("abort", "the leadership transfer".into()),
        Effect::TransferEnded { given_up: false, .. } => ("complete", "the leadership transfer".into()),
        Effect::Refused { id, reason } => {
            ("reject", statement!("request {id} ({reason})", id = id.0, reason = refusal(*reason)))
        }
        Effect::Arm(timer) => ("reset", statement!("its {name} timer", name = timer_name(*timer))),
        Effect::Disarm(timer) => ("stop", statement!("its {name} timer", name = timer_name(*timer))),
        Effect::SendSnapshot { to, .. } => ("offer", statement!("a snapshot to {to}", to)),
        Effect::AcceptSnapshot { position, .. } => ("accept", snapshot(*position)),
        Effect::RefuseSnapshot { position, .. } => ("reject", snapshot(*position)),
        Effect::InstallSnapshot { base } => ("install", snapshot(base.position)),
        Effect::Contradicted { .. } => ("report", "an entry that differs from a committed one".into()),
    }
}

pub(crate) fn position(position: Position) -> String {
    format!("{}@{}", position.index, position.term)
}

pub(crate) fn members(members: &Membership) -> String {
    let ids = |nodes: &BTreeSet<NodeId>| Vec::from_iter(nodes.iter().map(|node| node.0));
    super::command::members(&ids(&members.voters), &ids(&members.outgoing), &ids(&members.learners))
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
        Effect::ReadReady { .. } | Effect::Refused { .. } | Effect::SendSnapshot { .. } => {
            does(effect).to_string()
        }
        Effect::RefuseSnapshot { .. } => "rejects the snapshot".to_owned(),
        Effect::InstallSnapshot { .. } => "installs the snapshot".to_owned(),
        _ => return None,
    })
}
