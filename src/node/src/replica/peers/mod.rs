//! Connections to other nodes.

pub(crate) mod transport;
