//! Anomalies, and the consistency models that forbid them. Both have Elle's names.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

/// The order that an anomaly needs, or that a model guarantees, in addition to the dependencies through keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Order {
    /// No additional order.
    None,
    /// The order in which each process ran its transactions.
    Process,
    /// A transaction precedes all that are invoked after it has committed. This includes the process order.
    Realtime,
}

/// A kind of anomaly. The more serious kinds come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum AnomalyKind {
    /// A read of a value that no transaction wrote.
    GarbageRead,
    /// A list that has an element twice.
    DuplicateElements,
    /// A cycle of write-write dependencies.
    G0,
    /// A read of a failed transaction's write.
    G1a,
    /// A committed append on top of a failed one.
    DirtyUpdate,
    /// A read of a write that was not its transaction's last to that key.
    G1b,
    /// A read of a write that the same transaction makes later.
    FutureRead,
    /// Reads of a list that fit no single order of its appends.
    IncompatibleOrder,
    /// A cycle of write-write and write-read dependencies.
    G1c,
    /// A read that contradicts the earlier operations of its transaction.
    Internal,
    /// Two transactions read the same version of a key, and both write the key.
    LostUpdate,
    /// A cycle with exactly one read-write dependency.
    GSingle,
    /// A cycle with several read-write dependencies, none of them adjacent.
    GNonadjacent,
    /// A cycle with adjacent read-write dependencies.
    G2Item,
}

// The groups of anomalies that models forbid, in addition to those that all models forbid.
const G1: u8 = 1;
const INTERNAL: u8 = 2;
const LOST_UPDATE: u8 = 4;
const SINGLE: u8 = 8;
const NONADJACENT: u8 = 16;
const ADJACENT: u8 = 32;
const SNAPSHOT: u8 = G1 | INTERNAL | LOST_UPDATE | SINGLE | NONADJACENT;
const SERIAL: u8 = SNAPSHOT | ADJACENT;

impl AnomalyKind {
    /// The name, the group and a short definition.
    pub(super) fn entry(self) -> (&'static str, u8, &'static str) {
        match self {
            Self::GarbageRead => ("garbage-read", 0, "a read of a value that no transaction wrote"),
            Self::DuplicateElements => ("duplicate-elements", 0, "an append took effect more than once"),
            Self::G0 => ("G0", 0, "write cycle"),
            Self::G1a => ("G1a", G1, "aborted read"),
            Self::DirtyUpdate => ("dirty-update", G1, "a committed write on top of an aborted one"),
            Self::G1b => ("G1b", G1, "intermediate read"),
            Self::FutureRead => ("future-read", G1, "a transaction read its own later write"),
            Self::IncompatibleOrder => ("incompatible-order", G1, "a list has no single order of appends"),
            Self::G1c => ("G1c", G1, "circular information flow"),
            Self::Internal => ("internal", INTERNAL, "a transaction contradicts its own operations"),
            Self::LostUpdate => ("lost-update", LOST_UPDATE, "two transactions updated the same version"),
            Self::GSingle => ("G-single-item", SINGLE, "a cycle with one anti-dependency"),
            Self::GNonadjacent => {
                ("G-nonadjacent-item", NONADJACENT, "a cycle with nonadjacent anti-dependencies")
            }
            Self::G2Item => ("G2-item", ADJACENT, "a cycle with adjacent anti-dependencies"),
        }
    }
}

/// An anomaly. It is displayed and serialized as its name, such as `G1c` or `G-single-item-realtime`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Anomaly {
    /// The order that a cycle needs.
    pub order: Order,
    /// The kind.
    pub kind: AnomalyKind,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = match self.order {
            Order::None => "",
            Order::Process => "-process",
            Order::Realtime => "-realtime",
        };
        write!(f, "{}{suffix}", self.kind.entry().0)
    }
}

impl Serialize for Anomaly {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Whether the checker looks for every anomaly that defines a model, or only for those of weaker models.
#[derive(PartialEq)]
enum Checked {
    Fully,
    Partly,
}

macro_rules! models {
    ($($variant:ident $name:literal $(or $alias:literal)*: $forbidden:expr, $order:ident, $checked:ident;)*) => {
        /// A consistency model. It is parsed from, displayed and serialized as Elle's name for it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Consistency {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
        }

        impl Consistency {
            /// All models.
            pub const ALL: &[Consistency] = &[$(Consistency::$variant,)*];

            /// The name and its aliases.
            fn names(self) -> &'static [&'static str] {
                match self { $(Consistency::$variant => &[$name $(, $alias)*],)* }
            }

            fn definition(self) -> (u8, Order, Checked) {
                match self { $(Consistency::$variant => ($forbidden, Order::$order, Checked::$checked),)* }
            }
        }
    };
}

models! {
    ReadUncommitted "read-uncommitted" or "PL-1": 0, None, Fully;
    ReadCommitted "read-committed" or "PL-2": G1, None, Fully;
    MonotonicView "monotonic-view" or "PL-2L": G1, None, Partly;
    MonotonicSnapshotRead "monotonic-snapshot-read" or "PL-MSR": G1, None, Partly;
    MonotonicAtomicView "monotonic-atomic-view": G1, None, Partly;
    CursorStability "cursor-stability" or "PL-CS": G1 | LOST_UPDATE, None, Fully;
    ReadAtomic "read-atomic": G1 | INTERNAL, None, Partly;
    CausalCerone "causal-cerone": G1 | INTERNAL, None, Partly;
    Prefix "prefix": G1 | INTERNAL, None, Partly;
    UpdateAtomic "update-atomic": G1 | INTERNAL | LOST_UPDATE, None, Partly;
    ParallelSnapshotIsolation "parallel-snapshot-isolation": G1 | INTERNAL | LOST_UPDATE, None, Partly;
    ConsistentView "consistent-view" or "PL-2+": G1 | LOST_UPDATE | SINGLE, None, Fully;
    ForwardConsistentView "forward-consistent-view" or "PL-FCV": G1 | LOST_UPDATE | SINGLE, None, Partly;
    UpdateSerializable "update-serializable" or "PL-3U": G1 | LOST_UPDATE | SINGLE, None, Partly;
    RepeatableRead "repeatable-read" or "PL-2.99": SERIAL & !INTERNAL, None, Fully;
    SnapshotIsolation "snapshot-isolation" or "PL-SI": SNAPSHOT, None, Fully;
    Serializable "serializable" or "conflict-serializable" or "PL-3": SERIAL, None, Fully;
    StrongSessionReadUncommitted "strong-session-read-uncommitted" or "strong-session-PL-1": 0, Process, Fully;
    StrongSessionReadCommitted "strong-session-read-committed" or "strong-session-PL-2": G1, Process, Fully;
    StrongSessionSnapshotIsolation "strong-session-snapshot-isolation": SNAPSHOT, Process, Fully;
    StrongSessionSerializable "strong-session-serializable": SERIAL, Process, Fully;
    StrongReadUncommitted "strong-read-uncommitted" or "strong-PL-1": 0, Realtime, Fully;
    StrongReadCommitted "strong-read-committed" or "strong-PL-2": G1, Realtime, Fully;
    StrongSnapshotIsolation "strong-snapshot-isolation": SNAPSHOT, Realtime, Fully;
    StrictSerializable "strict-serializable" or "strong-serializable" or "PL-SS": SERIAL, Realtime, Fully;
}

impl Consistency {
    /// The name, such as `snapshot-isolation`.
    pub fn name(self) -> &'static str {
        self.names()[0]
    }

    /// Whether a history with `anomaly` violates this model.
    pub fn forbids(self, anomaly: Anomaly) -> bool {
        let ((forbidden, order, _), (_, group, _)) = (self.definition(), anomaly.kind.entry());
        forbidden & group == group && anomaly.order <= order
    }

    /// Whether the checker looks for the anomalies that distinguish this model from weaker ones.
    pub(super) fn is_fully_checked(self) -> bool {
        self.definition().2 == Checked::Fully
    }

    /// The order that the model guarantees.
    pub(super) fn order(self) -> Order {
        self.definition().1
    }

    /// Whether this model forbids every anomaly that `other` forbids.
    pub(super) fn implies(self, other: Consistency) -> bool {
        let (forbidden, others) = (self.definition().0, other.definition().0);
        forbidden & others == others && other.order() <= self.order()
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Consistency {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The error for a name that is not a [`Consistency`] model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown consistency model; expected one of {}", listed(Consistency::ALL))]
#[non_exhaustive]
pub struct UnknownConsistency;

impl FromStr for Consistency {
    type Err = UnknownConsistency;

    /// Also accepts the spellings of Clojure and SQL, such as `:read-committed` and `READ COMMITTED`.
    fn from_str(text: &str) -> Result<Consistency, UnknownConsistency> {
        let text = text.trim().trim_start_matches(':').replace([' ', '_'], "-");
        let is_named =
            |model: &Consistency| model.names().iter().any(|name| name.eq_ignore_ascii_case(&text));
        Consistency::ALL.iter().copied().find(is_named).ok_or(UnknownConsistency)
    }
}

/// Joins `items` with commas.
pub(super) fn listed(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
