//! The service of a node: everything that clients, operators and other groups reach over gRPC.
//!
//! | file | what |
//! |---|---|
//! | `streams.rs` | takes requests from client streams and single calls, and sends the replies |
//! | `requests.rs`, `answered.rs` | has the replica execute each request, once, and takes the replies back to the streams |
//! | `served.rs` | what a machine does for that: it translates requests into commands and queries, and replies back |
//! | `kv.rs`, `ctrler.rs`, `application.rs`, [`shardkv`] | the same for each machine |
//! | `operators.rs`, `controls.rs` | status, members and leadership; settings |
//! | `health.rs` | whether a node lives, and whether clients should use it |
//! | `access.rs`, `audit.rs`, `rate_limiter.rs` | what each call needs, what operators have asked for, how often clients may ask |
//! | `fencing.rs`, [`recovery`] | identity checks on requests; forced recovery and unfencing |
//! | `backup.rs` | a copy of all users' keys |
//! | [`node`], `listen.rs` | a whole node, and its connections |

mod access;
mod answered;
mod application;
mod audit;
mod backup;
mod controls;
mod ctrler;
#[cfg(all(test, not(madsim)))]
mod error_code_tests;
mod fencing;
#[cfg(not(madsim))]
pub(crate) mod health;
mod in_flight;
mod kv;
mod listen;
mod measured;
pub mod node;
mod operators;
mod rate_limiter;
pub mod recovery;
mod replies;
mod requests;
mod room;
mod served;
pub mod shardkv;
mod stamps;
mod streams;

#[cfg(not(madsim))]
#[doc(hidden)]
pub use backup::checksum as backup_checksum;
#[doc(hidden)]
pub use controls::Controls;
#[cfg(not(madsim))]
pub(crate) use listen::Authenticator;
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
