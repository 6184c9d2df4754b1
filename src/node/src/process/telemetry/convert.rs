//! Converts spans, and the identity of this process, to OpenTelemetry's data model.

use std::time::{Duration, SystemTime};

use opentelemetry::trace::{self as otel, SpanContext, SpanId, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

use crate::process::logging::node_labels;
use eraft_env::spans::{Span, SpanKind};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Describes this process. `OTEL_RESOURCE_ATTRIBUTES` overrides the defaults, and `OTEL_SERVICE_NAME` overrides both.
pub(super) fn resource() -> Resource {
    let mut resource = Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_service_name("eraft")
        .with_attribute(KeyValue::new("service.version", VERSION));
    if let Some((node, group)) = node_labels() {
        resource = resource.with_attributes([
            KeyValue::new("service.instance.id", format!("{group}/{node}")),
            KeyValue::new("eraft.group", group),
            KeyValue::new("eraft.node", node),
        ]);
    }
    // The library's own detector does not percent-decode, which the OpenTelemetry specification requires.
    let decode =
        |text: &str| percent_encoding::percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    let attributes = std::env::var("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
    let attributes = attributes.split(',').filter_map(|attribute| attribute.split_once('='));
    resource =
        resource.with_attributes(attributes.map(|(name, value)| KeyValue::new(decode(name), decode(value))));
    if let Some(name) = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty()) {
        resource = resource.with_service_name(name);
    }
    resource.build()
}

pub(super) fn spans(batch: &[Span]) -> Vec<SpanData> {
    let scope = InstrumentationScope::builder("eraft").with_version(VERSION).build();
    batch.iter().map(|span| span_data(span, scope.clone())).collect()
}

fn span_data(span: &Span, instrumentation_scope: InstrumentationScope) -> SpanData {
    let Span { context, parent, kind, name, start_ns, end_ns, code, is_error, shard, index } = *span;
    let (span_kind, full_name) = match kind {
        SpanKind::Gateway => (otel::SpanKind::Server, format!("gateway {name}").into()),
        SpanKind::Replica => (otel::SpanKind::Server, format!("replica {name}").into()),
        SpanKind::Stage => (otel::SpanKind::Internal, name.into()),
        SpanKind::Follower => (otel::SpanKind::Consumer, format!("follower {name}").into()),
    };
    let number = |key, value: Option<u64>| Some(KeyValue::new(key, i64::try_from(value?).ok()?));
    let attributes = [
        code.map(|_| KeyValue::new("eraft.operation", name)),
        code.map(|code| KeyValue::new("eraft.code", code)),
        number("eraft.shard", shard),
        number("eraft.log.index", index),
    ];
    let id = |id: u64| SpanId::from_bytes(id.to_be_bytes());
    let trace = otel::TraceId::from_bytes(context.trace.to_bytes());
    let time = |ns| SystemTime::UNIX_EPOCH + Duration::from_nanos(ns);
    SpanData {
        span_context: SpanContext::new(trace, id(context.span), TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: parent.map_or(SpanId::INVALID, id),
        parent_span_is_remote: parent.is_some() && kind != SpanKind::Stage,
        span_kind,
        name: full_name,
        start_time: time(start_ns),
        end_time: time(end_ns),
        attributes: attributes.into_iter().flatten().collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: code.filter(|_| is_error).map_or(Status::Unset, Status::error),
        instrumentation_scope,
    }
}
