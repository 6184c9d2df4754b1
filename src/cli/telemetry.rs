//! Flags for exporting traces.

use super::failure::{Code, Failure};
use crate::process::telemetry::{self, Endpoint, StartError};

/// Distributed tracing flags.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TracingArgs {
    /// Export trace spans to this OpenTelemetry collector over OTLP/gRPC, as in http://localhost:4317. Tracing is off
    /// by default.
    #[allow(rustdoc::bare_urls, reason = "this is help text")]
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<Endpoint>,
    /// Fraction of requests without a traceparent that start a trace, from 0 to 1. A request with a traceparent is
    /// traced if its sampled flag is set.
    #[arg(long, value_name = "RATIO", value_parser = ratio, default_value = "0.001")]
    trace_sample_ratio: f64,
}

impl TracingArgs {
    /// Starts the exporter of this process, if an endpoint is set. The queued spans are flushed before the process exits.
    pub(super) fn start(&self) -> Result<(), Failure> {
        let Some(endpoint) = &self.otlp_endpoint else { return Ok(()) };
        telemetry::start(endpoint, self.trace_sample_ratio).map_err(|error| {
            let message = format!("--otlp-endpoint {endpoint}: {error}");
            match error {
                StartError::Settings(_) => Failure::usage(message),
                _ => Failure::new(Code::Internal, message),
            }
        })
    }
}

/// Parses a fraction such as `0.01` or `1%`.
fn ratio(text: &str) -> Result<f64, &'static str> {
    let text = text.trim();
    let (number, whole) = text.strip_suffix('%').map_or((text, 1.0), |percent| (percent.trim_end(), 100.0));
    let ratio = number.parse::<f64>().ok().map(|number| number / whole);
    ratio
        .filter(|ratio| (0.0..=1.0).contains(ratio))
        .ok_or("expected a fraction from 0 to 1, such as 0.01 or 1%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_a_fraction_or_a_percentage() {
        assert_eq!(["0", "1", ".5", "1e-3", "25 %"].map(ratio), [0.0, 1.0, 0.5, 0.001, 0.25].map(Ok));
        for bad in ["", "%", "-0.1", "1.1", "101%", "NaN", "inf", "half"] {
            assert!(ratio(bad).is_err(), "{bad}");
        }
    }
}
