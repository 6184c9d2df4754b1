//! Deletes all keys with a prefix, in batches.
//!
//! A batch scans the next keys shard by shard, and deletes them with transactions that each stay within one shard. Positions refer
//! to shards and not to groups, so a failover or a migration does not disturb a deletion. Each scan is marked, so that the node writes the
//! deletion to its audit log before the keys of that scan are deleted.

use std::fmt;

use bytes::Bytes;
use easy_ext::ext;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::internal::*;
use super::{CallOptions, Error, IntoBytes, Op, Store, Transaction};
use crate::session::{Request, Router as _};
use crate::{ErrorCode, Page};
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::caller::Scope;
use eraft_proto::kv as pb;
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
            counts: DeletionCounts::default(),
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
    counts: DeletionCounts,
}

/// The effect of a [`PrefixDeletion`] so far. `Display` formats it for an error message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletionCounts {
    /// The number of keys whose deletion was acknowledged.
    pub deleted: u64,
    /// The number of further keys in unanswered requests, which may have taken effect or may still do so.
    pub unknown: u64,
}

impl fmt::Display for DeletionCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = |count: u64| if count == 1 { "1 key".to_owned() } else { format!("{count} keys") };
        match *self {
            Self { deleted, unknown: 0 } => write!(f, "deleted {}", keys(deleted)),
            Self { deleted: 0, unknown } => write!(f, "may have deleted up to {}", keys(unknown)),
            Self { deleted, unknown } => {
                write!(f, "deleted {}, and may have deleted up to {unknown} more", keys(deleted))
            }
        }
    }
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
    /// The error is [`Error::Unknown`] if the deletion may have removed a key. Its message then states the [counts](Self::counts).
    pub async fn run(mut self) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            match self.next_batch().await {
                Ok(Some(keys)) => total += keys,
                Ok(None) => return Ok(total),
                Err(error) => return Err(self.with_counts(error)),
            }
        }
    }

    /// Returns the effect of all batches so far, including those that have failed or were cancelled. A dry run has none.
    pub fn counts(&self) -> DeletionCounts {
        self.counts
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
            let page = self.read_page(shard, position.after.clone(), room).await?;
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

    async fn read_page(
        &self,
        shard: Option<ShardId>,
        after: Option<Bytes>,
        keys_max: usize,
    ) -> Result<Page, Error> {
        let scan = pb::Scan { prefix: self.prefix.clone(), after, pairs_max: keys_max as u64, stale: false };
        let lookup = pb::Lookup {
            read: Some(pb::lookup::Read::Scan(scan)),
            form: Form::Keys.into(),
            is_passive: false,
            is_for_deletion: !self.is_dry_run,
        };
        let request = Request {
            shard,
            parent: self.options.parent,
            ..Request::new(pb::request::Operation::Lookup(lookup))
        };
        let reply = self.store.0.client.send(&request, self.store.deadline(self.options)).await;
        Error::of_read(reply.and_then(crate::scan::page_of))
    }

    /// Returns the number of keys that still existed.
    ///
    /// A key counts as unknown from before its request is sent until the reply, so the counts are right wherever this is cancelled.
    async fn delete(&mut self, pages: &[Vec<Bytes>]) -> Result<u64, Error> {
        let Self { store, options, counts, .. } = self;
        let before = *counts;
        let mut requests = FuturesUnordered::new();
        for keys in pages.iter().flat_map(|keys| keys.chunks(eraft_machine::txn::KEYS_MAX)) {
            let transaction =
                keys.iter().cloned().map(Op::delete).fold(Transaction::new(), Transaction::then);
            let reply = store.transact_as(Scope::default(), transaction, *options);
            let pending = mutate!(store.mutants(), keys.len() as u64, ClientDeletionIgnoresUnanswered => 0);
            counts.unknown += pending;
            requests.push(async move { (pending, reply.await) });
        }
        let mut failure = None;
        while let Some((pending, reply)) = requests.next().await {
            if !matches!(reply, Err(Error::Unknown { .. })) {
                counts.unknown -= pending;
            }
            match reply {
                Ok(committed) => counts.deleted += committed.results.iter().flatten().count() as u64,
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        match failure {
            None => Ok(counts.deleted - before.deleted),
            Some(error) if *counts == before => Err(error),
            Some(error) => Err(Error::Unknown { message: error.message().to_owned() }),
        }
    }
}

/// The methods with which a gateway spreads a deletion over several requests.
#[ext(PrefixDeletionExt)]
impl PrefixDeletion {
    /// Continues at the [`Self::cursor`] of an earlier deletion, or starts at the beginning if `cursor` is empty.
    pub fn resume(self, cursor: &[u8], options: CallOptions) -> Result<PrefixDeletion, Error> {
        let position = if cursor.is_empty() { Some(Position::default()) } else { Position::decode(cursor) };
        let has_prefix = |position: &Position| position.after.iter().all(|key| key.starts_with(&self.prefix));
        let position = position.filter(has_prefix).ok_or_else(invalid_position)?;
        Ok(Self { next: Some(position), options, ..self })
    }

    /// The start of the next batch, or `None` if the deletion is complete.
    pub fn cursor(&self) -> Option<Bytes> {
        self.next.as_ref().map(Position::encode)
    }

    /// Turns the `error` of a batch into that of the whole deletion, which states its effect if it had any.
    pub fn with_counts(&self, error: Error) -> Error {
        if self.counts == DeletionCounts::default() {
            return error;
        }
        Error::Unknown { message: format!("{}; {}", error.message(), self.counts) }
    }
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
