//! The Raft core: a pure state machine that keeps the logs of a group of nodes the same.
//!
//! Sources: Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm* (the paper; its figure 2 is
//! the summary), and Ongaro's dissertation, *Consensus: Bridging Theory and Practice*. Rules below name their section.
//!
//! A line `planted!(…)` is a bug on purpose, by which the tests are tested; a release has none. To learn the protocol, skip
//! these lines, and read the `let mut` before one as a `let`.
//!
//! # What a group does
//!
//! Nodes hold a **log** of entries. A **leader** appends entries and sends them to the others; an entry that a majority
//! holds durably is **committed**, and from then on every leader there will ever be holds it. Each node applies
//! committed entries in order to its state machine, so all machines go through the same states.
//!
//! Time is divided into **terms**, numbered upwards. A node follows no leader of an earlier term than its own; a
//! message of a later term makes it a follower of that term. In one term a node votes once, so a term has at most one
//! leader (5.2).
//!
//! # Elections
//!
//! A follower that hears no leader for an election timeout asks the others whether they *would* vote for it
//! (pre-vote, dissertation 9.6). Only if a majority would does it raise its term and ask for votes. A voter says yes if
//! it hears no leader itself, has not voted for another in this term, and the candidate's log is at least as up to date
//! as its own (5.4.1). The last rule is why committed entries survive: a majority holds the entry, a majority votes,
//! and at least one voter belongs to both and refuses a candidate without the entry.
//!
//! A leader checks once per election timeout that a majority still answers, and steps down if not, so that a
//! leader that was cut off does not go on taking proposals that it can never commit. It also steps down if its disk stands
//! still.
//!
//! # Replication
//!
//! An append names the position just before its entries. A follower that does not hold that position refuses and says
//! where its log may part from the leader's; the leader goes back, a whole term at a time, until the logs meet, and
//! from there on its log replaces the follower's (5.3). Only a real conflict truncates: an append that comes late and
//! is already contained changes nothing. Once the logs have met, appends go out ahead of their answers, within a window
//! of entries and bytes.
//!
//! A leader relies on what a member has acknowledged and never sends entries from before that point again. So what a
//! lost disk has acknowledged must not count for the one that replaces it: the node keeps its id, and takes part again only
//! once the log names its new data directory ([`Input::Identify`]).
//!
//! An entry is committed when a majority holds it **and it is of the leader's own term**; earlier entries are committed
//! with it. Figure 8 of the paper shows how counting an old entry loses it again. A new leader therefore opens its term
//! with an entry that says nothing.
//!
//! # Leadership transfer
//!
//! An operator may name the next leader (dissertation, section 3.10). The leader takes no more proposals, brings the
//! target up to date and tells it to ask for votes at once; only such a request is heard by nodes that still have a
//! leader. If the target has not taken over within an election timeout, the leader goes on.
//!
//! # Durability
//!
//! Nothing here waits for a disk. A write leaves as [`Effect::Persist`] and comes back as [`Input::Persisted`]; what
//! must not be said before it is durable is sent with `after` naming the write, and the shell keeps it until then
//! (`persisted` in `src/replica/driver/effects.rs`). So:
//!
//! - a vote, and an acknowledgement of entries, leave after their write;
//! - a leader counts itself, and a candidate its own vote, only once they are durable;
//! - a candidate asks for votes only once its term and its log are durable;
//! - entries are applied only once they are durable here.
//!
//! # Reads
//!
//! A linearizable read needs no entry: it takes the commit index, waits until a majority has answered a later heartbeat,
//! which shows that this node still led, and reads the state at that index (dissertation 6.4). The commit index is only
//! right once an entry of the leader's own term is committed. All reads that wait share a round of heartbeats.
//!
//! # Snapshots
//!
//! What the durable state covers is dropped from the log. A follower that needs dropped entries is sent the state
//! instead. The core decides that it happens, the shell moves the bytes; the new state is durable before the log is
//! reset to it (section 7).
//!
//! # Membership
//!
//! Members are part of the log: the latest entry that names them is in force, committed or not, and a truncated one
//! takes its members with it. While a change is under way decisions need a majority of both the old and the new voters
//! (dissertation 4.3); learners get the log and decide nothing. All quorums are computed by [`quorum`]. `change.rs`
//! explains the steps of a change.
//!
//! # Not implemented
//!
//! Lease reads, on purpose: a paused process serves an expired lease.

mod change;
mod effect;
mod election;
pub mod founding;
mod log;
mod membership;
mod message;
mod progress;
pub mod quorum;
#[allow(clippy::module_inception)] // the module is named after its type `Raft`
mod raft;
mod read;
mod replication;
#[cfg(test)]
mod script;
mod snapshot;
mod transfer;
mod writes;

pub use effect::{Base, Effect, HardState, Input, Persist, Refusal, RequestId, Timer, WriteId};
pub use log::{Log, LogError};
pub use membership::{MemberRecord, Membership};
pub(crate) use message::NUMBER_MAX;
pub use message::{Body, ENTRY_OVERHEAD_BYTES, Entry, Message, Payload, Position};
pub use progress::{Flow, Inflight, Progress, Window};
pub use raft::{Config, Leader, Raft, Role};
pub use read::Reads;
pub use transfer::Transfer;
