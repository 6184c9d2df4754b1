//! Request tracing: IDs that identify a request in logs, and a breakdown of its latency.
//!
//! A command can be traced through a cluster without extra bytes: both the request and the log entry contain its
//! session and sequence number, so every node that has the entry derives the same [`CommandId`]. A [`TraceId`] is
//! supplied by the application that calls the client, and identifies the request on the node that serves it. A
//! [`TraceParent`] also names a span, under which the nodes record their own spans.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::random::Draw;
use super::timers::Moment;
use eraft_proto::kv::{ClientId, Execute, Request};

/// Identifies a client command on every node, by its session and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandId {
    session: (u64, u64),
    sequence: u64,
}

impl CommandId {
    /// Returns the ID of the command in `execute`.
    pub fn of(execute: &Execute) -> Self {
        let ClientId { high, low } = execute.client.unwrap_or_default();
        Self { session: (high, low), sequence: execute.sequence }
    }
}

impl fmt::Display for CommandId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}.{}", self.session.0, self.session.1, self.sequence)
    }
}

/// The id of a trace, as in the header `traceparent` (<https://www.w3.org/TR/trace-context/>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceId(u128);

impl TraceId {
    /// Parses the trace ID from a `traceparent` header. Returns `None` if the header is invalid.
    pub fn from_traceparent(text: &str) -> Option<Self> {
        TraceParent::parse(text).map(|parent| parent.trace)
    }

    /// Generates a random trace ID.
    pub fn drawn(mut draw: Draw) -> Self {
        Self((u128::from(draw.bits()) << 64) | u128::from(draw.bits() | 1)) // never 0, which is none
    }

    /// Joins two random numbers, which must not both be 0.
    pub(crate) fn from_halves(high: u64, low: u64) -> Self {
        Self((u128::from(high) << 64) | u128::from(low))
    }

    /// Reads the id from a request; `None` if it has none.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let id = u128::from_be_bytes(bytes.try_into().ok()?);
        (id != 0).then_some(Self(id))
    }

    /// The id as requests carry it.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The content of a `traceparent` header: the span that a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceParent {
    /// The ID of the trace.
    pub trace: TraceId,
    /// The ID of the parent span; never 0.
    pub span: u64,
    /// Whether the caller records this trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses a `traceparent` header. Returns `None` if the header is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.trim().split('-');
        let mut hex = |digits: usize| {
            let part = parts.next()?;
            let is_hex = part.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
            (is_hex && part.len() == digits).then(|| u128::from_str_radix(part, 16).ok())?
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        let is_over = version != 0 || parts.next().is_none();
        let parent = Self { trace: TraceId(trace), span: span as u64, is_sampled: flags & 1 == 1 };
        (version != 0xff && trace != 0 && span != 0 && is_over).then_some(parent)
    }

    /// The form that requests and log entries carry: the trace ID, the span ID and the flags.
    pub fn to_bytes(self) -> [u8; PARENT_BYTES] {
        let mut bytes = [0; PARENT_BYTES];
        bytes[..16].copy_from_slice(&self.trace.to_bytes());
        bytes[16..24].copy_from_slice(&self.span.to_be_bytes());
        bytes[24] = self.is_sampled.into();
        bytes
    }

    /// Reads the result of [`Self::to_bytes`]. Returns `None` if `bytes` is not a valid parent.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (trace, rest) = bytes.split_first_chunk::<16>()?;
        let (span, &[flags]) = rest.split_first_chunk::<8>()? else { return None };
        let (trace, span) = (TraceId::from_bytes(trace)?, u64::from_be_bytes(*span));
        (span != 0).then_some(Self { trace, span, is_sampled: flags & 1 == 1 })
    }
}

const PARENT_BYTES: usize = 25;

/// The trace that a request belongs to, as far as its sender knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceContext {
    /// An ID for the logs. The sender has neither a span nor a sampling decision.
    Id(TraceId),
    /// The sender's span.
    Parent(TraceParent),
}

impl TraceContext {
    /// Reads the trace context of `request`. A valid parent takes precedence over an ID.
    pub fn of(request: &Request) -> Option<Self> {
        let parent = TraceParent::from_bytes(&request.trace_parent).map(Self::Parent);
        parent.or_else(|| TraceId::from_bytes(&request.trace_id).map(Self::Id))
    }

    /// Makes this the trace context of `request`.
    pub fn attach(self, request: &mut Request) {
        request.trace_id = Bytes::copy_from_slice(&self.trace().to_bytes());
        request.trace_parent =
            self.parent().map(|parent| Bytes::copy_from_slice(&parent.to_bytes())).unwrap_or_default();
    }

    pub fn trace(self) -> TraceId {
        match self {
            Self::Id(trace) | Self::Parent(TraceParent { trace, .. }) => trace,
        }
    }

    pub fn parent(self) -> Option<TraceParent> {
        match self {
            Self::Id(_) => None,
            Self::Parent(parent) => Some(parent),
        }
    }
}

impl From<TraceId> for TraceContext {
    fn from(trace: TraceId) -> Self {
        Self::Id(trace)
    }
}

impl From<TraceParent> for TraceContext {
    fn from(parent: TraceParent) -> Self {
        Self::Parent(parent)
    }
}

/// The times at which a request reached each stage, on the node's clock. A stage that was not reached is `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stages {
    /// The replica dequeued the request.
    pub taken: Option<Moment>,
    /// A majority stored the entry or, for a read, confirmed the leader.
    pub committed: Option<Moment>,
    /// The entry became durable on this node.
    pub durable: Option<Moment>,
    /// The entry was applied, or the state was read.
    pub applied: Option<Moment>,
}

impl Stages {
    /// Returns the time in each stage, for a request that arrived at `begun`. A stage that was not reached has no time.
    pub fn spent(&self, begun: Moment) -> Spent {
        let between = |from: Option<Moment>, to: Option<Moment>| Some(to?.since(from?));
        let Self { taken, committed, durable, applied } = *self;
        Spent {
            queue: between(Some(begun), taken),
            replicate: between(taken, committed),
            sync: between(taken, durable),
            apply: between(committed.max(durable), applied),
        }
    }
}

/// The time that a request spent in each stage. Replication and the local fsync run concurrently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spent {
    /// The time in the replica's queue.
    pub queue: Option<Duration>,
    /// The time until a majority had stored the entry.
    pub replicate: Option<Duration>,
    /// The time until the entry was durable on this node.
    pub sync: Option<Duration>,
    /// The remaining time until the entry was applied.
    pub apply: Option<Duration>,
}

/// A request that exceeded the slow request threshold.
#[derive(Clone, Copy, Debug)]
pub struct SlowRequest {
    /// The operation: `get`, `put`, ….
    pub operation: &'static str,
    /// The outcome: `ok`, `unknown`, or the reason of a refusal.
    pub code: &'static str,
    /// The time from its arrival to its answer.
    pub total: Duration,
    /// The breakdown of the latency by stage.
    pub spent: Spent,
    /// The ID of the command, or `None` for a read.
    pub command: Option<CommandId>,
    /// The trace ID supplied by the client application.
    pub trace: Option<TraceId>,
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    /// Nodes and clients of the previous release use these bytes.
    #[test]
    fn trace_context_has_a_stable_encoding() {
        let request = Request { id: 7, deadline_ms: 5_000, shard: Some(3), ..Request::default() };
        let plain = request.encode_to_vec();
        let field = [&[0xC2, 0x01, 16][..], &9_u128.to_be_bytes()].concat();
        let parent = TraceParent { trace: TraceId(9), span: 5, is_sampled: true };
        let both =
            [&field[..], &[0xCA, 0x01, 25], &9_u128.to_be_bytes(), &5_u64.to_be_bytes(), &[1]].concat();
        for (trace, further) in
            [(None, &[][..]), (Some(TraceId(9).into()), &field), (Some(parent.into()), &both)]
        {
            let mut traced = request.clone();
            trace.into_iter().for_each(|trace: TraceContext| trace.attach(&mut traced));
            assert_eq!(traced.encode_to_vec(), [&plain, further].concat());
            assert_eq!(TraceContext::of(&traced), trace);
        }
    }

    #[test]
    fn trace_context_keeps_the_trace_id_if_the_parent_is_invalid() {
        let valid = TraceParent { trace: TraceId(9), span: 5, is_sampled: false }.to_bytes();
        let no_span = [&valid[..16], &[0; 9]].concat();
        for parent in [&valid[..24], &[&valid[..], &[0]].concat(), &no_span, &[0; 25], &[]] {
            let (trace_id, trace_parent) = (valid[..16].to_vec().into(), parent.to_vec().into());
            let request = Request { trace_id, trace_parent, ..Request::default() };
            assert_eq!(TraceContext::of(&request), Some(TraceId(9).into()), "{parent:?}");
        }
    }

    #[test]
    fn a_traceparent_is_taken_over_if_it_is_one() {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let id = TraceId::from_traceparent(&format!("00-{trace}-b7ad6b7169203331-01")).unwrap();
        assert_eq!((id.to_string(), TraceId::from_bytes(&id.to_bytes())), (trace.to_owned(), Some(id)));
        assert_eq!(TraceId::from_traceparent(&format!("01-{trace}-b7ad6b7169203331-01-more")), Some(id));
        for bad in [
            String::new(),
            trace.to_owned(),
            format!("ff-{trace}-b7ad6b7169203331-01"),
            format!("00-{trace}-b7ad6b7169203331-01-more"),
            format!("00-{}-b7ad6b7169203331-01", trace.to_uppercase()),
            format!("00-{}-b7ad6b7169203331-01", "0".repeat(32)),
            format!("00-+{}-b7ad6b7169203331-01", &trace[1..]),
        ] {
            assert_eq!(TraceId::from_traceparent(&bad), None, "{bad}");
        }
    }

    #[test]
    fn the_stages_of_a_request_add_up() {
        let at = |ms| Moment(Duration::from_millis(ms));
        let [taken, committed, durable, applied] = [12, 30, 40, 41].map(|ms| Some(at(ms)));
        let stages = Stages { taken, committed, durable, applied };
        let time = |ms| Some(Duration::from_millis(ms));
        let spent = Spent { queue: time(2), replicate: time(18), sync: time(28), apply: time(1) };
        assert_eq!(stages.spent(at(10)), spent);
        assert_eq!(Stages::default().spent(at(10)), Spent::default());
    }
}
