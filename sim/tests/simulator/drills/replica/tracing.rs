//! The spans of sampled requests, on the leader and on followers.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{GroupId, Index, Term};
use eraft_env::spans::{Span, SpanKind};
use eraft_env::trace::{TraceContext, TraceId, TraceParent};
use eraft_node::replica::Service;
use eraft_proto::kv::kv_server::Kv as _;
use eraft_proto::kv::request::Operation;
use eraft_proto::{kv, shardkv};
use eraft_raft::{Entry, Payload};
use madsim::time::sleep;
use prost::Message as _;

use super::bench::{Bench, N2, Spans, get, hello, put};
use crate::drills::rig::settle;
use crate::drills::{Checked, in_case, ms, near, same};

/// An entry that is older gets no span.
const AGE_MS_MAX: u64 = 5 * 60_000;

/// The fields of a command in the log that tracing uses, as proto/kv.proto defines them.
#[derive(prost::Message)]
struct TraceFields {
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    #[prost(bytes = "vec", tag = "25")]
    parent: Vec<u8>,
}

/// Returns a random `traceparent` header, and its content.
fn random_parent(bench: &mut Bench, is_sampled: bool) -> Result<(String, TraceParent), String> {
    let [high, low, span] = [(); 3].map(|()| bench.draw.bits() | 1);
    let (trace, flags) = (format!("{high:016x}{low:016x}"), u8::from(is_sampled));
    let header = format!("00-{trace}-{span:016x}-{flags:02x}");
    let parent = TraceParent::parse(&header).ok_or_else(|| format!("the header {header} is rejected"))?;
    same(
        "the content of a header",
        (parent.trace.to_string(), parent.span, parent.is_sampled),
        (trace, span, is_sampled),
    )?;
    same("the trace ID of a header", TraceId::from_traceparent(&header), Some(parent.trace))?;
    Ok((header, parent))
}

/// The encoding of a sampled parent span in the log.
fn encode(trace: TraceId, span: u64) -> Vec<u8> {
    [&trace.to_bytes()[..], &span.to_be_bytes(), &[1]].concat()
}

/// Returns the span of a request, after checking that all other spans are the expected stages of it.
fn request_span(mut spans: Vec<Span>, stages: &[(&str, Duration)]) -> Result<Span, String> {
    let request =
        spans.pop().filter(|span| span.kind == SpanKind::Replica).ok_or("a sampled request has no span")?;
    let found: Vec<_> =
        spans.iter().map(|span| (span.kind, span.name, span.context.trace, span.parent)).collect();
    let stage =
        |(name, _): &(_, _)| (SpanKind::Stage, *name, request.context.trace, Some(request.context.span));
    same("the stages", found, stages.iter().map(stage).collect())?;
    for (span, (name, time)) in spans.iter().zip(stages) {
        near(name, Duration::from_nanos(span.end_ns.saturating_sub(span.start_ns)), *time)?;
        same(
            "whether a stage is within its request",
            request.start_ns <= span.start_ns && span.end_ns <= request.end_ns,
            true,
        )?;
    }
    Ok(request)
}

/// A request gets spans if its caller or the tracer samples it, and passes its span on in its log entry.
pub(super) async fn leader(bench: &mut Bench) -> Checked {
    let (node, spans) = (bench.start_leader().await?, Spans::collect(bench));
    let ((header, sampled), (_, unsampled)) = (random_parent(bench, true)?, random_parent(bench, false)?);
    let (client, delay, zero) = (node.client(), ms(bench.draw.between(8, 20)), ms(0));
    node.peers.script_both(|script| script.ignores_entries = true);
    let cases: [(Option<TraceContext>, _, _); 6] = [
        (Some(sampled.into()), false, true),
        (Some(unsampled.into()), true, false),
        (Some(sampled.trace.into()), true, true),
        (Some(sampled.trace.into()), false, false),
        (None, true, true),
        (None, false, false),
    ];
    for (number, (context, samples, has_span)) in cases.into_iter().enumerate() {
        spans.set_sampling(samples);
        node.peers.take_appends(N2);
        client.send_request(client.request(Operation::Execute(node.execute(put("a", 1)))), context);
        sleep(delay).await;
        node.peers.acknowledge(node.last());
        settle().await;
        let mut expected = Vec::new();
        if has_span {
            let stages = [("queue", zero), ("replicate", delay), ("write log", zero), ("apply", zero)];
            let span = request_span(spans.take(), &stages)?;
            let found = (span.parent, context.map(|_| span.context.trace));
            let parent = context.and_then(TraceContext::parent).map(|parent| parent.span);
            in_case(
                number,
                same("the parent and the trace", found, (parent, context.map(TraceContext::trace))),
            )?;
            expected = encode(span.context.trace, span.context.span);
        }
        in_case(number, same("further spans", spans.take().len(), 0))?;
        let Some(Entry { payload: Payload::Command(command), .. }) =
            node.peers.take_appends(N2).concat().pop()
        else {
            return Err("a write has no entry".to_owned());
        };
        in_case(
            number,
            same(
                "the parent in the entry",
                TraceFields::decode(command).map(|fields| fields.parent).ok(),
                Some(expected),
            ),
        )?;
    }

    spans.set_sampling(true);
    client.call(Operation::Query(Default::default())).await;
    same("the spans of a background request", spans.take().len(), 0)?;
    spans.set_sampling(false);
    let headers =
        [header.clone(), header.replacen("00", "ff", 1), format!("{header}-00"), header[1..].to_owned()];
    for (number, header) in headers.into_iter().enumerate() {
        let payload = kv::Call { hello: Some(hello()), request: Some(client.request(get(false))) }
            .encode_to_vec()
            .into();
        let mut call = tonic::Request::new(kv::Frame { payload });
        call.metadata_mut().insert("traceparent", header.parse().expect("the header is ASCII"));
        same("whether a call succeeds", node.service.call(call).await.is_ok(), true)?;
        if number == 0 {
            let span =
                request_span(spans.take(), &[("queue", zero), ("confirm leader", zero), ("read", zero)])?;
            same(
                "the parent from a header",
                (span.context.trace, span.parent),
                (sampled.trace, Some(sampled.span)),
            )?;
        }
        in_case(header, same("further spans", spans.take().len(), 0))?;
    }
    Ok(())
}

/// A follower records a span for each recent entry of a sampled request, unless it replays the entry after a restart.
pub(super) async fn follower(bench: &mut Bench) -> Checked {
    let (spans, (_, parent), clock) =
        (Spans::collect(bench), random_parent(bench, true)?, bench.clock.clone());
    let service = if bench.draw.chance(0.5) { Service::Kv } else { Service::Shard(GroupId(100)) };
    bench.options.identity.service = service;
    let command = |age_ms: u64, is_traced: bool| -> Bytes {
        let parent = if is_traced { encode(parent.trace, parent.span) } else { Vec::new() };
        let command = TraceFields { time_ms: clock.wall_ms() - age_ms, parent }.encode_to_vec().into();
        if service == Service::Kv {
            return command;
        }
        let client = shardkv::command::Operation::Client(shardkv::Client { command, ..Default::default() });
        shardkv::Command { operation: Some(client) }.encode_to_vec().into()
    };
    let entry =
        |index, term| Entry { index: Index(index), term, payload: Payload::Command(command(0, true)) };
    let first = bench.directory.base.index.0 + 1;
    bench.directory.entries = (first..first + 3).map(|index| entry(index, Term(2))).collect();
    let node = bench.start_follower().await?;
    let indexes = || -> Result<Vec<u64>, String> {
        let check = |span: Span| {
            let found = (span.kind, span.name, span.context.trace, span.parent);
            same("a span", found, (SpanKind::Follower, "apply", parent.trace, Some(parent.span)))?;
            Ok(span.index.unwrap_or_default())
        };
        spans.take().into_iter().map(check).collect()
    };

    // The new leader keeps the recovered entries, or replaces the last one.
    let mut expected = Vec::new();
    if bench.draw.chance(0.5) {
        let (previous, entries) =
            (entry(first + 1, Term(2)).position(), vec![entry(first + 2, node.peers.term())]);
        node.peers.send(N2, eraft_raft::Body::Append { previous, entries, commit: Index(0) });
        settle().await;
        expected.push(first + 2);
    }
    node.commit(vec![command(0, false), command(AGE_MS_MAX - 10, true), command(AGE_MS_MAX + 10, true)])
        .await;
    expected.push(first + 4);
    same("the entries with spans", indexes()?, expected)
}
