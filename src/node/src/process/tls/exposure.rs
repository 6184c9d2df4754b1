//! Decides whether a port would let other hosts in without a certificate, although nobody has consented to that.

use std::net::SocketAddr;

use super::Files;

/// The way in which a caller without a certificate could get full access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exposure {
    /// Neither clients nor peers need TLS.
    Plaintext,
    /// Peers need TLS, but clients do not.
    PlaintextClients,
    /// Clients need TLS, but a caller that claims to be a peer does not.
    PlaintextPeers,
    /// Every caller needs TLS, but clients need no certificate.
    AnonymousClients,
}

impl std::fmt::Display for Exposure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let how = match self {
            Self::Plaintext => "TLS is off",
            Self::PlaintextClients => "TLS is off for clients",
            Self::PlaintextPeers => "TLS is off between nodes",
            Self::AnonymousClients => "clients need no certificate",
        };
        write!(f, "{how}, so anyone who can connect could read and modify all data")
    }
}

/// The callers that a server admits, and the operator's consents. It depends only on which files are named, not on their content.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    has_client_tls: bool,
    has_client_ca: bool,
    has_peer_tls: bool,
    allows_plaintext: bool,
    allows_anonymous: bool,
}

impl Policy {
    /// `clients` and `peers` are `None` if those connections do not use TLS.
    pub fn new(
        clients: Option<&Files>,
        peers: Option<&Files>,
        allows_plaintext: bool,
        allows_anonymous: bool,
    ) -> Self {
        Self {
            has_client_tls: clients.is_some(),
            has_client_ca: clients.is_some_and(|files| files.ca.is_some()),
            has_peer_tls: peers.is_some(),
            allows_plaintext,
            allows_anonymous,
        }
    }

    /// Returns the exposure of a node's port at `listen`, unless there is none or it has consent.
    pub fn exposure_of_node(self, listen: SocketAddr) -> Option<Exposure> {
        self.exposure(listen, true)
    }

    /// Like [`Self::exposure_of_node`], for a standalone gateway. A gateway offers no service to peers.
    pub fn exposure_of_gateway(self, listen: SocketAddr) -> Option<Exposure> {
        self.exposure(listen, false)
    }

    fn exposure(self, listen: SocketAddr, serves_peers: bool) -> Option<Exposure> {
        if listen.ip().to_canonical().is_loopback() || self.allows_plaintext {
            return None;
        }
        match (self.has_client_tls, self.has_peer_tls) {
            (false, false) => Some(Exposure::Plaintext),
            (false, true) => Some(Exposure::PlaintextClients),
            (true, false) if serves_peers => Some(Exposure::PlaintextPeers),
            (true, _) => {
                (!self.has_client_ca && !self.allows_anonymous).then_some(Exposure::AnonymousClients)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposure_exempts_only_loopback_addresses() {
        let plaintext = Policy::new(None, None, false, false);
        let exposure = |address: &str| plaintext.exposure_of_node(address.parse().unwrap());
        for local in ["127.0.0.1:1", "127.0.1.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(exposure(local), None, "{local}");
        }
        for open in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[::ffff:0.0.0.0]:1", "[fe80::1]:1"] {
            assert_eq!(exposure(open), Some(Exposure::Plaintext), "{open}");
        }
    }
}
