//! The metrics and the server span of a request to the gateway.

use std::sync::{Arc, OnceLock};

use super::{Class, Problem};
use crate::observe::Observer;
use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_env::spans::{self, ActiveSpan, CANCELLED, SpanKind};
use eraft_env::timers::{Clock, Moment};
use eraft_env::trace::TraceParent;

/// The name of a request that waits for changes, whichever operation it was admitted as.
const WATCH: &str = "watch";

/// The node that runs a gateway, and the observer that collects its metrics.
pub(super) struct Observed {
    pub node: NodeId,
    pub observer: Arc<dyn Observer>,
}

impl Observed {
    /// Counts a request that was not admitted.
    pub fn rejected(&self, operation: &'static str, problem: &Problem) {
        self.observer.gateway_request(self.node, operation, problem.code.as_str(), None);
    }
}

/// How far a request has got.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The transport is reading and parsing the request.
    Parsing,
    Executing,
    Succeeded,
}

/// Follows one request from its admission to its end.
pub(super) struct Meter {
    operation: &'static str,
    /// The time of admission, if the gateway is observed.
    admitted: Option<Moment>,
    phase: Phase,
    is_watching: bool,
    failure: OnceLock<(Class, ErrorCode)>,
    span: Option<Box<ActiveSpan>>,
}

impl Meter {
    /// Starts to measure a request. If the request gets a span, that span replaces `parent`.
    pub fn start(
        operation: &'static str,
        parent: &mut Option<TraceParent>,
        observed: Option<&Observed>,
        clock: &Clock,
    ) -> Self {
        let span = spans::tracer().and_then(|tracer| {
            ActiveSpan::start(tracer, SpanKind::Gateway, operation, parent.map(Into::into), clock)
        });
        if let Some(active) = &span {
            *parent = Some(active.span.context);
        }
        let admitted = observed.map(|_| clock.now());
        Self {
            operation,
            admitted,
            phase: Phase::Parsing,
            is_watching: false,
            failure: OnceLock::new(),
            span,
        }
    }

    /// Records that the request was parsed and is being executed.
    pub fn begin(&mut self) {
        self.phase = Phase::Executing;
    }

    /// Counts the request as a waiting watch until it is reported.
    pub fn begin_watch(&mut self, observed: Option<&Observed>) {
        (self.operation, self.is_watching) = (WATCH, true);
        if let Some(Observed { node, observer }) = observed {
            observer.gateway_watches(*node, 1);
        }
    }

    /// Records that the request has failed, and returns `problem`.
    pub fn fail(&self, problem: Problem) -> Problem {
        let _ = self.failure.set((problem.class, problem.code));
        problem
    }

    /// Records the result of the request, and returns it.
    pub fn end<T>(&mut self, result: Result<T, Problem>) -> Result<T, Problem> {
        if result.is_ok() {
            self.phase = Phase::Succeeded;
        }
        result.map_err(|problem| self.fail(problem))
    }

    /// Reports the request to the observer and ends its span. Must be called once, when the request is dropped.
    pub fn report(&mut self, observed: Option<&Observed>, clock: &Clock) {
        let failure = self.failure.get();
        let code = match (failure, self.phase) {
            (Some((_, code)), _) => code.as_str(),
            (None, Phase::Parsing) => ErrorCode::InvalidRequest.as_str(),
            (None, Phase::Executing) => CANCELLED,
            (None, Phase::Succeeded) => "ok",
        };
        if let Some(mut active) = self.span.take() {
            (active.span.name, active.span.code) = (self.operation, Some(code));
            active.span.is_error = failure.is_some_and(|(class, _)| {
                matches!(class, Class::Overloaded | Class::Full | Class::Unavailable | Class::Unknown)
            });
        }
        let Some(Observed { node, observer }) = observed else { return };
        if self.is_watching {
            observer.gateway_watches(*node, -1);
        }
        let latency = self.admitted.filter(|_| !self.is_watching).map(|admitted| clock.now().since(admitted));
        observer.gateway_request(*node, self.operation, code, latency);
    }
}
