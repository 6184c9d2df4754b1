//! The key-value state machine. Each command produces one write batch and one reply.

use super::operation::{execute, is_append, keys_of, user_key};
use crate::StateMachine;
use crate::kv_types::{KvAnswer, KvLimits, KvQuery, KvStatus, LimitError};
use crate::session::{self, Keyed, OWN_PREFIXES, Reply, SessionCommand, Sessions, load_table};
use crate::txn::{self, Applied, Context, Edit};
use crate::view::{Batch, KeyRange, View, ViewError, collect};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::Position;
use eraft_messages::kv::MutationResult;
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::txn::step::Kind;

/// The key-value state machine. See [`super`] for its key layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KvMachine {
    limits: KvLimits,
    mutants: Mutants,
}

impl KvStatus {
    /// Reads the status of the shard in `view`.
    pub fn of(view: &dyn View) -> Result<Self, ViewError> {
        let table = load_table(view)?;
        Ok(Self { sessions: table.sessions, time_ms: table.time_ms })
    }
}

impl KvMachine {
    /// Creates a machine. `limits` apply to commands that carry none.
    pub fn new(limits: KvLimits, mutants: Mutants) -> Result<Self, LimitError> {
        limits.validate()?;
        Ok(Self { limits, mutants })
    }

    /// The limits for commands that carry none.
    pub fn limits(&self) -> &KvLimits {
        &self.limits
    }

    /// As `apply`, for a command that is already parsed. The shard, its data epoch and the version floor are 0 in an unsharded group.
    pub(crate) fn apply_parsed(
        &self,
        view: &dyn View,
        at: Position,
        (shard, data_epoch): (u64, u64),
        version_floor: u64,
        command: SessionCommand,
    ) -> Result<(Batch, Reply), ViewError> {
        let limits = match command.limits_or(self.limits) {
            Ok(limits) => limits,
            Err(reply) => return Ok((Batch::new(), reply)),
        };
        let mutants = self.mutants;
        session::apply_with(view, &limits.sessions, mutants, at, command, |operation, sessions, batch| {
            let (term, time_ms) = (at.term.0, sessions.time_ms());
            let context = Context { limits, mutants, term, shard, data_epoch, time_ms, version_floor };
            execute_unless_recorded(view, context, operation, sessions, batch)
        })
    }
}

/// Executes `operation`, unless its idempotency key already has a result or it has to wait for a lock.
fn execute_unless_recorded(
    view: &dyn View,
    context: Context,
    operation: Operation,
    sessions: &mut Sessions<'_>,
    batch: &mut Batch,
) -> Result<Reply, ViewError> {
    let keyed = mutate!(context.mutants, Keyed::of(&operation), GatewayIdempotencyKeyIgnored => None);
    // A decision that comes too late must learn that it has lost, even if another attempt has committed since.
    let is_decision =
        matches!(&operation, Operation::Step(step) if matches!(step.kind, Some(Kind::Decide(_))));
    if let Some(keyed) = keyed.as_ref().filter(|_| !is_decision)
        && let Some(result) = sessions.replay(keyed)?
    {
        return Ok(Reply::Mutation(result));
    }
    let (did, is_final) = match operation {
        Operation::Step(step) => {
            let mut edit = Edit::new(view, context)?;
            let Applied { result, is_final } = match edit.apply(*step)? {
                Ok(applied) => applied,
                Err(refusal) => return Ok(refusal),
            };
            *sessions.is_versioned() = edit.finish(batch);
            (Did::Step(Box::new(result)), is_final)
        }
        operation if *sessions.is_versioned() => {
            let (mut edit, mut writes) = (Edit::new(view, context)?, Batch::new());
            if edit.is_locked(keys_of(&operation)) {
                return Ok(txn::locked());
            }
            let is_append = is_append(&operation);
            let did = execute(view, &context.limits, operation, &mut writes)?;
            edit.adopt(writes, is_append)?;
            edit.finish(batch);
            (did, true)
        }
        operation => (execute(view, &context.limits, operation, batch)?, true),
    };
    let result = MutationResult { result: Some(did), index: sessions.index().0 };
    if let Some(keyed) = keyed.filter(|_| is_final) {
        sessions.record_result(keyed, &result, batch)?;
    }
    Ok(Reply::Mutation(result))
}

impl StateMachine for KvMachine {
    type Reply = Reply;
    type Query = KvQuery;
    type Answer = KvAnswer;

    fn apply(&self, view: &dyn View, at: Position, command: &[u8]) -> Result<(Batch, Reply), ViewError> {
        match SessionCommand::parse(command) {
            Ok(command) => self.apply_parsed(view, at, (0, 0), 0, command),
            Err(detail) => {
                let recovered =
                    txn::Recovery::decode(command).map(|recovery| recovery.apply(view, 0, self.mutants));
                Ok((recovered.transpose()?.unwrap_or_default(), Reply::malformed(detail)))
            }
        }
    }

    fn read(&self, view: &dyn View, query: &KvQuery) -> Result<KvAnswer, ViewError> {
        match query {
            KvQuery::Get { key } => Ok(KvAnswer::Value { value: view.get(&user_key(key))? }),
            KvQuery::Scan { prefix, after, limit } => {
                let mut range = KeyRange::prefix(&user_key(prefix));
                if let Some(after) = after {
                    range = range.after(&user_key(after));
                }
                let (mut pairs, all) = collect(view, range, *limit)?;
                for (key, _) in &mut pairs {
                    key.drain(..user_key(b"").len());
                }
                Ok(KvAnswer::Pairs { pairs, all })
            }
            KvQuery::Status => Ok(KvAnswer::Status(KvStatus::of(view)?)),
        }
    }

    fn own_prefixes() -> &'static [&'static [u8]] {
        OWN_PREFIXES
    }
}
