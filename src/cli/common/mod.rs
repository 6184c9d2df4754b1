//! The flags, output and errors that all commands share.

pub(super) mod client;
#[cfg(feature = "mutants")]
pub(super) mod embedded;
pub(super) mod failure;
pub(super) mod manual;
pub(super) mod operations;
pub(super) mod output;
pub(super) mod target;
pub(super) mod tls;
pub(super) mod values;
