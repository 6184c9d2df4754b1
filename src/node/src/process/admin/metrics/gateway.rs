//! The metrics of the HTTP and typed gRPC APIs.

use std::sync::OnceLock;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::{Times, Words, times};

/// The operations whose series are cached, because the label lookup costs more than the update.
const FREQUENT: [&str; 7] = ["get", "put", "append", "delete", "scan", "transact", "renew"];

pub(super) struct GatewayMetrics {
    requests: Family<Words<2>, Counter>,
    seconds: Times<1>,
    /// The series for successful requests, in the order of [`FREQUENT`].
    succeeded: [OnceLock<(Counter, Histogram)>; FREQUENT.len()],
    pub watches: Gauge,
}

impl GatewayMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let (requests, seconds, watches): (_, Times<1>, _) =
            (Family::default(), Family::new_with_constructor(times), Gauge::default());
        let metrics = Self { requests, seconds, succeeded: Default::default(), watches };
        registry.register(
            "gateway_requests",
            "Completed HTTP and typed gRPC requests that this node received",
            metrics.requests.clone(),
        );
        registry.register(
            "gateway_request_seconds",
            "Latency of HTTP and typed gRPC requests, including forwarding and retries; excludes watches",
            metrics.seconds.clone(),
        );
        registry.register(
            "gateway_watches",
            "Watches and long polls that wait on this node",
            metrics.watches.clone(),
        );
        metrics
    }

    pub fn count(&self, operation: &'static str, code: &'static str, latency: Option<Duration>) {
        let requests = || self.requests.get_or_create_owned(&[("operation", operation), ("code", code)]);
        let Some(latency) = latency else {
            requests().inc();
            return;
        };
        let find = || (requests(), self.seconds.get_or_create_owned(&[("operation", operation)]));
        let count = |(requests, seconds): &(Counter, Histogram)| {
            requests.inc();
            seconds.observe(latency.as_secs_f64());
        };
        match FREQUENT.iter().position(|frequent| *frequent == operation) {
            Some(place) if code == "ok" => count(self.succeeded[place].get_or_init(find)),
            _ => count(&find()),
        }
    }
}
