//! Authenticates the incoming connections of a node, with or without TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError, ServerConfig};

use super::{NodeCredentials, Refused};
use crate::service::Authenticator;
use eraft_env::BoxFuture;
use eraft_env::caller::{Caller, Party, Refusals as _, Role, Why};
use eraft_env::wire::BoxWire;
use eraft_tls::check::cause_and_fix;
use eraft_tls::files::{Files, Loaded};
use eraft_tls::names::{self, Names};
use eraft_tls::{CLIENTS, PEERS, provider};

/// The first byte of a TLS handshake. The plaintext protocols start with other bytes.
const HANDSHAKE: u8 = 22;

/// The ALPN protocols for clients, in order of preference. A client may also omit ALPN.
const CLIENT_PROTOCOLS: &[&[u8]] = &[CLIENTS, b"http/1.1", b"http/1.0"];

/// The TLS configuration for a node's incoming connections.
#[derive(Clone)]
pub struct Server {
    rules: Arc<Rules>,
}

struct Rules {
    credentials: NodeCredentials,
    refused: Arc<Refused>,
}

fn config(loaded: &Loaded, protocols: &[&[u8]], node: &NodeCredentials) -> io::Result<Arc<ServerConfig>> {
    let own = loaded.own.clone().ok_or_else(|| io::Error::other("the node has no certificate"))?;
    let mut provider = provider();
    if let Some(allowed) = &node.tls12_suites {
        Arc::make_mut(&mut provider)
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || allowed.contains(&suite.suite()));
    }
    let verifier = match &loaded.ca {
        Some(ca) => WebPkiClientVerifier::builder_with_provider(ca.roots.clone(), provider.clone())
            .build()
            .map_err(io::Error::other)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let only_tls13 = [&TLS13];
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(if node.accepts_tls12 { rustls::ALL_VERSIONS } else { &only_tls13 })
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    // Disable resumption: a resumed session would skip the check of a certificate that may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Explains a handshake error. Returns `None` if the caller merely disconnected.
fn explain(error: &io::Error) -> Option<(Why, String)> {
    let inner = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let words = |why, words: &str| (why, words.to_owned());
    Some(match inner {
        rustls::Error::NoCertificatesPresented => words(
            Why::NoCertificate,
            "the caller presented no certificate, or has one with an unsupported key, such as P-521",
        ),
        rustls::Error::InvalidCertificate(invalid) => match invalid {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => words(
                Why::UnknownCa,
                "the caller's certificate was issued by a CA that this node does not trust",
            ),
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                words(Why::Expired, "the caller's certificate or an intermediate CA certificate has expired")
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => words(
                Why::Expired,
                "the caller's certificate is not valid yet; check the clocks of both hosts",
            ),
            other => (
                Why::BadCertificate,
                format!("the caller's certificate is invalid: {}", cause_and_fix(other)),
            ),
        },
        rustls::Error::AlertReceived(alert) => (Why::Handshake, alerted(*alert)),
        other => (Why::Handshake, format!("the TLS handshake failed: {other}")),
    })
}

/// Explains the alert with which the caller aborted the handshake.
fn alerted(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            "this node's certificate has expired or is not valid yet, or the same applies to an intermediate CA; renew it and \
             check the clocks of both hosts"
                .to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the caller does not trust the CA of this node's certificate; add that CA to the caller's CA file".to_owned()
        }
        AlertDescription::BadCertificate => {
            "this node's certificate is not valid for the host name or IP address that the caller used".to_owned()
        }
        AlertDescription::UnsupportedCertificate => {
            "this node's certificate lacks the extended key usage serverAuth".to_owned()
        }
        other => format!("the caller aborted the TLS handshake with the alert {other:?}"),
    }
}

impl Server {
    /// Creates the configuration from the files for client connections and for peer connections. `None` disables TLS
    /// for that kind of connection. Clients need a certificate only if `clients` has a CA, whereas peers always need
    /// one. If `is_optional` is true, connections without TLS are also accepted.
    pub fn new(
        clients: Option<Files>,
        peers: Option<Files>,
        is_optional: bool,
        refused: Arc<Refused>,
    ) -> Result<Self, String> {
        Ok(Self::with_credentials(NodeCredentials::load(clients, peers, is_optional)?, refused))
    }

    /// Like [`Server::new`], with credentials that the node's outgoing connections also use.
    pub fn with_credentials(credentials: NodeCredentials, refused: Arc<Refused>) -> Self {
        Self { rules: Arc::new(Rules { credentials, refused }) }
    }

    /// Whether clients can connect. This is false while the certificate presented to clients, or one of its intermediate
    /// CAs, has expired or is not valid yet.
    pub fn is_open(&self) -> bool {
        self.rules.credentials.clients.as_ref().is_none_or(|clients| clients.is_valid())
    }

    /// Returns the earliest expiry time of this node's certificates and the CAs that issued them. Logs a warning for each
    /// chain that has expired or expires soon.
    pub fn ends(&self) -> Option<SystemTime> {
        self.rules.credentials.expiry()
    }
}

impl Rules {
    /// Returns the identity of a caller without TLS, which gets every role for which this node does not require TLS.
    fn plain(&self, from: SocketAddr) -> Caller {
        let NodeCredentials { clients, peers, is_optional, has_roles, .. } = &self.credentials;
        let mut roles = Vec::new();
        if *has_roles && (*is_optional || clients.is_none()) {
            roles.extend([Role::Client, Role::Operator]);
        }
        let needs_none = *has_roles && (*is_optional || peers.is_none());
        if needs_none {
            roles.push(Role::Peer);
        }
        let refusals = Some(self.refused.clone() as _);
        let nodes = (!needs_none).then(Vec::new);
        let (name, id) = (from.to_string(), from.ip().to_string());
        Caller::new(Party { name, id, roles, nodes, has_tls: false, refusals })
    }

    /// Returns the identity of a caller that completed a TLS handshake and presented a certificate with `names`, if
    /// any.
    fn secured(&self, from: SocketAddr, is_peer: bool, names: Option<Names>) -> Caller {
        let (mut roles, mut nodes) = (Vec::new(), Vec::new());
        let (mut name, mut id) = (from.to_string(), from.ip().to_string());
        let wants_certificates =
            self.credentials.clients.as_ref().is_some_and(|clients| clients.files.ca.is_some());
        let holder = names.as_ref().map(|names| names.holder.clone());
        let limits = names.as_ref().and_then(|names| names.limits.clone()).map(|limits| match limits {
            _ if !self.credentials.has_roles => Err("this server cannot enforce its permissions".to_owned()),
            _ if is_peer => Err("it is not valid between nodes".to_owned()),
            Ok(permissions) => Ok(permissions),
            Err(invalid) => Err(format!("its permissions are invalid: {invalid}")),
        });
        match names {
            Some(names) => {
                // A certificate verified against the client CA never grants the peer role, and one verified against
                // the peer CA grants only that role.
                let counts = |role: &Role| (*role == Role::Peer) == is_peer;
                roles.extend(names.roles.iter().map(|(role, _)| *role).filter(counts));
                nodes = names.nodes();
                (name, id) = (format!("{} ({from})", names.name), names.name);
            }
            None if !is_peer && !wants_certificates => roles.extend([Role::Client, Role::Operator]),
            None => {}
        }
        let (roles, nodes) = match self.credentials.has_roles || limits.is_some() {
            true => (roles, Some(nodes)),
            false => (vec![Role::Client, Role::Operator, Role::Peer], None),
        };
        let refusals = Some(self.refused.clone() as _);
        Caller::new(Party { name, id, roles, nodes, has_tls: true, refusals })
            .with_certificate(holder.as_deref())
            .with_limits(limits)
    }

    async fn authenticate(&self, stream: TcpStream, from: SocketAddr) -> io::Result<(BoxWire, Caller)> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into()); // the caller only probed the port
        }
        if first[0] != HANDSHAKE {
            return Ok((Box::new(stream), self.plain(from)));
        }
        let refuse = |error: io::Error| {
            if let Some((why, reason)) = explain(&error) {
                self.refused.refused(&from.to_string(), why, &reason);
            }
            error
        };
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await.map_err(refuse)?;
        let is_peer = start.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == PEERS));
        let NodeCredentials { clients, peers, .. } = &self.credentials;
        let (credentials, protocols) =
            if is_peer { (peers, &[PEERS][..]) } else { (clients, CLIENT_PROTOCOLS) };
        let Some(credentials) = credentials else {
            let whom = if is_peer { "nodes" } else { "clients" };
            let reason = format!("TLS is not enabled for {whom} on this node");
            self.refused.refused(&from.to_string(), Why::Handshake, &reason);
            return Err(io::Error::other(reason));
        };
        let config = config(&credentials.current(), protocols, &self.credentials)?;
        let stream = start.into_stream(config).await.map_err(refuse)?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(names::read);
        let is_http2 = is_peer || stream.get_ref().1.alpn_protocol() == Some(CLIENTS);
        Ok((Box::new(stream), self.secured(from, is_peer, shown).with_http2(is_http2)))
    }
}

impl Authenticator for Server {
    fn authenticate(&self, stream: TcpStream, from: SocketAddr) -> BoxFuture<io::Result<(BoxWire, Caller)>> {
        let rules = self.rules.clone();
        Box::pin(async move { rules.authenticate(stream, from).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_says_what_is_wrong_with_its_own_certificate() {
        let reason = |alert| {
            let error = io::Error::other(rustls::Error::AlertReceived(alert));
            explain(&error).expect("the caller said why").1
        };
        assert!(
            reason(AlertDescription::CertificateExpired).starts_with("this node's certificate has expired")
        );
        assert!(reason(AlertDescription::UnknownCA).contains("the CA of this node's certificate"));
    }
}
