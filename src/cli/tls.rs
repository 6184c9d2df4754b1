//! The flags for TLS: those of commands, and those of nodes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use super::failure::Failure;
use crate::env::link::Link;
use crate::process::tls::{self, Files, Own, Refused, Server};

/// The flags of commands.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct TlsArgs {
    /// Connect with TLS, to nodes with a certificate of a CA in this file (PEM).
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// The certificate to show, if the nodes want one (PEM).
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Its private key (PEM).
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
}

/// The flags of nodes.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct NodeTlsArgs {
    /// Speak TLS with clients. This certificate is shown to them (PEM, with the CAs between it and the root).
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Its private key (PEM).
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Clients need a certificate of a CA in this file, which says what they may do. Nodes speak TLS with each other, too,
    /// and know each other by it.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Among nodes, show this certificate instead of that in --tls-cert.
    #[arg(long, value_name = "FILE")]
    peer_tls_cert: Option<PathBuf>,
    /// Its private key.
    #[arg(long, value_name = "FILE")]
    peer_tls_key: Option<PathBuf>,
    /// Nodes speak TLS with each other, and need certificates of a CA in this file instead of that in --tls-ca.
    #[arg(long, value_name = "FILE")]
    peer_tls_ca: Option<PathBuf>,
    /// Any caller without TLS may read and change everything, also from other machines, and whatever the
    /// other flags say.
    #[arg(long, default_value_t = false)]
    insecure: bool,
}

/// Returns a certificate with its key, if both were given. `flag` begins the names of the two flags.
fn own(flag: &str, certificate: Option<&PathBuf>, key: Option<&PathBuf>) -> Result<Option<Own>, Failure> {
    match (certificate.cloned(), key.cloned()) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some(Own { certificate, key })),
        (Some(_), None) => {
            Err(Failure::usage(format!("--{flag}-cert needs its private key: give --{flag}-key")))
        }
        (None, Some(_)) => {
            Err(Failure::usage(format!("--{flag}-key needs its certificate: give --{flag}-cert")))
        }
    }
}

fn unusable(reason: String) -> Failure {
    Failure::usage(format!("TLS: {reason}"))
}

impl TlsArgs {
    /// The way in which a command connects.
    pub(super) fn link(&self) -> Result<Link, Failure> {
        let own = own("tls", self.tls_cert.as_ref(), self.tls_key.as_ref())?;
        match &self.tls_ca {
            Some(ca) => tls::client(Files { own, ca: Some(ca.clone()) }).map_err(unusable),
            None if own.is_some() => {
                Err(Failure::usage("--tls-cert needs the CA of the nodes: give --tls-ca"))
            }
            None => Ok(Link),
        }
    }
}

/// The files of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeTls {
    /// For clients; `None` without TLS.
    clients: Option<Files>,
    /// For other nodes; `None` without TLS.
    peers: Option<Files>,
    is_insecure: bool,
}

impl NodeTlsArgs {
    pub(super) fn files(&self) -> Result<NodeTls, Failure> {
        let own_of_clients = own("tls", self.tls_cert.as_ref(), self.tls_key.as_ref())?;
        let own_of_peers = own("peer-tls", self.peer_tls_cert.as_ref(), self.peer_tls_key.as_ref())?;
        if self.tls_ca.is_some() && own_of_clients.is_none() {
            return Err(Failure::usage(
                "--tls-ca needs a certificate of this node: give --tls-cert and --tls-key",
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
                    "--peer-tls-ca needs a certificate of this node: give --peer-tls-cert and --peer-tls-key",
                ));
            }
            (Some(_), None) if self.peer_tls_cert.is_some() => {
                return Err(Failure::usage(
                    "--peer-tls-cert needs the CA of the other nodes: give --peer-tls-ca",
                ));
            }
            (_, None) => None,
        };
        Ok(NodeTls { clients, peers, is_insecure: self.insecure })
    }
}

impl NodeTls {
    /// The way in which the node connects to others.
    pub(super) fn link(&self) -> Result<Link, Failure> {
        self.peers.clone().map_or(Ok(Link), |files| tls::peer(files, self.is_insecure).map_err(unusable))
    }

    /// Whether a caller's certificate says what it may do, so that not every caller is an operator.
    pub(super) fn has_roles(&self) -> bool {
        !self.is_insecure && self.clients.as_ref().is_some_and(|files| files.ca.is_some())
    }

    /// The TLS rules for incoming connections; `None` if the node has no TLS and trusts every caller.
    pub(super) fn server(&self, refused: Arc<Refused>) -> Result<Option<Server>, Failure> {
        if self.clients.is_none() && self.peers.is_none() {
            return Ok(None);
        }
        Server::new(self.clients.clone(), self.peers.clone(), self.is_insecure, refused)
            .map(Some)
            .map_err(unusable)
    }

    /// Returns a warning if other machines can reach the node at `listen` without TLS, unless `--insecure` says that this
    /// is intended.
    pub(super) fn exposed(&self, listen: SocketAddr) -> Option<String> {
        let (whom, remedy) = match (&self.clients, &self.peers) {
            (Some(_), Some(_)) => return None,
            (None, None) => ("", "--tls-cert, --tls-key and --tls-ca"),
            (None, Some(_)) => (" as a client", "--tls-cert and --tls-key"),
            (Some(_), None) => (" as a node", "--tls-ca or --peer-tls-ca"),
        };
        (!self.is_insecure && !listen.ip().is_loopback()).then(|| {
            format!(
                "whoever reaches {listen} without TLS{whom} can read and change everything: give {remedy}, or --insecure if \
                 that is meant; a later version will not start without one of them"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(flags: [Option<&str>; 6]) -> NodeTlsArgs {
        let [tls_cert, tls_key, tls_ca, peer_tls_cert, peer_tls_key, peer_tls_ca] =
            flags.map(|flag| flag.map(PathBuf::from));
        NodeTlsArgs { tls_cert, tls_key, tls_ca, peer_tls_cert, peer_tls_key, peer_tls_ca, insecure: false }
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

    #[test]
    fn only_who_listens_beyond_this_machine_without_tls_is_warned() {
        let (here, everywhere) = (([127, 0, 0, 1], 1).into(), ([0, 0, 0, 0], 1).into());
        let of = |flags| args(flags).files().unwrap();
        let plain = of([None; 6]);
        assert!(plain.exposed(here).is_none() && plain.exposed(everywhere).is_some());
        assert_eq!(NodeTls { is_insecure: true, ..plain }.exposed(everywhere), None);
        let (crt, key) = (Some("a.crt"), Some("a.key"));
        assert!(of([crt, key, None, None, None, None]).exposed(everywhere).unwrap().contains("as a node"));
        assert_eq!(of([crt, key, Some("ca"), None, None, None]).exposed(everywhere), None);
    }
}
