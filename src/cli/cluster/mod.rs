//! The commands that observe and change a running cluster.

pub(super) mod cert;
pub(super) mod compare;
pub(super) mod dashboard;
pub(super) mod drain;
pub(super) mod group;
pub(super) mod inspect;
pub(super) mod log;
pub(super) mod member;
pub(super) mod members;
pub(super) mod nodes;
pub(super) mod placement;
pub(super) mod profile;
pub(super) mod settings;
pub(super) mod status;
pub(super) mod upgrade;
