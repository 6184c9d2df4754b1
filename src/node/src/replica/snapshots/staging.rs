//! A partially received snapshot, staged in a store next to the current state.
//!
//! Invariants: each chunk is one fsynced batch, and keys only ascend, so after a crash the store holds a prefix of the
//! state without duplicates. A progress note is written with the first chunk and then periodically; after a restart,
//! the checksum of the pairs that follow the note is recomputed. Once the data matches the sender's checksum, the last
//! batch removes the note and adds the applied-state record. A store that has pairs but no note cannot be resumed and
//! is discarded.
//!
//! The note is not written with every chunk because it is the store's lowest key: a table that contains it overlaps all
//! others, so LevelDB compacts them repeatedly, which doubles the bytes written. Each note still causes one write
//! buffer of pairs to be rewritten.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::checksum;
use crate::replica::stores::state::{APPLIED_KEY, Summary};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_machine::view::{Batch, KeyRange, PageLimit, PageLimitExt as _, ViewError, redacted};
use eraft_machine::{DRIVER_PREFIX, StateDigest};
use eraft_proto::raft as pb;
use eraft_storage::{StorageError, Store, Volume};

#[cfg(feature = "mutants")]
use eraft_machine::session::SESSION_PREFIX;

/// The key of the progress; a record of the driver, like [`APPLIED_KEY`].
const PROGRESS_KEY: &[u8] = b"\0progress";

/// The progress of a state up to this size is noted with each chunk. All of it fits into one table of the store.
const SMALL_BYTES: u64 = 8 << 20;

/// The progress of a larger one is noted again after this many bytes. The next process has to read them all before the
/// sender gives it up, after `snapshot_silence_ms`.
const NOTE_EVERY_BYTES: u64 = 128 << 20;

/// The size of the pages in which the next process reads what follows the note. Reading one holds up a thread.
const PAGE: PageLimit = PageLimit { pairs_max: 4096, bytes_max: 1 << 20 };

/// A store that is being filled.
pub(super) struct Staging {
    store: Arc<dyn Store>,
    summary: Summary,
    /// The last key received; empty before the first.
    after: Bytes,
    /// The sum of the pairs received.
    content: StateDigest,
    /// The bytes received when the progress was last noted.
    noted_bytes: Option<u64>,
    mutants: Mutants,
}

impl Staging {
    /// Resumes the store `name` if it holds part of the state that `summary` describes. Otherwise starts from an empty
    /// store.
    pub async fn open(
        volume: &dyn Volume,
        name: &str,
        summary: Summary,
        mutants: Mutants,
    ) -> Result<Self, StorageError> {
        let found = match volume.open(name).await {
            Ok(store) => Self::resume(store, &summary, mutants).await,
            Err(error) => {
                tracing::warn!(
                    target: "eraft::replica::snapshots::staging",
                    name, %error,
                    "the partially received snapshot cannot be resumed"
                );
                None
            }
        };
        if let Some(staging) = found {
            return Ok(staging);
        }
        volume.remove(name).await?;
        Ok(Self::new(volume.open(name).await?, summary, mutants))
    }

    fn new(store: Arc<dyn Store>, summary: Summary, mutants: Mutants) -> Self {
        Self {
            store,
            summary,
            after: Bytes::new(),
            content: StateDigest::default(),
            noted_bytes: None,
            mutants,
        }
    }

    /// Continues what `store` holds. Returns `None` if that does not fit `summary` or cannot be read.
    async fn resume(store: Arc<dyn Store>, summary: &Summary, mutants: Mutants) -> Option<Self> {
        let Some(record) = store.get(PROGRESS_KEY).ok()? else {
            let first = store.page(&KeyRange::all(), PageLimit { pairs_max: 1, bytes_max: 1 }).ok()?;
            return first.is_empty().then(|| Self::new(store, summary.clone(), mutants));
        };
        let progress = pb::SnapshotProgress::decode(&record[..]).ok()?;
        if progress.state != Some(summary.record()) {
            return None;
        }
        let mut staging = Self::new(store, summary.clone(), mutants);
        staging.after = progress.after;
        staging.content = StateDigest { hash: progress.hash, keys: progress.pairs, bytes: progress.bytes };
        staging.noted_bytes = Some(progress.bytes);
        staging.add_up().await.ok()?;
        Some(staging)
    }

    fn is_small(&self) -> bool {
        self.summary.content.bytes <= Limit::SnapshotProgress.of(SMALL_BYTES)
    }

    /// Adds the pairs that came after the progress was noted.
    async fn add_up(&mut self) -> Result<(), ViewError> {
        if self.is_small() {
            return Ok(());
        }
        let mut range = KeyRange::all().after(&self.after);
        loop {
            let page = self.store.page(&range, PAGE.lowered(Limit::StoragePage))?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            range = range.after(last);
            self.after = Bytes::copy_from_slice(last);
            self.content = page.iter().fold(self.content, |content, (key, value)| content.with(key, value));
            tokio::task::yield_now().await;
        }
    }

    /// Tells the sender the key after which to resume.
    pub fn wanted(&self) -> pb::SnapshotWanted {
        pb::SnapshotWanted { after: self.after.clone(), pairs: self.content.keys }
    }

    /// The size of the keys and values that have been received.
    pub fn received_bytes(&self) -> u64 {
        self.content.bytes
    }

    /// Writes the next chunk, durably.
    pub async fn add(&mut self, chunk: pb::SnapshotChunk) -> Result<(), String> {
        if checksum(&chunk.pairs) != chunk.checksum {
            return Err("snapshot chunk checksum mismatch".to_owned());
        }
        if chunk.before != self.content.keys {
            return Err(format!(
                "snapshot chunk out of sequence: it starts after {} key-value pairs, but this node has \
                 received {}",
                chunk.before, self.content.keys
            ));
        }
        let mut batch = Batch::new();
        for pair in chunk.pairs {
            let follows = pair.key[..] > self.after[..] || self.content.keys == 0;
            if !follows || pair.key.first() == Some(&DRIVER_PREFIX) {
                return Err(format!("snapshot key out of order or out of range: {}", redacted(&pair.key)));
            }
            self.content = self.content.with(&pair.key, &pair.value);
            self.after = pair.key.clone();
            mutate!(self.mutants, batch.put(pair.key, pair.value),
                SnapshotSessionsMissing if pair.key.starts_with(SESSION_PREFIX) => ());
        }
        let StateDigest { hash, keys: pairs, bytes } = self.content;
        let interval_bytes = Limit::SnapshotProgress.of(NOTE_EVERY_BYTES);
        if self.is_small() || self.noted_bytes.is_none_or(|noted| bytes >= noted + interval_bytes) {
            let (state, after) = (Some(self.summary.record()), self.after.clone());
            let progress = pb::SnapshotProgress { state, after, hash, pairs, bytes };
            batch.put(PROGRESS_KEY, progress.encode_to_vec());
            self.noted_bytes = Some(bytes);
        }
        self.store.write(batch).await.map_err(|error| error.to_string())
    }

    /// Verifies the complete snapshot and writes the state's own record. The store is then complete and durable.
    pub async fn finish(self, end: &pb::SnapshotEnd) -> Result<Arc<dyn Store>, String> {
        let complete = end.pairs == self.content.keys && self.content == self.summary.content;
        let mut batch = Batch::new();
        batch.delete(PROGRESS_KEY);
        if complete {
            batch.put(APPLIED_KEY, self.summary.record().encode_to_vec());
        }
        // If the sum is wrong, no later attempt may continue this store.
        let writing = self.store.write(batch);
        mutate!(self.mutants, writing.await.map_err(|error| error.to_string())?,
            DiskRenameBeforeSync if complete => drop(eraft_env::spawn(writing)));
        if complete {
            Ok(self.store)
        } else {
            Err("the received snapshot does not match the checksum in its offer".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{Index, NodeId, Term};
    use eraft_raft::{Base, Membership, Position};
    use eraft_storage::memory::MemoryVolume;

    const NAME: &str = "state.1";

    fn pair(key: &'static str, value: &'static str) -> pb::KeyValue {
        pb::KeyValue { key: key.into(), value: value.into() }
    }

    fn chunk(before: u64, pairs: &[pb::KeyValue]) -> pb::SnapshotChunk {
        pb::SnapshotChunk { checksum: checksum(pairs), before, pairs: pairs.to_vec() }
    }

    fn summary(index: u64, pairs: &[pb::KeyValue]) -> Summary {
        let position = Position { index: Index(index), term: Term(1) };
        let base = Base { position, membership: Membership::of([NodeId(1)]) };
        let content = pairs.iter().fold(StateDigest::default(), |sum, pair| sum.with(&pair.key, &pair.value));
        Summary { base, content }
    }

    fn pairs() -> [pb::KeyValue; 3] {
        [pair("k/a", "1"), pair("k/b", ""), pair("k/c", "3")]
    }

    async fn open(volume: &MemoryVolume, summary: &Summary) -> Staging {
        Staging::open(volume, NAME, summary.clone(), Mutants::default()).await.expect("it opens")
    }

    #[tokio::test]
    async fn an_interrupted_transfer_goes_on_after_its_last_chunk() {
        let (volume, pairs) = (MemoryVolume::default(), pairs());
        let summary = summary(9, &pairs);
        let mut staging = open(&volume, &summary).await;
        assert_eq!(staging.wanted(), pb::SnapshotWanted::default());
        staging.add(chunk(0, &pairs[..2])).await.expect("it fits");
        drop(staging);
        let mut staging = open(&volume, &summary).await;
        assert_eq!(staging.wanted(), pb::SnapshotWanted { after: "k/b".into(), pairs: 2 });
        staging.add(chunk(2, &pairs[2..])).await.expect("it fits");
        let store = staging.finish(&pb::SnapshotEnd { pairs: 3 }).await.expect("it is complete");
        let all = store.page(&KeyRange::all(), PageLimit { pairs_max: 9, bytes_max: 999 }).expect("readable");
        let keys: Vec<_> = all.iter().map(|(key, _)| &key[..]).collect();
        assert_eq!(keys, [APPLIED_KEY, b"k/a", b"k/b", b"k/c"], "and nothing else");
    }

    #[tokio::test]
    async fn what_came_after_the_progress_of_a_large_state_was_noted_is_added_up() {
        let value = Bytes::from(vec![7; 1 << 20]);
        let pair = |name| pb::KeyValue { key: vec![b'k', name].into(), value: value.clone() };
        let pairs: Vec<_> = (b'a'..=b'l').map(pair).collect();
        let (volume, summary) = (MemoryVolume::default(), summary(9, &pairs));
        let mut staging = open(&volume, &summary).await;
        staging.add(chunk(0, &pairs[..2])).await.expect("it fits");
        let noted = staging.store.get(PROGRESS_KEY);
        staging.add(chunk(2, &pairs[2..5])).await.expect("it fits");
        assert_eq!(staging.store.get(PROGRESS_KEY), noted, "it is not noted with each chunk");
        drop(staging);
        let mut staging = open(&volume, &summary).await;
        assert_eq!(staging.wanted(), pb::SnapshotWanted { after: "ke".into(), pairs: 5 });
        staging.add(chunk(5, &pairs[5..])).await.expect("it fits");
        staging.finish(&pb::SnapshotEnd { pairs: 12 }).await.expect("it is complete");
    }

    #[tokio::test]
    async fn a_part_of_another_state_is_thrown_away() {
        let (volume, pairs) = (MemoryVolume::default(), pairs());
        let mut staging = open(&volume, &summary(9, &pairs)).await;
        staging.add(chunk(0, &pairs[..2])).await.expect("it fits");
        drop(staging);
        let other = summary(10, &pairs);
        let staging = open(&volume, &other).await;
        assert_eq!(staging.wanted().pairs, 0);
        assert_eq!(staging.store.get(b"k/a"), Ok(None));
    }

    #[tokio::test]
    async fn what_does_not_add_up_is_refused_and_never_gone_on_with() {
        let (volume, pairs) = (MemoryVolume::default(), pairs());
        let offered = summary(9, &pairs);
        let mut staging = open(&volume, &offered).await;
        let flipped = pb::SnapshotChunk { checksum: 1, ..chunk(0, &pairs) };
        assert!(staging.add(flipped).await.is_err_and(|error| error.contains("checksum")));
        assert!(
            staging.add(chunk(1, &pairs)).await.is_err_and(|error| error.contains("after 1 key-value pairs"))
        );
        let twice = chunk(0, &[pairs[0].clone(), pairs[0].clone()]);
        assert!(staging.add(twice).await.is_err_and(|error| error.contains("out of order")));
        drop(staging);

        let mut staging = open(&volume, &offered).await;
        let own = chunk(0, &[pair("\0applied", "x")]);
        assert!(staging.add(own).await.is_err_and(|error| error.contains("out of order")));
        drop(staging);

        // Each chunk arrives as it was sent, but the sender's store does not hold what its summary says.
        let mut staging = open(&volume, &offered).await;
        staging
            .add(chunk(0, &[pair("k/a", "1"), pair("k/b", "x"), pair("k/c", "3")]))
            .await
            .expect("it fits");
        assert!(
            staging
                .finish(&pb::SnapshotEnd { pairs: 3 })
                .await
                .is_err_and(|error| error.contains("does not match the checksum in its offer"))
        );
        assert_eq!(open(&volume, &offered).await.wanted().pairs, 0);
    }
}
