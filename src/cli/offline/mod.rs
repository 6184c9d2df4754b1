//! `eraft data`: the commands for the directory of a stopped node.

pub(super) mod clone;
pub(super) mod recover;
pub(super) mod salvage;
pub(super) mod stopped;
pub(super) mod stored;
pub(super) mod stored_keys;
