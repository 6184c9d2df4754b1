//! Short labels for messages.

use bytes::Bytes;
use eraft_env::frames::Joiner;
use eraft_env::link::Channel;
use eraft_proto::{ctrler, kv, raft, shardkv, txn};
use prost::Message as _;

use super::command;
use crate::scenario::places::Place;

/// Entries of one append that are named.
const ENTRIES_MAX: usize = 4;
/// Bytes of a value that are shown.
const VALUE_BYTES_MAX: usize = 24;

/// The frames of gateway clients consist of one of these prefixes and their label.
pub const GATEWAY_REQUEST: &str = "gateway request: ";
/// The prefix of a reply to a gateway client.
pub const GATEWAY_REPLY: &str = "gateway reply: ";

pub use eraft_sim_pure::timeline::OPERATOR_ACTION;
/// The kind of the events that record a choice which the plan leaves to the run.
pub const REMARK: &str = "remark";
/// The kind of the faults that a workload injects, which are not in the plan.
pub const INJECTED_FAULT: &str = "injected";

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

/// The two directions of a snapshot stream have different types. No answer is also a valid hello or offer, because a hello has a
/// format version and an offer has a state.
fn of_snapshot(bytes: &Bytes) -> Option<String> {
    use raft::snapshot_answer::Content as Answer;
    use raft::snapshot_frame::Content;
    let sent = || match raft::SnapshotFrame::decode(bytes.clone()).ok()?.content? {
        Content::Hello(hello) => (hello.format_version != 0).then(|| "opens a snapshot stream".to_owned()),
        Content::Offer(raft::SnapshotOffer { term, state }) => {
            let applied = state?.applied?;
            Some(format!("offers a snapshot of {}@{} in term {term}", applied.index, applied.term))
        }
        Content::Chunk(chunk) => {
            Some(format!("a snapshot chunk of {} pairs, after {}", chunk.pairs.len(), chunk.before))
        }
        Content::End(end) => Some(format!("the snapshot ends after {} pairs", end.pairs)),
    };
    let answered = || {
        Some(match raft::SnapshotAnswer::decode(bytes.clone()).ok()?.content? {
            Answer::Wanted(wanted) => format!("wants the snapshot, of which it has {} pairs", wanted.pairs),
            Answer::Result(result) if result.installed => "has installed the snapshot".to_owned(),
            Answer::Result(result) => format!("declines the snapshot: {}", result.reason),
        })
    };
    sent().or_else(answered)
}

fn of_client(joined: Option<Bytes>, is_reply: bool, frame: &Bytes) -> (&'static str, String) {
    // A session's stream carries frames, a single call the message itself.
    let bytes = joined.unwrap_or_else(|| frame.clone());
    // Nodes send requests too. Those have a deadline, whose field has another type in a reply.
    let request =
        kv::Request::decode(bytes.clone()).ok().filter(|request| !is_reply || request.deadline_ms != 0);
    let words = match request {
        Some(request) => {
            let shard = request.shard.map(|shard| format!("shard {shard}: ")).unwrap_or_default();
            Some(("request", format!("#{} {shard}{}", request.id, of_request(&request))))
        }
        None => kv::Reply::decode(bytes.clone())
            .ok()
            .filter(|_| is_reply)
            .map(|reply| ("reply", format!("#{} {}", reply.id, of_reply(&reply)))),
    };
    let hello = || kv::ClientHello::decode(bytes).ok().map(|_| ("client", "opens a connection".to_owned()));
    words.or_else(hello).unwrap_or_else(|| ("client", format!("a part of a message, {} bytes", frame.len())))
}

/// All messages of a batch; the kind is that of the weightiest.
fn of_batch(place: Place, batch: &raft::Batch) -> (&'static str, String) {
    use raft::batch::Content;
    let list = match &batch.content {
        Some(Content::Messages(list)) => list,
        Some(Content::Newcomer(newcomer)) => {
            let nodes = command::members(&newcomer.list, &[], &[]);
            return ("hello", format!("has no group yet, and was started with the {nodes}"));
        }
        Some(Content::Belongs(belongs)) => {
            let raft::Membership { voters, outgoing, learners, .. } =
                belongs.membership.clone().unwrap_or_default();
            let members = command::members(&voters, &outgoing, &learners);
            return ("hello", format!("belongs to a group in term {} with the {members}", belongs.term));
        }
        Some(Content::Hello(_)) | None => return ("hello", "opens a stream".to_owned()),
    };
    let mut labels: Vec<(u8, &'static str, String)> =
        list.messages.iter().map(|message| of_message(place, message)).collect();
    labels.sort_by_key(|(weight, _, _)| std::cmp::Reverse(*weight));
    let kind = labels.first().map_or("heartbeat", |(_, kind, _)| *kind);
    let mut words: Vec<String> = labels.into_iter().map(|(_, _, words)| words).collect();
    words.extend(list.condition.iter().flat_map(of_condition).map(str::to_owned));
    (kind, words.join("; "))
}

/// The troubles that the sender of a batch reports.
fn of_condition(condition: &raft::Condition) -> impl Iterator<Item = &'static str> {
    let troubles = [
        (!condition.no_room.is_empty(), "low on disk space"),
        (condition.disk_exhausted, "half of its disk reserve is used"),
        (condition.log_full, "its log is full"),
        (condition.closed, "closed to clients"),
        (condition.differs_at != 0, "its state differs from the leader's"),
        (!condition.slow_members.is_empty(), "has slow members"),
    ];
    troubles.into_iter().filter_map(|(is_reported, words)| is_reported.then_some(words))
}

fn of_message(place: Place, message: &raft::Message) -> (u8, &'static str, String) {
    use raft::message::Body;
    let term = message.term;
    let last = |vote: &raft::Vote| {
        vote.last.as_ref().map_or_else(String::new, |last| format!("{}@{}", last.index, last.term))
    };
    let word = |granted: bool| if granted { "granted" } else { "denied" };
    match &message.body {
        Some(Body::Vote(vote)) => {
            let why = if vote.transfer { ", the leader wants it" } else { "" };
            (9, "vote", format!("vote for me in term {term}, my log ends at {}{why}", last(vote)))
        }
        Some(Body::VoteReply(reply)) => (9, "vote", format!("vote {} in term {term}", word(reply.granted))),
        Some(Body::PreVote(vote)) if term > 1 && vote.last.as_ref().is_none_or(|last| last.index == 0) => (
            8,
            "pre-vote",
            format!("pre-vote for term {term} without a log, which is also how a restarted leader resigns"),
        ),
        Some(Body::PreVote(vote)) => {
            (8, "pre-vote", format!("pre-vote for term {term}, my log ends at {}", last(vote)))
        }
        Some(Body::PreVoteReply(reply)) => {
            (8, "pre-vote", format!("pre-vote {} for term {term}", word(reply.granted)))
        }
        Some(Body::TimeoutNow(_)) => (8, "vote", format!("lead after term {term}")),
        Some(Body::AppendRejected(no)) => (
            7,
            "append",
            format!(
                "append rejected at {} in term {term}, conflict at {}@{}",
                no.previous, no.conflict_index, no.conflict_term
            ),
        ),
        Some(Body::Append(append)) => {
            let weight = if append.entries.is_empty() { 4 } else { 6 };
            (weight, "append", of_append(place, term, append))
        }
        Some(Body::AppendAccepted(yes)) => {
            (5, "append", format!("append accepted up to {} in term {term}", yes.matched))
        }
        Some(Body::Heartbeat(heartbeat)) => {
            (1, "heartbeat", format!("heartbeat of term {term}, commit {}", heartbeat.commit))
        }
        Some(Body::HeartbeatReply(reply)) => {
            let lack = if reply.lacks_state { ", but it has no state" } else { "" };
            (0, "heartbeat", format!("heartbeat answered in term {term}{lack}"))
        }
        None => (0, "part", "a message of a later version".to_owned()),
    }
}

fn of_append(place: Place, term: u64, append: &raft::Append) -> String {
    let previous =
        append.previous.as_ref().map_or_else(String::new, |at| format!("{}@{}", at.index, at.term));
    let mut entries: Vec<String> =
        append.entries.iter().take(ENTRIES_MAX).map(|entry| of_entry(place, entry)).collect();
    let more = append.entries.len().saturating_sub(ENTRIES_MAX);
    if more > 0 {
        entries.push(format!("and {more} more"));
    }
    let entries = if entries.is_empty() { "nothing".to_owned() } else { entries.join(", ") };
    format!("append in term {term} after {previous}: {entries}; commit {}", append.commit)
}

fn of_entry(place: Place, entry: &raft::Entry) -> String {
    let what = match &entry.payload {
        Some(raft::entry::Payload::Command(command)) => command::words(place, command),
        Some(raft::entry::Payload::Noop(_)) => "no-op".to_owned(),
        Some(raft::entry::Payload::Membership(members)) => {
            command::members(&members.voters, &members.outgoing, &members.learners)
        }
        None => "nothing".to_owned(),
    };
    format!("{}@{} {what}", entry.index, entry.term)
}

fn of_request(request: &kv::Request) -> String {
    use kv::request::Operation;
    match &request.operation {
        Some(Operation::OpenSession(_)) => "open session".to_owned(),
        Some(Operation::Execute(execute)) => {
            format!("{} (number {})", command::mutation(execute.mutation.as_ref()), execute.sequence)
        }
        Some(Operation::Get(get)) => format!("get {}", String::from_utf8_lossy(&get.key)),
        Some(Operation::CloseSession(_)) => "close session".to_owned(),
        Some(Operation::Scan(scan)) => format!("scan {}", String::from_utf8_lossy(&scan.prefix)),
        Some(Operation::Step(step)) => command::of_step(step),
        Some(Operation::Lookup(_)) => "read versions or keys".to_owned(),
        Some(Operation::Poll(poll)) => {
            let after = poll
                .after
                .as_ref()
                .map_or("from now on".to_owned(), |it| format!("after event {}", it.number));
            format!("poll for events of \"{}\" {after}", String::from_utf8_lossy(&poll.prefix))
        }
        Some(Operation::Members(_)) => "poll for the members".to_owned(),
        Some(Operation::Changes(_)) => "poll for changed keys".to_owned(),
        Some(Operation::Pull(pull)) => format!("pull shard {} {}", pull.shard, of_move(pull.by)),
        Some(Operation::Arrived(confirm)) => {
            format!("confirm shard {} {}", confirm.shard, of_move(confirm.by))
        }
        Some(Operation::Read(_)) => "query an application".to_owned(),
        Some(Operation::Query(query)) => match (query.identity_of, query.which) {
            (Some(group), _) => format!("query the identity of g{group}"),
            (None, Some(ctrler::query::Which::Num(num))) => format!("query config {num}"),
            (None, Some(ctrler::query::Which::After(num))) => format!("query the config after {num}"),
            (None, _) => "query the latest config".to_owned(),
        },
        Some(Operation::Report(report)) => command::of_report(report),
        Some(Operation::Advertise(advertise)) => command::of_advertise(advertise),
        None => "nothing".to_owned(),
    }
}

fn of_move(by: Option<shardkv::TenureId>) -> String {
    let by = by.unwrap_or_default();
    format!("for g{}, its owner in config {}", by.group, by.epoch)
}

fn of_reply(reply: &kv::Reply) -> String {
    use kv::reply::Outcome;
    match &reply.outcome {
        Some(Outcome::Done(done)) => of_done(done),
        Some(Outcome::Refused(refused)) => match refused.reason() {
            kv::RefusedReason::RefusedElsewhere => {
                format!("refused: another group has the shard in config {}", refused.config)
            }
            kv::RefusedReason::RefusedNotArrived => {
                format!("refused: the shard has not arrived in config {}", refused.config)
            }
            _ if !refused.leader_address.is_empty() => {
                format!("refused: {}; the leader is at {}", refused.detail, refused.leader_address)
            }
            _ => format!("refused: {}", refused.detail),
        },
        Some(Outcome::Unknown(unknown)) => format!("outcome unknown: {}", unknown.detail),
        None => "nothing".to_owned(),
    }
}

fn of_done(done: &kv::Done) -> String {
    use kv::done::Result as Did;
    use shardkv::pulled::What;
    let what = match &done.result {
        Some(Did::Query(answer)) => return of_answer(answer),
        Some(Did::Members(members)) => return format!("the members are {}", members.addresses.join(", ")),
        Some(Did::Mutation(kv::MutationResult {
            result: Some(kv::mutation_result::Result::Config(num)),
            ..
        })) => {
            return format!("config {num} is created");
        }
        Some(Did::Pulled(pulled)) => {
            return match &pulled.what {
                Some(What::Chunk(chunk)) => format!("a chunk of {} pairs", chunk.pairs.len()),
                Some(What::NotYet(why)) => format!("no chunk yet: {why}"),
                Some(What::Gone(_)) | None => "the shard was already handed over".to_owned(),
            };
        }
        Some(Did::SessionOpened(_)) => "session opened",
        Some(Did::SessionClosed(_)) => "session closed",
        Some(Did::Mutation(mutation)) => &of_mutation(mutation),
        Some(Did::Get(get)) => &format!("get returns {}", of_value(get.value.as_deref())),
        Some(Did::Scan(scan)) => &format!("scan returns {} pairs", scan.pairs.len()),
        Some(Did::Changes(changes)) if changes.reset => "reset, so any key may have changed,",
        Some(Did::Changes(changes)) => &format!("{} changed keys", changes.keys.len()),
        Some(Did::Events(txn::Events { next: None, .. })) => "the events are gone",
        Some(Did::Events(txn::Events { events, next: Some(next) })) => {
            return format!("{} events, up to event {}", events.len(), next.number);
        }
        Some(Did::Reported(_)) => "report recorded",
        Some(Did::Confirmed(_)) => "handover confirmed",
        Some(Did::Read(_)) => "query done",
        None => "done",
    };
    format!("{what} at index {}", done.index)
}

fn of_mutation(mutation: &kv::MutationResult) -> String {
    use kv::mutation_result::Result as Did;
    match &mutation.result {
        Some(Did::CasMismatch(_)) => "the condition does not hold".to_owned(),
        Some(Did::DeleteMissing(_)) => "nothing to delete".to_owned(),
        Some(Did::Refused(why)) => format!("nothing written ({why})"),
        Some(Did::IdempotencyKeyReused(_)) => "the idempotency key belongs to another request".to_owned(),
        Some(Did::Step(step)) => match (step.decision(), step.outcome.as_ref().map(txn::Outcome::failure)) {
            (txn::Decision::None, None | Some(txn::Failure::None)) if step.has_more => {
                "done in part".to_owned()
            }
            (txn::Decision::None, None | Some(txn::Failure::None)) => "done".to_owned(),
            (txn::Decision::None, Some(failure)) => format!("fails with {}", failure.as_str_name()),
            (txn::Decision::Abort, _) => "aborted".to_owned(),
            (txn::Decision::Then | txn::Decision::Otherwise, _) => "committed".to_owned(),
        },
        _ => "write done".to_owned(),
    }
}

fn of_value(value: Option<&[u8]>) -> String {
    match value {
        None => "no value".to_owned(),
        Some(value) if value.len() <= VALUE_BYTES_MAX => format!("\"{}\"", value.escape_ascii()),
        Some(value) => format!("\"{}\"… ({} bytes)", value[..VALUE_BYTES_MAX].escape_ascii(), value.len()),
    }
}

fn of_answer(answer: &ctrler::Answer) -> String {
    let what = match (&answer.config, &answer.registry) {
        (Some(config), _) => format!("config {}", config.num),
        (None, Some(registry)) => {
            let epoch = |identity: Option<raft::GroupIdentity>| identity.unwrap_or_default().epoch;
            let groups =
                registry.groups.iter().map(|it| format!(", g{} at epoch {}", it.group, epoch(it.identity)));
            format!(
                "the controllers are at epoch {}{}",
                epoch(registry.controllers),
                groups.collect::<String>()
            )
        }
        (None, None) => "no such config".to_owned(),
    };
    format!("{what}; the latest config is {}", answer.latest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_env::frames::Splitter;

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
        assert_eq!((kind, words.as_str()), ("vote", "vote granted in term 3; heartbeat of term 3, commit 4"));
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
