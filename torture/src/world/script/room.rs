//! Script steps for a group that has reached its quota. It accepts only deletes until enough space has been
//! freed.

use std::time::Duration;

use eraft::client::{ErrorCode, Outcome};
use eraft::history::Operation;
use tokio::time::{Instant, sleep};

use super::{Held, LOOK_EVERY, Script};

/// The script's client that fills the group.
const FILLER: &str = "filler";
/// The size of the values that it writes: small compared with any quota that a scenario would set.
const FILLER_BYTES: usize = 200;

impl Script {
    /// Writes new keys until the group refuses one, and deletes one then.
    pub(super) async fn takes_deletes(&mut self, within: Duration) -> Held {
        let begun = Instant::now();
        while self.put_filler().await?.is_none() {
            if begun.elapsed() > within {
                return Err(format!("the group still takes new keys after {} ms", within.as_millis()));
            }
            sleep(LOOK_EVERY).await;
        }
        self.delete_filler().await
    }

    /// Deletes keys until the group takes a new one.
    pub(super) async fn takes_all(&mut self, within: Duration) -> Held {
        let begun = Instant::now();
        while let Some(why) = self.put_filler().await? {
            if begun.elapsed() > within {
                return Err(format!("the group takes no new keys after {} ms: {why}", within.as_millis()));
            }
            self.delete_filler().await?;
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Writes a new key. Returns the error message if the group rejects it for lack of space.
    async fn put_filler(&mut self) -> Result<Option<String>, String> {
        let is_full = |detail: &str| {
            matches!(
                ErrorCode::from_message(detail),
                Some(ErrorCode::QuotaExceeded | ErrorCode::DiskSpaceLow)
            )
        };
        let key = format!("filler {}", self.fillers.len());
        let put = Operation::Put { key: key.clone().into(), value: vec![b'x'; FILLER_BYTES].into() };
        match self.outcome(FILLER, put).await? {
            Outcome::Ok(_) => {
                self.fillers.push(key);
                Ok(None)
            }
            Outcome::Refused(refused) if is_full(&refused.detail) => Ok(Some(refused.detail)),
            // The outcome is unknown because the first attempt went to a leader that has crashed.
            Outcome::Unknown(detail) if is_full(&detail) => Ok(Some(detail)),
            other => {
                Err(format!("the put of {key} was neither taken nor refused for lack of room: {other:?}"))
            }
        }
    }

    /// Deletes one of the keys that were written, or one that is not there.
    async fn delete_filler(&mut self) -> Held {
        let key = self.fillers.pop().unwrap_or_else(|| "filler".to_owned());
        match self.outcome(FILLER, Operation::Delete { key: key.clone().into() }).await? {
            Outcome::Ok(_) => Ok(()),
            other => Err(format!("the delete of {key} was not taken: {other:?}")),
        }
    }
}
