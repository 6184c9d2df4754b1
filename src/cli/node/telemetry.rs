//! Flags for exporting traces.

use crate::cli::common::failure::{Code, Failure};
use eraft_node::process::telemetry::{self, Endpoint, StartError};

/// Distributed tracing flags.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TracingArgs {
    /// Export trace spans to this OpenTelemetry collector over OTLP/gRPC, as in http://localhost:4317. Tracing is off
    /// by default.
    #[allow(rustdoc::bare_urls, reason = "this is help text")]
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<Endpoint>,
    /// Fraction of requests without a traceparent that start a trace, from 0 to 1. A request with a traceparent is
    /// traced if its sampled flag is set [default: 0.001].
    #[arg(long, value_name = "RATIO", value_parser = ratio)]
    trace_sample_ratio: Option<f64>,
}

impl TracingArgs {
    /// Starts the exporter of this process, if an endpoint is set. The queued spans are flushed before the process exits.
    pub(crate) fn start(&self) -> Result<(), Failure> {
        let Some(endpoint) = &self.otlp_endpoint else { return Ok(()) };
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        let Some(sample_ratio) = sample_ratio(self.trace_sample_ratio, variable) else {
            tracing::info!(target: "eraft::telemetry", "OTEL_SDK_DISABLED or OTEL_TRACES_SAMPLER turns tracing off");
            return Ok(());
        };
        telemetry::start(endpoint, sample_ratio).map_err(|error| {
            let message = format!("--otlp-endpoint {endpoint}: {error}");
            match error {
                StartError::Settings(_) => Failure::usage(message),
                _ => Failure::new(Code::Internal, message),
            }
        })
    }
}

/// Combines `flag` with OpenTelemetry's environment variables, which `variable` reads. Returns `None` if they turn tracing
/// off. An unusable value is logged and ignored, as the specification requires.
fn sample_ratio(flag: Option<f64>, variable: impl Fn(&str) -> String) -> Option<f64> {
    const DEFAULT: f64 = 0.001;
    let variable = |name| variable(name).trim().to_ascii_lowercase();
    let ignore =
        |name, fix| tracing::warn!(target: "eraft::telemetry", "ignoring {name}={:?}: {fix}", variable(name));
    let (sampler, argument) = (variable("OTEL_TRACES_SAMPLER"), variable("OTEL_TRACES_SAMPLER_ARG"));
    if variable("OTEL_SDK_DISABLED") == "true" || sampler == "always_off" {
        return None;
    }
    Some(flag.unwrap_or_else(|| match sampler.trim_start_matches("parentbased_") {
        "" => DEFAULT,
        "always_off" => 0.0,
        "always_on" => 1.0,
        "traceidratio" if argument.is_empty() => 1.0,
        "traceidratio" => {
            ratio(&argument).inspect_err(|fix| ignore("OTEL_TRACES_SAMPLER_ARG", *fix)).unwrap_or(1.0)
        }
        _ => {
            ignore(
                "OTEL_TRACES_SAMPLER",
                "expected always_on, always_off or traceidratio, or one with parentbased_",
            );
            DEFAULT
        }
    }))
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
    fn sample_ratio_follows_the_standard_variables_unless_the_flag_is_set() {
        let of = |flag, disabled: &str, sampler: &str| {
            sample_ratio(flag, |name| match name {
                "OTEL_SDK_DISABLED" => disabled.to_owned(),
                "OTEL_TRACES_SAMPLER" => sampler.to_owned(),
                _ => "0.25".to_owned(),
            })
        };
        assert_eq!([of(Some(1.0), "TRUE", ""), of(Some(1.0), "", "always_off")], [None; 2]);
        let samplers = ["", "xray", "parentbased_always_off", "always_on", "parentbased_traceidratio"];
        assert_eq!(
            samplers.map(|sampler| of(None, "false", sampler)),
            [0.001, 0.001, 0.0, 1.0, 0.25].map(Some)
        );
        assert_eq!(of(Some(0.5), "", "always_on"), Some(0.5));
    }

    #[test]
    fn ratio_is_a_fraction_or_a_percentage() {
        assert_eq!(["0", "1", ".5", "1e-3", "25 %"].map(ratio), [0.0, 1.0, 0.5, 0.001, 0.25].map(Ok));
        for bad in ["", "%", "-0.1", "1.1", "101%", "NaN", "inf", "half"] {
            assert!(ratio(bad).is_err(), "{bad}");
        }
    }
}
