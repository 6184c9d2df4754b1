//! Anomalies, and the consistency models that forbid them. Both have Elle's names, where Elle has one.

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

/// A kind of anomaly. Up to `G2Item`, the more serious kinds come first.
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
    /// A read that does not return the last write of its own transaction to that key. It is also [`AnomalyKind::Internal`].
    MissedOwnWrite,
    /// Reads of a list that fit no single order of its appends.
    IncompatibleOrder,
    /// A cycle of write-write and write-read dependencies.
    G1c,
    /// A read that contradicts the earlier operations of its transaction.
    Internal,
    /// A transaction reads a key and then writes it, but another transaction's write comes in between.
    LostUpdate,
    /// A cycle with exactly one read-write dependency.
    GSingle,
    /// A cycle with several read-write dependencies, none of them adjacent.
    GNonadjacent,
    /// A cycle with adjacent read-write dependencies.
    G2Item,
    /// Observed transaction vanishes: a transaction reads another's write, and afterwards misses one of its writes.
    Otv,
    /// A transaction reads one write of another transaction, and misses another.
    FracturedRead,
    /// A transaction misses a write that it depends on through a chain of reads.
    CausalityViolation,
}

// The groups of anomalies that models forbid, in addition to those that all models forbid.
const G1: u16 = 1;
const INTERNAL: u16 = 2;
const LOST_UPDATE: u16 = 4;
const SINGLE: u16 = 8;
const NONADJACENT: u16 = 16;
const ADJACENT: u16 = 32;
const OTV: u16 = 64;
const FRACTURED: u16 = 128;
const CAUSALITY: u16 = 256;
const ATOMIC: u16 = G1 | INTERNAL | OTV | FRACTURED;
const CAUSAL: u16 = ATOMIC | CAUSALITY;
const VIEW: u16 = CAUSAL & !INTERNAL | LOST_UPDATE | SINGLE;
const SNAPSHOT: u16 = VIEW | INTERNAL | NONADJACENT;
const SERIAL: u16 = SNAPSHOT | ADJACENT;

impl AnomalyKind {
    /// The name, the group and a short definition.
    pub(super) fn entry(self) -> (&'static str, u16, &'static str) {
        match self {
            Self::GarbageRead => ("garbage-read", 0, "a read of a value that no transaction wrote"),
            Self::DuplicateElements => ("duplicate-elements", 0, "an append took effect more than once"),
            Self::G0 => ("G0", 0, "write cycle"),
            Self::G1a => ("G1a", G1, "aborted read"),
            Self::DirtyUpdate => ("dirty-update", G1, "a committed write on top of an aborted one"),
            Self::G1b => ("G1b", G1, "intermediate read"),
            Self::FutureRead => ("future-read", G1, "a transaction read its own later write"),
            Self::MissedOwnWrite => ("missed-own-write", G1, "a transaction did not read its own last write"),
            Self::IncompatibleOrder => ("incompatible-order", G1, "a list has no single order of appends"),
            Self::G1c => ("G1c", G1, "circular information flow"),
            Self::Internal => ("internal", INTERNAL, "a transaction contradicts its own operations"),
            Self::LostUpdate => ("lost-update", LOST_UPDATE, "two transactions updated the same version"),
            Self::GSingle => ("G-single-item", SINGLE, "a cycle with one anti-dependency"),
            Self::GNonadjacent => {
                ("G-nonadjacent-item", NONADJACENT, "a cycle with nonadjacent anti-dependencies")
            }
            Self::G2Item => ("G2-item", ADJACENT, "a cycle with adjacent anti-dependencies"),
            Self::Otv => ("OTV", OTV, "a fractured read in which an observed transaction vanishes"),
            Self::FracturedRead => {
                ("fractured-read", FRACTURED, "a transaction missed a write that must be visible to it")
            }
            Self::CausalityViolation => {
                ("causality-violation", CAUSALITY, "a transaction missed a write in its causal past")
            }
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

/// How the checker proves a model that forbids none of the anomalies in the dependency graph.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Proof {
    /// The graph suffices, because the writes can follow any topological order of it.
    Graph,
    /// A search finds an order that avoids this kind of anomaly.
    Search(AnomalyKind),
    /// The checker looks for only some of the model's anomalies, and proves it through this stronger model.
    Through(Consistency),
}

macro_rules! models {
    ($($variant:ident $name:literal $(or $alias:literal)*: $forbidden:expr, $order:ident, $proof:expr;)*) => {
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

            fn definition(self) -> (u16, Order, Proof) {
                use AnomalyKind::*;
                use Consistency::*;
                use Proof::*;
                match self { $(Consistency::$variant => ($forbidden, Order::$order, $proof),)* }
            }
        }
    };
}

models! {
    ReadUncommitted "read-uncommitted" or "PL-1": 0, None, Graph;
    ReadCommitted "read-committed" or "PL-2": G1, None, Graph;
    MonotonicView "monotonic-view" or "PL-2L": G1, None, Through(ConsistentView);
    MonotonicSnapshotRead "monotonic-snapshot-read" or "PL-MSR": G1, None, Through(SnapshotIsolation);
    MonotonicAtomicView "monotonic-atomic-view": G1 | OTV, None, Search(Otv);
    CursorStability "cursor-stability" or "PL-CS": G1 | LOST_UPDATE, None, Search(LostUpdate);
    ReadAtomic "read-atomic": ATOMIC, None, Search(FracturedRead);
    CausalCerone "causal-cerone": CAUSAL, None, Search(CausalityViolation);
    Prefix "prefix": CAUSAL, None, Through(SnapshotIsolation);
    UpdateAtomic "update-atomic": ATOMIC | LOST_UPDATE, None, Through(ParallelSnapshotIsolation);
    ParallelSnapshotIsolation "parallel-snapshot-isolation": VIEW | INTERNAL, None, Search(GSingle);
    ConsistentView "consistent-view" or "PL-2+": VIEW, None, Search(GSingle);
    ForwardConsistentView "forward-consistent-view" or "PL-FCV": VIEW, None, Through(SnapshotIsolation);
    UpdateSerializable "update-serializable" or "PL-3U": VIEW, None, Through(Serializable);
    RepeatableRead "repeatable-read" or "PL-2.99": SERIAL & !INTERNAL, None, Search(G2Item);
    SnapshotIsolation "snapshot-isolation" or "PL-SI": SNAPSHOT, None, Search(GNonadjacent);
    Serializable "serializable" or "conflict-serializable" or "PL-3": SERIAL, None, Search(G2Item);
    StrongSessionReadUncommitted "strong-session-read-uncommitted" or "strong-session-PL-1": 0, Process, Graph;
    StrongSessionReadCommitted "strong-session-read-committed" or "strong-session-PL-2": G1, Process, Graph;
    StrongSessionSnapshotIsolation "strong-session-snapshot-isolation": SNAPSHOT, Process, Search(GNonadjacent);
    StrongSessionSerializable "strong-session-serializable": SERIAL, Process, Search(G2Item);
    StrongReadUncommitted "strong-read-uncommitted" or "strong-PL-1": 0, Realtime, Graph;
    StrongReadCommitted "strong-read-committed" or "strong-PL-2": G1, Realtime, Graph;
    StrongSnapshotIsolation "strong-snapshot-isolation": SNAPSHOT, Realtime, Search(GNonadjacent);
    StrictSerializable "strict-serializable" or "strong-serializable" or "PL-SS": SERIAL, Realtime, Search(G2Item);
    StrongSessionReadAtomic "strong-session-read-atomic": ATOMIC, Process, Search(FracturedRead);
    StrongSessionCausal "strong-session-causal": CAUSAL, Process, Search(CausalityViolation);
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

    pub(super) fn proof(self) -> Proof {
        self.definition().2
    }

    /// The order that the model guarantees.
    pub(super) fn order(self) -> Order {
        self.definition().1
    }

    /// The model that forbids the same anomalies, but guarantees no order.
    pub(super) fn unordered(self) -> Consistency {
        let is_it =
            |other: &Consistency| other.definition() == (self.definition().0, Order::None, self.proof());
        Consistency::ALL.iter().copied().find(is_it).unwrap_or(self)
    }

    /// Whether this model forbids every anomaly that `other` forbids.
    pub(super) fn implies(self, other: Consistency) -> bool {
        let (forbidden, others) = (self.definition().0, other.definition().0);
        forbidden & others == others && other.order() <= self.order()
    }

    /// Whether a commit order that proves this model also proves `other`. Internal anomalies do not depend on the order.
    pub(super) fn implies_order_of(self, other: Consistency) -> bool {
        other.definition().0 & !(self.definition().0 | INTERNAL) == 0 && other.order() <= self.order()
    }

    /// A rank that is no lower than that of any model which this one implies.
    pub(super) fn strength(self) -> (u32, Order) {
        ((self.definition().0 & !INTERNAL).count_ones(), self.order())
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
