//! Connections to other nodes, and the checks of who they are.

pub(crate) mod claims;
pub(crate) mod copies;
pub(crate) mod probe;
pub(crate) mod transport;
