//! Deletes all keys with a prefix, in batches.
//!
//! A batch scans the next keys shard by shard, and deletes them with transactions that each stay within one shard. Positions refer
//! to shards and not to groups, so a failover or a migration does not disturb a deletion.

use bytes::Bytes;
use futures_util::future::join_all;

use super::{CallOptions, Error, IntoBytes, Op, Store, Transaction};
use crate::ErrorCode;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_proto::txn::Form;

/// The maximum number of keys in a batch, which bounds the memory of a deletion.
const BATCH_KEYS_MAX: usize = 4096;

/// The maximum number of pages that a batch reads, which bounds its duration if there are many shards or large values.
const BATCH_PAGES_MAX: usize = 64;

impl Store {
    /// Prepares the deletion of all keys that start with `prefix`.
    ///
    /// **The deletion is not atomic.** Other clients can see it half done, and a key that is written meanwhile may or may not be
    /// deleted. Once it has succeeded, every key with the prefix that existed throughout has been deleted. After an error, repeat it.
    ///
    /// ```no_run
    /// # async fn example(store: eraft_client::Store) -> Result<(), eraft_client::Error> {
    /// let found = store.delete_prefix("tmp/").dry_run().run().await?;
    /// let (mut deletion, mut deleted) = (store.delete_prefix("tmp/"), 0);
    /// while let Some(keys) = deletion.next_batch().await? {
    ///     deleted += keys;
    ///     println!("deleted {deleted} of {found} keys");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_prefix(&self, prefix: impl IntoBytes) -> PrefixDeletion {
        PrefixDeletion {
            store: self.clone(),
            prefix: prefix.into_bytes(),
            is_dry_run: false,
            allows_empty_prefix: false,
            options: CallOptions::default(),
            next: Some(Position::default()),
        }
    }
}

/// The deletion of all keys with a prefix. Created by [`Store::delete_prefix`].
#[derive(Debug)]
#[must_use = "a deletion does nothing until `run` or `next_batch` is awaited"]
pub struct PrefixDeletion {
    store: Store,
    prefix: Bytes,
    is_dry_run: bool,
    allows_empty_prefix: bool,
    options: CallOptions,
    /// The start of the next batch, or `None` after the last one.
    next: Option<Position>,
}

/// A point in a pass over all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Position {
    /// The number of shards that are done. An unsharded cluster counts as one shard.
    shard: u32,
    /// The last key of the current shard that is done.
    after: Option<Bytes>,
}

impl Position {
    /// The shard in big endian, followed by the byte 1 and the key if there is one.
    fn encode(&self) -> Bytes {
        let key = self.after.iter().flat_map(|key| std::iter::once(&1).chain(key));
        self.shard.to_be_bytes().iter().chain(key).copied().collect()
    }

    fn decode(encoded: &[u8]) -> Option<Self> {
        let (shard, rest) = encoded.split_first_chunk()?;
        let after = match rest {
            [] => None,
            [1, key @ ..] => Some(Bytes::copy_from_slice(key)),
            _ => return None,
        };
        Some(Self { shard: u32::from_be_bytes(*shard), after })
    }
}

/// The keys of a batch, and the position after them.
struct Batch {
    /// The keys of each page belong to one shard.
    pages: Vec<Vec<Bytes>>,
    next: Option<Position>,
}

impl PrefixDeletion {
    /// Only counts the keys.
    pub fn dry_run(self) -> Self {
        Self { is_dry_run: true, ..self }
    }

    /// Accepts an empty prefix, **which deletes every key**. Otherwise that fails with [`ErrorCode::InvalidRequest`].
    pub fn allow_empty_prefix(self) -> Self {
        Self { allows_empty_prefix: true, ..self }
    }

    /// Deletes all remaining keys, and returns their number. The client's timeout applies to each request.
    ///
    /// The error is [`Error::Unknown`] if this call may have deleted a key.
    pub async fn run(mut self) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            match self.next_batch().await {
                Ok(Some(keys)) => total += keys,
                Ok(None) => return Ok(total),
                Err(error) if total > 0 && !self.is_dry_run => return Err(partly_done(&error)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes up to 4,096 keys and returns their number, which may be 0. Returns `None` once the deletion is complete.
    ///
    /// The error is [`Error::Unknown`] if this call may have deleted a key. After an error or a cancellation, the next call starts
    /// at the same position.
    pub async fn next_batch(&mut self) -> Result<Option<u64>, Error> {
        if self.prefix.is_empty() && !self.allows_empty_prefix {
            let message =
                "the prefix is empty, so it matches every key; set allow_empty_prefix if that is intended";
            return Err(Error::permanent(ErrorCode::InvalidRequest, message));
        }
        let Some(start) = self.next.clone() else { return Ok(None) };
        let Batch { pages, next } = self.read_batch(start).await?;
        mutate!(self.store.mutants(), (), ClientDeletionSkipsFailedBatch => self.next.clone_from(&next));
        let keys = match self.is_dry_run {
            true => pages.iter().map(|keys| keys.len() as u64).sum(),
            false => self.delete(&pages).await?,
        };
        self.next = next;
        Ok(Some(keys))
    }

    async fn read_batch(&self, mut position: Position) -> Result<Batch, Error> {
        let shards = self.store.shards().await?;
        let mut pages = Vec::new();
        let mut room = Limit::ScanPage.of(BATCH_KEYS_MAX);
        while room > 0 && pages.len() < BATCH_PAGES_MAX {
            let shard = *shards.get(position.shard as usize).ok_or_else(invalid_position)?;
            let (client, deadline) = (&self.store.0.client, self.store.deadline(self.options));
            let query = crate::scan::Query {
                prefix: self.prefix.clone(),
                after: position.after.clone(),
                pairs_max: room,
                parent: self.options.parent,
                form: Form::Keys,
            };
            let page = Error::of_read(crate::scan::page(&**client, shard, &query, deadline).await)?;
            let keys: Vec<Bytes> = page.pairs.into_iter().map(|(key, _)| key).collect();
            position = match keys.last().filter(|_| page.more) {
                Some(last) => Position { shard: position.shard, after: Some(last.clone()) },
                None => Position { shard: position.shard + 1, after: None },
            };
            room = room.saturating_sub(keys.len());
            pages.push(keys);
            if position.shard as usize == shards.len() {
                return Ok(Batch { pages, next: None });
            }
        }
        Ok(Batch { pages, next: Some(position) })
    }

    /// Returns the number of keys that still existed.
    async fn delete(&self, pages: &[Vec<Bytes>]) -> Result<u64, Error> {
        let transactions =
            pages.iter().flat_map(|keys| keys.chunks(eraft_machine::txn::KEYS_MAX)).map(|keys| {
                let transaction =
                    keys.iter().cloned().map(Op::delete).fold(Transaction::new(), Transaction::then);
                self.store.transact_as("", transaction, self.options)
            });
        let results = join_all(transactions).await;
        let has_effect = results.iter().any(|result| !matches!(result, Err(Error::NotExecuted { .. })));
        let counts = results.into_iter().map(|result| Ok(result?.results.iter().flatten().count() as u64));
        counts
            .sum::<Result<u64, Error>>()
            .map_err(|error| if has_effect { partly_done(&error) } else { error })
    }
}

/// The methods with which a gateway spreads a deletion over several requests.
#[doc(hidden)]
impl PrefixDeletion {
    /// Continues at the [`Self::cursor`] of an earlier deletion, or starts at the beginning if `cursor` is empty.
    pub fn resume(self, cursor: &[u8], options: CallOptions) -> Result<Self, Error> {
        let position = if cursor.is_empty() { Some(Position::default()) } else { Position::decode(cursor) };
        let has_prefix = |position: &Position| position.after.iter().all(|key| key.starts_with(&self.prefix));
        let position = position.filter(has_prefix).ok_or_else(invalid_position)?;
        Ok(Self { next: Some(position), options, ..self })
    }

    /// The start of the next batch, or `None` if the deletion is complete.
    pub fn cursor(&self) -> Option<Bytes> {
        self.next.as_ref().map(Position::encode)
    }
}

fn partly_done(cause: &Error) -> Error {
    Error::Unknown { message: cause.message().to_owned() }
}

fn invalid_position() -> Error {
    let message = "the cursor does not belong to a deletion of this prefix in this cluster; start again without a cursor";
    Error::permanent(ErrorCode::InvalidRequest, message)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn position_survives_encoding(shard: u32, after: Option<Vec<u8>>) {
            let position = Position { shard, after: after.map(Bytes::from) };
            prop_assert_eq!(Position::decode(&position.encode()), Some(position));
        }

        #[test]
        fn position_accepts_only_its_own_encoding(bytes in prop::collection::vec(0..3_u8, 0..8)) {
            prop_assert!(Position::decode(&bytes).is_none_or(|position| position.encode() == bytes));
        }
    }
}
