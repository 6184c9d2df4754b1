//! Carries the parent span of a sampled request to the other replicas, in the request's log entry.
//!
//! The parent is in a field that `kv.Command` reserves. State machines of every version skip the field, so it has no effect on
//! the state and needs no log version.

use bytes::Bytes;
use prost::Message as _;

use super::Service;
use eraft_env::spans::{self, ActiveSpan, SpanKind};
use eraft_env::timers::Clock;
use eraft_env::trace::TraceParent;
use eraft_proto::{kv, shardkv};
use eraft_raft::{Entry, Payload, Position};

/// The age beyond which an entry gets no span. A new member applies the whole log, whose traces ended long ago.
const AGE_MS_MAX: u64 = 5 * 60_000;

/// The fields of `kv.Command` that tracing uses.
#[derive(prost::Message)]
struct TraceFields {
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    #[prost(bytes = "bytes", tag = "25")]
    parent: Bytes,
}

/// Returns the encoded `kv.Command` in an entry of `service`, if the entry holds a client's command.
pub(crate) fn client_command(service: Service, entry: &Bytes) -> Option<Bytes> {
    match service {
        Service::Kv | Service::Ctrler => Some(entry.clone()),
        Service::Shard(_) => Some(shard_envelope(entry)?.command),
    }
}

fn shard_envelope(entry: &Bytes) -> Option<shardkv::Client> {
    match shardkv::Command::decode(entry.clone()).ok()?.operation? {
        shardkv::command::Operation::Client(client) => Some(client),
        _ => None,
    }
}

/// Returns `entry` with `parent` added, or `None` if a custom state machine has encoded the entry in its own format.
pub(crate) fn with_parent(service: Service, entry: &Bytes, parent: TraceParent) -> Option<Bytes> {
    let extend = |command: Bytes| {
        let decoded = kv::Command::decode(command.clone()).ok()?;
        let is_command = decoded.operation.is_some() && decoded.encoded_len() == command.len();
        let field = TraceFields { time_ms: 0, parent: Bytes::copy_from_slice(&parent.to_bytes()) };
        is_command.then(|| Bytes::from([&command[..], &field.encode_to_vec()].concat()))
    };
    match service {
        Service::Kv | Service::Ctrler => extend(entry.clone()),
        Service::Shard(_) => {
            let mut client = shard_envelope(entry)?;
            client.command = extend(client.command)?;
            let operation = Some(shardkv::command::Operation::Client(client));
            Some(shardkv::Command { operation }.encode_to_vec().into())
        }
    }
}

/// Starts the spans for applying the entries that other nodes have proposed.
pub(super) struct ApplySpans {
    service: Service,
    /// The last entry that was in the log at startup.
    recovered: Position,
}

impl ApplySpans {
    pub fn new(service: Service, recovered: Position) -> Self {
        Self { service, recovered }
    }

    /// Starts a span if tracing is on and `entry` belongs to a sampled request. `is_own` tells whether a request on this node
    /// waits for the entry; the span of that request has an apply stage already.
    pub fn start(
        &self,
        entry: &Entry,
        clock: &Clock,
        is_own: impl FnOnce() -> bool,
    ) -> Option<Box<ActiveSpan>> {
        let tracer = spans::tracer().filter(|_| !is_own())?;
        let parent = self.parent(entry, || clock.wall_ms())?;
        let mut active = ActiveSpan::start(tracer, SpanKind::Follower, "apply", Some(parent.into()), clock)?;
        active.span.index = Some(entry.index.0);
        Some(active)
    }

    /// Returns the parent span in `entry`, unless the entry is being replayed.
    fn parent(&self, entry: &Entry, now_ms: impl FnOnce() -> u64) -> Option<TraceParent> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        // An entry of a later term has replaced the one that was recovered.
        if entry.index <= self.recovered.index && entry.term <= self.recovered.term {
            return None;
        }
        let fields = TraceFields::decode(client_command(self.service, bytes)?).ok()?;
        TraceParent::from_bytes(&fields.parent)
            .filter(|_| now_ms().saturating_sub(fields.time_ms) <= AGE_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{GroupId, Index, Term};

    const TIME_MS: u64 = 1_800_000_000_000;

    fn parent() -> TraceParent {
        TraceParent::parse("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01").unwrap()
    }

    fn command() -> kv::Command {
        let operation =
            Some(kv::command::Operation::Execute(kv::Execute { sequence: 3, ..Default::default() }));
        kv::Command { time_ms: TIME_MS, limits: None, operation }
    }

    fn entry(index: u64, term: u64, bytes: &Bytes) -> Entry {
        Entry { index: Index(index), term: Term(term), payload: Payload::Command(bytes.clone()) }
    }

    #[test]
    fn entry_parent_is_invisible_to_the_state_machine() {
        let plain = Bytes::from(command().encode_to_vec());
        let client = shardkv::Client { shard: 4, command: plain.clone() };
        let sharded = shardkv::Command { operation: Some(shardkv::command::Operation::Client(client)) };
        for (service, plain) in
            [(Service::Kv, plain), (Service::Shard(GroupId(1)), sharded.encode_to_vec().into())]
        {
            let traced = with_parent(service, &plain, parent()).unwrap();
            assert_eq!(kv::Command::decode(client_command(service, &traced).unwrap()), Ok(command()));
            let spans = ApplySpans::new(service, Position::default());
            assert_eq!(spans.parent(&entry(1, 1, &traced), || TIME_MS), Some(parent()));
            assert_eq!(spans.parent(&entry(1, 1, &plain), || TIME_MS), None);
            if service != Service::Kv {
                assert_eq!(shard_envelope(&traced).unwrap().shard, 4);
            }
        }
    }

    #[test]
    fn entry_parent_is_not_added_to_a_custom_format() {
        for custom in ["", "{\"add\":1}", "\u{8}\u{1}"] {
            assert_eq!(with_parent(Service::Kv, &custom.into(), parent()), None, "{custom:?}");
        }
    }

    #[test]
    fn apply_spans_skip_replayed_and_old_entries() {
        let traced = with_parent(Service::Kv, &command().encode_to_vec().into(), parent()).unwrap();
        let spans = ApplySpans::new(Service::Kv, Position { index: Index(5), term: Term(2) });
        let is_traced =
            |index, term, age_ms| spans.parent(&entry(index, term, &traced), || TIME_MS + age_ms).is_some();
        assert!(is_traced(6, 2, AGE_MS_MAX) && is_traced(5, 3, 0));
        assert!(!is_traced(5, 2, 0) && !is_traced(4, 1, 0) && !is_traced(6, 2, AGE_MS_MAX + 1));
    }
}
