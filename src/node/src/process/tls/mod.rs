//! TLS for nodes, clients and commands.
//!
//! A node has a single port. Peers and clients announce different ALPN protocols in the handshake, so each kind of caller
//! can have its own certificates and rules. docs/operate/SECURITY.md is the user documentation.
//!
//! Certificates and outgoing connections are in the `eraft-tls` crate. This module adds what only a node needs:
//!
//! | File | Responsibility |
//! |---|---|
//! | `node.rs` | Shares a node's credentials between incoming and outgoing connections |
//! | `incoming.rs` | Authenticates incoming connections |
//! | `exposure.rs` | Finds ports that admit callers without a certificate, and lack consent |
//! | `refused.rs` | Logs and counts rejected callers |

mod exposure;
mod incoming;
mod node;
mod refused;

pub use eraft_tls::files::is_encrypted;
pub use eraft_tls::{Files, Own, client, issue, peer};
pub use exposure::Exposure;
pub use exposure::Policy;
pub use incoming::Server;
pub use node::NodeCredentials;
pub use refused::Refused;
