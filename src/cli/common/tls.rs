//! The TLS flags of client commands and of nodes.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::cli::common::failure::Failure;
use eraft_env::link::Link;
use eraft_node::process::tls::{self, Exposure, Files, NodeCredentials, Own, Policy};

/// The TLS flags of client commands.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct TlsArgs {
    /// Connect with TLS and verify the nodes against the CA certificates in this PEM file.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Client certificate (PEM), for nodes that require mutual TLS.
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Unencrypted private key (PEM) for --tls-cert.
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
}

/// The TLS flags of nodes.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct NodeTlsArgs {
    /// Enable TLS for clients with this certificate (PEM, followed by any intermediate CA certificates).
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Unencrypted private key (PEM) for --tls-cert.
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Require client certificates issued by a CA in this PEM file; a certificate determines the client's role. Also
    /// enables mutual TLS between nodes.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Certificate (PEM) for connections between nodes, instead of --tls-cert.
    #[arg(long, value_name = "FILE")]
    peer_tls_cert: Option<PathBuf>,
    /// Unencrypted private key (PEM) for --peer-tls-cert.
    #[arg(long, value_name = "FILE")]
    peer_tls_key: Option<PathBuf>,
    /// Enable mutual TLS between nodes and verify peers against the CAs in this PEM file instead of --tls-ca.
    #[arg(long, value_name = "FILE")]
    peer_tls_ca: Option<PathBuf>,
    /// Accept connections without TLS from any host and give them full access, regardless of the other TLS flags. Required to
    /// listen beyond loopback unless both clients and nodes use TLS.
    #[arg(long, default_value_t = false)]
    insecure: bool,
    /// Give full access to TLS clients without a certificate on any host. Required to listen beyond loopback with --tls-cert
    /// but without --tls-ca, and has no effect otherwise. Connections without TLS are still rejected.
    #[arg(long, default_value_t = false)]
    allow_anonymous: bool,
}

/// The IDs of the flags that consent to callers without a certificate.
pub(crate) const CONSENTS: [&str; 2] = ["insecure", "allow_anonymous"];

/// Pairs a certificate with its key, or fails if only one was given. `flag` is the common prefix of the two flags.
fn own(flag: &str, certificate: Option<&PathBuf>, key: Option<&PathBuf>) -> Result<Option<Own>, Failure> {
    match (certificate.cloned(), key.cloned()) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some(Own { certificate, key })),
        (Some(_), None) => {
            Err(Failure::usage(format!("--{flag}-cert requires a private key; pass --{flag}-key")))
        }
        (None, Some(_)) => {
            Err(Failure::usage(format!("--{flag}-key requires a certificate; pass --{flag}-cert")))
        }
    }
}

fn unusable(reason: String) -> Failure {
    Failure::usage(format!("TLS: {reason}"))
}

impl TlsArgs {
    /// Returns the link through which a command connects to nodes.
    pub(crate) fn link(&self) -> Result<Link, Failure> {
        let own = own("tls", self.tls_cert.as_ref(), self.tls_key.as_ref())?;
        match &self.tls_ca {
            Some(ca) => tls::client(Files { own, ca: Some(ca.clone()) }).map_err(unusable),
            None if own.is_some() => Err(Failure::usage("--tls-cert requires the nodes' CA; pass --tls-ca")),
            None => Ok(Link),
        }
    }
}

/// The TLS settings of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeTls {
    /// The files for client connections, or `None` if they do not use TLS.
    clients: Option<Files>,
    /// The files for peer connections, or `None` if they do not use TLS.
    peers: Option<Files>,
    is_insecure: bool,
    allows_anonymous: bool,
}

impl NodeTlsArgs {
    pub(crate) fn files(&self) -> Result<NodeTls, Failure> {
        let own_of_clients = own("tls", self.tls_cert.as_ref(), self.tls_key.as_ref())?;
        let own_of_peers = own("peer-tls", self.peer_tls_cert.as_ref(), self.peer_tls_key.as_ref())?;
        if self.tls_ca.is_some() && own_of_clients.is_none() {
            return Err(Failure::usage(
                "--tls-ca requires a certificate for this node; pass --tls-cert and --tls-key",
            ));
        }
        let clients = own_of_clients.clone().map(|own| Files { own: Some(own), ca: self.tls_ca.clone() });
        let peers = match (
            own_of_peers.or(own_of_clients),
            self.peer_tls_ca.as_ref().or(self.tls_ca.as_ref()),
        ) {
            (Some(own), Some(ca)) => Some(Files { own: Some(own), ca: Some(ca.clone()) }),
            (None, Some(_)) => {
                return Err(Failure::usage(
                    "--peer-tls-ca requires a certificate for this node; pass --peer-tls-cert and --peer-tls-key",
                ));
            }
            (Some(_), None) if self.peer_tls_cert.is_some() => {
                return Err(Failure::usage("--peer-tls-cert requires the peers' CA; pass --peer-tls-ca"));
            }
            (_, None) => None,
        };
        Ok(NodeTls { clients, peers, is_insecure: self.insecure, allows_anonymous: self.allow_anonymous })
    }
}

impl NodeTls {
    /// Loads the node's certificates and keys.
    pub(crate) fn load(&self) -> Result<NodeCredentials, Failure> {
        let loaded = NodeCredentials::load(self.clients.clone(), self.peers.clone(), self.is_insecure);
        Ok(loaded.map_err(unusable)?.with_anonymous_clients(self.allows_anonymous))
    }

    /// Whether certificates determine the callers' roles. If not, every caller is an operator.
    pub(crate) fn has_roles(&self) -> bool {
        !self.is_insecure && self.clients.as_ref().is_some_and(|files| files.ca.is_some())
    }

    /// The rules for callers that these settings amount to.
    pub(crate) fn policy(&self) -> Policy {
        Policy::new(self.clients.as_ref(), self.peers.as_ref(), self.is_insecure, self.allows_anonymous)
    }
}

/// Refuses to open `listen`, and gives the commands for both ways out. `holder` is the name and the `HOST:PORT` that a
/// certificate would need, if they are known.
pub(crate) fn exposed(listen: SocketAddr, exposure: Exposure, holder: Option<(&str, &str)>) -> Failure {
    let (name, address) = holder.unwrap_or(("NODE", "HOST"));
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let is_unknown = holder.is_none() || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let host = if is_unknown { "HOST" } else { host };
    let node_hint =
        if holder.is_none() { ", and NODE is the node's name, such as n1 or g100/n1" } else { "" };
    let hint = if is_unknown {
        format!(" (HOST is the name or address that clients use{node_hint})")
    } else {
        String::new()
    };
    let file = name.replace('/', "-");
    let require = match exposure {
        Exposure::PlaintextPeers | Exposure::AnonymousClients => format!(
            "issue one to each client with `eraft cert client NAME`, and start with `--tls-ca certs/ca.crt`; the \
             certificate of this process must be like that of `eraft cert node {name} --host {host}`"
        ),
        _ => format!(
            "run `eraft cert ca` once per cluster, `eraft cert node {name} --host {host}` and `eraft cert client admin --operator`, \
             and start with `--tls-ca certs/ca.crt --tls-cert certs/{file}.crt --tls-key certs/{file}.key`"
        ),
    };
    let consent = match exposure {
        Exposure::AnonymousClients => "start with `--allow-anonymous` or set ERAFT_ALLOW_ANONYMOUS=true",
        _ => {
            "start with `--insecure` or set ERAFT_INSECURE=true, which a running cluster also needs until all of its nodes \
             and clients use TLS"
        }
    };
    Failure::usage(format!(
        "refusing to listen on {listen}: {exposure}. To require certificates, {require}{hint}. To accept the risk instead, {consent}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(flags: [Option<&str>; 6]) -> NodeTlsArgs {
        let [tls_cert, tls_key, tls_ca, peer_tls_cert, peer_tls_key, peer_tls_ca] =
            flags.map(|flag| flag.map(PathBuf::from));
        NodeTlsArgs {
            tls_cert,
            tls_key,
            tls_ca,
            peer_tls_cert,
            peer_tls_key,
            peer_tls_ca,
            ..NodeTlsArgs::default()
        }
    }

    fn files(own: &str, ca: Option<&str>) -> Option<Files> {
        let own = Own { certificate: format!("{own}.crt").into(), key: format!("{own}.key").into() };
        Some(Files { own: Some(own), ca: ca.map(PathBuf::from) })
    }

    #[test]
    fn nodes_take_the_flags_of_clients_unless_they_have_their_own() {
        let parts = |flags| {
            args(flags).files().map(|tls| (tls.clients, tls.peers)).map_err(|failure| failure.message)
        };
        let (crt, key) = (Some("a.crt"), Some("a.key"));
        assert_eq!(parts([None; 6]), Ok((None, None)));
        assert_eq!(parts([crt, key, None, None, None, None]), Ok((files("a", None), None)));
        assert_eq!(
            parts([crt, key, Some("ca"), None, None, None]),
            Ok((files("a", Some("ca")), files("a", Some("ca"))))
        );
        assert_eq!(
            parts([crt, key, None, None, None, Some("ca")]),
            Ok((files("a", None), files("a", Some("ca"))))
        );
        assert_eq!(
            parts([None, None, None, Some("b.crt"), Some("b.key"), Some("ca")]),
            Ok((None, files("b", Some("ca"))))
        );
        for wrong in [
            [crt, None, None, None, None, None],
            [None, None, Some("ca"), None, None, None],
            [None, None, Some("ca"), crt, key, None],
            [None, None, None, crt, key, None],
        ] {
            assert!(parts(wrong).is_err(), "{wrong:?}");
        }
    }
}
