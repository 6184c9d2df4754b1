//! Loads a node's certificates once for both its incoming and its outgoing connections.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use tokio_rustls::rustls::CipherSuite;

use super::{Exposure, Policy};
use eraft_env::link::Link;
use eraft_tls::check::{Holder, Purpose};
use eraft_tls::credentials::Credentials;
use eraft_tls::files::Files;
use eraft_tls::names;
use eraft_tls::outgoing::link;

/// The credentials of a node.
#[derive(Clone)]
pub struct NodeCredentials {
    /// The credentials for client connections, or `None` if clients do not use TLS.
    pub(super) clients: Option<Arc<Credentials>>,
    /// The credentials for peer connections, or `None` if peers do not use TLS.
    pub(super) peers: Option<Arc<Credentials>>,
    /// Whether connections without TLS are also allowed.
    pub(super) is_optional: bool,
    /// Whether the operator has consented to TLS clients without a certificate on other hosts.
    allows_anonymous: bool,
    /// Whether a caller's rights depend on the URIs in its certificate.
    pub(super) has_roles: bool,
    /// Whether callers may use TLS 1.2, if rustls was built with it.
    pub(super) accepts_tls12: bool,
    /// The cipher suites that TLS 1.2 may use, unless it may use all.
    pub(super) tls12_suites: Option<Vec<CipherSuite>>,
}

impl NodeCredentials {
    /// Loads the files. The arguments are those of [`Server::new`](super::Server::new).
    pub fn load(clients: Option<Files>, peers: Option<Files>, is_optional: bool) -> Result<Self, String> {
        if [&clients, &peers].into_iter().flatten().any(|files| files.own.is_none()) {
            return Err("a node needs a certificate and its private key".to_owned());
        }
        let load_peers = |files: Files| {
            let ca = files.ca.clone().ok_or("TLS between nodes needs a CA certificate")?;
            Credentials::load(files, Purpose::Peer, Some(ca))
        };
        let peers = peers.map(load_peers).transpose()?;
        let load_clients = |files: Files| match &peers {
            Some(peers) if peers.files == files => Ok(peers.clone()),
            // The issuer of a certificate that is presented only to clients is unknown. It may be a public CA.
            _ => {
                let shared = peers.as_ref().filter(|peers| peers.files.own == files.own);
                Credentials::load(files, Purpose::Server, shared.and_then(|peers| peers.files.ca.clone()))
            }
        };
        let clients = clients.map(load_clients).transpose()?;
        Ok(Self {
            clients,
            peers,
            is_optional,
            allows_anonymous: false,
            has_roles: true,
            accepts_tls12: false,
            tls12_suites: None,
        })
    }

    /// Records the consent to TLS clients without a certificate. A CA for clients still makes certificates mandatory.
    pub fn with_anonymous_clients(self, allows_anonymous: bool) -> Self {
        Self { allows_anonymous, ..self }
    }

    /// Gives every role to each caller that completes a handshake, unless its certificate is limited, and none to callers
    /// without TLS.
    pub fn without_roles(self, accepts_tls12: bool) -> Self {
        Self { has_roles: false, accepts_tls12, ..self }
    }

    /// Restricts TLS 1.2 to `suites`. Outgoing connections always use TLS 1.3.
    pub fn with_tls12_suites(self, suites: Option<Vec<CipherSuite>>) -> Self {
        Self { tls12_suites: suites, ..self }
    }

    /// See [`Policy::exposure_of_node`]. A server without roles has a port for each kind of caller, and checks those itself.
    pub(crate) fn exposure_of_node(&self, listen: SocketAddr) -> Option<Exposure> {
        let [clients, peers] = [&self.clients, &self.peers].map(|side| side.as_ref().map(|side| &side.files));
        let policy = Policy::new(clients, peers, self.is_optional, self.allows_anonymous);
        policy.exposure_of_node(listen).filter(|_| self.has_roles)
    }

    /// Whether the node uses TLS for clients or for peers.
    pub fn has_tls(&self) -> bool {
        self.clients.is_some() || self.peers.is_some()
    }

    /// The link for connections to other nodes.
    pub fn link(&self) -> Link {
        self.peers.clone().map_or(Link, |peers| link(peers, self.is_optional))
    }

    /// Returns the path of the certificate for connections to nodes if that certificate does not grant the peer role.
    pub fn certificate_without_peer_role(&self) -> Option<PathBuf> {
        let peers = self.peers.as_ref()?;
        let names = names::read(peers.current().own.as_ref()?.cert.first()?);
        peers.files.own.as_ref().filter(|_| names.nodes().is_empty()).map(|own| own.certificate.clone())
    }

    fn distinct(&self) -> impl Iterator<Item = &Arc<Credentials>> {
        let is_shared = |clients| self.peers.as_ref().is_some_and(|peers| Arc::ptr_eq(peers, clients));
        self.peers.iter().chain(self.clients.as_ref().filter(|clients| !is_shared(*clients)))
    }

    /// Sets the node's name, such as `g100/n1`, and its advertised `HOST:PORT`. Logs a warning if others would reject
    /// the current certificates. A renewal must remain valid for this name and host.
    pub fn set_holder(&self, node: &str, address: &str) {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let node = if self.has_roles { node } else { "" };
        for credentials in self.distinct() {
            credentials.set_holder(Holder { node: node.to_owned(), host: host.to_owned() });
        }
    }

    /// See [`Server::ends`](super::Server::ends).
    pub(super) fn expiry(&self) -> Option<SystemTime> {
        self.distinct().filter_map(|credentials| credentials.expiry()).min()
    }
}
