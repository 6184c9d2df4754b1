//! TLS for nodes, clients and commands.
//!
//! A node has a single port. Peers and clients announce different ALPN protocols in the handshake, so each kind of caller
//! can have its own certificates and rules. docs/operate/SECURITY.md is the user documentation.
//!
//! | File | Responsibility |
//! |---|---|
//! | `files.rs` | Reads and parses certificate and key files |
//! | `names.rs` | Extracts the holder's name and roles from a certificate |
//! | `chain.rs` | Follows a certificate's issuers to find the validity period of its chain |
//! | `check.rs` | Predicts whether the other side would reject a certificate |
//! | `credentials.rs` | Reloads renewed files and warns about expiry |
//! | `node.rs` | Shares a node's credentials between incoming and outgoing connections |
//! | `incoming.rs` | Authenticates incoming connections |
//! | `outgoing.rs` | Secures connections to nodes and explains handshake failures |
//! | `refused.rs` | Logs and counts rejected callers |
//! | `issue.rs` | Generates a CA and certificates for evaluation |

mod chain;
mod check;
mod credentials;
mod files;
mod incoming;
pub mod issue;
mod names;
mod node;
mod outgoing;
mod refused;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;

pub(crate) use files::is_encrypted;
pub use files::{Files, Own};
pub use incoming::Server;
pub(crate) use node::NodeCredentials;
pub use outgoing::{client, peer};
pub use refused::Refused;

/// Returns the *ring* crypto provider, which builds on every platform and lacks only a post-quantum key exchange.
#[allow(deprecated, reason = "deprecated only because it lacks that key exchange")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(tokio_rustls::rustls::crypto::ring::default_provider())
}

/// The ALPN protocol of connections between nodes.
const PEERS: &[u8] = b"eraft-peer";
/// The ALPN protocol of client connections, which is that of gRPC.
const CLIENTS: &[u8] = b"h2";
