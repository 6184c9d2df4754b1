//! `delete-prefix`: deletes all keys with a prefix.
//!
//! It is not a flag of `delete`, because every flag can come from the environment. `ERAFT_PREFIX`, set for a scan, would then turn
//! the deletion of one key into that of many.

use std::time::Duration;

use serde_json::json;

use crate::cli::common::client::{ClientArgs, signals};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::{argument, shown};
use crate::cli::keys::items::failed;
use crate::cli::keys::single::{Text, print};
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_client::store::DeletionCounts;

/// The time between two progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DeletePrefix {
    /// Delete the keys that start with this text.
    #[arg(value_name = "PREFIX")]
    key: String,
    /// Interpret the prefix as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// Count the keys, and delete nothing.
    #[arg(long)]
    dry_run: bool,
    /// Accept an empty prefix, which deletes every key.
    #[arg(long)]
    allow_empty_prefix: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl DeletePrefix {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("PREFIX", &self.key, self.key_hex)?;
        if prefix.is_empty() && !self.allow_empty_prefix {
            return Err(Failure::usage(
                "delete-prefix: the prefix is empty, so it matches every key; pass --allow-empty-prefix if that is intended",
            ));
        }
        let fallback = if self.dry_run { Fallback::Silent } else { Fallback::Never };
        let keys = self.client.with_store(fallback, async |store| self.delete(store, &prefix).await).await?;
        let report = json!({ "prefix": Text(&prefix), "keys": keys, "dry_run": self.dry_run });
        print(output, &report, &self.summary(keys))
    }

    /// Returns the number of keys.
    async fn delete(&self, store: &Store, prefix: &[u8]) -> Result<u64, Failure> {
        let mut deletion = store.delete_prefix(prefix.to_vec()).allow_empty_prefix();
        if self.dry_run {
            deletion = deletion.dry_run();
        }
        let mut signals = signals()?;
        let mut total = 0;
        let mut reported = store.clock().now();
        loop {
            let batch = tokio::select! {
                biased;
                _ = signals.next() => None,
                batch = deletion.next_batch() => Some(batch),
            };
            let what = || format!("delete-prefix {}", shown(prefix));
            let counts = deletion.counts();
            match batch {
                Some(Ok(Some(keys))) => total += keys,
                Some(Ok(None)) => return Ok(total),
                Some(Err(error)) if counts == DeletionCounts::default() => {
                    return Err(failed(&what(), &error, "run the command again"));
                }
                Some(Err(error)) => return Err(incomplete(&what(), error.message(), counts)),
                None if self.dry_run => {
                    let message = format!("{}: interrupted by a signal; nothing was deleted", what());
                    return Err(Failure::new(Code::Unavailable, message));
                }
                None => return Err(incomplete(&what(), "interrupted by a signal", counts)),
            }
            if store.clock().now().since(reported) >= PROGRESS_EVERY {
                reported = store.clock().now();
                note(&format!("{} so far", self.summary(total)));
            }
        }
    }

    fn summary(&self, keys: u64) -> String {
        let action = if self.dry_run { "would delete" } else { "deleted" };
        format!("{action} {keys} {}", if keys == 1 { "key" } else { "keys" })
    }
}

/// The other exit codes promise that nothing was changed.
fn incomplete(what: &str, cause: &str, counts: DeletionCounts) -> Failure {
    Failure::new(Code::Unknown, format!("{what}: {cause}; {counts}; run the command again to finish"))
}
