//! Matches the writes of API clients with their executions in the log, for api.write.
//!
//! Calls and executions are matched by their mutation. Most mutations are unique. For the others, such as deletes, each
//! acknowledged call claims the earliest execution that fits, and there may be no more executions than calls.

use std::collections::{BTreeMap, BTreeSet};

use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{ClientId, Execute, MutationResult};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;

use super::Moment;
use crate::observer::wording;

/// A session's ID.
pub type SessionId = (u64, u64);

/// The session of `client`, or zeros for a request without a session.
pub fn session_id(client: Option<ClientId>) -> SessionId {
    client.map_or((0, 0), |client| (client.high, client.low))
}

/// The calls and executions of one mutation.
#[derive(Default)]
struct Mutation {
    /// The start of the first call.
    begun: Moment,
    /// The number of calls that have not been reported as not executed.
    calls: usize,
    /// The number of executions that were not refused.
    executions: usize,
    /// The executions that no call has claimed, including refused ones.
    unclaimed: Vec<(Moment, SessionId, MutationResult)>,
}

/// The writes of all API clients.
#[derive(Default)]
pub struct Writes {
    mutations: BTreeMap<Vec<u8>, Mutation>,
    /// The mutation that each sequence number has carried.
    numbers: BTreeMap<(SessionId, u64), Vec<u8>>,
    /// The sequence numbers that have been executed.
    executed: BTreeSet<(SessionId, u64)>,
}

fn encoded(operation: &Operation) -> Vec<u8> {
    let (mut bytes, mut operation) = (Vec::new(), operation.clone());
    // A leader keeps a record for more than the documented number of entries if all members can expire it by time.
    if let Operation::Write(write) = &mut operation
        && let Some(keyed) = &mut write.idempotency
    {
        keyed.keep_entries = keyed.keep_entries.min(10_000);
    }
    if let Operation::Step(step) = &mut operation {
        step.stamp = None;
        // A leader decides these for each copy of a request.
        if let Some(eraft_proto::txn::step::Kind::Prepare(prepare)) = &mut step.kind {
            (prepare.yields, prepare.forget) = (false, Vec::new());
        }
        step.idempotency.iter_mut().for_each(|keyed| keyed.keep_entries = 0);
    }
    operation.encode(&mut bytes);
    bytes
}

impl Writes {
    pub(super) fn begin(&mut self, operation: &Operation, now: Moment) {
        let new = || Mutation { begun: now, ..Mutation::default() };
        self.mutations.entry(encoded(operation)).or_insert_with(new).calls += 1;
    }

    /// Returns the start of the first call with `operation`.
    pub(super) fn begun(&self, operation: &Operation) -> Option<Moment> {
        self.mutations.get(&encoded(operation)).map(|mutation| mutation.begun)
    }

    /// Records an entry with `execute`. `result` is set if the entry has executed the mutation.
    pub(super) fn applied(
        &mut self,
        execute: &Execute,
        operation: &Operation,
        result: Option<&MutationResult>,
        now: Moment,
    ) -> Result<(), Statement> {
        let (session, bytes) = (session_id(execute.client), encoded(operation));
        let number = (session, execute.sequence);
        let sequence = execute.sequence;
        if *self.numbers.entry(number).or_insert_with(|| bytes.clone()) != bytes {
            return Err(statement!(
                "request {sequence} of one session was sent with two different mutations; the second is \
                 {write}",
                write = wording::mutation(operation)
            ));
        }
        let (Some(result), Some(mutation)) = (result, self.mutations.get_mut(&bytes)) else { return Ok(()) };
        mutation.unclaimed.push((now, session, result.clone()));
        if !self.executed.insert(number) {
            return Err(statement!(
                "{write}, request {sequence} of its session, was executed twice",
                write = wording::mutation(operation)
            ));
        }
        mutation.executions += usize::from(!matches!(result.result, Some(Did::Refused(_))));
        mutation
            .check_count()
            .map_err(|excess| statement!("{write} {excess}", write = wording::mutation(operation), excess))
    }

    /// Checks a call that has returned the result `did`. Returns the session of its execution.
    pub fn acknowledged(
        &mut self,
        operation: &Operation,
        begun: Moment,
        did: &Did,
    ) -> Result<SessionId, Statement> {
        let unclaimed = &mut self.mutations.entry(encoded(operation)).or_default().unclaimed;
        let fits = |result: &MutationResult| result.result.as_ref() == Some(did);
        match unclaimed.iter().position(|(moment, _, result)| *moment > begun && fits(result)) {
            Some(found) => Ok(unclaimed.remove(found).1),
            None => {
                let during_call = unclaimed.iter().filter(|it| it.0 > begun);
                let results: Vec<_> = during_call.map(|it| wording::result(it.2.result.as_ref())).collect();
                Err(statement!(
                    "returned {actual}, but the results of its executions in the log during the call are: \
                     {expected}",
                    actual = wording::result(Some(did)),
                    expected = results
                ))
            }
        }
    }

    /// Checks a call that was reported as not executed.
    pub fn refused(&mut self, operation: &Operation) -> Result<(), Statement> {
        let mutation = self.mutations.entry(encoded(operation)).or_default();
        mutation.calls = mutation.calls.saturating_sub(1);
        mutation.check_count()
    }

    /// Whether the state machine has refused `operation` since `begun`.
    pub fn was_refused(&self, operation: &Operation, begun: Moment) -> bool {
        let mut executions = self.mutations.get(&encoded(operation)).into_iter().flat_map(|it| &it.unclaimed);
        executions
            .any(|(moment, _, result)| *moment > begun && matches!(result.result, Some(Did::Refused(_))))
    }
}

impl Mutation {
    fn check_count(&self) -> Result<(), Statement> {
        let Self { calls, executions, .. } = self;
        match executions > calls {
            true => Err(statement!(
                "has more executions in the log ({actual}) than calls that were not rejected ({expected})",
                actual = executions,
                expected = calls
            )),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use eraft_proto::kv::Delete;

    use super::*;

    fn delete(key: &'static str) -> Operation {
        Operation::Delete(Delete { key: key.into() })
    }

    fn execute(writes: &mut Writes, sequence: u64, key: &'static str, now: Moment) -> Result<(), Statement> {
        let result = MutationResult { result: Some(Did::Done(true)), index: now };
        writes.applied(&Execute { sequence, ..Execute::default() }, &delete(key), Some(&result), now)
    }

    /// Violates api.write.
    #[test]
    fn writes_reject_outcomes_that_contradict_the_log() {
        let mut writes = Writes::default();
        ["a", "b", "c"].into_iter().for_each(|key| writes.begin(&delete(key), 1));
        execute(&mut writes, 1, "a", 2).unwrap();
        let mut acknowledge = |begun, did| writes.acknowledged(&delete("a"), begun, &did).is_ok();
        assert!(!acknowledge(1, Did::DeleteMissing(true)), "another result");
        assert!(!acknowledge(3, Did::Done(true)), "executed before the call");
        assert!(acknowledge(1, Did::Done(true)));
        assert!(!acknowledge(1, Did::Done(true)), "one execution for two calls");
        assert!(execute(&mut writes, 1, "a", 4).unwrap_err().text().contains("executed twice"));
        assert!(execute(&mut writes, 2, "a", 5).is_err(), "repeated under another number");
        assert!(execute(&mut writes, 1, "b", 6).unwrap_err().text().contains("two different mutations"));
        writes.refused(&delete("b")).unwrap();
        assert!(execute(&mut writes, 3, "b", 7).is_err(), "executed after a refusal");
        execute(&mut writes, 4, "c", 8).unwrap();
        assert!(writes.refused(&delete("c")).is_err(), "refused after an execution");
    }
}
