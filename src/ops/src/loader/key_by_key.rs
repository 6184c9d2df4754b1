//! Writes keys one by one, after checking whether each exists. `--missing-only` and the dry run of a restore need that check.
//!
//! The check only keeps the values of existing keys out of the log. The write has its own condition, which the group evaluates
//! atomically, so it never overwrites a key that was created after the check.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::{Entry, WriteCounts};
use crate::connection::BeforeAction;
use crate::text::shown;
use crate::{Connection, Error, ErrorKind};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_client::internal::*;
use eraft_client::store::{Compare, Op, Transaction};
use eraft_client::{ErrorCode, Store};

/// No further key is started while this many keys, or bytes, are in flight.
const KEYS_MAX: usize = 256;
const BYTES_MAX: u64 = 8 << 20;

/// The size of an entry, and whether its key was missing.
type Checked = (u64, Result<bool, Error>);

/// Requests make progress only while one of the methods is awaited, so the caller must end with [`Self::finish`].
pub(crate) struct KeyByKey {
    store: Store,
    /// Lets a test write a key between its check and its restore.
    before_write: BeforeAction,
    mutants: Mutants,
    is_dry_run: bool,
    in_flight: FuturesUnordered<BoxFuture<'static, Checked>>,
    bytes_in_flight: u64,
    /// The number of keys that were missing. Unless this is a dry run, they have been created.
    pub missing_keys: u64,
    /// The total size of those keys and their values.
    pub missing_bytes: u64,
    /// The number of keys that existed, and were left unchanged.
    pub existing_keys: u64,
    /// The number of failed writes that may have taken effect.
    unknown: u64,
    failure: Option<Error>,
}

impl KeyByKey {
    pub(crate) fn new(connection: &Connection, is_dry_run: bool) -> Self {
        Self {
            store: connection.client(None).into(),
            before_write: connection.before_action.clone(),
            mutants: connection.mutants,
            is_dry_run,
            in_flight: FuturesUnordered::new(),
            bytes_in_flight: 0,
            missing_keys: 0,
            missing_bytes: 0,
            existing_keys: 0,
            unknown: 0,
            failure: None,
        }
    }

    /// Starts to restore `entry` as soon as the limits allow. If an earlier key has failed, returns its error instead.
    pub(crate) async fn add(&mut self, entry: Entry) -> Result<(), Error> {
        while self.in_flight.len() >= Limit::ConcurrentCalls.of(KEYS_MAX) || self.bytes_in_flight >= BYTES_MAX
        {
            self.complete_one().await;
        }
        if self.failure.is_some() {
            return self.finish().await;
        }
        let bytes = entry.bytes();
        self.bytes_in_flight += bytes;
        let store = self.store.clone();
        let before_write = self.before_write.clone();
        let Self { mutants, is_dry_run, .. } = *self;
        let restoring = async move {
            if store.exists(entry.key.clone()).await.map_err(|error| failed("check", &entry, &error))? {
                return Ok(false);
            }
            if is_dry_run {
                return Ok(true);
            }
            before_write.reached().await;
            create(&store, &entry, mutants).await.map_err(|error| failed("put", &entry, &error))
        };
        self.in_flight.push(restoring.map(move |was_missing| (bytes, was_missing)).boxed());
        Ok(())
    }

    /// Waits for every key in flight, even after one has failed, so that the counts are final. Returns the first error.
    pub(crate) async fn finish(&mut self) -> Result<(), Error> {
        while !self.in_flight.is_empty() {
            self.complete_one().await;
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Returns the outcomes of the writes so far. Their order is irrelevant, because such a restore resumes from the beginning.
    pub(crate) fn counts(&self) -> WriteCounts {
        if self.is_dry_run {
            return WriteCounts { written: 0, written_in_order: 0, unknown: 0 };
        }
        let written = self.missing_keys;
        WriteCounts {
            written,
            written_in_order: written,
            unknown: self.unknown + self.in_flight.len() as u64,
        }
    }

    pub(crate) async fn close(&mut self) {
        self.store.close().await;
    }

    async fn complete_one(&mut self) {
        let Some((bytes, was_missing)) = self.in_flight.next().await else { return };
        self.bytes_in_flight -= bytes;
        match was_missing {
            Ok(true) => {
                self.missing_keys += 1;
                self.missing_bytes += bytes;
            }
            Ok(false) => self.existing_keys += 1,
            Err(failure) => {
                self.unknown += u64::from(failure.kind == ErrorKind::OutcomeUnknown);
                self.failure.get_or_insert(failure);
            }
        }
    }
}

/// Writes `entry` unless its key exists. Returns whether it was written.
async fn create(store: &Store, entry: &Entry, mutants: Mutants) -> Result<bool, eraft_client::Error> {
    let Entry { key, value, lifetime } = entry.clone();
    let ttl_ms = lifetime.ttl_ms(store.clock().wall_ms());
    mutate!(mutants, (), BackupRestoreOverwritesNewKey => return store.put(key, value).await.map(|()| true));
    // A transaction would make the shard keep versions, which only a time to live needs.
    if ttl_ms == 0 {
        return store.put_if_absent(key, value).await;
    }
    let put = Op::put_with_ttl(key.clone(), value, Duration::from_millis(ttl_ms));
    Ok(store.transact(Transaction::new().when(Compare::missing(key)).then(put)).await?.succeeded)
}

fn failed(operation: &str, entry: &Entry, error: &eraft_client::Error) -> Error {
    let kind = match error.code() {
        ErrorCode::OutcomeUnknown => ErrorKind::OutcomeUnknown,
        _ if error.is_retryable() => ErrorKind::Unavailable,
        _ => ErrorKind::Refused,
    };
    Error::new(kind, format!("{operation} {}: {error}", shown(&entry.key)))
}
