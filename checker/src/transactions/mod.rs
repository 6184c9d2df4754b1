//! Checks the isolation of transactions by their dependency graph, and by a search for the order of their writes.
//!
//! The method is that of Kingsbury and Alvaro, *Elle: Inferring Isolation Anomalies from Experimental Observations*
//! (VLDB 2020). A transaction is a list of [`MicroOp`]s on lists or registers, and each value is written to a key at
//! most once. A read therefore identifies the transactions that it depends on. A cycle of dependencies is an
//! [`Anomaly`] in the sense of Adya, and each [`Consistency`] model forbids some anomalies.
//!
//! [`Source::read_transactions`](crate::Source::read_transactions) reads a file. This example builds a write skew:
//!
//! ```
//! use eraft_checker::Options;
//! use eraft_checker::transactions::MicroOp::{Append, Read, ReadList};
//! use eraft_checker::transactions::{Consistency, HistoryBuilder, Verdict};
//!
//! let mut events = HistoryBuilder::new();
//! events.invoke(0, &[Read("x", None), Append("y", "a")], 1, None)?;
//! events.invoke(1, &[Read("y", None), Append("x", "b")], 2, None)?;
//! events.ok(0, &[ReadList("x", vec![]), Append("y", "a")], 3, None)?;
//! events.ok(1, &[ReadList("y", vec![]), Append("x", "b")], 4, None)?;
//! let history = events.finish()?;
//!
//! let check = |model| history.check(&[model], &Options::default());
//! assert_eq!(check(Consistency::SnapshotIsolation).verdict, Verdict::Valid);
//! assert_eq!(check(Consistency::Serializable).anomalies[0].anomaly.to_string(), "G2-item");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A check is sound: if it reports an anomaly, then every execution that could have produced the history has that
//! anomaly or a worse one. The graph lacks the order of most writes to registers, and of appends that nobody read, so a
//! search then proves or refutes each model. If it reaches a limit first, the verdict is [`Verdict::Undecided`], and
//! [`Report::unproved`] names the model.

pub(crate) mod builder;
mod check;
mod consistency;
mod cycles;
mod explain;
mod graph;
pub(crate) mod history;
mod infer;
mod lists;
mod micro_op;
mod minimize;
mod parts;
mod picture;
#[cfg(feature = "cli")]
mod positions;
mod proofs;
mod registers;
mod report;
mod search;
mod solver;
mod write;

pub use builder::{Error, HistoryBuilder};
pub use consistency::{Anomaly, AnomalyKind, Consistency, Order, UnknownConsistency};
pub use graph::Dependency;
pub use history::{History, Outcome, Workload};
pub use micro_op::MicroOp;
pub use report::{Finding, Member, Report, Step, Verdict};
