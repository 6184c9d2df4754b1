//! The Rust client of eraft, a sharded, linearizable key-value store.
//!
//! The stable API is the part of this crate that `eraft::client` and `eraft::history` re-export. The other items are internal.
//!
//! ```no_run
//! #[tokio::main]
//! async fn main() -> Result<(), eraft_client::Error> {
//!     let store = eraft_client::connect(["127.0.0.1:5001"]).await?;
//!     store.put("greeting", "hello").await?;
//!     assert_eq!(store.get("greeting").await?, Some("hello".into()));
//!     assert!(store.compare_and_set("greeting", "hello", "goodbye").await?);
//!     store.close().await;
//!     Ok(())
//! }
//! ```
//!
//! The address of any node is enough. A [`Store`] routes each request to the leader of the key's group, and retries it with
//! jittered backoff until its timeout. A write keeps its sequence number across retries, so it takes effect at most once.
//!
//! | Task | API |
//! |---|---|
//! | Set timeouts, TLS or the expected cluster | [`Store::builder`] |
//! | Read | [`Store::get`], [`Store::get_stale`], [`Store::scan`], [`Store::watch`] |
//! | Write | [`Store::put`], [`Store::append`], [`Store::delete`] |
//! | Write conditionally | [`Store::compare_and_set`], [`Store::put_if_absent`], [`Store::delete_if`] |
//! | Read and compare versions | [`Store::get_item`], [`Store::scan_items`], [`Store::transact`] |
//! | Change several keys atomically | [`Store::transact`] |
//! | Let keys expire, lock, elect a leader | [`Store::grant`], [`Store::keep_alive`], [`Store::lock`] |
//! | Receive every write under a prefix | [`Store::watch_prefix`] |
//! | Find out whether a failed write may have taken effect | [`Error`] |
//!
//! # The lower-level client
//!
//! [`Client`] also changes the shard placement, sends commands to custom state machines, and records a [`history`] for the
//! linearizability checker. Its operations return an [`Outcome`]. This example creates a client of a sharded store. Use
//! [`Client::new`] for a single group.
//!
//! ```no_run
//! use eraft_client::{Addresses, Client, ClientOptions, Env, named_members};
//!
//! fn client() -> Result<Client, Box<dyn std::error::Error>> {
//!     let ctrlers: Addresses = "db1:5001,db2:5001,db3:5001".parse()?;
//!     let mut env = Env::system("my service")?;
//!     // Only with TLS.
//!     let files = eraft_tls::Files { own: None, ca: Some("ca.crt".into()) };
//!     env.link = eraft_tls::client(files)?;
//!     Ok(Client::sharded(ClientOptions::new(named_members(&ctrlers, &env.link)), env, None))
//! }
//! ```
#![allow(
    async_fn_in_trait,
    reason = "each extension trait has one implementation, so callers see whether its futures are `Send`"
)]

mod application;
mod batch;
mod cluster;
mod connection;
mod context;
mod controllers;
mod ctrler;
mod discover;
mod endpoints;
mod epochs;
mod error;
#[cfg(all(test, not(madsim)))]
mod error_code_tests;
mod follow;
mod forwarding;
mod group;
pub mod history;
mod host;
pub mod internal;
mod lost_configs;
mod members;
mod patience;
mod scan;
mod session;
mod shards;
pub mod store;
#[cfg(all(test, not(madsim)))]
mod testing;
#[cfg(all(test, not(madsim)))]
mod tests;
mod transfer;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

#[doc(no_inline)]
pub use bytes::Bytes;

use crate::history::{Operation, OperationResult, Outcome as Recorded, Recorder};
pub use controllers::Controllers;
pub use ctrler::{ConfigCache, Found, Which};
pub use discover::{Discovered, Topology, discover};
pub use endpoints::Endpoints;
pub use epochs::Epochs;
pub use eraft_base::addresses::Addresses;
pub use eraft_base::errors::ErrorCode;
use eraft_base::mutants::Mutants;
use eraft_base::types::{NodeId, ShardId};
pub use eraft_env::Env;
use eraft_env::timers::Moment;
use eraft_env::trace::TraceId;
use eraft_proto::kv::{self as pb, done, mutation, mutation_result, request};
pub use error::Error;
pub use host::Host;
#[cfg(not(madsim))]
pub use members::look_up;
pub use members::{members, named_members};
pub use scan::Page;
#[cfg(not(madsim))]
pub use store::{Builder, connect};
pub use store::{IntoBytes, Scan, Store, Watch};
pub use transfer::Handover;

use cluster::Cluster;
use context::Context;
use follow::Follower;
use group::Group;
use session::Session;
use session::{Request, Router};
use shards::Shards;

/// The timeout for closing a session, in milliseconds.
pub const CLOSE_MS: u64 = 1_000;

/// The options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The members of the group. For a sharded store, its controllers.
    pub nodes: BTreeMap<NodeId, SocketAddr>,
    /// The name or the ID of the cluster that the nodes must belong to; empty for the first cluster that answers.
    pub cluster_id: String,
    /// The simulator's number of this client; 0 otherwise.
    pub number: u64,
    /// The node that this client runs in, if any.
    pub node: Option<NodeId>,
    /// The overall timeout. An operation without a response by then ends as unknown or refused.
    pub deadline_ms: u64,
    /// The time without a sign of life after which the client leaves a node. It keeps waiting for a slow leader, up to the deadline,
    /// and allows more time on a slow link.
    pub attempt_ms: u64,
    /// The backoff between attempts grows from the first value to the second, with jitter.
    pub backoff_ms: (u64, u64),
    /// The servers' session window: the maximum number of mutations in flight (per shard in a sharded store). Further
    /// mutations are queued.
    pub session_window: u64,
    /// The active mutants; zero-sized without the `mutants` feature.
    pub mutants: Mutants,
}

impl ClientOptions {
    /// The defaults for a group.
    pub fn new(nodes: BTreeMap<NodeId, SocketAddr>) -> Self {
        Self {
            nodes,
            cluster_id: String::new(),
            number: 0,
            node: None,
            deadline_ms: 10_000,
            attempt_ms: 1_000,
            backoff_ms: (5, 250),
            session_window: 64,
            mutants: Mutants::default(),
        }
    }
}

/// The outcome of an operation.
///
/// The compiler warns if an outcome is discarded, because the operation may have failed:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// async fn save(client: &eraft_client::Client) {
///     client.put("key".into(), "value".into()).await;
/// }
/// ```
///
/// To ignore a failure deliberately, assign the outcome to `_`:
///
/// ```
/// #![deny(unused_must_use)]
/// async fn save(client: &eraft_client::Client) {
///     let _ = client.put("key".into(), "value".into()).await;
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the operation may have been refused, or its outcome may be unknown"]
pub enum Outcome<T> {
    /// The operation took effect.
    Ok(T),
    /// The operation was definitely not executed, for this reason.
    Refused(Refused),
    /// The operation may have been executed, or may still be. Holds the last error.
    Unknown(String),
}

impl<T> Outcome<T> {
    /// Returns the error code, or `None` if the operation took effect.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Outcome::Ok(_) => None,
            Outcome::Refused(refused) => Some(refused.code()),
            Outcome::Unknown(_) => Some(ErrorCode::OutcomeUnknown),
        }
    }

    /// Maps the result of an operation that took effect.
    pub(crate) fn and_then<U>(self, next: impl FnOnce(T) -> Outcome<U>) -> Outcome<U> {
        match self {
            Outcome::Ok(value) => next(value),
            Outcome::Refused(refused) => Outcome::Refused(refused),
            Outcome::Unknown(detail) => Outcome::Unknown(detail),
        }
    }

    /// Converts the outcome to a `Result`, for callers that treat refused and unknown outcomes alike. The error does not tell whether
    /// a write may have taken effect.
    pub fn into_result(self) -> Result<T, String> {
        match self {
            Outcome::Ok(value) => Ok(value),
            Outcome::Refused(refused) => Err(refused.detail),
            Outcome::Unknown(detail) => Err(detail),
        }
    }
}

/// The reason why an operation was certainly not executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Whether the same request may succeed later.
    pub unavailable: bool,
    /// A human-readable description of the reason. Programs should use [`Refused::code`] instead.
    pub detail: String,
    code: ErrorCode,
}

impl Refused {
    /// Creates a refusal. If `code` is [`ErrorCode::Rejected`] or [`ErrorCode::Unavailable`], `unavailable` selects between the two.
    pub fn new(code: ErrorCode, unavailable: bool, detail: impl Into<String>) -> Self {
        let code = match code {
            ErrorCode::Rejected | ErrorCode::Unavailable if unavailable => ErrorCode::Unavailable,
            ErrorCode::Unavailable => ErrorCode::Rejected,
            code => code,
        };
        Self { unavailable, detail: detail.into(), code }
    }

    /// A permanent refusal without a specific code.
    pub(crate) fn rejected(detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::Rejected, false, detail)
    }

    /// A temporary refusal without a specific code.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unavailable, true, detail)
    }

    /// The refusal in a mutation's result. Session records store these results, which therefore have only a text.
    pub(crate) fn of_result(detail: String) -> Self {
        Self::new(code_of_text(&detail), false, detail)
    }

    /// The temporary refusal of an operation whose preparatory request has failed with the text `detail`.
    pub(crate) fn of_failed_step(detail: String) -> Self {
        Self::new(code_of_text(&detail), true, detail)
    }

    /// Returns the machine-readable reason. If the client retried, this is the reason for its last attempt.
    ///
    /// ```
    /// use eraft_client::{Client, ErrorCode, Outcome};
    ///
    /// async fn save(client: &Client, report: Vec<u8>) {
    ///     match client.put("report".into(), report.into()).await {
    ///         Outcome::Ok(()) => println!("saved"),
    ///         Outcome::Refused(refused) => match refused.code() {
    ///             ErrorCode::ValueTooLarge => println!("split the report into smaller values"),
    ///             ErrorCode::QuotaExceeded | ErrorCode::DiskSpaceLow => println!("delete old reports"),
    ///             code => println!("not saved ({code}): {}", refused.detail),
    ///         },
    ///         Outcome::Unknown(detail) => println!("the report may have been saved: {detail}"),
    ///     }
    /// }
    /// ```
    pub fn code(&self) -> ErrorCode {
        self.code
    }
}

/// Returns the code of an error that has only a text: a stored result, a gRPC status, a TLS error or an unknown outcome.
fn code_of_text(detail: &str) -> ErrorCode {
    ErrorCode::from_message(detail).unwrap_or(ErrorCode::Rejected)
}

/// A client of one group or of a sharded store. Share it in an [`Arc`]: operations run concurrently and independently.
///
/// - An operation whose future is dropped, for example by the caller's timeout, may have been executed or may still be.
///   The client remains usable.
/// - A client can be created before a tokio runtime exists. If the runtime that holds its connections shuts down, it
///   reconnects in the next one.
/// - A client belongs to the cluster that serves it first, and rejects the nodes of any other with
///   [`ErrorCode::WrongCluster`]. A cluster that was restored from a backup is another cluster.
/// - A client learns of new members only from the replies to its requests. A [`Store`] from `connect` also does so while idle.
pub struct Client {
    context: Arc<Context>,
    recorder: Option<Arc<Recorder>>,
    target: Target,
    #[expect(dead_code, reason = "dropping it stops its task")]
    follower: Option<Follower>,
}

/// The kind of cluster that a client talks to, and on whose behalf.
#[derive(Default)]
struct Role {
    is_sharded: bool,
    /// Whether the client forwards the requests of other callers.
    forwards: bool,
    host: Option<Arc<dyn Host>>,
}

/// The destination of operations.
enum Target {
    /// The one group, with the client's session.
    Group(Box<Group>, Box<Session>),
    /// The group that has the key's shard.
    Shards(Box<Shards>),
}

impl Client {
    /// Creates a client of the group whose members are `options.nodes`. The client connects on first use.
    pub fn new(options: ClientOptions, surroundings: Env, recorder: Option<Arc<Recorder>>) -> Self {
        Self::build(options, surroundings, Role::default(), recorder)
    }

    /// The path that every constructor takes. All parts of the client check their connections against one [`Cluster`].
    fn build(options: ClientOptions, env: Env, role: Role, recorder: Option<Arc<Recorder>>) -> Self {
        let cluster = Arc::new(Cluster::new(role.host, options.mutants));
        let context = || Context::of_cluster(options.clone(), env.clone(), cluster.clone(), role.forwards);
        let client = match (context(), role.is_sharded) {
            (own, false) => Self::of_group(own),
            (own, true) => Self::of_shards(Shards::new(own, ConfigCache::new(Self::of_group(context())))),
        };
        Self { recorder, ..client }
    }

    fn of_group(context: Arc<Context>) -> Self {
        let (group, session) = (Group::configured(context.clone()), Session::new(context.clone(), None));
        let target = Target::Group(Box::new(group), Box::new(session));
        Self { context, recorder: None, target, follower: None }
    }

    fn of_shards(shards: Shards) -> Self {
        let context = shards.context().clone();
        Self { context, recorder: None, target: Target::Shards(Box::new(shards)), follower: None }
    }

    /// Creates a client of the sharded store whose controllers are `options.nodes`. The client fetches the config on
    /// first use and routes requests with it. Operator commands and config queries go to the controllers.
    pub fn sharded(options: ClientOptions, surroundings: Env, recorder: Option<Arc<Recorder>>) -> Self {
        Self::build(options, surroundings, Role { is_sharded: true, ..Role::default() }, recorder)
    }

    /// Attaches `trace` to this client's operations, so that it appears in the nodes' logs.
    pub fn traced(self, trace: TraceId) -> Self {
        let _ = self.context.trace.set(trace);
        self
    }

    /// Returns the value of `key`, linearizably.
    pub async fn get(&self, key: Bytes) -> Outcome<Option<Bytes>> {
        self.execute(Operation::Get { key }).await.and_then(|result| match result {
            OperationResult::Value(value) => Outcome::Ok(value),
            other => unexpected(&other),
        })
    }

    /// Sets `key` to `value`.
    pub async fn put(&self, key: Bytes, value: Bytes) -> Outcome<()> {
        self.execute(Operation::Put { key, value }).await.and_then(done_or_unexpected)
    }

    /// Appends `value` to the value of `key`; creates the key if it is missing.
    pub async fn append(&self, key: Bytes, value: Bytes) -> Outcome<()> {
        self.execute(Operation::Append { key, value }).await.and_then(done_or_unexpected)
    }

    /// Removes `key`. Returns whether it existed.
    pub async fn delete(&self, key: Bytes) -> Outcome<bool> {
        self.execute(Operation::Delete { key }).await.and_then(|result| match result {
            OperationResult::Deleted(deleted) => Outcome::Ok(deleted),
            other => unexpected(&other),
        })
    }

    /// Sets `key` if its value equals `expected`, where `None` means that the key must not exist. Returns whether the
    /// key was set.
    pub async fn cas(&self, key: Bytes, expected: Option<Bytes>, value: Bytes) -> Outcome<bool> {
        self.execute(Operation::Cas { key, expected, value }).await.and_then(|result| match result {
            OperationResult::Swapped(swapped) => Outcome::Ok(swapped),
            other => unexpected(&other),
        })
    }

    /// Closes the session if one is open and idle; in a sharded store, closes the sessions of all shards. The servers
    /// keep an unclosed session until it expires. Waits at most [`CLOSE_MS`] and returns no error, because an open
    /// session costs only a table entry. The next mutation opens a new session.
    pub async fn close(&self) {
        let deadline = self.context.deadline_within(CLOSE_MS);
        match &self.target {
            Target::Group(group, session) => session.close(&**group, deadline).await,
            Target::Shards(shards) => shards.close(deadline).await,
        }
    }

    /// Runs one operation to completion and records it in the history.
    pub async fn execute(&self, operation: Operation) -> Outcome<OperationResult> {
        let clock = self.context.clock();
        let recorded = self
            .recorder
            .as_ref()
            .map(|recorder| recorder.invoke_now(self.context.options.number, &operation, || clock.wall_ns()));
        let outcome = self.run(&operation).await;
        if let (Some(recorder), Some(handle)) = (&self.recorder, recorded) {
            let end = match &outcome {
                Outcome::Ok((result, index)) => Recorded::Ok { result: result.clone(), index: Some(*index) },
                Outcome::Refused(refused) => Recorded::Fail { error: refused.detail.clone() },
                Outcome::Unknown(detail) => Recorded::Info { error: detail.clone() },
            };
            recorder.complete_now(handle, &end, || clock.wall_ns());
        }
        outcome.and_then(|(result, _)| Outcome::Ok(result))
    }

    /// The group that requests without a key go to: the only one, or the controllers of a sharded store.
    fn one_group(&self) -> (&Group, &Session) {
        match &self.target {
            Target::Group(group, session) => (group, session),
            Target::Shards(shards) => shards.configs().ctrlers().one_group(),
        }
    }

    async fn run(&self, operation: &Operation) -> Outcome<(OperationResult, u64)> {
        let deadline = self.context.deadline();
        let done = match &self.target {
            Target::Group(group, session) => {
                read_or_mutate(&**group, session, None, operation, deadline).await
            }
            Target::Shards(shards) => shards.execute(operation, deadline).await,
        };
        done.and_then(|done| result_of(operation, done))
    }
}

/// The outcome of an operation whose answer is of another kind.
fn unexpected<T>(answer: &impl std::fmt::Debug) -> Outcome<T> {
    Outcome::Unknown(format!("unexpected response type for this request: {answer:?}"))
}

fn done_or_unexpected(result: OperationResult) -> Outcome<()> {
    if result == OperationResult::Done { Outcome::Ok(()) } else { unexpected(&result) }
}

/// Runs one operation to its end. A mutation takes effect in the session, which executes it at most once.
async fn read_or_mutate(
    router: &impl Router,
    session: &Session,
    shard: Option<ShardId>,
    operation: &Operation,
    deadline: Moment,
) -> Outcome<pb::Done> {
    match mutation_of(operation) {
        None => {
            let get = pb::Get { key: operation.key().clone(), stale: false };
            let request = Request { shard, ..Request::new(request::Operation::Get(get)) };
            router.send(&request, deadline).await
        }
        Some(mutation) => session.execute(router, mutation, deadline).await,
    }
}

fn mutation_of(operation: &Operation) -> Option<mutation::Operation> {
    use mutation::Operation as To;
    Some(match operation.clone() {
        Operation::Get { .. } => return None,
        Operation::Put { key, value } => To::Put(pb::Put { key, value }),
        Operation::Append { key, value } => To::Append(pb::Append { key, value }),
        Operation::Delete { key } => To::Delete(pb::Delete { key }),
        Operation::Cas { key, expected, value } => To::Cas(pb::Cas { key, expected, new: value }),
    })
}

/// A value of fewer bytes than this shares the memory in which it was received with much else.
const SHARED_BYTES_MAX: usize = 4 << 10;

/// Returns `value` in memory of its own if it is small. Otherwise a program that keeps some values would keep whatever was
/// received together with them.
fn own(value: Bytes) -> Bytes {
    if value.len() < SHARED_BYTES_MAX { Bytes::copy_from_slice(&value) } else { value }
}

/// Translates the servers' answer into the operation's result.
fn result_of(operation: &Operation, done: pb::Done) -> Outcome<(OperationResult, u64)> {
    use mutation_result::Result as Did;
    let result = match (operation, done.result) {
        (Operation::Get { .. }, Some(done::Result::Get(get))) => OperationResult::Value(get.value.map(own)),
        (operation, Some(done::Result::Mutation(mutation))) => match (operation, mutation.result) {
            (_, Some(Did::Refused(detail))) => {
                return Outcome::Refused(Refused::of_result(detail));
            }
            (Operation::Put { .. } | Operation::Append { .. }, Some(Did::Done(_))) => OperationResult::Done,
            (Operation::Delete { .. }, Some(Did::Done(_))) => OperationResult::Deleted(true),
            (Operation::Delete { .. }, Some(Did::DeleteMissing(_))) => OperationResult::Deleted(false),
            (Operation::Cas { .. }, Some(Did::Done(_))) => OperationResult::Swapped(true),
            (Operation::Cas { .. }, Some(Did::CasMismatch(_))) => OperationResult::Swapped(false),
            (_, other) => return unexpected(&other),
        },
        (_, other) => return unexpected(&other),
    };
    Outcome::Ok((result, done.index))
}
