//! Applies the chunks of a live copy at the next owner.

use super::{decode_cursor, encode_cursor, restarted};
use crate::kv::USER_PREFIX;
use crate::shardkv::chunk::{CHUNK_LIMIT, pack_live};
use crate::shardkv::machine::{DELETE_LIMIT, ShardMachine, ShardReply};
use crate::shardkv::migrate::{ChunkSummary, Stage, Tenure, TenureId};
use crate::shardkv::record::{data_prefix, load_config, load_tenures, save_tenures};
use crate::view::{Batch, KeyRange, PageLimitExt as _, View, ViewError, Within, collect};
use crate::{hash_delta, hash_deltas};
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, Index, ShardId};
use eraft_messages::shardkv as pb;

fn is_user(key: &[u8]) -> bool {
    key.starts_with(USER_PREFIX)
}

impl ShardMachine {
    /// Inserts a chunk whose checksum was verified. Replies [`ShardReply::Done`] if this is the last chunk and the copy
    /// differs from the source's data, in which case the copy restarts.
    pub(in crate::shardkv) fn insert_live(
        &self,
        view: &dyn View,
        index: Index,
        (shard, born): (ShardId, ConfigNum),
        (chunk, live): (&pb::Chunk, &pb::LiveChunk),
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let before = load_tenures(view, shard)?;
        let Some(Tenure { stage: Stage::Pulling(cursor), content, .. }) = before.0.get(&born) else {
            return Ok(ShardReply::Inserted(false));
        };
        let is_stale = *cursor != chunk.after;
        if mutate!(self.mutants, is_stale, ShardkvLiveStaleChunk => is_stale && chunk.whole.is_some()) {
            return Ok(ShardReply::Inserted(false));
        }
        let next = live.next.clone().unwrap_or_default();
        let after =
            mutate!(self.mutants, encode_cursor(&next), ShardkvLiveStaleChunk if is_stale => cursor.clone());
        let mut writes = Batch::new();
        chunk.pairs.iter().for_each(|pair| writes.put(pair.key.clone(), pair.value.clone()));
        live.deleted.iter().for_each(|key| writes.delete(key.clone()));
        let prefix = data_prefix(shard, born);
        let (adds, users) = hash_deltas(&Within::new(view, &prefix), &writes, is_user)?;
        let copied = content.after(adds);
        // These mutants also skip the comparison of checksums, which would otherwise repair their effect.
        let expected = |whole: pb::Whole| {
            mutate!(self.mutants, whole.content.unwrap_or_default().into(),
                ShardkvLiveWriteLost => copied,
                ShardkvLiveDeleteLost => copied,
                ShardkvLiveStaleChunk => copied,
                ShardkvLiveSessionsEarly => copied)
        };
        let whole = chunk.whole.map(|whole| (expected(whole), whole.position));
        let summary = ChunkSummary { after: cursor, last: Some(&after), adds, whole };

        let mut tenures = before.clone();
        let is_inserted = tenures.insert(born, &summary, index.0, self.mutants).is_ok();
        let tenure = tenures.0.get_mut(&born).expect("inserting removes no tenure");
        if is_inserted {
            debug_assert_eq!(tenure.content, copied);
            tenure.user_keys = tenure.user_keys.saturating_add_signed(users);
            batch.extend_within(&prefix, writes);
        } else {
            tenure.stage = Stage::Pulling(encode_cursor(&restarted(&next, false)));
        }
        // A shard that was reassigned during the copy is served here while it is copied onward.
        if tenure.stage == Stage::Here && !live.is_salvage {
            let placement = load_config(view)?.and_then(|config| config.placement(shard).copied());
            if placement.is_some_and(|placement| tenure.is_reachable(self.group, &placement)) {
                tenure.stage = Stage::Leaving;
            }
        }
        save_tenures(shard, &before, &tenures, batch);
        Ok(if is_inserted { ShardReply::Inserted(true) } else { ShardReply::Done })
    }

    /// Deletes a bounded part of an invalid copy. After the last part, the copy starts over.
    pub(in crate::shardkv) fn clear(
        view: &dyn View,
        shard: ShardId,
        tenure: &mut Tenure,
        mut cursor: pb::CopyCursor,
        batch: &mut Batch,
    ) -> Result<(), ViewError> {
        let prefix = data_prefix(shard, tenure.born);
        let within = Within::new(view, &prefix);
        let (pairs, is_all) =
            collect(&within, KeyRange::all().after(&cursor.key), DELETE_LIMIT.lowered(Limit::ShardDeletion))?;
        let mut writes = Batch::new();
        for (key, _) in pairs {
            cursor.key = key.clone().into();
            writes.delete(key);
        }
        if is_all {
            (cursor.phase, cursor.key) = (pb::CopyPhase::Bulk.into(), Default::default());
        }
        let (removes, users) = hash_deltas(&within, &writes, is_user)?;
        tenure.content = tenure.content.after(removes);
        tenure.user_keys = tenure.user_keys.saturating_add_signed(users);
        tenure.stage = Stage::Pulling(encode_cursor(&cursor));
        batch.extend_within(&prefix, writes);
        Ok(())
    }

    /// Returns the next chunk of a live copy whose source has lost the shard, or `None` if the copy is not live. The
    /// users' keys are kept. The session records are deleted, because they were copied at different times and may
    /// contradict each other.
    pub(in crate::shardkv) fn salvage(
        view: &dyn View,
        shard: ShardId,
        by: TenureId,
        tenure: &Tenure,
        after: &[u8],
    ) -> Result<Option<pb::Chunk>, ViewError> {
        let Some(cursor) = decode_cursor(after) else { return Ok(None) };
        let prefix = data_prefix(shard, tenure.born);
        let within = Within::new(view, &prefix);
        let sessions = KeyRange { start: KeyRange::prefix(USER_PREFIX).end.unwrap_or_default(), end: None };
        let (records, is_all) = collect(&within, sessions, CHUNK_LIMIT.lowered(Limit::ShardChunk))?;
        let mut writes = Batch::new();
        records.iter().for_each(|(key, _)| writes.delete(key.clone()));
        let whole = is_all.then_some((tenure.content.after(hash_delta(&within, &writes)?), 0));
        let live = pb::LiveChunk {
            next: Some(cursor.clone()),
            deleted: records.into_iter().map(|(key, _)| key.into()).collect(),
            is_frozen: true,
            is_salvage: true,
            ..pb::LiveChunk::default()
        };
        Ok(Some(pack_live(shard, by, &cursor, Vec::new(), live, whole)))
    }
}
