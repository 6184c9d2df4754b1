//! The canonical encoding and the description of a node's events.
//!
//! A step is recorded as its key numbers plus hashes of its input and effects. This is cheap, and still differs
//! wherever two runs differ.

use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};

use eraft_node::observe::Event;
use eraft_raft::{Body, Input, Position, Raft, Timer};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::words::trace;
use xxhash_rust::xxh3::xxh3_64;

/// Bytes after which words for readers are cut off: an entry may be of any size.
const WORDS_BYTES_MAX: usize = 2_000;
/// Bytes that are formatted for them. Commands are longer in this form than in the final words.
const RAW_BYTES_MAX: usize = 16 * WORDS_BYTES_MAX;

/// The kind of an event, as a dotted word.
pub(super) fn kind(event: &Event<'_>) -> &'static str {
    match event {
        Event::Opened { .. } => "opened",
        Event::Stepped { input, .. } => input.map_or("step", step_kind),
        Event::Applied { .. } => "applied",
        Event::Flushed { .. } => "flushed",
        Event::SnapshotInstalled { .. } => "snapshot.installed",
        Event::ReadServed { .. } => "read.served",
        Event::Stopped { .. } => "stopped",
    }
}

fn step_kind(input: &Input) -> &'static str {
    match input {
        Input::Timeout(Timer::Election) => "step.election_timeout",
        Input::Timeout(Timer::Heartbeat) => "step.heartbeat_timeout",
        Input::Message { message, .. } => match message.body {
            Body::PreVote { .. } => "step.pre_vote",
            Body::PreVoteReply { .. } => "step.pre_vote_reply",
            Body::Vote { .. } => "step.vote",
            Body::VoteReply { .. } => "step.vote_reply",
            Body::Append { .. } => "step.append",
            Body::AppendAccepted { .. } => "step.append_accepted",
            Body::AppendRejected { .. } => "step.append_rejected",
            Body::Heartbeat { .. } => "step.heartbeat",
            Body::HeartbeatReply { .. } => "step.heartbeat_reply",
            Body::TimeoutNow => "step.timeout_now",
        },
        Input::Propose(_) => "step.propose",
        Input::Read(_) => "step.read",
        Input::Transfer { .. } => "step.transfer",
        Input::Identify { .. } => "step.identify",
        Input::Change { .. } => "step.change",
        Input::Removed => "step.removed",
        Input::Forgot { .. } => "step.forgot",
        Input::Persisted(_) => "step.persisted",
        Input::Compact { .. } => "step.compact",
        Input::SnapshotOffered { .. } => "step.snapshot_offered",
        Input::SnapshotReceived { .. } => "step.snapshot_received",
        Input::SnapshotSent { .. } => "step.snapshot_sent",
    }
}

/// Writes the canonical bytes of `event` to `out`.
pub(super) fn payload(event: &Event<'_>, out: &mut Vec<u8>) {
    let mut number = |value: u64| out.extend_from_slice(&value.to_le_bytes());
    match event {
        Event::Opened { raft, applied, replica_hash } => {
            core(raft, &mut number);
            position(*applied, &mut number);
            number(*replica_hash);
        }
        Event::Stepped { input, effects, raft } => {
            core(raft, &mut number);
            match input {
                Some(input) => hash(input, out),
                None => number(0),
            }
            hash(effects, out);
        }
        Event::Applied { entry, batch, replica_hash } => {
            position(Position { index: entry.index, term: entry.term }, &mut number);
            number(*replica_hash);
            number(batch.writes.len() as u64);
        }
        Event::Flushed { applied } | Event::ReadServed { applied } => position(*applied, &mut number),
        Event::SnapshotInstalled { applied, replica_hash } => {
            position(*applied, &mut number);
            number(*replica_hash);
        }
        Event::Stopped { unhealthy } => out.extend_from_slice(unhealthy.unwrap_or("").as_bytes()),
    }
}

/// Writes the numbers of a core that explain its state.
pub(super) fn core(raft: &Raft, number: &mut impl FnMut(u64)) {
    eraft_sim_pure::timeline::events::numbers(raft).into_iter().for_each(number);
}

/// The words for the numbers of [`core`], in order.
const CORE_WORDS: [&str; 9] =
    ["term", "vote", "role", "leader", "last", "last term", "base", "commit", "applying"];
/// The roles, by their numbers.
pub const ROLE_WORDS: [&str; 4] = ["follower", "pre-candidate", "candidate", "leader"];

fn position(position: Position, number: &mut impl FnMut(u64)) {
    number(position.index.0);
    number(position.term.0);
}

/// Appends the hash of `value`.
fn hash(value: &impl Hash, out: &mut Vec<u8>) {
    let start = out.len();
    value.hash(&mut Collected(out));
    let hash = xxh3_64(&out[start..]);
    out.truncate(start);
    out.extend_from_slice(&hash.to_le_bytes());
}

/// Collects the bytes of a value, because hashing one buffer is much cheaper than hashing each number.
struct Collected<'a>(&'a mut Vec<u8>);

impl Hasher for Collected<'_> {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxh3_64(self.0)
    }
}

/// What a trace says of an event: the numbers of the core, and the input, effects or writes, as far as there is room.
/// The log is left out; it would be most of every step.
pub(super) fn words(place: Place, event: &Event<'_>, payload: &[u8]) -> String {
    let mut raw = Clipped(String::new(), RAW_BYTES_MAX);
    // Formatting fails when the buffer is full; the truncated text is used.
    let _ = match event {
        Event::Stepped { input: Some(input), effects, .. } => write!(raw, "; {input:?} -> {effects:?}"),
        Event::Stepped { input: None, effects, .. } => write!(raw, " -> {effects:?}"),
        Event::Applied { entry, batch, .. } => write!(raw, "; {entry:?} -> {}", trace::writes(batch)),
        _ => Ok(()),
    };
    let mut words = Clipped(describe(kind(event), payload), WORDS_BYTES_MAX);
    let _ = words.write_str(&trace::commands(place, &raw.0));
    words.0
}

/// A string that takes at most this many bytes.
struct Clipped(String, usize);

impl Write for Clipped {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = self.1.saturating_sub(self.0.len());
        if text.len() <= room {
            self.0.push_str(text);
            return Ok(());
        }
        let end = (0..=room).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
        self.0.push_str(&text[..end]);
        self.0.push('…');
        Err(fmt::Error)
    }
}

/// The canonical bytes of an event in words, for reports of runs without a trace.
pub(super) fn describe(kind: &str, payload: &[u8]) -> String {
    if let Some([index, term]) = applied_of(kind, payload) {
        return format!("{index}@{term}");
    }
    let Some(core) = core_of(kind, payload) else { return String::from_utf8_lossy(payload).into_owned() };
    let words = CORE_WORDS.iter().zip(core).map(|(word, number)| match *word {
        "role" => ROLE_WORDS.get(number as usize).copied().unwrap_or("?").to_owned(),
        word => format!("{word} {number}"),
    });
    words.collect::<Vec<_>>().join(", ")
}

/// Decodes the numbers of a core, in the order of `CORE_WORDS`, if events of this kind have them.
pub fn core_of(kind: &str, payload: &[u8]) -> Option<[u64; CORE_WORDS.len()]> {
    first_numbers(payload).filter(|_| kind == "opened" || kind.starts_with("step."))
}

/// Decodes the index and term of the last applied entry, if events of this kind begin with them.
pub fn applied_of(kind: &str, payload: &[u8]) -> Option<[u64; 2]> {
    first_numbers(payload)
        .filter(|_| matches!(kind, "flushed" | "read.served" | "snapshot.installed" | "applied"))
}

fn first_numbers<const COUNT: usize>(payload: &[u8]) -> Option<[u64; COUNT]> {
    let (numbers, _) = payload.as_chunks();
    Some(numbers.first_chunk()?.map(u64::from_le_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_cut_off_and_not_in_the_middle_of_a_letter() {
        let mut words = Clipped("ä".to_owned(), WORDS_BYTES_MAX);
        assert_eq!(write!(words, "{}", "b".repeat(WORDS_BYTES_MAX - 3)), Ok(()));
        assert_eq!(write!(words, "äc"), Err(fmt::Error));
        assert_eq!(words.0, format!("ä{}…", "b".repeat(WORDS_BYTES_MAX - 3)));
    }
}
