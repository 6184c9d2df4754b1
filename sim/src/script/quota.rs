//! Steps for a group that is out of space. Such a group accepts only deletes until enough space has been freed.

use eraft_client::history::{Operation, OperationResult};
use eraft_client::{ErrorCode, Outcome};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use tokio::time::sleep;

use super::clients::ending;
use super::{Backend, Checked, Deadline, Interpreter};

/// The name of the client that fills the group.
const FILLER: &str = "filler";
/// The size of each value, which is small compared with any quota that a scenario would set.
const FILLER_BYTES: usize = 200;
/// The time limit for one write.
const WRITE_MS: u64 = 10_000;

impl<B: Backend> Interpreter<B> {
    /// Writes new keys until the group rejects one, and then checks that a delete succeeds.
    pub(super) async fn takes_deletes(&mut self, within_ms: u64) -> Checked {
        let deadline = Deadline::new::<B>(within_ms);
        while self.put_filler().await?.is_none() {
            if !deadline.wait().await {
                return Err(statement!(
                    "the group still accepts new keys after {ms} ms, but must be out of space",
                    ms = deadline.ms().to_string()
                ));
            }
        }
        self.delete_filler().await
    }

    /// Deletes keys until the group accepts a new one.
    pub(super) async fn takes_all(&mut self, within_ms: u64) -> Checked {
        let deadline = Deadline::new::<B>(within_ms);
        while let Some(why) = self.put_filler().await? {
            if deadline.has_passed() {
                return Err(statement!(
                    "the group still rejects new keys {ms} ms after space began to be freed: {why}",
                    ms = deadline.ms().to_string(),
                    why
                ));
            }
            self.delete_filler().await?;
            sleep(B::POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Executes a write that the script makes on its own behalf.
    pub(crate) async fn write(
        &mut self,
        description: &str,
        operation: Operation,
    ) -> Checked<Outcome<OperationResult>> {
        self.execute(FILLER, description, operation, WRITE_MS).await
    }

    /// Describes a [`Self::write`] and its outcome.
    pub(crate) fn written(&self, operation: &Operation, outcome: &Outcome<OperationResult>) -> Statement {
        statement!("{call} {ending}", call = self.call_name(FILLER, operation), ending = ending(outcome))
    }

    /// Writes a new key. Describes the error if the group rejects it for lack of space.
    async fn put_filler(&mut self) -> Checked<Option<Statement>> {
        let key = format!("filler {}", self.fillers.len());
        let put = Operation::Put { key: key.clone().into(), value: vec![b'x'; FILLER_BYTES].into() };
        let outcome = self.write(&format!("put of {key}"), put.clone()).await?;
        match &outcome {
            Outcome::Ok(_) => {
                self.fillers.push(key);
                Ok(None)
            }
            Outcome::Refused(refused) if is_out_of_space(&refused.detail) => {
                Ok(Some(self.written(&put, &outcome)))
            }
            // The outcome is unknown because the first attempt went to a leader that has crashed.
            Outcome::Unknown(detail) if is_out_of_space(detail) => Ok(Some(self.written(&put, &outcome))),
            _ => Err(statement!(
                "a put may fail only because of the quota or disk space, but {what}",
                what = self.written(&put, &outcome)
            )),
        }
    }

    /// Deletes the last key that was written, or a nonexistent key if none is left.
    async fn delete_filler(&mut self) -> Checked {
        let key = self.fillers.pop().unwrap_or_else(|| "filler".to_owned());
        let delete = Operation::Delete { key: key.clone().into() };
        match self.write(&format!("delete of {key}"), delete.clone()).await? {
            Outcome::Ok(_) => Ok(()),
            other => Err(statement!(
                "a group that is out of space must accept deletes, but {what}",
                what = self.written(&delete, &other)
            )),
        }
    }
}

fn is_out_of_space(message: &str) -> bool {
    matches!(ErrorCode::from_message(message), Some(ErrorCode::QuotaExceeded | ErrorCode::DiskSpaceLow))
}
