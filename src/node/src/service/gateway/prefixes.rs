//! The deletion of keys by prefix, independent of the transport.

use super::{Admitted, Problem};
use eraft_client::store::CallOptions;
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
        let mut deletion = self.store().delete_prefix(request.prefix);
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
        let keys = Box::pin(deletion.next_batch()).await?.unwrap_or_default();
        Ok(DeletePrefixResponse { keys, cursor: deletion.cursor().unwrap_or_default() })
    }
}
