//! Executes the operations of a gateway client, with the retry rules that the API documents, and records them in the history.
//!
//! Each attempt goes to the next node. Half of the writes carry an idempotency key and are retried after any failure. The others
//! are retried only while they were certainly not executed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use eraft_base::errors::ErrorCode;
use eraft_client::history::{Operation, OperationResult, Outcome as Recorded};
use eraft_client::{Outcome, Refused};
use eraft_env::link::Party;
use eraft_env::timers::Clock;
use eraft_sim_cluster::world::{AGAIN, World};
use eraft_sim_oracles::observer::{Via, wording};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::GATEWAY_ERROR_CODE;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::Registry;
use super::transport::{self, Call, Failure, Reply};

/// The longest timeout that an attempt gives to the gateway.
const ATTEMPT_MAX: Duration = Duration::from_secs(3);

/// How much longer than the gateway's timeout a patient attempt waits for the reply.
const REPLY_MARGIN: Duration = Duration::from_millis(300);

/// The fraction of attempts that give up while the gateway is probably still working, so that their retries race with them.
const IMPATIENT_SHARE: f64 = 0.05;

/// A gateway client. It has no session and knows nothing about leaders or shards, so it can outlive the client's process.
pub struct Application {
    pub(super) number: u64,
    pub(super) watched_keys: u64,
    /// The time at which the client switched to the gateway.
    pub(super) since: Duration,
    /// The running watchers of all clients.
    pub(super) watchers: Arc<Registry>,
    world: Weak<World>,
    operations: AtomicU64,
    /// The position of the load balancer in its list of nodes.
    turn: AtomicU64,
}

impl Application {
    pub(super) fn new(world: &Arc<World>, watchers: Arc<Registry>, number: u64, watched_keys: u64) -> Self {
        let (since, world) = (world.time.elapsed(), Arc::downgrade(world));
        Self {
            number,
            watched_keys,
            since,
            watchers,
            world,
            operations: AtomicU64::new(0),
            turn: AtomicU64::new(number),
        }
    }

    pub(super) fn world(&self) -> Arc<World> {
        self.world.upgrade().expect("no task runs after the world has ended")
    }

    /// Executes `operation` and records it. No attempt starts after `deadline` has elapsed.
    pub async fn execute(&self, operation: Operation, deadline: Duration) -> Outcome<OperationResult> {
        let (world, clock) = (self.world(), Clock::default());
        world.net.gate_of(Party::Client(self.number)).await;
        let now_ns = clock.wall_ns();
        let handle = world.history.invoke(self.number, &operation, now_ns);
        let is_cas = matches!(operation, Operation::Cas { .. });
        let call = if is_cas { "conditional Put at a gateway, checked as" } else { "gateway request" };
        world.watcher.stands_for(self.number, operation.key(), now_ns, call);
        let outcome = self.retry(&world, &operation, deadline).await;
        let recorded = match &outcome {
            Outcome::Ok(result) => Recorded::Ok { result: result.clone(), index: None },
            Outcome::Refused(refused) => Recorded::Fail { error: refused.detail.clone() },
            Outcome::Unknown(detail) => Recorded::Info { error: detail.clone() },
        };
        world.history.complete(handle, &recorded, clock.wall_ns());
        outcome
    }

    async fn retry(
        &self,
        world: &Arc<World>,
        operation: &Operation,
        deadline: Duration,
    ) -> Outcome<OperationResult> {
        let ordinal = self.operations.fetch_add(1, Ordering::Relaxed) + 1;
        let mut draw = world.draws.draw("gateway operation", self.number, ordinal);
        let is_write = !matches!(operation, Operation::Get { .. });
        let has_key = is_write && draw.chance(0.5);
        let idempotency_key = if has_key { format!("c{}-{ordinal}", self.number) } else { String::new() };
        let until = world.time.elapsed() + deadline;
        let mut is_unknown = false;
        loop {
            let timeout = deadline.min(ATTEMPT_MAX) / (1 << draw.below(4));
            let patience = match draw.chance(IMPATIENT_SHARE) {
                true => Duration::from_millis(draw.between(1, 30)),
                false => timeout + REPLY_MARGIN,
            };
            let node = world.backend(self.turn.fetch_add(1, Ordering::Relaxed));
            let timed = world.watcher.call_started(
                self.number,
                Via::Gateway(node),
                operation.into(),
                &[operation.key().to_vec().into()],
            );
            let call = Call::Execute {
                operation: operation.clone(),
                idempotency_key: idempotency_key.clone(),
                timeout,
            };
            let reply = transport::unary(world, self.number, node, call, patience).await;
            let outcome = reply
                .as_ref()
                .map_or_else(|failure| Outcome::Unknown(failure.to_string()), |_| Outcome::Ok(()));
            world.watcher.call_ended(timed, timeout.min(patience), &outcome);
            let failure = match reply {
                Ok(Reply::Done(result)) => return Outcome::Ok(result),
                Ok(Reply::State(_) | Reply::Unchanged(_)) => unreachable!("only watches return states"),
                Err(failure) => failure,
            };
            check_code(world, &failure, is_write, || {
                statement!(
                    "{call} by {client} at the gateway of {node}",
                    call = wording::call(operation),
                    client = wording::client(self.number),
                    node
                )
            });
            is_unknown |= is_write
                && (matches!(failure, Failure::Lost(_)) || failure.has_code(ErrorCode::OutcomeUnknown));
            if (is_unknown && !has_key) || world.time.elapsed() >= until {
                return match is_unknown {
                    true => Outcome::Unknown(failure.to_string()),
                    false => {
                        Outcome::Refused(Refused::new(ErrorCode::Unavailable, true, failure.to_string()))
                    }
                };
            }
            sleep(AGAIN).await;
        }
    }
}

/// Checks the error code of `failure`, if the gateway returned one. `call` describes the request.
pub(super) fn check_code(
    world: &Arc<World>,
    failure: &Failure,
    is_write: bool,
    call: impl FnOnce() -> Statement,
) {
    if matches!(failure, Failure::Problem { .. }) {
        let violation = wrong_code(failure, is_write)
            .map(|mistake| statement!("{call} failed, and {mistake}", call = call()));
        world.verify(GATEWAY_ERROR_CODE, violation);
    }
}

/// gateway.error_code: describes an error that contradicts itself or the request.
fn wrong_code(failure: &Failure, is_write: bool) -> Option<String> {
    let Failure::Problem { status, .. } = failure else { return None };
    let is_unknown = failure.has_code(ErrorCode::OutcomeUnknown);
    let mistake = match status {
        _ if is_unknown != (*status == tonic::Code::DeadlineExceeded) => {
            "the status contradicts the error code"
        }
        _ if is_unknown && !is_write => "a read has an unknown outcome",
        tonic::Code::DeadlineExceeded | tonic::Code::Unavailable | tonic::Code::ResourceExhausted => {
            return None;
        }
        _ => "a valid request was rejected as the caller's fault",
    };
    Some(format!("{mistake}: gRPC status {} with {failure}", i32::from(*status)))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn wrong_code_finds_errors_that_contradict_themselves_or_the_request() {
        let is_wrong = |status, code: ErrorCode, is_write| {
            let failure = Failure::Problem { status, code: code.as_str().to_owned(), detail: String::new() };
            wrong_code(&failure, is_write).is_some()
        };
        assert!(!is_wrong(Code::DeadlineExceeded, ErrorCode::OutcomeUnknown, true));
        assert!(!is_wrong(Code::Unavailable, ErrorCode::Unavailable, false));
        assert!(is_wrong(Code::Unavailable, ErrorCode::OutcomeUnknown, true));
        assert!(is_wrong(Code::DeadlineExceeded, ErrorCode::Unavailable, true));
        assert!(is_wrong(Code::DeadlineExceeded, ErrorCode::OutcomeUnknown, false));
        assert!(is_wrong(Code::InvalidArgument, ErrorCode::IdempotencyKeyReused, true));
    }
}
