//! Parses the addresses through which a client finds its cluster.

use std::fmt::Display;
use std::net::SocketAddr;
use std::str::FromStr;

use crate::{Addresses, Error, ErrorCode};
use eraft_base::untrusted::excerpt;
use eraft_env::names::one_dialable;

/// The maximum number of endpoints. All of them are contacted concurrently.
const ENDPOINTS_MAX: usize = 256;

/// The distinct addresses of one or more nodes, which may belong to different groups of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    /// Each address as `HOST:PORT`.
    addresses: Vec<String>,
    requires_tls: bool,
}

impl Endpoints {
    /// Parses `items`, each of which is an endpoint or a comma-separated list. An endpoint is `HOST:PORT`, or a URL without
    /// a path.
    pub fn parse(items: impl IntoIterator<Item: Display>) -> Result<Self, Error> {
        let invalid = |message| Error::permanent(ErrorCode::InvalidAddress, message);
        let mut endpoints = Self { addresses: Vec::new(), requires_tls: false };
        for item in items {
            for text in item.to_string().split(',').map(str::trim).filter(|text| !text.is_empty()) {
                let (address, requires_tls) = parse_one(text)
                    .map_err(|cause| invalid(format!("invalid endpoint \"{}\": {cause}", excerpt(text))))?;
                endpoints.requires_tls |= requires_tls;
                if !endpoints.addresses.contains(&address) {
                    endpoints.addresses.push(address);
                }
                if endpoints.addresses.len() > ENDPOINTS_MAX {
                    return Err(invalid(format!(
                        "more than {ENDPOINTS_MAX} endpoints given; a few are enough"
                    )));
                }
            }
        }
        if endpoints.addresses.is_empty() {
            return Err(invalid("no endpoint given; pass the HOST:PORT of any node".to_owned()));
        }
        Ok(endpoints)
    }

    /// Whether an endpoint is an `https://` URL. The caller must then refuse to connect in plaintext.
    pub fn requires_tls(&self) -> bool {
        self.requires_tls
    }

    /// The socket addresses by which the endpoints can be dialed.
    pub fn dialable(&self) -> Vec<SocketAddr> {
        self.addresses.iter().filter_map(|address| one_dialable(address)).collect()
    }
}

impl FromStr for Endpoints {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::parse([text])
    }
}

impl From<&Addresses> for Endpoints {
    fn from(addresses: &Addresses) -> Self {
        Self { addresses: addresses.as_slice().to_vec(), requires_tls: false }
    }
}

/// Returns the `HOST:PORT` of one endpoint, and whether its scheme requires TLS.
fn parse_one(text: &str) -> Result<(String, bool), &'static str> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
    let (requires_tls, default_port) = match &scheme.to_ascii_lowercase()[..] {
        "http" => (false, Some(80)),
        "https" => (true, Some(443)),
        "grpc" | "tcp" => (false, None),
        "grpcs" => (true, None),
        _ => return Err("unsupported scheme; use HOST:PORT, http://HOST:PORT or https://HOST:PORT"),
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest).trim();
    if authority.contains(['/', '?', '#', '@']) {
        return Err("an endpoint has no path, query or user name; use HOST:PORT");
    }
    let with_default_port = default_port.map(|port| format!("{authority}:{port}"));
    let mut candidates = std::iter::once(authority.to_owned()).chain(with_default_port);
    let address =
        candidates.find_map(|address| address.parse::<Addresses>().ok()?.as_slice().first().cloned());
    Ok((address.ok_or("expected HOST:PORT, such as db1:5001 or [::1]:5001")?, requires_tls))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn endpoints_accept_the_usual_spellings() {
        for (text, addresses, requires_tls) in [
            ("db1:5001", "db1:5001", false),
            (" a:1 , [::1]:2,", "a:1 [::1]:2", false),
            ("a:1,http://a:1/,grpc://a:1", "a:1", false),
            ("HTTP://a,http://[::1]", "a:80 [::1]:80", false),
            ("https://a.example/,b:1", "a.example:443 b:1", true),
            ("a:1 /,http:// a:1", "a:1", false),
            ("grpcs://a:1", "a:1", true),
        ] {
            let parsed: Endpoints = text.parse().unwrap();
            assert_eq!((&parsed.addresses.join(" ")[..], parsed.requires_tls), (addresses, requires_tls));
        }
    }

    #[test]
    fn endpoints_reject_bad_input_with_the_cause() {
        let many: Vec<String> = (1..=ENDPOINTS_MAX + 1).map(|port| format!("a:{port}")).collect();
        assert!(Endpoints::parse(&many[1..]).is_ok());
        for (text, cause) in [
            (" , ", "no endpoint given"),
            ("a:1,db2", "\"db2\": expected HOST:PORT"),
            ("http://a:0", "expected HOST:PORT"),
            ("http://", "expected HOST:PORT"),
            ("::1:2", "[::1]:5001"),
            ("unix:///run/a", "unsupported scheme"),
            ("http://a:1/v1/kv", "no path"),
            (&many.join(","), "more than 256"),
        ] {
            let error = text.parse::<Endpoints>().unwrap_err();
            assert!(error.message().contains(cause), "{text}: {error}");
            assert_eq!((error.code(), error.is_retryable()), (ErrorCode::InvalidAddress, false));
        }
    }

    proptest! {
        #[test]
        fn endpoints_that_parse_are_dialable_and_round_trip(
            text in r"((https?://|grpc://)?(a|b\.c|\[::1\]|é|)(:[0-9]{0,6})?[/, ]{0,2}){0,3}|.{0,30}"
        ) {
            if let Ok(parsed) = text.parse::<Endpoints>() {
                prop_assert_eq!(parsed.dialable().len(), parsed.addresses.len());
                prop_assert_eq!(&Endpoints::parse(&parsed.addresses).unwrap().addresses, &parsed.addresses);
            }
        }
    }
}
