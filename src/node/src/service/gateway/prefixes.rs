//! The deletion of keys by prefix, independent of the transport.

use super::{Admitted, Problem};
use crate::service::pipeline::audit::{self, UnderWay};
use eraft_client::internal::*;
use eraft_client::store::CallOptions;
use eraft_env::permissions::Access;
use eraft_proto::api::{DeletePrefixRequest, DeletePrefixResponse};

impl Admitted {
    /// Deletes or counts one batch of keys.
    pub(super) async fn delete_prefix(
        mut self,
        request: DeletePrefixRequest,
    ) -> Result<DeletePrefixResponse, Problem> {
        self.meter.begin();
        let result = self.delete_batch(request).await;
        self.meter.end(result)
    }

    async fn delete_batch(&self, request: DeletePrefixRequest) -> Result<DeletePrefixResponse, Problem> {
        self.check_key(&request.prefix)?;
        let access = if request.dry_run { Access::ReadPrefix } else { Access::WritePrefix };
        let mut deletion = self.store([access(&request.prefix)])?.delete_prefix(request.prefix.clone());
        if request.dry_run {
            deletion = deletion.dry_run();
        }
        if request.allow_empty_prefix {
            deletion = deletion.allow_empty_prefix();
        }
        // A batch holds its keys in memory, as a scan does.
        let (_turn, timeout) = self.scan_turn().await?;
        let mut deletion =
            deletion.resume(&request.cursor, CallOptions { timeout: Some(timeout), ..self.options })?;
        let audited = (!request.dry_run).then(|| self.audit_deletion(&request.prefix));
        let batch = Box::pin(deletion.next_batch()).await.map_err(|error| deletion.with_counts(error));
        if let Some(audited) = audited {
            let outcome = batch.as_ref().map_or_else(ToString::to_string, |_| deletion.counts().to_string());
            audited.ended(Some(&outcome));
        }
        let keys = batch?.unwrap_or_default();
        Ok(DeletePrefixResponse { keys, cursor: deletion.cursor().unwrap_or_default() })
    }

    /// Only this server knows the caller. It logs the start of a batch as well as its end, because it may crash in between.
    fn audit_deletion(&self, prefix: &[u8]) -> UnderWay {
        let server = &self.gateway.0.name;
        self.caller.audit(server, || audit::deletion(prefix), "begun");
        UnderWay::new(server, &self.caller, audit::deletion(prefix))
    }
}
