//! Newtypes for the protocol's numbers, so that swapping two arguments is a compile error.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl $name {
            /// Returns the next number. Panics on overflow.
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect(concat!(stringify!($name), " overflows")))
            }
        }
    };
}

number!(
    /// A Raft term, starting at 1; 0 precedes the first election (Raft, section 5.1). A term has at most one
    /// leader.
    Term,
    ""
);
number!(
    /// A log index, starting at 1; 0 denotes the empty log.
    Index,
    ""
);
number!(
    /// The ID of a member within its Raft group, starting at 1. On the wire and on disk, 0 means no node.
    NodeId,
    "n"
);

number!(
    /// The ID of a Raft group that serves shards, starting at 1. On the wire and on disk, 0 means no group.
    GroupId,
    ""
);
number!(
    /// The ID of a shard (a partition of the key space), starting at 0.
    ShardId,
    ""
);
number!(
    /// The version of a shard configuration. Version 0 is the initial one, before any group has joined.
    ConfigNum,
    ""
);

/// The ID of a data directory as a whole, generated randomly when the directory is created. It reveals that a
/// member has restarted with a different disk, which lacks its earlier votes and log entries. On the wire and
/// on disk, 0 means no ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub u64);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Index {
    /// Returns the preceding index. Panics on index 0.
    pub fn previous(self) -> Self {
        Self(self.0.checked_sub(1).expect("index 0 has none before it"))
    }
}

/// The index and term of a log entry. Two logs that share a position are identical up to it (the Log Matching
/// Property, Raft section 5.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// The index of the entry.
    pub index: Index,
    /// The term in which a leader wrote it.
    pub term: Term,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}", self.index, self.term)
    }
}

impl Position {
    /// Whether a log that ends at this position is at least as up to date as one that ends at `other`. The
    /// higher last term wins; for equal terms, the longer log wins (section 5.4.1).
    pub fn is_up_to_date_with(self, other: Position) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// The ID of a log store write. IDs increase monotonically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriteId(pub u64);

/// The ID of a proposal, read, leadership transfer or membership change. Chosen by the shell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);
