//! Repeats transactions that have an idempotency key: while the first attempt is in flight, and at the end of the run, when their
//! records have been through failovers, snapshots and migrations.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::ErrorCode;
use eraft_env::random::Draw;
use eraft_machine::txn::{is_read_only, keys_of};
use eraft_proto::txn::{self as pb, Action};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::TXN_SERIALIZABLE;
use futures_util::future::{join, join_all};
use madsim::time::sleep;

use super::calls::outcome_of;
use super::{Call, Caller, Outcome, inputs, words};

/// The longest delay of the second of two concurrent attempts.
const DELAY_MS_MAX: u64 = 20;
/// The share of those attempts that go to a gateway.
const GATEWAY_SHARE: f64 = 0.5;
/// The number of calls that are repeated at the end.
const OLD_CALLS: usize = 3;

/// Whether two attempts of `transaction` with one idempotency key may have these outcomes. A transaction that
/// only reads has no idempotency record.
fn may_both_return(transaction: &pb::Transaction, first: &Outcome, second: &Outcome) -> bool {
    first == second || Exemption::RepeatedRead.applies(is_read_only(transaction))
}

impl Caller {
    pub(super) fn give_idempotency_key(&self, call: usize) -> Bytes {
        self.record(|record| record.calls[call].idempotency_key.insert(call.to_string().into()).clone())
    }

    /// Sends `transaction` once, to the gateway of a node or else with this client.
    async fn attempt(
        &self,
        gateway: Option<NodeId>,
        transaction: &pb::Transaction,
        key: Bytes,
    ) -> Result<Outcome, ErrorCode> {
        if let Some(node) = gateway {
            return self.transact_at(node, transaction, &key).await;
        }
        let committed = self.store.transact(inputs::build(transaction).idempotency_key(key)).await;
        committed.map(outcome_of).map_err(|error| error.code())
    }

    /// Sends one transaction twice at the same time, as a proxy that retries does.
    pub(super) async fn transact_twice(&self, draw: &mut Draw) {
        let (call, transaction) = self.begin(self.record(|record| record.random_transaction(draw)), false);
        let key = self.give_idempotency_key(call);
        self.record(|record| record.calls[call].repeated_until = Duration::MAX);
        let gateways = [(); 2].map(|()| self.gateway(draw).filter(|_| draw.chance(GATEWAY_SHARE)));
        let delay = Duration::from_millis(draw.below(DELAY_MS_MAX));
        let twin = async {
            sleep(delay).await;
            self.attempt(gateways[1], &transaction, key.clone()).await
        };
        let results = join(self.attempt(gateways[0], &transaction, key.clone()), twin).await;
        let [first, second] =
            [&results.0, &results.1].map(|it| it.as_ref().map_or_else(ToString::to_string, words::outcome));
        self.note("client.result", &format!("call {call}, sent twice: {first}, and {second}"));
        let outcome = match results {
            (Ok(first), Ok(second)) => {
                let is_affected = self.record(|record| {
                    record.calls[call].repeated_until = self.now();
                    self.world.watcher.applied(|applied| record.calls[call].is_affected_by_loss(applied))
                });
                if !is_affected && !may_both_return(&transaction, &first, &second) {
                    let message =
                        words::repeated(self.call_name(call), "a concurrent repetition", &first, &Ok(second));
                    self.report((TXN_SERIALIZABLE, message));
                }
                first
            }
            (Ok(outcome), _) | (_, Ok(outcome)) => outcome,
            (Err(ErrorCode::OutcomeUnknown), _) | (_, Err(ErrorCode::OutcomeUnknown)) => return,
            (Err(ErrorCode::LeaseNotFound), _) | (_, Err(ErrorCode::LeaseNotFound)) => Outcome::LeaseNotFound,
            _ => Outcome::NotExecuted,
        };
        self.end(call, Ok(outcome));
    }

    /// Repeats some early calls, which must return their first results, and reuses their keys, which must fail.
    pub(super) async fn repeat_old_calls(&self) {
        let mut old: Vec<(usize, Call)> = self.record(|record| {
            self.world.watcher.applied(|applied| {
                let is_recorded = |call: &Call| {
                    call.idempotency_key.is_some()
                        && matches!(call.end, Some((_, Outcome::Executed { .. })))
                        && !is_read_only(&call.transaction)
                        && !call.is_affected_by_loss(applied)
                        && !call.has_lost_record(applied)
                };
                record
                    .calls
                    .iter()
                    .enumerate()
                    .filter(|(_, call)| is_recorded(call))
                    .map(|(number, call)| (number, call.clone()))
                    .collect()
            })
        });
        self.world.draws.draw("old calls", 0, 0).shuffle(&mut old);
        let repeat = async |(nth, (number, mut call)): (usize, (usize, Call))| {
            let is_changed = nth == 0;
            if is_changed {
                let key = keys_of(&call.transaction).next().map(Bytes::copy_from_slice).unwrap_or_default();
                call.transaction.then.push(inputs::operation(Action::Get, key));
            }
            let second =
                self.attempt(None, &call.transaction, call.idempotency_key.unwrap_or_default()).await;
            let first = call.end.map(|(_, outcome)| outcome);
            let is_right = match &second {
                Ok(second) => !is_changed && first.as_ref() == Some(second),
                Err(ErrorCode::IdempotencyKeyReused) => is_changed,
                Err(code) => *code != ErrorCode::LeaseNotFound,
            };
            if let Some(first) = first.filter(|_| !is_right) {
                let repetition = if is_changed {
                    "a different transaction, which must be rejected,"
                } else {
                    "a late repetition"
                };
                self.report((
                    TXN_SERIALIZABLE,
                    words::repeated(self.call_name(number), repetition, &first, &second),
                ));
            }
        };
        join_all(old.into_iter().take(OLD_CALLS).enumerate().map(repeat)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn may_both_return_excuses_other_results_only_if_no_branch_writes() {
        let [first, second] =
            [true, false].map(|succeeded| Outcome::Executed { succeeded, results: Vec::new() });
        let mut transaction = inputs::only([inputs::operation(Action::Get, "t/r0")]);
        assert!(Exemption::RepeatedRead.is_used_by(|| assert!(may_both_return(
            &transaction,
            &first,
            &second
        ))));
        transaction.otherwise.push(inputs::operation(Action::Put, "t/r0"));
        assert!(
            may_both_return(&transaction, &first, &first) && !may_both_return(&transaction, &first, &second)
        );
    }
}
