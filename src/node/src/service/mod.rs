//! The service of a node: everything that clients, operators and other groups reach over gRPC.
//!
//! | file | responsibility |
//! |---|---|
//! | `streams.rs` | receives requests from client streams and unary calls, and sends the replies |
//! | `requests.rs`, `answered.rs` | execute each request once on the replica, and deliver the replies to the streams |
//! | `served.rs` | the trait that translates requests into commands and queries, and results into replies |
//! | `kv.rs`, `ctrler.rs`, `application.rs`, [`shardkv`] | implementations of that trait for each state machine |
//! | `writes.rs`, `changes.rs` | prepare conditional and idempotent writes; report changed keys to watchers |
//! | `room.rs`, `expiry.rs`, `records.rs` | admit writes to a full group; expire and bound idempotency records |
//! | `txn/` | the leader's part of versions, transactions, leases and events |
//! | `members.rs` | reports changes of the members to long-lived clients |
//! | `unsent.rs` | limits the memory of responses that clients have not read |
//! | `gateway/` | the HTTP and typed gRPC APIs, which forward requests to the right group and leader |
//! | `api.rs`, `standalone.rs` | add those APIs to a server; run them without a node |
//! | `operators.rs`, `controls.rs` | status, members and leadership; settings |
//! | `health.rs` | liveness and readiness checks |
//! | `access.rs`, `audit.rs`, `rate_limiter.rs` | authorization, the audit log, and per-client rate limits |
//! | `fencing.rs`, `epochs.rs`, [`recovery`] | identity checks on requests; the registered identities; forced recovery and unfencing |
//! | `backup.rs` | streams all user keys for a backup |
//! | [`node`], `listen.rs` | a whole node, and its connections |

mod access;
mod answered;
#[cfg(not(madsim))]
mod api;
mod application;
mod audit;
mod backup;
mod changes;
mod controls;
mod ctrler;
mod epochs;
#[cfg(all(test, not(madsim)))]
mod error_code_tests;
mod expiry;
mod fencing;
#[doc(hidden)] // shared with the simulator and the command line
pub mod gateway;
#[cfg(not(madsim))]
pub(crate) mod health;
mod in_flight;
mod kv;
mod listen;
mod load;
mod measured;
mod members;
pub mod node;
mod operators;
mod rate_limiter;
mod records;
pub mod recovery;
mod replies;
mod requests;
mod room;
mod served;
pub mod shardkv;
mod stamps;
#[cfg(not(madsim))]
#[doc(hidden)] // shared with the command line
pub mod standalone;
mod streams;
mod txn;
mod unsent;
mod writes;

#[doc(hidden)]
pub use backup::checksum as backup_checksum;
#[doc(hidden)]
pub use controls::Controls;
#[cfg(not(madsim))]
pub(crate) use listen::{Authenticator, traffic};
#[cfg(not(madsim))]
#[doc(hidden)] // shared with eraft-etcd
pub use listen::{ClientPorts, CustomService, Handler};
#[cfg(not(madsim))]
pub(crate) use measured::command_of;
#[cfg(not(madsim))]
#[doc(hidden)]
pub use operators::status;
#[doc(hidden)]
pub use rate_limiter::RateLimiter;
pub use requests::{ClientService, DEADLINE_MS_MAX};
pub use served::{Action, Refusal, Served, of_reply};
pub use streams::REQUESTS_PER_STREAM_MAX;

#[doc(hidden)]
pub use served::Action as Wanted; // its name in earlier versions
