//! Accepts connections to a node, with or without TLS, and identifies the caller.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError, ServerConfig};

use super::files::{Contents, Files, Kept};
use super::names::{self, Names};
use super::{CLIENTS, PEERS, Refused, provider};
use crate::env::BoxFuture;
use crate::env::caller::{Caller, Party, Refusals as _, Role, Why};
use crate::env::wire::BoxWire;
use crate::service::Door;

/// A connection is closed if its caller has not identified itself within this time.
const GREETING_MAX: Duration = Duration::from_secs(10);
/// A connection that begins with this byte has TLS. HTTP/2 without TLS begins with another one.
const HANDSHAKE: u8 = 22;

/// The rules for incoming connections to a node.
#[derive(Clone)]
pub struct Server {
    rules: Arc<Rules>,
}

struct Rules {
    /// TLS for clients; `None`: they connect without it.
    clients: Option<Kept<ServerConfig>>,
    /// Whether clients need certificates.
    wants_certificates: bool,
    /// TLS among nodes, which always need certificates then; `None`: they connect without it.
    peers: Option<Kept<ServerConfig>>,
    /// Whether clients and nodes may also connect without TLS.
    is_optional: bool,
    refused: Arc<Refused>,
}

fn config(contents: &Contents, protocol: &[u8]) -> Result<ServerConfig, String> {
    let (chain, key) = contents.own()?.ok_or("a node needs a certificate and its key")?;
    let provider = provider();
    let verifier = match contents.roots()? {
        Some(roots) => WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|error| error.to_string())?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| error.to_string())?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(|error| contents.unusable(&error))?;
    config.alpn_protocols = vec![protocol.to_vec()];
    // A resumed session would not look at the certificate again, which may have ended.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Explains an error in a handshake. `None` if the caller only went away.
fn explain(error: &io::Error) -> Option<(Why, String)> {
    let inner = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let words = |why, words: &str| (why, words.to_owned());
    Some(match inner {
        rustls::Error::NoCertificatesPresented => words(Why::NoCertificate, "it shows no certificate"),
        rustls::Error::InvalidCertificate(invalid) => match invalid {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                words(Why::UnknownCa, "its certificate is of a CA that this node does not know")
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                words(Why::Expired, "its certificate has expired")
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                words(Why::Expired, "its certificate is not valid yet; look at both clocks")
            }
            other => (Why::BadCertificate, format!("its certificate cannot be used: {other}")),
        },
        rustls::Error::AlertReceived(alert) => (Why::Handshake, alerted(*alert)),
        other => (Why::Handshake, format!("the TLS handshake failed: {other}")),
    })
}

/// Says why the caller has ended the handshake.
fn alerted(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            "this node's certificate has expired or is not valid yet; renew it, and look at both clocks"
                .to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it does not know the CA of this node's certificate; give it that CA".to_owned()
        }
        AlertDescription::BadCertificate => {
            "this node's certificate does not have the name or address by which it was called".to_owned()
        }
        AlertDescription::UnsupportedCertificate => {
            "this node's certificate is not for servers: it lacks the key usage serverAuth".to_owned()
        }
        other => format!("it does not trust this node's certificate, or the two cannot agree: {other:?}"),
    }
}

impl Server {
    /// Lets clients and nodes in as the files say. `None` stands for no TLS. Without a CA, clients need no certificates.
    /// If TLS `is_optional`, all may come without it, too.
    pub fn new(
        clients: Option<Files>,
        peers: Option<Files>,
        is_optional: bool,
        refused: Arc<Refused>,
    ) -> Result<Self, String> {
        let wants_certificates = clients.as_ref().is_some_and(|files| files.ca.is_some());
        let for_clients = |files| Kept::new(files, |contents| config(contents, CLIENTS));
        let for_peers = |files| Kept::new(files, |contents| config(contents, PEERS));
        if peers.as_ref().is_some_and(|files| files.ca.is_none()) {
            return Err("nodes need a CA to know each other by".to_owned());
        }
        let (clients, peers) = (clients.map(for_clients).transpose()?, peers.map(for_peers).transpose()?);
        Ok(Self { rules: Arc::new(Rules { clients, wants_certificates, peers, is_optional, refused }) })
    }

    /// Whether clients can connect: false while this node's certificate for clients has expired or is not valid yet.
    pub fn is_open(&self) -> bool {
        self.rules.clients.as_ref().is_none_or(Kept::is_valid)
    }

    /// The time at which the first one of this node's certificates ends. Logs a warning for each that has ended or will soon.
    pub fn ends(&self) -> Option<SystemTime> {
        let Rules { clients, peers, .. } = &*self.rules;
        let peers =
            peers.as_ref().filter(|peers| clients.as_ref().is_none_or(|clients| !clients.shows_same(peers)));
        [clients.as_ref(), peers].into_iter().flatten().filter_map(Kept::ends).min()
    }
}

impl Rules {
    /// A caller without TLS. It gets every role for which this node does not require TLS.
    fn plain(&self, from: SocketAddr) -> Caller {
        let mut roles = Vec::new();
        if self.is_optional || self.clients.is_none() {
            roles.extend([Role::Client, Role::Operator]);
        }
        let needs_none = self.is_optional || self.peers.is_none();
        if needs_none {
            roles.push(Role::Peer);
        }
        let refusals = Some(self.refused.clone() as _);
        let nodes = (!needs_none).then(Vec::new);
        let (name, id) = (from.to_string(), from.ip().to_string());
        Caller::new(Party { name, id, roles, nodes, has_tls: false, refusals })
    }

    /// A caller with TLS that has shown the certificate of `names`.
    fn secured(&self, from: SocketAddr, is_peer: bool, names: Option<Names>) -> Caller {
        let (mut roles, mut nodes) = (Vec::new(), Vec::new());
        let (mut name, mut id) = (from.to_string(), from.ip().to_string());
        match names {
            Some(names) => {
                // A certificate checked against the clients' CA never gives the peer role, and one checked against the peers'
                // CA gives no other.
                let counts = |role: &Role| (*role == Role::Peer) == is_peer;
                roles.extend(names.roles.iter().map(|(role, _)| *role).filter(counts));
                nodes = names.nodes();
                (name, id) = (format!("{} ({from})", names.name), names.name);
            }
            None if !is_peer && !self.wants_certificates => roles.extend([Role::Client, Role::Operator]),
            None => {}
        }
        let refusals = Some(self.refused.clone() as _);
        Caller::new(Party { name, id, roles, nodes: Some(nodes), has_tls: true, refusals })
    }

    async fn greet(&self, stream: TcpStream, from: SocketAddr) -> io::Result<(BoxWire, Caller)> {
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
        let Some(rules) = (if is_peer { &self.peers } else { &self.clients }) else {
            let whom = if is_peer { "nodes" } else { "clients" };
            let reason = format!("this node has no TLS for {whom}");
            self.refused.refused(&from.to_string(), Why::Handshake, &reason);
            return Err(io::Error::other(reason));
        };
        let stream = start.into_stream(rules.get()).await.map_err(refuse)?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(names::read);
        Ok((Box::new(stream), self.secured(from, is_peer, shown)))
    }
}

impl Door for Server {
    fn greet(&self, stream: TcpStream, from: SocketAddr) -> BoxFuture<io::Result<(BoxWire, Caller)>> {
        let rules = self.rules.clone();
        Box::pin(async move {
            let greeted = tokio::time::timeout(GREETING_MAX, rules.greet(stream, from)).await;
            greeted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        })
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
