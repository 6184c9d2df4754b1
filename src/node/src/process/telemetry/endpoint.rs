//! The address of an OTLP collector.

use std::fmt;
use std::str::FromStr;

use axum::http::Uri;

/// The registered port of OTLP over gRPC.
const DEFAULT_PORT: u16 = 4317;

/// The address of a collector that accepts OTLP over plaintext gRPC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    host: String,
    port: u16,
}

/// The reason why a text is not a usable [`Endpoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EndpointError {
    /// The text is not an `http` URL with a host and a valid port.
    #[error("expected the URL of an OTLP/gRPC collector, such as http://localhost:4317")]
    Malformed,
    /// The scheme is `https`.
    #[error(
        "https is not supported; export to a local OpenTelemetry Collector, such as http://localhost:4317, and let it \
         forward the spans over TLS"
    )]
    Https,
    /// The URL has a path or a query, as those of OTLP over HTTP do.
    #[error(
        "OTLP over HTTP is not supported; remove the path and use the collector's gRPC port, usually 4317"
    )]
    Path,
    /// The URL has a user name or a password.
    #[error("credentials in the URL are not supported; set them as a header in OTEL_EXPORTER_OTLP_HEADERS")]
    Credentials,
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    /// Parses `http://HOST:PORT`. The scheme and the port are optional.
    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        match scheme.to_ascii_lowercase().as_str() {
            "http" => {}
            "https" => return Err(EndpointError::Https),
            _ => return Err(EndpointError::Malformed),
        }
        let uri: Uri = format!("http://{rest}").parse().map_err(|_| EndpointError::Malformed)?;
        let authority = uri.authority().ok_or(EndpointError::Malformed)?;
        if authority.as_str().contains('@') {
            return Err(EndpointError::Credentials);
        }
        if uri.path() != "/" || uri.query().is_some() {
            return Err(EndpointError::Path);
        }
        let host = authority.host();
        let port = if authority.as_str() == host { Some(DEFAULT_PORT) } else { authority.port_u16() };
        let port = port.filter(|port| *port != 0 && !host.is_empty()).ok_or(EndpointError::Malformed)?;
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn endpoint_accepts_the_usual_spellings() {
        for (text, expected) in [
            ("http://otel:4317", "http://otel:4317"),
            (" HTTP://otel:80/ ", "http://otel:80"),
            ("127.0.0.1:5555", "http://127.0.0.1:5555"),
            ("otel", "http://otel:4317"),
            ("http://[::1]", "http://[::1]:4317"),
        ] {
            assert_eq!(
                text.parse::<Endpoint>().map(|endpoint| endpoint.to_string()),
                Ok(expected.to_owned())
            );
        }
    }

    #[test]
    fn endpoint_rejects_what_the_exporter_cannot_use() {
        use EndpointError::{Credentials, Https, Malformed, Path};
        for (text, expected) in [
            ("https://otel:4317", Https),
            ("http://otel:4318/v1/traces", Path),
            ("http://me:secret@otel", Credentials),
            ("unix:///run/otel.sock", Malformed),
            ("otel:99999", Malformed),
            ("otel:0", Malformed),
            (":4317", Malformed),
            ("", Malformed),
        ] {
            assert_eq!(text.parse::<Endpoint>(), Err(expected), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn endpoint_round_trips_whatever_it_accepts(text in r"(http://)?[a0-9:/@\[\]. é]{0,10}") {
            if let Ok(endpoint) = text.parse::<Endpoint>() {
                prop_assert_eq!(endpoint.to_string().parse::<Endpoint>(), Ok(endpoint));
            }
        }
    }
}
