//! TLS: which callers may connect to a node, and which nodes a node or a command trusts.
//!
//! A node has one port. Nodes and clients that connect to it differ by the protocol that they name in the handshake
//! (ALPN), so each kind gets its own certificates and rules. docs/SECURITY.md describes them for users.
//!
//! | file | what |
//! |---|---|
//! | `files.rs` | reads certificates and keys, and notices when they are renewed |
//! | `names.rs` | reads the holder's name and roles from a certificate |
//! | `incoming.rs` | accepts connections, and identifies the caller |
//! | `outgoing.rs` | secures connections to nodes, and explains why that failed |
//! | `refused.rs` | logs and counts the callers that a node refuses |
//! | `issue.rs` | makes certificates for trying out |

mod files;
mod incoming;
pub mod issue;
mod names;
mod outgoing;
mod refused;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;

pub use files::{Files, Own};
pub use incoming::Server;
pub use outgoing::{client, peer};
pub use refused::Refused;

/// The algorithms of *ring*, which builds everywhere and lacks only a post-quantum key exchange.
#[allow(deprecated, reason = "it is for want of that key exchange")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(tokio_rustls::rustls::crypto::ring::default_provider())
}

/// The protocol that nodes name in their handshakes with each other.
const PEERS: &[u8] = b"eraft-peer";
/// The protocol that clients name: gRPC's.
const CLIENTS: &[u8] = b"h2";
