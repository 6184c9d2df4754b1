//! The chunks in which a shard's data is migrated, with their size limits and checksums.
//!
//! Invariants: except in a live copy, the keys of a chunk ascend, and all are greater than the key after which the chunk
//! begins. The checksum covers every byte of the chunk, its shard, and the tenure that it is for.

use prost::Message as _;
use xxhash_rust::xxh3::Xxh3Default;

use super::live::encode_cursor;
use super::migrate::TenureId;
use crate::StateDigest;
use crate::view::{PageLimit, Pair};
use eraft_base::types::ShardId;
use eraft_messages::shardkv as pb;

/// The size limit of a chunk. A chunk ends at the pair limit, or with the pair that reaches the byte limit.
pub const CHUNK_LIMIT: PageLimit = PageLimit { pairs_max: 4 << 10, bytes_max: 512 << 10 };

/// A key that sorts after all keys of a shard. A pull that starts here returns no pairs, only the checksum of the whole
/// shard.
pub const BEHIND_ALL: &[u8] = &[u8::MAX];

/// Packs pairs into a chunk for `by`. `whole` is set in the last one.
pub(super) fn pack(
    shard: ShardId,
    by: TenureId,
    after: &[u8],
    pairs: Vec<Pair>,
    whole: Option<(StateDigest, u64)>,
) -> pb::Chunk {
    build(shard, by, after, pairs, None, whole)
}

/// Packs the chunk of a live copy that follows `cursor`.
pub(super) fn pack_live(
    shard: ShardId,
    by: TenureId,
    cursor: &pb::CopyCursor,
    pairs: Vec<Pair>,
    live: pb::LiveChunk,
    whole: Option<(StateDigest, u64)>,
) -> pb::Chunk {
    // Before the first chunk, the next owner does not know whether the copy will be live, and has no cursor.
    let after = if *cursor == pb::CopyCursor::default() { Vec::new() } else { encode_cursor(cursor) };
    build(shard, by, &after, pairs, Some(Box::new(live)), whole)
}

fn build(
    shard: ShardId,
    by: TenureId,
    after: &[u8],
    pairs: Vec<Pair>,
    live: Option<Box<pb::LiveChunk>>,
    whole: Option<(StateDigest, u64)>,
) -> pb::Chunk {
    let pair = |(key, value): Pair| pb::Pair { key: key.into(), value: value.into() };
    let mut chunk = pb::Chunk {
        after: after.to_vec().into(),
        pairs: pairs.into_iter().map(pair).collect(),
        whole: whole.map(|(content, position)| pb::Whole { content: Some(content.into()), position }),
        checksum: 0,
        live,
    };
    chunk.checksum = checksum(shard, by, &chunk);
    chunk
}

/// Returns an error if `chunk`, received for the tenure `by`, is corrupt or out of order.
pub(super) fn check(shard: ShardId, by: TenureId, chunk: &pb::Chunk) -> Result<(), &'static str> {
    if chunk.checksum != checksum(shard, by, chunk) {
        return Err("the chunk's checksum does not match");
    }
    if chunk.live.is_some() {
        return Ok(());
    }
    let keys = std::iter::once(&chunk.after).chain(chunk.pairs.iter().map(|pair| &pair.key));
    if !keys.is_sorted_by(|left, right| left < right) {
        return Err("the chunk's keys are not in order");
    }
    match &chunk.whole {
        Some(pb::Whole { content: None, .. }) => Err("the last chunk lacks the checksum of the whole shard"),
        None if chunk.pairs.is_empty() => {
            Err("the chunk is empty, but only the last chunk of a shard may be empty")
        }
        _ => Ok(()),
    }
}

/// The checksum of a chunk. Never change it: groups of different builds compare it.
fn checksum(shard: ShardId, by: TenureId, chunk: &pb::Chunk) -> u64 {
    let mut hasher = Xxh3Default::new();
    let number = |hasher: &mut Xxh3Default, number: u64| hasher.update(&number.to_le_bytes());
    for part in [shard.0, by.group.0, by.epoch.0, chunk.pairs.len() as u64] {
        number(&mut hasher, part);
    }
    let parts = chunk.pairs.iter().flat_map(|pair| [&pair.key, &pair.value]);
    for part in std::iter::once(&chunk.after).chain(parts) {
        number(&mut hasher, part.len() as u64);
        hasher.update(part);
    }
    if let Some(whole) = &chunk.whole {
        let content = whole.content.unwrap_or_default();
        for part in [content.hash, content.keys, content.bytes, whole.position] {
            number(&mut hasher, part);
        }
    }
    if let Some(live) = &chunk.live {
        hasher.update(&live.encode_to_vec());
    }
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{ConfigNum, GroupId};

    const SHARD: ShardId = ShardId(3);
    const BY: TenureId = TenureId { group: GroupId(2), epoch: ConfigNum(5) };

    fn pairs(keys: &[&str]) -> Vec<Pair> {
        keys.iter().map(|key| (key.as_bytes().to_vec(), b"value".to_vec())).collect()
    }

    #[test]
    fn any_changed_part_of_a_chunk_is_noticed() {
        let chunk = pack(SHARD, BY, b"a", pairs(&["b", "c"]), Some((StateDigest::default(), 9)));
        assert_eq!(check(SHARD, BY, &chunk), Ok(()));
        let changes: [fn(&mut pb::Chunk); 6] = [
            |chunk| chunk.after = "".into(),
            |chunk| chunk.pairs[1].value = "valve".into(),
            |chunk| chunk.pairs[0].key = "bb".into(),
            |chunk| drop(chunk.pairs.pop()),
            |chunk| chunk.whole = None,
            |chunk| chunk.whole.as_mut().unwrap().position = 8,
        ];
        for (number, change) in changes.iter().enumerate() {
            let mut changed = chunk.clone();
            change(&mut changed);
            assert!(check(SHARD, BY, &changed).is_err(), "change {number}");
        }
        assert!(check(ShardId(4), BY, &chunk).is_err());
        assert!(check(SHARD, TenureId { epoch: ConfigNum(6), ..BY }, &chunk).is_err());
    }

    #[test]
    fn keys_that_do_not_ascend_are_refused_although_the_checksum_is_right() {
        for keys in [&["c", "b"][..], &["b", "b"], &["a"], &[]] {
            let chunk = pack(SHARD, BY, b"a", pairs(keys), None);
            assert!(check(SHARD, BY, &chunk).is_err(), "{keys:?}");
        }
    }
}
