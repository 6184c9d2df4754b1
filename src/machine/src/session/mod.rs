//! Client sessions, which make a command take effect at most once even if it is retried. All state machines
//! use this module. `table.rs` describes the deduplication and eviction rules.
//!
//! Invariants:
//! - A command that does not decode or lacks a required field writes nothing and is rejected with a fixed
//!   message.
//! - A mutation, its cached reply and the session table are written atomically in one batch.
//! - No mutation is executed without an open session.
//!
//! Session records are stored under the prefix `s/`, and the session table under the key `t`. `idempotency.rs`
//! deduplicates writes across sessions.

mod idempotency;
mod record;
mod table;

use prost::Message as _;

use crate::view::{Batch, View, ViewError};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::Position;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{ClientId, Command, Limits, MutationResult, RefusedReason, command, mutation};

pub use idempotency::IDEMPOTENCY_KEPT_MS;
pub(crate) use idempotency::Keyed;
pub use idempotency::{EXPIRED_PER_COMMAND, ExpiryQueue, RECORD_PREFIX};
pub use table::{CLOSED_KEPT_ENTRIES, CLOSED_KEPT_MS, SWEEP_SESSIONS};
use table::{Number, Opening, acknowledge, look_up};
pub use table::{OWN_PREFIXES, SESSION_PREFIX, count_open, load_table, table_of};
pub(crate) use table::{Sessions, decode_record, load};

/// The upper bound for `session_window`. It is small because every mutation rewrites the whole session
/// record.
pub const WINDOW_CEILING: u64 = 1024;

/// Limits that determine when sessions are rejected and evicted. They affect the replicated state; see
/// [`crate::kv`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SessionLimits {
    /// The number of sequence numbers that a session may have in flight, starting at the lowest
    /// unacknowledged one.
    pub session_window: u64,
    /// The maximum number of open sessions. Beyond it, `OpenSession` is rejected unless an idle session can
    /// be evicted.
    pub sessions_max: u64,
    /// The minimum idle time before a session is evicted, measured by the timestamps in the log.
    pub session_idle_ms: u64,
    /// The minimum number of log entries for which a session must *also* have been idle before it is evicted.
    pub session_idle_entries: u64,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            session_window: 64,
            sessions_max: 100_000,
            session_idle_ms: 60 * 60 * 1000,
            session_idle_entries: 10_000,
        }
    }
}

/// The reply to a command in a session.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The session is open, as a result of this request or an earlier one.
    SessionOpened,
    /// The session is closed, or was not open. Also the reply to `Expire`, which no client sends.
    SessionClosed,
    /// The result of the mutation, executed by this entry or an earlier one. A `refused` result was also
    /// decided by applying an entry.
    Mutation(MutationResult),
    /// The command was rejected, and this entry executed nothing.
    Refused {
        /// The machine-readable reason.
        reason: RefusedReason,
        /// A human-readable explanation.
        detail: String,
    },
}

impl Reply {
    /// A refusal by an entry in the log. Its text is part of the replicated state.
    pub(crate) fn refused(reason: RefusedReason, detail: impl Into<String>) -> Self {
        Self::Refused { reason, detail: detail.into() }
    }

    /// The refusal of a command that does not decode or lacks a part.
    pub(crate) fn malformed(detail: &str) -> Self {
        Self::refused(RefusedReason::RefusedMalformed, detail)
    }
}

/// Applies a command that opens or closes a session or executes a mutation in one. `execute` runs the mutation, at most
/// once per session and number; its writes are added to the batch.
pub(crate) fn apply(
    view: &dyn View,
    limits: &SessionLimits,
    mutants: Mutants,
    at: Position,
    command: SessionCommand,
    execute: impl FnOnce(mutation::Operation, &mut Batch) -> Result<Did, ViewError>,
) -> Result<(Batch, Reply), ViewError> {
    apply_with(view, limits, mutants, at, command, |operation, sessions, batch| {
        Ok(Reply::Mutation(MutationResult {
            result: Some(execute(operation, batch)?),
            index: sessions.index().0,
        }))
    })
}

/// Like [`apply`], but `execute` may also refuse the mutation. The session does not remember that, so a retry is executed.
pub(crate) fn apply_with(
    view: &dyn View,
    limits: &SessionLimits,
    mutants: Mutants,
    at: Position,
    command: SessionCommand,
    execute: impl FnOnce(mutation::Operation, &mut Sessions<'_>, &mut Batch) -> Result<Reply, ViewError>,
) -> Result<(Batch, Reply), ViewError> {
    let mut batch = Batch::new();
    let mut sessions = Sessions::load(view, limits, at, command.time_ms)?;
    let reply = match command.kind {
        Kind::Open(client) => match sessions.open(&client, &mut batch)? {
            Opening::Open => Reply::SessionOpened,
            Opening::Full => {
                let detail = format!("{} sessions are open, and none is idle", limits.sessions_max);
                Reply::refused(RefusedReason::RefusedSessionsFull, detail)
            }
            Opening::Closed => Reply::refused(RefusedReason::RefusedSessionExpired, "the session was closed"),
        },
        Kind::Close(client) => {
            sessions.close(&client, &mut batch)?;
            Reply::SessionClosed
        }
        Kind::Expire { below } => {
            sessions.expire_below(below, &mut batch)?;
            Reply::SessionClosed
        }
        Kind::Step(operation) => execute(operation, &mut sessions, &mut batch)?,
        Kind::Execute(request) => execute_once(limits, mutants, &mut sessions, request, &mut batch, execute)?,
    };
    sessions.finish(&mut batch)?;
    Ok((batch, reply))
}

/// Executes the mutation of `request`, unless the session has its reply already.
fn execute_once(
    limits: &SessionLimits,
    mutants: Mutants,
    sessions: &mut Sessions<'_>,
    request: Request,
    batch: &mut Batch,
    execute: impl FnOnce(mutation::Operation, &mut Sessions<'_>, &mut Batch) -> Result<Reply, ViewError>,
) -> Result<Reply, ViewError> {
    let client = mutate!(mutants, request.client, KvDedupWithoutSession => ClientId::default());
    let found = mutate!(mutants, sessions.find(&client)?,
        KvDedupWithoutSession => Some(sessions.find(&client)?.unwrap_or_default()),
        KvEvictedExecuted => Some(sessions.find(&client)?.unwrap_or_default()));
    let Some(mut session) = found else {
        let expired = RefusedReason::RefusedSessionExpired;
        return Ok(Reply::refused(expired, "the session is not open"));
    };
    acknowledge(&mut session, request.acknowledged_below);
    let window = limits.session_window;
    let number = look_up(&session, request.sequence, window);
    let reply = match mutate!(mutants, number, KvNoDedup if matches!(number, Number::Known(_)) => Number::New)
    {
        Number::Stale => Reply::refused(
            RefusedReason::RefusedStaleSequence,
            format!(
                "number {} is below {}, the lowest one that is not acknowledged",
                request.sequence, session.acknowledged_below
            ),
        ),
        Number::AboveWindow => Reply::refused(
            RefusedReason::RefusedAboveWindow,
            format!(
                "number {} is {window} or more above {}, the lowest one that is not acknowledged",
                request.sequence, session.acknowledged_below
            ),
        ),
        Number::Known(kept) => Reply::Mutation(sessions.result(&client, kept)?),
        Number::New => {
            let reply = execute(request.operation, sessions, batch)?;
            if let Reply::Mutation(result) = &reply {
                mutate!(mutants, session.replies.insert(request.sequence, result),
                    KvDedupNotReplicated if mutants.process() != 1 => ());
            }
            reply
        }
    };
    sessions.save(&client, session, batch);
    Ok(reply)
}

/// A session command whose required fields have been validated.
pub(crate) struct SessionCommand {
    time_ms: u64,
    limits: Option<Limits>,
    kind: Kind,
}

enum Kind {
    Open(ClientId),
    Close(ClientId),
    Expire {
        below: u64,
    },
    Execute(Request),
    /// A mutation that is harmless to repeat, and so needs no session.
    Step(mutation::Operation),
}

struct Request {
    client: ClientId,
    sequence: u64,
    acknowledged_below: u64,
    operation: mutation::Operation,
}

/// Decodes the bytes of an entry. The error text is fixed: a decoder's own text may differ between builds, but replies
/// must not.
pub(crate) fn decode(command: &[u8]) -> Result<Command, &'static str> {
    Command::decode(command).map_err(|_| "the command does not decode")
}

impl SessionCommand {
    /// Parses the bytes of an entry.
    pub(crate) fn parse(command: &[u8]) -> Result<Self, &'static str> {
        Self::of(decode(command)?)
    }

    /// Checks a decoded command, which may lack parts.
    pub(crate) fn of(command: Command) -> Result<Self, &'static str> {
        const NO_CLIENT: &str = "the command names no client";
        let kind = match command.operation.ok_or("the command holds no operation")? {
            command::Operation::OpenSession(open) => Kind::Open(open.client.ok_or(NO_CLIENT)?),
            command::Operation::CloseSession(close) => Kind::Close(close.client.ok_or(NO_CLIENT)?),
            command::Operation::Execute(execute) => Kind::Execute(Request {
                client: execute.client.ok_or(NO_CLIENT)?,
                sequence: execute.sequence,
                acknowledged_below: execute.acknowledged_below,
                operation: execute
                    .mutation
                    .and_then(|mutation| mutation.operation)
                    .ok_or("the command holds no mutation")?,
            }),
            command::Operation::Expire(expire) => Kind::Expire { below: expire.below },
            command::Operation::Step(step) => Kind::Step(mutation::Operation::Step(step)),
            command::Operation::Report(_) | command::Operation::Advertise(_) => {
                return Err("the command is of another service");
            }
        };
        Ok(Self { time_ms: command.time_ms, limits: command.limits, kind })
    }

    /// The proposer's limits, not yet validated; `None` if the state machine's own limits apply.
    pub(crate) fn limits(&self) -> Option<Limits> {
        self.limits
    }

    /// The mutation; `None` for the other commands.
    pub(crate) fn operation(&self) -> Option<&mutation::Operation> {
        match &self.kind {
            Kind::Open(_) | Kind::Close(_) | Kind::Expire { .. } => None,
            Kind::Execute(Request { operation, .. }) | Kind::Step(operation) => Some(operation),
        }
    }
}
