//! Keeps web pages from using the API through a visitor's browser.
//!
//! The `Origin` and `Sec-Fetch-Site` checks stop cross-site requests. The `Host` check stops DNS rebinding, in which a
//! page's own host name resolves to this server, so that its requests are not cross-site.

use std::net::IpAddr;

use axum::http::Request;
use axum::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, REFERER, USER_AGENT};

use crate::service::gateway::{Class, Problem};
use eraft_base::errors::ErrorCode;

/// The host names under which a server accepts plaintext requests, besides IP addresses and `localhost`.
#[derive(Clone, Default)]
pub(crate) struct Hosts(Vec<String>);

impl Hosts {
    /// Accepts `names`, which may have wildcards, and the machine's own host name.
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut names: Vec<_> = names.map(|name| host_of(name).to_owned()).collect();
        if let Some(own) = machine_name() {
            names.extend(own.split_once('.').map(|(short, _)| short.to_owned()));
            names.push(own);
        }
        Self(names)
    }

    fn allows(&self, authority: &str) -> bool {
        let host = host_of(authority);
        let matches = |name: &String| match name.strip_prefix('*') {
            Some(suffix) => {
                let start = host.len().checked_sub(suffix.len());
                start.and_then(|start| host.get(start..)).is_some_and(|end| end.eq_ignore_ascii_case(suffix))
            }
            None => name.eq_ignore_ascii_case(host),
        };
        // Browsers always send a host, but the health checks of some load balancers do not.
        authority.is_empty()
            || host.parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || self.0.iter().any(matches)
    }

    /// `flag` is the server's flag that allows further names.
    pub fn check<B>(&self, request: &Request<B>, flag: &str) -> Result<(), Problem> {
        let Some(authority) = authorities(request).find(|authority| !self.allows(authority)) else {
            return Ok(());
        };
        let host = host_of(&authority);
        let detail = format!(
            "the host name {host:?} is not allowed without TLS; use an IP address, or add the name to the server's {flag}"
        );
        Err(Problem::new(Class::Forbidden, ErrorCode::ForbiddenHost, detail))
    }
}

/// Validates an entry of `--allowed-hosts`.
pub fn allowed_host(text: &str) -> Result<String, String> {
    let (text, host) = (text.trim(), host_of(text.trim()));
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_name = !text.contains('/') && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if is_name || host == "*" || host.parse::<IpAddr>().is_ok() {
        Ok(text.to_owned())
    } else {
        Err("expected a host name such as kv.example.com, a wildcard such as *.example.com, or *".to_owned())
    }
}

/// Whether a browser has sent `request`. It adds `Origin` to every POST, and a page cannot remove that header. A plaintext GET has no
/// such header, and some scripts and monitors also call themselves Mozilla, so there the name alone does not count.
pub(crate) fn is_from_browser<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let is_mozilla = headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    headers.contains_key(ORIGIN)
        || headers.contains_key("sec-fetch-site")
        || (is_mozilla && (headers.contains_key(ACCEPT_LANGUAGE) || headers.contains_key(REFERER)))
}

/// Rejects a request that a web page of another origin has made.
pub(crate) fn check_origin<B>(request: &Request<B>, has_tls: bool) -> Result<(), Problem> {
    let headers = request.headers();
    let is_own = |origin: &str| {
        // A proxy may have terminated TLS, so a plaintext server also has an https origin.
        let (origin, port) = match origin.split_once("://") {
            Some(("https", origin)) => (origin, ":443"),
            Some(("http", origin)) if !has_tls => (origin, ":80"),
            _ => return false,
        };
        let own = authorities(request).next();
        own.is_some_and(|own| own.trim_end_matches(port).eq_ignore_ascii_case(origin.trim_end_matches(port)))
    };
    let is_foreign = headers.get_all(ORIGIN).iter().any(|origin| !origin.to_str().is_ok_and(is_own))
        || headers.get_all("sec-fetch-site").iter().any(|site| site == "cross-site" || site == "same-site");
    if !is_foreign {
        return Ok(());
    }
    let detail = "the Origin or Sec-Fetch-Site header shows that a web page of another origin made this request; call the \
                  API from a server instead";
    Err(Problem::new(Class::Forbidden, ErrorCode::ForbiddenOrigin, detail))
}

/// The `host:port` values that a request names: in its URL or `:authority`, and in its `Host` header.
fn authorities<B>(request: &Request<B>) -> impl Iterator<Item = std::borrow::Cow<'_, str>> {
    let headers =
        request.headers().get_all(HOST).into_iter().map(|host| String::from_utf8_lossy(host.as_bytes()));
    request.uri().authority().map(|authority| authority.as_str().into()).into_iter().chain(headers)
}

/// Removes the port, the brackets of an IPv6 address, and a trailing dot.
fn host_of(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => {
            if host.contains(':') && !host.ends_with(']') { authority } else { host }
        }
        _ => authority,
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.strip_suffix('.').unwrap_or(host)
}

fn machine_name() -> Option<String> {
    let mut name = [0_u8; 256];
    // SAFETY: the pointer and the length describe `name`, which outlives the call.
    let failed = unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) } != 0;
    let name = std::ffi::CStr::from_bytes_until_nul(&name).ok().filter(|_| !failed)?;
    Some(name.to_str().ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_allow_addresses_own_names_and_listed_names_only() {
        let hosts = Hosts::new(["db1:5001", "LB.example.org.", "*.example.com"].into_iter());
        let own = machine_name().expect("a host name");
        for host in
            ["10.0.0.1", "10.0.0.1:80", "[::1]:5001", "[::1]", "LocalHost.:1", "db1", "lb.example.ORG:8"]
        {
            assert!(hosts.allows(host), "{host}");
        }
        assert!(hosts.allows(&own) && hosts.allows("a.b.Example.com.:80"));
        for host in
            ["example.com", "badexample.com", "db1.evil.test", "10.0.0.1.evil.test", "localhost.test", "é"]
        {
            assert!(!hosts.allows(host), "{host}");
        }
        assert!(Hosts::new(["*"].into_iter()).allows("any.test:1"));
    }

    #[test]
    fn allowed_host_rejects_urls_and_inner_wildcards() {
        for valid in ["lb", " lb.example.com:80", "*", "*.example.com", "my_upstream", "::1"] {
            assert_eq!(allowed_host(valid).as_deref(), Ok(valid.trim()));
        }
        for invalid in ["http://lb", "a.*.com", "*example.com", "a b"] {
            assert!(allowed_host(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn origin_must_equal_the_host_of_the_request() {
        let is_allowed = |host, origin, has_tls| {
            let request = Request::get("/").header(HOST, host).header(ORIGIN, origin).body(()).unwrap();
            check_origin(&request, has_tls).is_ok()
        };
        assert!(is_allowed("db:1", "http://DB:1", false) && is_allowed("db:443", "https://db", true));
        for origin in ["null", "", "http://db", "http://db:2", "http://db:1.evil.test", "ftp://db:1"] {
            assert!(!is_allowed("db:1", origin, false), "{origin}");
        }
        assert!(!is_allowed("db:1", "http://db:1", true));
    }
}
