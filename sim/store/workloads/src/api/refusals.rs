//! api.refusal: checks that the error of a call has a cause, and says correctly whether a retry can help.

use eraft_client::ErrorCode;
use eraft_proto::kv::RefusedReason;
use eraft_proto::kv::mutation::Operation;
use eraft_sim_cluster::world::limits::Limits;
use eraft_sim_oracles::observer::calls::{Calls, Moment, grows};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::API_REFUSAL;
use eraft_sim_pure::reference::application::Command;
use eraft_sim_pure::statement;

use super::ApiClient;
use super::frontend::{Failure, Frontend};

/// A call that has failed.
pub(super) struct Failed<'a> {
    pub frontend: Frontend,
    pub key: &'a [u8],
    /// The mutation; `None` for a read.
    pub operation: Option<&'a Operation>,
    pub begun: Moment,
}

impl Failed<'_> {
    /// Describes what is wrong with `failure`.
    fn check(&self, failure: &Failure, limits: Limits, calls: &Calls) -> Result<(), Statement> {
        let Self { frontend, key, operation, begun } = *self;
        let (code, is_retryable) = match failure {
            Failure::Refused { code, is_retryable, .. } => (*code, *is_retryable),
            Failure::Unknown(_) if operation.is_none() => {
                return Err(statement!(
                    "is a read, which cannot have an unknown outcome, but failed with: {failure}"
                ));
            }
            Failure::Unknown(_) | Failure::Lost(_) => return Ok(()),
        };
        let is_oversized = |operation| {
            value_bytes(operation) as u64 > limits.value_bytes_max
                || calls.writes.was_refused(operation, begun)
        };
        let is_valid = match code {
            ErrorCode::WrongCluster if calls.had_foreign_group(begun) => true,
            ErrorCode::KeyTooLarge => !is_retryable && key.len() as u64 > limits.key_bytes_max,
            ErrorCode::ValueTooLarge => !is_retryable && operation.is_some_and(is_oversized),
            ErrorCode::ReplyTooLarge => {
                !is_retryable
                    && matches!(operation, Some(Operation::Application(it)) if Command::overflows(it))
            }
            ErrorCode::QuotaExceeded => {
                is_retryable && operation.is_some_and(grows) && calls.quota.may_reject_since(begun)
            }
            ErrorCode::RateLimited => is_retryable && limits.requests_per_second > 0,
            ErrorCode::TooManySessions => {
                is_retryable && calls.refusals_since(RefusedReason::RefusedSessionsFull, 0) > 0
            }
            // The client must have tried at least one new session.
            ErrorCode::SessionExpired => {
                calls.refusals_since(RefusedReason::RefusedSessionExpired, begun) > 1
            }
            // A gateway assumes the default session window, and the simulator's is smaller.
            ErrorCode::InvalidSequence => matches!(frontend, Frontend::Gateway(_)),
            _ => is_retryable,
        };
        let kind = if is_retryable { "temporary" } else { "permanent" };
        is_valid
            .then_some(())
            .ok_or_else(|| statement!("failed with a {kind} error that has no cause: {failure}"))
    }
}

fn value_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Put(put) => put.value.len(),
        Operation::PutBatch(batch) => batch.puts.iter().map(|put| put.value.len()).max().unwrap_or(0),
        Operation::Step(_) => 0,
        Operation::Append(append) => append.value.len(),
        Operation::Cas(cas) => cas.new.len(),
        Operation::Write(write) => write.value.len(),
        Operation::Delete(_) | Operation::Application(_) | Operation::Change(_) => 0,
    }
}

impl ApiClient {
    /// Checks the `failure` of the call `what`. Returns an error unless the failure is the cluster's final answer.
    pub(super) fn check_failure(
        &self,
        what: impl Fn() -> Statement,
        call: &Failed<'_>,
        failure: &Failure,
    ) -> Result<(), Statement> {
        use ErrorCode::{KeyTooLarge, QuotaExceeded, ReplyTooLarge, ValueTooLarge};
        self.check(API_REFUSAL, &what, self.calls(|calls| call.check(failure, self.limits, calls)));
        match failure {
            Failure::Refused {
                code: KeyTooLarge | ValueTooLarge | ReplyTooLarge | QuotaExceeded, ..
            } => Ok(()),
            _ => Err(statement!("{what} failed: {failure}", what = what())),
        }
    }
}

#[cfg(test)]
mod tests {
    use eraft_proto::kv::Put;
    use eraft_sim_plan::scenario::Cluster;

    use super::*;

    /// Violates api.refusal.
    #[test]
    fn failed_call_rejects_errors_without_a_cause() {
        let calls = Calls::new(&Cluster::default(), Default::default());
        let limits =
            Limits { key_bytes_max: 2, value_bytes_max: 3, session_window: 1, requests_per_second: 0 };
        let is_valid = |key: &str, value: &'static str, code, is_retryable| {
            let put = Operation::Put(Put { key: key.to_owned().into(), value: value.into() });
            let call =
                Failed { frontend: Frontend::Store, key: key.as_bytes(), operation: Some(&put), begun: 1 };
            call.check(&Failure::Refused { code, is_retryable, detail: String::new() }, limits, &calls)
                .is_ok()
        };
        assert!(is_valid("abc", "", ErrorCode::KeyTooLarge, false));
        assert!(!is_valid("abc", "", ErrorCode::KeyTooLarge, true), "a retry cannot help");
        assert!(!is_valid("ab", "", ErrorCode::KeyTooLarge, false), "at the limit");
        assert!(is_valid("a", "1234", ErrorCode::ValueTooLarge, false));
        assert!(!is_valid("a", "123", ErrorCode::ValueTooLarge, false), "at the limit");
        assert!(
            is_valid("a", "", ErrorCode::NotLeader, true) && !is_valid("a", "", ErrorCode::NotLeader, false)
        );
        for code in [ErrorCode::QuotaExceeded, ErrorCode::RateLimited, ErrorCode::SessionExpired] {
            assert!(!is_valid("a", "", code, true), "{code}");
        }
    }
}

#[cfg(test)]
#[path = "refusals_tests.rs"]
mod exemption_tests;
