//! TLS for eraft's clients and nodes: certificate files, their renewal, and outgoing connections.
//!
//! Only [`client`], [`Files`] and [`Own`] are stable. The rest of this crate is internal, and any release may change it.
//!
//! An application calls [`client`] and puts the result into the `link` field of its client's environment.
//!
//! | File | Responsibility |
//! |---|---|
//! | `files.rs` | Reads and parses certificate and key files |
//! | `names.rs` | Extracts the holder's name, roles and permissions from a certificate |
//! | `chain.rs` | Follows a certificate's issuers to find the validity period of its chain |
//! | `check.rs` | Predicts whether the other side would reject a certificate |
//! | `credentials.rs` | Reloads renewed files and warns about expiry |
//! | `outgoing.rs` | Secures connections to nodes and explains handshake failures |
//! | `issue.rs` | Generates a CA and certificates for evaluation |
#![cfg(not(madsim))]

mod chain;
pub mod check;
pub mod credentials;
pub mod files;
pub mod issue;
pub mod names;
pub mod outgoing;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;

pub use files::{Files, Own};
pub use outgoing::{client, peer};

/// Returns the *ring* crypto provider, which builds on every platform and lacks only a post-quantum key exchange.
#[allow(deprecated, reason = "deprecated only because it lacks that key exchange")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(tokio_rustls::rustls::crypto::ring::default_provider())
}

/// The ALPN protocol of connections between nodes.
pub const PEERS: &[u8] = b"eraft-peer";
/// The ALPN protocol of client connections, which is that of gRPC.
pub const CLIENTS: &[u8] = b"h2";
