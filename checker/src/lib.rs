//! A linearizability checker for recorded histories. The module [`transactions`] checks their isolation instead.
//!
//! A history records the operations of concurrent clients. It is *linearizable* if each operation can be
//! assigned a *linearization point* between its invocation and its return, such that a sequential object that
//! executes the operations in that order returns the same results. An operation with an unknown outcome, such
//! as a timeout, may take effect at any point after its invocation, or never.
//!
//! # Usage
//!
//! Set `default-features = false` to omit the `eraft-check` command and its dependencies.
//!
//! [`check_jsonl`] reads and checks a history in eraft's JSON Lines format, and [`read_history`] also reads
//! other formats, such as those of Jepsen and Porcupine. [`check()`] takes any [`Model`] and a [`History`]
//! built with a [`HistoryBuilder`]. This example checks a counter:
//!
//! ```
//! use eraft_checker::{HistoryBuilder, Model, Options, Verdict, check};
//!
//! #[derive(Clone)]
//! struct Counter;
//!
//! #[derive(Clone, Debug, PartialEq, Eq, Hash)]
//! enum Op { Add(u32), Read }
//!
//! impl Model for Counter {
//!     type State = u32;
//!     type Op = Op;
//!     type Ret = u32; // The value read; 0 for an add.
//!     type Key = (); // One counter: a single partition.
//!
//!     fn init(&self) -> u32 { 0 }
//!
//!     fn step(&self, state: &u32, op: &Op, ret: Option<&u32>) -> Option<u32> {
//!         match op {
//!             Op::Add(amount) => Some(state + amount),
//!             Op::Read => ret.is_none_or(|read| read == state).then_some(*state),
//!         }
//!     }
//! }
//!
//! let mut events = HistoryBuilder::new();
//! events.invoke(1, Op::Add(5), 1, None)?;
//! events.info(1)?; // A timeout: it is unknown whether 5 was added.
//! for (line, read) in [(2, 0), (4, 5), (6, 0)] {
//!     events.invoke(2, Op::Read, line, None)?;
//!     events.ok(2, read, None, line + 1, None)?;
//! }
//! let report = check(&Counter, &events.finish(), &Options::default());
//! assert_eq!(report.verdict, Verdict::Violation); // The add cannot be undone.
//! assert_eq!(report.core[0].invoked_line, 6);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # How it works
//!
//! The history is partitioned by [`Model::key`]. Partitions share no state, so each is linearized
//! independently and the orders are merged by time.
//!
//! ## Fast paths
//!
//! Most partitions need no search:
//!
//! - If results carry the log index at which each operation took effect, that order is replayed. A successful
//!   replay proves linearizability.
//! - If every operation writes, appends to or reads the whole value, and the values identify the operations
//!   ([`Model::reveal`]), each read identifies its write and the appends in between. The operations on one
//!   written value must be contiguous, and sorting these groups decides whether they can be ordered. A
//!   violation is then explained by two to six contradicting operations.
//! - In a list with repeated elements, the first of two equal appends to return is placed first.
//! - The reads of a counter that only increases are ordered by value, which leaves only the question of which
//!   additions lie between consecutive reads ([`Model::tally`]).
//! - The elements of a FIFO queue leave in the order in which they arrived, so they can be sorted
//!   ([`Model::passage`]).
//!
//! ## The search
//!
//! For any other partition, the search processes the events in order and maintains a set of *configurations*.
//! A configuration is a state, plus the set of pending operations that are *placed*, meaning that they have
//! been given a linearization point. At a return, each configuration in which the operation is not yet placed
//! is extended by all sequences of pending operations that end with it. Configurations that cannot be
//! extended are dropped, and if none remain, the history is not linearizable.
//!
//! Placing operations this late (*just in time*) loses no linearization. Any point can be delayed until just
//! before the next return, along with all points in between and in the same order, because no operation
//! returns in between and all the moved operations have already been invoked.
//!
//! The set of configurations can grow exponentially, so the search applies the following reductions, each
//! justified by an exchange argument:
//!
//! - **Eager reads.** A [`Class::ReadOnly`] operation is placed as soon as it is legal. If a linearization
//!   places it later, it can be moved here: it is legal here, and moving it affects no other operation
//!   because it does not change the state. A read with an unknown outcome constrains nothing and is ignored.
//! - **Free operations.** An operation is *free* if it is unplaced and does not need to be placed. Operations
//!   with an unknown outcome are free from the start. Placing a [`Class::BlindWrite`] also frees every other
//!   pending blind write or append ([`Reveal::Appends`]), since those are legal in any state. Unless such an
//!   operation is placed later, its point is just before the blind write, which overwrites its effect before
//!   any read sees it.
//! - **Dominance.** A configuration is dropped if another with the same state can continue in every way that
//!   it can. This holds if every non-read whose status differs is free in the other configuration, and the
//!   other has placed every read that this one has. A free operation can be placed or dropped as needed, and
//!   an already placed read can be skipped.
//! - **Twins.** Two pending operations are *twins* if they have the same request and result, or are blind
//!   writes that lead to the same state. The twin that returns first is placed first. If a linearization
//!   places it second, the two can be swapped: it moves to an earlier point at which both are pending, and
//!   the other moves to a point before the first twin's return and hence before its own. If a linearization
//!   drops the first twin, that twin was free. Then either both outcomes are unknown and the second can be
//!   dropped instead, or both are blind writes and placing the first frees the second. Of two appends, one
//!   may be free while the other is not, because it was invoked after the write that hides the first; in that
//!   case both are tried.
//! - **Unobserved writes.** A [`Class::BlindWrite`] is never placed directly after another that no read
//!   observed, because omitting the first gives the same state and leaves it free. The same applies after an
//!   unobserved free operation. A free operation other than a blind write is not placed where it changes
//!   nothing.
//! - **Focus.** [`Model::focus`] merges states that no operation in the partition can distinguish. For the
//!   key-value model, these are the values that are not a prefix of any value that is read or compared; see
//!   [`models::kv`].
//!
//! If the set still grows large, other searches are interleaved with the first. A depth-first search uses the
//! same linearization points, but follows one configuration to the end before trying others, and memoizes its
//! attempts at each return. Heuristic searches keep only the most likely configurations, which are those that
//! use the fewest unknown-outcome operations. They help with many timeouts, when almost any state is
//! reachable and most orders differ only in which timed-out operations they use. One heuristic search is
//! specialized for accounts ([`Model::entry`]), and looks for sets of transfers that produce the balances
//! that were read.
//!
//! The first result wins. Turns are measured in steps, so the outcome is deterministic. Only when a check is
//! limited by time rather than steps do these searches race on separate threads ([`Options::jobs`]).
//!
//! Three kinds of violation are detected before those searches start, regardless of which operations timed
//! out: observing a state that no operation can produce; observing a state from before the first change that
//! nothing can restore; and observing account balances outside the bounds set by all possible transfers.
//!
//! ## Online checking, minimization and verification
//!
//! [`Online`] checks a history while it is being recorded, and retains only the operations that can still
//! affect the verdict.
//!
//! [`minimize`] reduces a violation to a few operations. [`verify`] checks an order returned by [`linearize`]
//! in linear time.
//!
//! No verdict relies on the arguments above alone. A history is reported as linearizable only after an order
//! has been replayed against the model from the initial state. The tests compare both verdicts with brute
//! force and with another checker on thousands of random histories. A check that exceeds the limits in
//! [`Options`] is reported as *undecided*.

mod check;
mod engine;
mod evidence;
mod generate;
mod history;
pub mod internal;
mod model;
pub mod models;
mod online;
mod partition;
mod picture;
mod private;
mod read;
mod recorder;
mod report;
mod sorted;
mod start;
mod survey;
mod text;
pub mod transactions;
mod value;
mod verify;

pub use check::minimize::minimize;
pub use check::{Options, check, linearize};
pub use history::{Failed, History, HistoryBuilder, Misfit, Note, Operation, Optional, Outcome, Position};
pub use model::{Class, Content, Entry, Model, Passage, Reveal, Tally, Touch};
pub use models::ModelKind;
pub use models::event::{Event, EventType, FieldError, Wire};
pub use online::{Online, OnlineOptions};
pub use picture::{Caption, Interval, intervals, picture};
pub use read::jsonl::write_jsonl;
pub use read::lines::Malformed;
pub use read::transactions::Recording;
pub use read::witness::WITNESS_FORMAT;
pub use read::{AnyHistory, Format, Guess, Source, check_jsonl, follow_jsonl, read_history};
pub use recorder::{Call, Recorder};
pub use report::{Evidence, Limit, Report, Role, Verdict};
pub use value::Value;
pub use verify::{Flaw, verify};
