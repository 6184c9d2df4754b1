//! The spans of distributed traces, and the process-wide hook that exports them.
//!
//! Without a [`Tracer`], this module reads no clock, draws no random number and allocates nothing. In the simulator a tracer
//! belongs to a thread instead of the process, because each run has its own thread.

use std::sync::OnceLock;

use super::timers::{Clock, Moment};
use super::trace::{Stages, TraceContext, TraceId, TraceParent};

/// Samples traces and receives finished spans. No method may block.
pub trait Tracer: Send + Sync + 'static {
    /// Decides whether a request without a parent span starts a trace.
    fn samples(&self) -> bool;

    /// Returns a random number other than 0.
    fn random_id(&self) -> u64;

    /// Exports `span`, or drops it if too many spans are queued.
    fn record(&self, span: Span);
}

static TRACER: OnceLock<Box<dyn Tracer>> = OnceLock::new();

/// Sets the tracer of this process. Returns false if the process already has one.
#[cfg(not(madsim))]
pub fn install(tracer: Box<dyn Tracer>) -> bool {
    TRACER.set(tracer).is_ok()
}

#[cfg(madsim)]
thread_local! {
    static THREAD_TRACER: std::cell::Cell<Option<&'static dyn Tracer>> = const { std::cell::Cell::new(None) };
}

/// Sets or removes the tracer of the simulated run on this thread.
#[cfg(madsim)]
pub fn install_for_thread(tracer: Option<&'static dyn Tracer>) {
    THREAD_TRACER.set(tracer);
}

/// Returns the tracer of this process, if tracing is on.
#[inline]
pub fn tracer() -> Option<&'static dyn Tracer> {
    #[cfg(madsim)]
    if let Some(tracer) = THREAD_TRACER.get() {
        return Some(tracer);
    }
    TRACER.get().map(Box::as_ref)
}

/// The kind of work that a span covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// A request to the HTTP or typed gRPC API.
    Gateway,
    /// A request to a replica: an attempt of a gateway, or a request of a session client.
    Replica,
    /// One stage of a request to a replica.
    Stage,
    /// The application of a log entry on a replica that does not answer the entry's request.
    Follower,
}

/// A finished span. It holds only numbers and fixed words, so it cannot contain a key or a value.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The trace, and the ID of this span.
    pub context: TraceParent,
    /// The ID of the parent span; `None` for the root of a trace.
    pub parent: Option<u64>,
    /// The kind of work.
    pub kind: SpanKind,
    /// The name of the operation or the stage.
    pub name: &'static str,
    /// The start, in nanoseconds since the Unix epoch.
    pub start_ns: u64,
    /// The end, in nanoseconds since the Unix epoch.
    pub end_ns: u64,
    /// The result code of a request.
    pub code: Option<&'static str>,
    /// Whether the request failed through no fault of its caller.
    pub is_error: bool,
    /// The shard that the request names.
    pub shard: Option<u64>,
    /// The log index of the applied entry.
    pub index: Option<u64>,
}

/// The result code of a request whose caller stopped waiting.
pub const CANCELLED: &str = "cancelled";

/// A span in progress. Dropping it records the span and its stages, so the trace of an abandoned request is complete too.
pub struct ActiveSpan {
    tracer: &'static dyn Tracer,
    clock: Clock,
    started: Moment,
    /// The span, whose end is set on drop.
    pub span: Span,
    /// The stages that the request has reached. Each becomes a child span.
    pub stages: Stages,
    /// Whether the stages are those of a read.
    pub is_read: bool,
}

impl ActiveSpan {
    /// Starts a span if the trace is sampled. A parent in `context` decides that, and otherwise `tracer` does.
    pub fn start(
        tracer: &'static dyn Tracer,
        kind: SpanKind,
        name: &'static str,
        context: Option<TraceContext>,
        clock: &Clock,
    ) -> Option<Box<Self>> {
        let parent = context.and_then(TraceContext::parent);
        if !parent.map_or_else(|| tracer.samples(), |parent| parent.is_sampled) {
            return None;
        }
        let new_trace = || TraceId::from_halves(tracer.random_id(), tracer.random_id());
        let trace = context.map_or_else(new_trace, TraceContext::trace);
        let (started, start_ns) = (clock.now(), clock.wall_ns());
        let span = Span {
            context: TraceParent { trace, span: tracer.random_id(), is_sampled: true },
            parent: parent.map(|parent| parent.span),
            kind,
            name,
            start_ns,
            end_ns: start_ns,
            code: matches!(kind, SpanKind::Gateway | SpanKind::Replica).then_some(CANCELLED),
            is_error: false,
            shard: None,
            index: None,
        };
        let (clock, stages) = (clock.clone(), Stages::default());
        Some(Box::new(Self { tracer, clock, started, span, stages, is_read: false }))
    }

    /// Converts `moment` to wall time. Durations thus come from the monotonic clock.
    fn wall_ns(&self, moment: Moment) -> u64 {
        let elapsed = u64::try_from(moment.since(self.started).as_nanos()).unwrap_or(u64::MAX);
        self.span.start_ns.saturating_add(elapsed)
    }

    /// Records a child span, if the request has completed that stage.
    fn record_stage(&self, name: &'static str, from: Option<Moment>, to: Option<Moment>) {
        let (Some(from), Some(to)) = (from, to) else { return };
        self.tracer.record(Span {
            context: TraceParent { span: self.tracer.random_id(), ..self.span.context },
            parent: Some(self.span.context.span),
            kind: SpanKind::Stage,
            name,
            start_ns: self.wall_ns(from),
            end_ns: self.wall_ns(to.max(from)),
            code: None,
            is_error: false,
            shard: None,
            index: None,
        });
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        let end_ns = self.wall_ns(self.clock.now());
        let Stages { taken, committed, durable, applied } = self.stages;
        let (quorum, state) = if self.is_read { ("confirm leader", "read") } else { ("replicate", "apply") };
        self.record_stage("queue", Some(self.started), taken);
        self.record_stage(quorum, taken, committed);
        self.record_stage("write log", taken, durable);
        self.record_stage(state, committed.max(durable), applied);
        self.tracer.record(Span { end_ns, ..self.span });
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    #[derive(Default)]
    struct Recorder {
        samples: bool,
        ids: AtomicU64,
        spans: Mutex<Vec<Span>>,
    }

    impl Tracer for Recorder {
        fn samples(&self) -> bool {
            self.samples
        }

        fn random_id(&self) -> u64 {
            self.ids.fetch_add(1, Ordering::Relaxed) + 1
        }

        fn record(&self, span: Span) {
            self.spans.lock().unwrap().push(span);
        }
    }

    fn start(samples: bool, context: Option<TraceContext>) -> (&'static Recorder, Option<Box<ActiveSpan>>) {
        let tracer: &Recorder = Box::leak(Box::new(Recorder { samples, ..Recorder::default() }));
        (tracer, ActiveSpan::start(tracer, SpanKind::Replica, "put", context, &Clock::default()))
    }

    #[test]
    fn active_span_follows_its_parent_before_the_sampler() {
        let trace = TraceId::from_halves(7, 7);
        for (samples, is_sampled) in [(false, true), (true, false)] {
            let (_, active) = start(samples, Some(TraceParent { trace, span: 9, is_sampled }.into()));
            let started = active.map(|active| (active.span.context.trace, active.span.parent));
            assert_eq!(started, is_sampled.then_some((trace, Some(9))));
        }
        assert!(start(false, Some(trace.into())).1.is_none() && start(false, None).1.is_none());
        let root = start(true, Some(trace.into())).1.unwrap().span;
        assert_eq!((root.context.trace, root.parent), (trace, None));
    }

    #[test]
    fn active_span_records_completed_stages_when_it_is_abandoned() {
        let (tracer, active) = start(true, None);
        let mut active = active.unwrap();
        let at = |ms| Some(active.started.after(Duration::from_millis(ms)));
        let stages = Stages { taken: at(2), committed: None, durable: at(5), applied: None };
        active.stages = stages;
        let root = active.span;
        drop(active);
        let spans = tracer.spans.lock().unwrap();
        let (last, stages) = spans.split_last().unwrap();
        let ms = |ns| (ns - root.start_ns) / 1_000_000;
        let times: Vec<_> =
            stages.iter().map(|span| (span.name, ms(span.start_ns), ms(span.end_ns))).collect();
        assert_eq!(times, [("queue", 0, 2), ("write log", 2, 5)]);
        assert!(stages.iter().all(|span| span.parent == Some(root.context.span)));
        assert_eq!((last.context, last.code), (root.context, Some(CANCELLED)));
    }
}
