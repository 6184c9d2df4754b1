//! Answers the pulls of a live copy, and decides when the shard is frozen.

use super::{Journal, restarted};
use crate::StateDigest;
use crate::shardkv::chunk::pack_live;
use crate::shardkv::machine::{ShardMachine, ShardReply, known, unknown_shard};
use crate::shardkv::migrate::{Next, Stage, Tenure, TenureId};
use crate::shardkv::query::Pulled;
use crate::shardkv::record::{load_adopted, load_tenures};
use crate::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError, collect};
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, ShardId};
use eraft_messages::shardkv::{self as pb, CopyPhase, command::Operation};

/// The most changes that may remain when a shard is frozen. The largest value does not count, because a single hot value
/// may exceed any limit.
const CUTOVER_LIMIT: PageLimit = PageLimit { pairs_max: 1 << 10, bytes_max: 256 << 10 };

/// A journal may exceed its shard by this many chunks of entries.
const SPARE_CHUNKS: u64 = 4;

/// A pull of a live copy.
pub(in crate::shardkv) struct Request<'a> {
    pub shard: ShardId,
    pub by: TenureId,
    pub cursor: pb::CopyCursor,
    pub limit: PageLimit,
    /// The tenure that is pulled.
    pub tenure: &'a Tenure,
    /// The digest of its pairs.
    pub content: StateDigest,
    /// Its pairs.
    pub data: &'a dyn View,
    /// The keys that migrate.
    pub range: KeyRange,
}

/// Returns the command that a shard that is still served needs before a pull at `cursor` can be answered.
pub(in crate::shardkv) fn needed(freeze: pb::Freeze, cursor: &pb::CopyCursor, limit: PageLimit) -> Operation {
    if cursor.phase() == CopyPhase::Cutover {
        return Operation::Freeze(freeze);
    }
    let pb::Freeze { shard, epoch, by } = freeze;
    let spare_entries = Limit::SpareJournal.of(SPARE_CHUNKS.saturating_mul(limit.pairs_max as u64));
    Operation::Track(pb::Track { shard, epoch, by, change: cursor.change, spare_entries })
}

impl ShardMachine {
    /// Starts or seals the journal of a tenure that is leaving. Changes nothing once the tenure is frozen.
    pub(in crate::shardkv) fn track(
        &self,
        view: &dyn View,
        track: &pb::Track,
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let Some(shard) = known(track.shard, &load_adopted(view)?) else { return Ok(unknown_shard()) };
        let tenures = load_tenures(view, shard)?;
        let is_asked = |tenure: &&Tenure| {
            tenure.stage == Stage::Leaving && track.by.is_some_and(|by| tenure.next == Next::Group(by.into()))
        };
        if let Some(&Tenure { born, .. }) = tenures.of_epoch(ConfigNum(track.epoch)).filter(is_asked) {
            Journal::load(view, shard, born)?.unwrap_or(Journal::new(shard, born)).seal(track, batch);
        }
        Ok(ShardReply::Done)
    }

    /// Answers `request`. [`Pulled::Served`] means that the command of [`needed`] has to be applied first.
    pub(in crate::shardkv) fn pull_live(
        &self,
        view: &dyn View,
        request: &Request<'_>,
        journal: &Journal,
    ) -> Result<Pulled, ViewError> {
        let Request { shard, by, ref cursor, limit, tenure, content, data, .. } = *request;
        let is_frozen = mutate!(self.mutants, tenure.stage == Stage::Here, ShardkvPullWhileServed => true);
        let pb::Journal { sequence, floor, .. } = journal.state;
        let sealed = if is_frozen { sequence } else { journal.state.sealed };
        let is_new = cursor.change == 0;
        let mut next =
            pb::CopyCursor { change: if is_new { sealed } else { cursor.change }, ..cursor.clone() };
        // This replica lags, or its group has lost entries. The leader finds out which by applying an entry.
        let is_behind = sealed < next.change || (is_new && (sealed < floor || sealed == 0));
        let is_invalid = next.change < floor || sealed < next.change;
        let is_small = || Ok::<_, ViewError>(floor <= sealed && is_small(view, request, journal, sealed)?);

        let (mut pairs, mut deleted, mut is_last) = (Vec::new(), Vec::new(), false);
        match cursor.phase() {
            CopyPhase::Cutover if !is_frozen => {
                if next.change == sealed && is_small()? {
                    return Ok(Pulled::Served);
                }
                next.set_phase(CopyPhase::Changes);
            }
            _ if is_behind && !is_frozen => return Ok(Pulled::Served),
            _ if is_invalid => next = restarted(cursor, true),
            phase => {
                if phase == CopyPhase::Bulk {
                    let is_all;
                    (pairs, is_all) = collect(data, request.range.after(&cursor.key), limit)?;
                    match pairs.last().filter(|_| !is_all) {
                        Some((last, _)) => next.key = last.clone().into(),
                        None => (next.phase, next.key) = (CopyPhase::Changes.into(), Default::default()),
                    }
                } else if next.change == sealed && !is_frozen && !is_small()? {
                    return Ok(Pulled::Served); // the round is over, and the next one needs sealed entries
                } else {
                    next.change = read_changes(view, request, journal, sealed, &mut pairs, &mut deleted)?;
                }
                let is_caught_up = next.phase() != CopyPhase::Bulk && next.change == sealed;
                is_last = is_caught_up && is_frozen;
                if is_caught_up && !is_frozen && is_small()? {
                    next.set_phase(CopyPhase::Cutover);
                }
            }
        }
        let source = Some(content.into());
        let live =
            pb::LiveChunk { next: Some(next), deleted, source, sequence, is_frozen, is_salvage: false };
        let whole = is_last.then_some((content, tenure.frozen));
        Ok(Pulled::Chunk(pack_live(shard, by, cursor, pairs, live, whole)))
    }
}

/// Reads the current values of the next changed keys up to entry `until`. Returns the last entry that is covered.
fn read_changes(
    view: &dyn View,
    request: &Request<'_>,
    journal: &Journal,
    until: u64,
    pairs: &mut Vec<Pair>,
    deleted: &mut Vec<bytes::Bytes>,
) -> Result<u64, ViewError> {
    let (mut covered, mut bytes) = (request.cursor.change, 0);
    let (changes, is_all) = journal.changes(view, covered, until, request.limit)?;
    for (number, key) in changes {
        if !request.limit.has_room(pairs.len() + deleted.len(), bytes) {
            return Ok(covered);
        }
        let value = request.data.get(&key)?;
        bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        covered = number;
        match value {
            Some(value) => pairs.push((key, value)),
            None => deleted.push(key.into()),
        }
    }
    Ok(if is_all { until } else { covered })
}

/// Whether the changes after entry `after` are few enough to be copied while the shard is frozen.
fn is_small(
    view: &dyn View,
    request: &Request<'_>,
    journal: &Journal,
    after: u64,
) -> Result<bool, ViewError> {
    let limit = PageLimit {
        pairs_max: request.limit.pairs_max.min(Limit::Cutover.of(CUTOVER_LIMIT.pairs_max)),
        bytes_max: request.limit.bytes_max.min(CUTOVER_LIMIT.bytes_max),
    };
    let (changes, is_all) = journal.changes(view, after, u64::MAX, limit)?;
    let (mut total, mut largest) = (0, 0);
    for (_, key) in changes.iter().take_while(|_| is_all) {
        let bytes = key.len() + request.data.peek(key)?.map_or(0, |value| value.len());
        (total, largest) = (total + bytes, largest.max(bytes));
        if total - largest > limit.bytes_max {
            return Ok(false);
        }
    }
    Ok(is_all)
}
