//! The Raft core: a pure state machine that replicates a log across a group of nodes.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! The core performs no I/O. It turns each [`Input`] into [`Effect`]s, which the surrounding I/O layer (the
//! *shell*) executes.
//!
//! Section numbers refer to Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*
//! (summarized in its figure 2), or, where stated, to Ongaro's dissertation, *Consensus: Bridging Theory and
//! Practice*.
//!
//! `mutate!(mutants, correct, Name => wrong)` marks a mutant: a deliberate bug used for mutation testing.
//! Release builds compile only `correct`, so you can skip everything after it when reading the protocol.
//!
//! # Overview
//!
//! The **leader** appends entries to its **log** and replicates them to the other nodes. An entry that is
//! durable on a majority is **committed** and will be in the log of every future leader. Each node applies
//! committed entries to its state machine in order, so all replicas go through the same states.
//!
//! Time is divided into increasing **terms**. A node ignores leaders of earlier terms, and becomes a follower
//! when it receives a message from a later term. A node votes at most once per term, so a term has at most
//! one leader (5.2).
//!
//! # Elections
//!
//! A follower that has not heard from a leader for an election timeout asks the others whether they *would*
//! vote for it (PreVote, dissertation 9.6). It increments its term and sends RequestVote only if a majority
//! would. A node grants its vote if it is not hearing from a leader, has not voted for another candidate in
//! this term, and the candidate's log is at least as up to date as its own (5.4.1). The last condition
//! preserves committed entries: the majority that stores an entry overlaps every voting majority, and a node
//! in both rejects a candidate that lacks the entry.
//!
//! Once per election timeout, the leader checks that a majority is still responding and steps down if not
//! (CheckQuorum). This stops a partitioned leader from accepting proposals that it can never commit. A leader
//! also steps down if its disk stalls.
//!
//! A follower need not wait for the timeout if it has evidence that its leader's process has died
//! ([`Raft::suspect_leader`]).
//!
//! # Replication
//!
//! AppendEntries carries the position just before its entries. A follower whose log lacks that position
//! rejects the message with a conflict hint. The leader backtracks one term at a time until the logs match,
//! then overwrites the rest of the follower's log (5.3). A follower truncates only on an actual conflict, so
//! a delayed message whose entries it already has changes nothing. Once the logs match, the leader pipelines
//! AppendEntries within a window bounded in messages and bytes.
//!
//! A leader never resends entries that a member has acknowledged. Acknowledgements from a lost disk must
//! therefore not count for its replacement: the node keeps its ID, but participates again only after the log
//! records its new data directory ([`Input::Identify`]).
//!
//! An entry is committed when a majority stores it **and it belongs to the leader's current term**; earlier
//! entries are committed along with it. Figure 8 of the paper shows how committing an older entry by counting
//! replicas can lose it. A new leader therefore starts its term with a no-op entry.
//!
//! # Leadership transfer
//!
//! An operator can choose the next leader (dissertation 3.10). The leader stops accepting proposals, brings
//! the target up to date and sends it TimeoutNow. The target's RequestVote is the only kind that nodes
//! consider while they are hearing from a leader. If the target has not taken over within an election
//! timeout, the leader aborts the transfer and resumes normal operation.
//!
//! # Durability
//!
//! The core never waits for the disk. It requests a write with [`Effect::Persist`] and learns of its
//! completion from [`Input::Persisted`]. A message that depends on a write names it in `after`, and the shell
//! holds the message until that write is durable. As a result:
//!
//! - Votes and AppendEntries acknowledgements are sent only after their write is durable.
//! - A leader counts its own log, and a candidate its own vote, only once they are durable.
//! - A candidate sends RequestVote only once its term and log are durable.
//! - Entries are applied only once they are locally durable.
//!
//! # Reads
//!
//! Linearizable reads use ReadIndex and append no entry (dissertation 6.4). The leader records its commit
//! index, confirms its leadership by waiting for a majority to acknowledge a later heartbeat, and serves the
//! read once that index is applied. The commit index is known to be current only after the leader has
//! committed an entry of its own term. Pending reads share one round of heartbeats.
//!
//! # Snapshots
//!
//! Entries covered by the durable state machine are compacted away. A follower that needs compacted entries
//! receives a snapshot instead (InstallSnapshot). The core decides when to send one, and the shell transfers
//! the data. The snapshot is made durable before the log is reset to it (section 7).
//!
//! # Membership
//!
//! Membership is stored in the log. The latest membership entry is in effect whether or not it is committed,
//! and truncating it reverts the membership. Changes use joint consensus, in which decisions need a majority
//! of both the old and the new voters (dissertation 4.3). Learners replicate the log but do not vote. All
//! quorums are computed by [`quorum`], and `change.rs` describes the steps of a change.
//!
//! # Not implemented
//!
//! Lease reads are deliberately omitted, because a paused process could serve reads under an expired lease.

pub mod bootstrap;
mod change;
mod effect;
mod election;
mod failover;
mod log;
mod membership;
mod message;
#[cfg(feature = "mutants")]
mod mutated;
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
#[cfg(feature = "proto")]
pub mod wire;
mod writes;

pub use effect::{Base, Effect, HardState, Input, Persist, Refusal, Timer};
pub use eraft_base::types::{Position, RequestId, WriteId};
pub use log::{Log, LogError};
pub use membership::{MemberRecord, Membership};
pub use message::{Body, ENTRY_OVERHEAD_BYTES, Entry, Message, Payload};
pub use progress::{Flow, Inflight, Progress, Window};
pub use raft::{Config, Leader, Raft, Role};
pub use read::Reads;
pub use transfer::Transfer;
