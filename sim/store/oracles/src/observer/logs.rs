//! The log lines of a run: those that real nodes write, and the simulator's own events.

use std::fmt::Display;
use std::sync::Arc;

use eraft_node::observe::{Both, Observer};
use eraft_node::process::{LogObserver, SlowAfter};
use eraft_node::replica::Service;
use tracing::instrument::{Instrument as _, Instrumented};
use tracing::level_filters::LevelFilter;

/// The field that names the subject of a line, if that is not the machine on which it is logged.
pub const SUBJECT: &str = "subject";
/// The target of the simulator's own events, whose message is their kind and their text.
pub const TARGET: &str = "eraft::sim";
/// The name of the span of an [`activity`].
pub const ACTIVITY: &str = "activity";

/// Names one of a client's concurrent activities, so that an account can tell their calls apart.
pub fn activity<F: Future>(name: impl Display, work: F) -> Instrumented<F> {
    work.instrument(tracing::debug_span!(target: TARGET, ACTIVITY, name = %name))
}

/// Adds the log of a real node to `observer`, unless logging is off.
pub fn with_node_log(service: Service, observer: Arc<dyn Observer>) -> Arc<dyn Observer> {
    if LevelFilter::current() == LevelFilter::OFF {
        return observer;
    }
    // The log comes first, so that a step is printed before the violation that it causes.
    Arc::new(Both(LogObserver::new(service, SlowAfter::default()), observer))
}

/// Logs an event of the scenario or of a client.
pub fn note(subject: &str, kind: &str, text: &str) {
    if kind.starts_with("client.") || kind == "call" {
        tracing::debug!(target: TARGET, subject, "{kind} {text}");
    } else {
        tracing::info!(target: TARGET, subject, "{kind} {text}");
    }
}
