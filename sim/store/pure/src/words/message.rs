//! Describes the messages between nodes and clients.

use bytes::Bytes;
use eraft_messages::{ctrler, kv, raft, shardkv, txn};
use eraft_raft::{Body, Entry, Message};
use prost::Message as _;

use super::command;
use crate::places::Place;

/// Entries of one append that are named.
const ENTRIES_MAX: usize = 4;
/// Bytes of a value that are shown.
const VALUE_BYTES_MAX: usize = 24;

/// The two directions of a snapshot stream have different types. No answer is also a valid hello or offer, because a hello has a
/// format version and an offer has a state.
pub fn of_snapshot(bytes: &Bytes) -> Option<String> {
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

/// The kind and the words of a request or a reply. `joined` is the message of `frame`, if that is a whole one of a stream.
pub fn of_client(joined: Option<Bytes>, is_reply: bool, frame: &Bytes) -> (&'static str, String) {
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
pub fn of_batch(place: Place, batch: &raft::Batch) -> (&'static str, String) {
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

/// The weight of a Raft message among those of its batch, its kind and its words.
fn of_message(place: Place, message: &raft::Message) -> (u8, &'static str, String) {
    let Ok(message) = Message::try_from(message.clone()) else {
        return (0, "part", "a message of a later version".to_owned());
    };
    let (kind, mut text) = super::kind_and_text(&message);
    let weight = match &message.body {
        Body::Vote { .. } | Body::VoteReply { .. } => 9,
        Body::PreVote { .. } | Body::PreVoteReply { .. } | Body::TimeoutNow => 8,
        Body::AppendRejected { .. } => 7,
        Body::Append { entries, .. } if !entries.is_empty() => 6,
        Body::AppendAccepted { .. } => 5,
        Body::Append { .. } => 4,
        Body::Heartbeat { .. } => 1,
        Body::HeartbeatReply { .. } => 0,
    };
    match &message.body {
        Body::PreVote { last } if message.term.0 > 1 && last.index.0 == 0 => {
            text += ", which is also how a restarted leader resigns";
        }
        Body::Append { entries, .. } if !entries.is_empty() => {
            text += &format!(": {}", of_entries(place, entries))
        }
        _ => {}
    }
    (weight, kind, text)
}

fn of_entries(place: Place, entries: &[Entry]) -> String {
    let of_entry = |Entry { index, term, payload }: &Entry| {
        format!("{index}@{term} {}", command::of_payload(payload, |bytes| command::words(place, bytes)))
    };
    let more = (entries.len() > ENTRIES_MAX).then(|| format!("and {} more", entries.len() - ENTRIES_MAX));
    Vec::from_iter(entries.iter().take(ENTRIES_MAX).map(of_entry).chain(more)).join(", ")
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
