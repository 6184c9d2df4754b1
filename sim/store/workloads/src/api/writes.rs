//! The writes of an API client, and their checks for api.write.

use std::time::Duration;

use bytes::Bytes;
use eraft_machine::kv::key_of;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{Delete, Idempotency, Put, Tags, Write, WriteKind};
use eraft_sim_oracles::observer::calls::SessionId;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::schedule::OperationKind;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::API_WRITE;
use eraft_sim_pure::reference::hash;
use eraft_sim_pure::statement;
use futures_util::future::join_all;

use super::ApiClient;
use super::frontend::{Failure, Frontend, swapped};
use super::inputs::Inputs;
use super::refusals::Failed;

/// The retention of idempotency records that the API documents, in milliseconds and in log entries.
const RETENTION: (u64, u64) = (10 * 60_000, 10_000);

/// The usual maximum number of concurrent writes in a burst.
const BURST_MAX: u64 = 20;

/// The size of a large burst. It exceeds the page of `Store::scan` and the number of requests in flight on one stream.
const LARGE_BURST: u64 = 300;

impl ApiClient {
    /// Makes one plain write.
    pub(super) async fn write_once(
        &self,
        inputs: &mut Inputs<'_>,
        kind: OperationKind,
    ) -> Result<(), Statement> {
        let operation = inputs.plain(kind);
        self.write_anywhere(inputs, operation).await
    }

    /// Makes one or more writes of `kind`, in one of the ways that applications do.
    pub(super) async fn write_somehow(
        &self,
        inputs: &mut Inputs<'_>,
        kind: OperationKind,
    ) -> Result<(), Statement> {
        let has_keys = !self.world.runs_application();
        match inputs.draw.below(100) {
            0..4 => self.burst(inputs, kind).await,
            4..10 => {
                let patience = Duration::from_millis(inputs.draw.below(20));
                let written = madsim::time::timeout(patience, self.write_once(inputs, kind)).await;
                written.unwrap_or_else(|_| Err("the caller gave up".into()))
            }
            10..16 => {
                self.close(inputs.pick(&[Frontend::Client, Frontend::Store])).await;
                self.write_once(inputs, kind).await
            }
            16..22 => self.misuse_session(inputs, kind).await,
            22..32 if has_keys => {
                let write = inputs.conditional(kind, None);
                self.write_anywhere(inputs, Operation::Write(write.into())).await
            }
            32..44 if has_keys && !self.has_short_retention() => self.write_twice(inputs, kind).await,
            44..70 if has_keys && kind == OperationKind::Delete => {
                let expected = inputs.guess().unwrap_or_default();
                self.delete_if(inputs.key.clone(), expected).await
            }
            _ => self.write_once(inputs, kind).await,
        }
    }

    /// Whether the run's idempotency records expire within the run. Records expire in the order of their creation, so such a run
    /// must have none with the usual retention.
    pub(super) fn has_short_retention(&self) -> bool {
        self.world.draws.draw("short retention", 0, 0).chance(0.5)
    }

    /// Sends a write with an idempotency key, and then uses that key again.
    async fn write_twice(&self, inputs: &mut Inputs<'_>, kind: OperationKind) -> Result<(), Statement> {
        let (keep_ms, keep_entries) = RETENTION;
        let idempotency =
            Idempotency { key: inputs.unique(), keep_ms, keep_entries, ..Idempotency::default() };
        let first = inputs.conditional(kind, Some(idempotency));
        let second = inputs.repeat(&first);
        let _ = self.write_anywhere(inputs, Operation::Write(first.into())).await;
        self.write_anywhere(inputs, Operation::Write(second.into())).await
    }

    /// Makes many concurrent writes, which fills session windows and the leader's queue.
    async fn burst(&self, inputs: &mut Inputs<'_>, kind: OperationKind) -> Result<(), Statement> {
        let is_large = self.world.draws.draw("large bursts", 0, 0).chance(0.15) && inputs.draw.chance(0.2);
        let count = if is_large { LARGE_BURST } else { inputs.draw.between(2, BURST_MAX) };
        let operation = |number| {
            let key = Bytes::from(format!("n/{number}"));
            match kind {
                _ if self.world.runs_application() => inputs.plain(kind),
                OperationKind::Put | OperationKind::Cas => {
                    Operation::Put(Put { key, value: inputs.unique() })
                }
                OperationKind::Delete => Operation::Delete(Delete { key }),
                _ => inputs.plain(kind),
            }
        };
        let operations: Vec<_> = (0..count).map(operation).collect();
        let frontend = self.frontend(inputs, operations.first());
        let writes: Vec<_> =
            operations.into_iter().map(|operation| self.write(frontend, operation)).collect();
        join_all(writes).await.into_iter().try_for_each(|written| written.map(drop))
    }

    async fn delete_if(&self, key: Bytes, expected: Bytes) -> Result<(), Statement> {
        let if_match = Some(Tags { any: false, hashes: vec![hash(&expected)] });
        let write =
            Write { kind: WriteKind::WriteDelete.into(), key: key.clone(), if_match, ..Write::default() };
        let deleting = async { Ok(swapped(self.store.delete_if(key, expected).await?)) };
        self.check_write(Frontend::Store, &Operation::Write(write.into()), deleting).await.map(drop)
    }

    /// Closes the idle sessions of `frontend`.
    pub(super) async fn close(&self, frontend: Frontend) {
        let closing = async {
            match frontend {
                Frontend::Store => self.store.close().await,
                _ => self.client.close().await,
            }
            Ok::<(), String>(())
        };
        let _ = self.call(&format!("close through {frontend}"), closing).await;
    }

    async fn write_anywhere(&self, inputs: &mut Inputs<'_>, operation: Operation) -> Result<(), Statement> {
        let frontend = self.frontend(inputs, Some(&operation));
        self.write(frontend, operation).await.map(drop)
    }

    /// Sends `operation` and checks its outcome. Returns the session that has executed it, or `None` after a final refusal.
    pub(super) async fn write(
        &self,
        frontend: Frontend,
        operation: Operation,
    ) -> Result<Option<SessionId>, Statement> {
        self.check_write(frontend, &operation, Box::pin(self.send(frontend, operation.clone()))).await
    }

    async fn check_write(
        &self,
        frontend: Frontend,
        operation: &Operation,
        sending: impl Future<Output = Result<Did, Failure>>,
    ) -> Result<Option<SessionId>, Statement> {
        let what =
            || statement!("{write} through {frontend}", write = wording::mutation(operation), frontend);
        self.calls(|calls| calls.begin_write(operation));
        let (begun, result) = self.call(what().text(), sending).await;
        match result {
            Ok(did) => {
                let claimed = self.calls(|calls| calls.writes.acknowledged(operation, begun, &did));
                Ok(self.check(API_WRITE, what, claimed))
            }
            Err(failure) => {
                if let Failure::Refused { code, .. } = &failure {
                    let counted = self.calls(|calls| calls.writes.refused(operation));
                    self.check(
                        API_WRITE,
                        || statement!("{what} was rejected with the error {code}, but", what = what()),
                        counted,
                    );
                }
                let key = key_of(operation).unwrap_or_default();
                let call = Failed { frontend, key, operation: Some(operation), begun };
                self.check_failure(what, &call, &failure).map(|()| None)
            }
        }
    }
}
