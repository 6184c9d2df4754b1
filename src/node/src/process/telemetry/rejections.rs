//! Finds out that a collector has rejected spans of an export that succeeded.
//!
//! The exporter library reports OTLP's `partial_success` only as a log event, so an export runs with a subscriber that
//! records this event.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::instrument::WithSubscriber as _;
use tracing::{Dispatch, Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

/// The `partial_success` of one export.
#[derive(Default)]
pub(super) struct Rejection {
    pub spans: u64,
    pub reason: String,
}

impl Visit for Rejection {
    fn record_i64(&mut self, field: &Field, value: i64) {
        if field.name() == "rejected_spans" {
            self.spans = u64::try_from(value).unwrap_or(0);
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "error_message" {
            value.clone_into(&mut self.reason);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

struct Recorder(Arc<Mutex<Rejection>>);

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut *self.0.lock());
    }
}

/// Observes one export at a time.
pub(super) struct Rejections {
    last: Arc<Mutex<Rejection>>,
    subscriber: Dispatch,
}

impl Rejections {
    pub fn new() -> Self {
        let last = Arc::<Mutex<Rejection>>::default();
        let warnings = Targets::new().with_target("opentelemetry-otlp", Level::WARN);
        let subscriber = tracing_subscriber::registry().with(Recorder(last.clone())).with(warnings);
        Self { last, subscriber: subscriber.into() }
    }

    /// Runs `export`, and returns its result with the rejection that it has reported.
    pub async fn during<T>(&self, export: impl Future<Output = T>) -> (T, Rejection) {
        let result = export.with_subscriber(self.subscriber.clone()).await;
        (result, std::mem::take(&mut *self.last.lock()))
    }
}
