//! Sends the queued spans to the collector in batches, and logs failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use opentelemetry_sdk::trace::SpanExporter;
use tokio::sync::{mpsc, oneshot};

use super::rejections::Rejections;
use super::{TARGET, convert};
use eraft_env::spans::Span;

/// The maximum number of spans in one export.
const BATCH_MAX: usize = 1024;

/// How long a span waits for its batch to fill.
const BATCH_DELAY: Duration = Duration::from_millis(200);

/// The time limit for one export. The exporter's own timeout does not cover connecting.
const EXPORT_MAX: Duration = Duration::from_secs(30);

/// The minimum time between two warnings about lost spans.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Worker<E> {
    exporter: E,
    endpoint: String,
    /// The number of spans that were lost since the last warning.
    dropped: Arc<AtomicU64>,
    has_resource: bool,
    rejections: Rejections,
    reports: Reports,
}

impl<E: SpanExporter> Worker<E> {
    pub fn new(exporter: E, endpoint: String, dropped: Arc<AtomicU64>) -> Self {
        Self {
            exporter,
            endpoint,
            dropped,
            has_resource: false,
            rejections: Rejections::new(),
            reports: Reports::default(),
        }
    }

    /// Exports `spans` until `stop` resolves and the queue is empty. While no spans arrive, the worker does not wake up.
    pub async fn run(mut self, mut spans: mpsc::Receiver<Span>, mut stop: oneshot::Receiver<()>) {
        let (mut batch, mut is_stopping) = (Vec::new(), false);
        loop {
            if !is_stopping {
                let fill = async {
                    if spans.recv_many(&mut batch, BATCH_MAX).await < BATCH_MAX {
                        tokio::time::sleep(BATCH_DELAY).await;
                    }
                };
                is_stopping = tokio::select! {
                    biased;
                    _ = &mut stop => true,
                    () = fill => false,
                };
            }
            if is_stopping {
                spans.close();
            }
            let room = BATCH_MAX - batch.len();
            batch.extend(std::iter::from_fn(|| spans.try_recv().ok()).take(room));
            if batch.is_empty() {
                return;
            }
            self.export(&batch).await;
            batch.clear();
        }
    }

    async fn export(&mut self, batch: &[Span]) {
        // The resource names the node, whose ID is not known when the exporter starts.
        if !std::mem::replace(&mut self.has_resource, true) {
            self.exporter.set_resource(&convert::resource());
        }
        let export = self.exporter.export(convert::spans(batch));
        let (result, rejection) = self.rejections.during(tokio::time::timeout(EXPORT_MAX, export)).await;
        let error = match result {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no response within {EXPORT_MAX:?}")),
        };
        let lost = if error.is_some() { batch.len() as u64 } else { rejection.spans.min(batch.len() as u64) };
        self.dropped.fetch_add(lost, Ordering::Relaxed);
        let (endpoint, has_lost) = (&self.endpoint, self.dropped.load(Ordering::Relaxed) > 0);
        match self.reports.after_export(lost == 0, has_lost, Instant::now()) {
            None => {}
            Some(Report::Working) => tracing::info!(target: TARGET, endpoint, "exporting spans"),
            Some(Report::Failing) if error.is_none() => {
                let dropped = self.dropped.swap(0, Ordering::Relaxed);
                tracing::warn!(
                    target: TARGET, endpoint, dropped, reason = ?rejection.reason,
                    "the collector rejected spans; check its limits and its log"
                );
            }
            Some(Report::Failing) => {
                let dropped = self.dropped.swap(0, Ordering::Relaxed);
                tracing::warn!(
                    target: TARGET, endpoint, dropped, error,
                    "cannot export spans; check that a collector accepts OTLP over gRPC at --otlp-endpoint"
                );
            }
            Some(Report::Dropped) => {
                let dropped = self.dropped.swap(0, Ordering::Relaxed);
                tracing::warn!(
                    target: TARGET, endpoint, dropped,
                    "spans were dropped because the collector was slow or unreachable; if this continues, sample fewer traces"
                );
            }
        }
    }
}

/// A log line about the exporter.
#[derive(Debug, PartialEq, Eq)]
enum Report {
    /// The first export, or the first one after [`Report::Failing`], has succeeded.
    Working,
    Failing,
    /// Exports succeed, but spans were lost.
    Dropped,
}

/// Limits the rate of the exporter's log lines.
#[derive(Default)]
struct Reports {
    last_warning: Option<Instant>,
    has_reported_working: bool,
}

impl Reports {
    fn after_export(&mut self, succeeded: bool, has_lost: bool, now: Instant) -> Option<Report> {
        if succeeded && !std::mem::replace(&mut self.has_reported_working, true) {
            return Some(Report::Working);
        }
        let is_due = self.last_warning.is_none_or(|last| now.duration_since(last) >= WARNING_INTERVAL);
        if !(has_lost && is_due) {
            return None;
        }
        (self.last_warning, self.has_reported_working) = (Some(now), succeeded);
        Some(if succeeded { Report::Dropped } else { Report::Failing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_of_a_flapping_collector_are_rate_limited() {
        let (mut reports, start) = (Reports::default(), Instant::now());
        let mut export = |second, succeeded, has_lost| {
            reports.after_export(succeeded, has_lost, start + Duration::from_secs(second))
        };
        assert_eq!([export(0, true, false), export(0, true, false)], [Some(Report::Working), None]);
        let lines: Vec<_> = (1..=60).filter_map(|second| export(second, second % 2 == 0, true)).collect();
        assert_eq!(lines, [Report::Failing, Report::Working]);
        assert_eq!(export(61, true, true), Some(Report::Dropped));
        assert_eq!(export(200, true, false), None);
    }
}
