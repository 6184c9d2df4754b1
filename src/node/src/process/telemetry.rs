//! Exports the spans of this process to an OpenTelemetry collector, over OTLP/gRPC.
//!
//! Requests put finished spans into a bounded queue and never wait. A dedicated thread converts and sends them, so a slow
//! collector costs spans but does not delay requests.

mod convert;
mod endpoint;
mod rejections;
mod worker;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Duration;

use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

pub use endpoint::{Endpoint, EndpointError};
use eraft_env::spans::{self, Span, Tracer};
use worker::Worker;

/// The log target of the exporter.
const TARGET: &str = "eraft::telemetry";

/// The maximum number of spans that wait for export, which take about 2 MiB. Further spans are dropped.
const QUEUE_MAX: usize = 16_384;

/// How long [`finish`] waits for the collector.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The reason why the exporter did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The exporter library rejected its settings.
    #[error("{0}; check the OTEL_EXPORTER_OTLP_* environment variables")]
    Settings(String),
    /// The operating system refused a thread or a file descriptor.
    #[error("cannot start the span exporter's thread: {0}")]
    Thread(#[from] std::io::Error),
    /// The exporter was started twice.
    #[error("this process already exports spans")]
    AlreadyStarted,
}

/// Samples traces and queues their spans for the worker.
struct QueueTracer {
    sample_ratio: f64,
    queue: mpsc::Sender<Span>,
    /// The number of spans that were lost since the worker's last warning.
    dropped: Arc<AtomicU64>,
}

impl Tracer for QueueTracer {
    fn samples(&self) -> bool {
        // A random 53-bit fraction is exact as an `f64`, and is below 1.
        (self.random_id() >> 11) as f64 / ((1_u64 << 53) as f64) < self.sample_ratio
    }

    fn random_id(&self) -> u64 {
        u64::from_be_bytes(RandomIdGenerator::default().new_span_id().to_bytes()).max(1)
    }

    fn record(&self, span: Span) {
        if self.queue.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The handle on the worker's thread.
struct Running {
    stop: oneshot::Sender<()>,
    /// Disconnects when the worker has finished.
    status: std_mpsc::Receiver<Result<(), StartError>>,
}

static RUNNING: Mutex<Option<Running>> = Mutex::new(None);

/// Starts exporting spans to `endpoint`. `sample_ratio` is the fraction of requests without a parent span that start a trace. The
/// collector need not be reachable yet. Works inside and outside a Tokio runtime.
pub fn start(endpoint: &Endpoint, sample_ratio: f64) -> Result<(), StartError> {
    let (queue, spans) = mpsc::channel(QUEUE_MAX);
    let (stop, stopped) = oneshot::channel();
    let (report, status) = std_mpsc::channel();
    let dropped = Arc::<AtomicU64>::default();
    let tracer = QueueTracer { sample_ratio, queue, dropped: dropped.clone() };
    let endpoint = endpoint.to_string();
    std::thread::Builder::new().name("eraft-otlp".to_owned()).spawn(move || {
        let run = || -> Result<(), StartError> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result = runtime.block_on(async {
                let exporter = SpanExporter::builder().with_tonic().with_endpoint(&endpoint).build();
                let exporter = exporter.map_err(|error| StartError::Settings(error.to_string()))?;
                let _ = report.send(Ok(()));
                Worker::new(exporter, endpoint, dropped).run(spans, stopped).await;
                Ok(())
            });
            // A DNS lookup may still be running, and cannot be cancelled.
            runtime.shutdown_background();
            result
        };
        if let Err(error) = run() {
            let _ = report.send(Err(error));
        }
    })?;
    status.recv().map_err(std::io::Error::other)??;
    if !spans::install(Box::new(tracer)) {
        return Err(StartError::AlreadyStarted);
    }
    *RUNNING.lock() = Some(Running { stop, status });
    Ok(())
}

/// Exports the queued spans and stops the exporter. Blocks for at most two seconds. Does nothing if no exporter is running.
pub fn finish() {
    let running = RUNNING.lock().take();
    let Some(Running { stop, status }) = running else { return };
    let _ = stop.send(());
    if matches!(status.recv_timeout(FLUSH_MAX), Err(std_mpsc::RecvTimeoutError::Timeout)) {
        tracing::warn!(target: TARGET, "the collector did not accept the last spans within {FLUSH_MAX:?}; they are lost");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_env::spans::{ActiveSpan, SpanKind};
    use eraft_env::timers::Clock;

    fn tracer(sample_ratio: f64) -> (QueueTracer, mpsc::Receiver<Span>) {
        let (queue, spans) = mpsc::channel(3);
        (QueueTracer { sample_ratio, queue, dropped: Arc::default() }, spans)
    }

    #[test]
    fn tracer_samples_the_configured_fraction() {
        // The middle range is more than twenty standard deviations wide on each side.
        for (ratio, expected) in [(0.0, 0..=0), (0.25, 1500..=3500), (1.0, 10_000..=10_000)] {
            let (tracer, _) = tracer(ratio);
            let sampled = (0..10_000).filter(|_| tracer.samples()).count();
            assert!(expected.contains(&sampled), "{ratio}: {sampled}");
        }
    }

    #[test]
    fn tracer_drops_and_counts_spans_when_its_queue_is_full() {
        let (tracer, spans) = tracer(1.0);
        let tracer: &QueueTracer = Box::leak(Box::new(tracer));
        for _ in 0..5 {
            drop(ActiveSpan::start(tracer, SpanKind::Gateway, "get", None, &Clock::default()));
        }
        assert_eq!((spans.len(), tracer.dropped.load(Ordering::Relaxed)), (3, 2));
    }
}
