//! The commands that read and write keys.

pub(super) mod backup;
pub(super) mod bench;
pub(super) mod deadlines;
pub(super) mod delete_prefix;
pub(super) mod export;
pub(super) mod import;
pub(super) mod items;
pub(super) mod lease;
pub(super) mod lock;
pub(super) mod scan;
pub(super) mod single;
pub(super) mod txn;
pub(super) mod watch;
