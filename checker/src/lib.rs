//! Decides whether a recorded history is *linearizable*.
//!
//! Clients of a system ask for operations and are answered, many at the same time. The history is linearizable if one can
//! choose for each operation an instant between its invocation and its return so that a single sequential object, asked in
//! the order of these instants, would have given the same answers. An operation whose outcome is unknown (a timeout) may
//! take effect at any instant after its invocation, or never.
//!
//! # Use
//!
//! `default-features = false` leaves out the command `eraft-check` and what only that needs.
//!
//! [`check_jsonl`] reads and checks a history in the project's format; [`read_history`] also reads three others; [`check()`]
//! takes a [`History`] made by a [`HistoryBuilder`] and any [`Model`]. A counter, for example:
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
//!     type Ret = u32; // What is read; 0 for an add.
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
//! events.info(1)?; // A timeout: nobody knows whether 5 was added.
//! for (line, read) in [(2, 0), (4, 5), (6, 0)] {
//!     events.invoke(2, Op::Read, line, None)?;
//!     events.ok(2, read, None, line + 1, None)?;
//! }
//! let report = check(&Counter, &events.finish(), &Options::default());
//! assert_eq!(report.verdict, Verdict::Violation); // 5 cannot be taken back.
//! assert_eq!(report.core[0].invoked_line, 6);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # How it works
//!
//! The history is split by [`Model::key`]; parts that do not touch each other's state can be ordered one by one, and
//! their orders merged by time.
//!
//! Most parts need no search. If the answers carry the log index at which each operation took effect, that order is replayed,
//! and if it explains everything, that is proof. If every operation writes, appends to, or reads the whole content, and the
//! contents tell them apart ([`Model::reveal`]), then each read says which write it descends from and which appends came
//! between; all operations of one content must be together, and whether these groups can be put in an order is decided by
//! sorting them. Then a violation is told by two to six operations that contradict each other.
//!
//! Lists to which equal elements are appended need no search either: of two equal appends the one that returns first
//! comes first. And where a counter only rises, what its reads show says in which order they come; left is the question
//! which additions are between each read and the next ([`Model::tally`]). What waits in a queue leaves in the order in which it
//! came, so there the elements are sorted ([`Model::passage`]).
//!
//! For any other part the search walks over the events and keeps a set of *configurations*: a
//! state, and which of the open operations have been *placed* (have had their instant). At an invocation the operation
//! becomes open. At a return, every configuration in which the operation is not placed is extended by all sequences of
//! open operations that end with it; those that cannot be extended are dropped, and if none is left the history is not
//! linearizable. Placing operations this late (*just in time*) loses nothing: an instant may be moved to just before the
//! next return, together with all instants in between and in the same order, since no operation returns in between and
//! all that are moved were invoked before.
//!
//! Sets of configurations explode, so some are left out. Each time the reason is that two instants can be exchanged:
//!
//! - **Eager reads.** An operation of class [`Class::ReadOnly`] that is legal in a configuration is placed there and then.
//!   If a linearization goes on from here and places it later, move its instant here: it is legal here, nothing changes
//!   for what comes in between, because a read leaves the state alone, and nothing changes where it was, for the same
//!   reason. A read of unknown outcome constrains nothing and is left out of the search.
//! - **Free operations.** An operation is free if it is not placed and need not be. Operations of unknown outcome are,
//!   from the start. And when a [`Class::BlindWrite`] is placed, every other open operation that is legal everywhere
//!   becomes free, be it a blind write or an append ([`Reveal::Appends`]): if nothing else places it, its instant is just
//!   before the one that was placed, and what it does is overwritten before any read sees it.
//! - **Dominance.** Of two configurations in the same state, one may be able to go on in every way that the other can; the
//!   other is dropped. That is so if it has free whatever non-read is not the same in both, for a free operation can be
//!   placed where the other places it and dropped where the other has none left to place; and has placed every read that
//!   the other has placed, for a read that is placed already is left out where the other places it.
//! - **Twins.** Of two open operations with equal request and answer, or two blind writes that lead to the same state, the
//!   one that returns first is placed first: if it
//!   comes later in a linearization, exchange the two; it comes earlier than before, but both are open, and the other later
//!   than before, but before the return of the first and so before its own. If the linearization drops the first one, then
//!   it was free. Either the outcomes of both are unknown, and the second can be dropped in its stead; or both are blind
//!   writes, and placing the first makes the second free. Of appends one may be free and the other not, if it was invoked
//!   after the write that hides the first; then both are tried.
//! - **Unseen writes.** Behind a [`Class::BlindWrite`] that no read saw, no other one is placed next: without the first the
//!   state is the same, and the first is free. The same is true behind a free operation that no read saw, and a free
//!   operation other than a blind write is not placed where it changes nothing.
//! - **Focus.** [`Model::focus`] merges states that no operation of the part can ever tell apart. For the store these are
//!   the values that are not a prefix of anything that is read or compared with; see [`models::kv`].
//!
//! If the set becomes wide all the same, other searches take turns with the first. One places the same operations at
//! the same instants, but follows one configuration to the end before it looks at others (*depth first*), and remembers
//! for each return what it tried there. Others keep only the likeliest configurations, those that needed the fewest
//! operations of unknown outcome: where many timed out, nearly every state can be reached at any time, and most orders
//! differ only in what they use up for it. One of them is for accounts ([`Model::entry`]), such as those of a bank: it
//! looks for the transfers that together lead to what a read shows. The first answer counts; the turns are counted in
//! steps, so it is always the same. Only where time is the bound and not steps do several threads search one partition, each
//! in one of these ways: whichever comes first is right ([`Options::jobs`]).
//!
//! Three kinds of answers are found to be impossible before any of that, whichever operations timed out: a state that no
//! operation can have left; one that was there before the first change and that nothing brings back; and accounts that hold
//! more, or less, than all that may have come in and gone out.
//!
//! [`Online`] does the same while the history is being recorded, and keeps no more than what can still matter.
//!
//! [`minimize`] makes a violation small; [`verify`] checks the order that [`linearize`] gives, in linear time.
//!
//! No answer depends on these arguments alone. "Linearizable" is told only after an order of the operations has been
//! replayed from scratch against the model; the tests compare both verdicts with brute force and with another checker, on
//! thousands of random histories. A search that costs more than [`Options`] allow is *undecided*, never a verdict.

pub mod check;
mod engine;
mod evidence;
pub mod generate;
pub mod history;
pub mod model;
pub mod models;
pub mod online;
mod partition;
mod picture;
mod read;
pub mod recorder;
pub mod report;
mod sorted;
pub mod value;
mod verify;

pub use check::minimize::minimize;
pub use check::{Options, check, linearize};
pub use history::{History, HistoryBuilder, Operation, Outcome};
pub use model::{Class, Content, Entry, Model, Passage, Reveal, Tally};
pub use models::ModelKind;
pub use models::event::{Event, EventType, FieldError, Wire};
pub use online::{Online, OnlineOptions};
pub use picture::{Interval, html, picture};
pub use read::jsonl::write_jsonl;
pub use read::lines::Malformed;
pub use read::witness::WITNESS_FORMAT;
pub use read::{AnyHistory, Format, Guess, Source, check_jsonl, follow_jsonl, read_history};
pub use recorder::{Call, Recorder};
pub use report::{Evidence, Report, Role, Verdict};
pub use value::Value;
pub use verify::{Flaw, verify};
