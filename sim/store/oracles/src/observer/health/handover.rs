//! Checks availability.handover: without faults, a pull freezes a shard only after the bulk of it has been copied, and
//! the new owner has the shard within a few round trips per remaining chunk.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::types::{GroupId, Index, ShardId};
use eraft_machine::shardkv::decode_cursor;
use eraft_machine::view::Batch;
use eraft_proto::shardkv::{Command, CopyPhase, command::Operation};
use eraft_raft::{Entry, Payload};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{AVAILABILITY_HANDOVER, Violation};
use eraft_sim_pure::statement;
use prost::Message as _;

use super::bounds::Bounds;
use crate::observer::wording;

/// The handovers of a run.
pub(super) struct Handovers {
    /// The oracle applies before this time.
    until: Duration,
    /// The time for the freeze itself, and for each chunk: one pull and one log entry.
    step: Duration,
    applied: BTreeMap<Place, Index>,
    /// The start of each freeze and the chunks inserted since, by shard, new owner and its epoch.
    frozen: BTreeMap<(u64, u64, u64), (Duration, u32)>,
    pub judged: u64,
}

impl Handovers {
    pub(super) fn new(undisturbed_until: Duration, bounds: &Bounds) -> Self {
        let applies = bounds.is_timely && bounds.operation.is_some();
        Self {
            until: if applies { undisturbed_until } else { Duration::ZERO },
            step: 2 * bounds.round,
            applied: BTreeMap::new(),
            frozen: BTreeMap::new(),
            judged: 0,
        }
    }

    /// Checks an entry that a node of `place` has applied.
    pub(super) fn applied(
        &mut self,
        now: Duration,
        place: Place,
        entry: &Entry,
        batch: &Batch,
    ) -> Result<(), Violation> {
        let (Place::Group(group), Payload::Command(command)) = (place, &entry.payload) else { return Ok(()) };
        let applied = self.applied.entry(place).or_default();
        if now >= self.until || batch.is_empty() || entry.index <= *applied {
            return Ok(());
        }
        *applied = entry.index;
        let operation = Command::decode(command.clone()).ok().and_then(|command| command.operation);
        operation
            .map_or(Ok(()), |operation| self.check(now, group.0, operation))
            .map_err(|message| Violation::new(AVAILABILITY_HANDOVER, message))
    }

    fn check(&mut self, now: Duration, group: u64, operation: Operation) -> Result<(), Statement> {
        let insert = match operation {
            Operation::Freeze(freeze) => {
                let by = freeze.by.unwrap_or_default();
                self.frozen.insert((freeze.shard, by.group, by.epoch), (now, 0));
                return Ok(());
            }
            Operation::Insert(insert) => insert,
            _ => return Ok(()),
        };
        let (shard, chunk) = (insert.shard, insert.chunk.unwrap_or_default());
        let Some((since, chunks)) = self.frozen.get_mut(&(shard, group, insert.born)) else { return Ok(()) };
        self.judged += 1;
        *chunks += 1;
        // A journal that overflows between the last check and the freeze makes the copy restart.
        if chunk
            .live
            .as_ref()
            .and_then(|live| live.next.as_ref())
            .is_some_and(|next| next.phase() == CopyPhase::Clear)
        {
            self.frozen.remove(&(shard, group, insert.born));
            return Ok(());
        }
        if decode_cursor(&chunk.after).is_none_or(|cursor| cursor.phase() == CopyPhase::Bulk) {
            return Err(statement!(
                "{group} inserts a chunk of the bulk copy of shard {shard} after the old owner has frozen \
                 the shard; the bulk copy must be complete before the freeze",
                group = GroupId(group),
                shard = ShardId(shard)
            ));
        }
        let (took, bound) = (now - *since, self.step * (*chunks + 1));
        Allowance { used: took, allowed: bound, reachable: self.until - *since }
            .record(AVAILABILITY_HANDOVER);
        match took <= bound {
            true => Ok(()),
            false => Err(statement!(
                "shard {shard} was frozen for {actual} until {group} had inserted {chunks} chunks; the \
                 settings allow {expected}",
                shard = ShardId(shard),
                actual = wording::ms(took),
                group = GroupId(group),
                expected = wording::ms(bound)
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use eraft_machine::shardkv::encode_cursor;
    use eraft_proto::shardkv::{Chunk, CopyCursor, Freeze, Insert, TenureId};

    use super::super::testing::plan;
    use super::*;

    #[test]
    fn handover_rejects_a_long_freeze_and_a_bulk_copy_during_the_freeze() {
        let bounds = Bounds::new(&plan("").configuration);
        let check = |phase: CopyPhase, after: Duration| {
            let mut handovers = Handovers::new(Duration::MAX, &bounds);
            let freeze = Freeze { shard: 3, epoch: 1, by: Some(TenureId { group: 101, epoch: 2 }) };
            handovers.check(Duration::ZERO, 100, Operation::Freeze(freeze))?;
            let cursor = encode_cursor(&CopyCursor { phase: phase.into(), ..CopyCursor::default() });
            let chunk = Some(Chunk { after: cursor.into(), ..Chunk::default() });
            handovers.check(after, 101, Operation::Insert(Insert { shard: 3, born: 2, chunk }))
        };
        assert_eq!(check(CopyPhase::Cutover, 4 * bounds.round), Ok(()));
        assert!(check(CopyPhase::Cutover, 5 * bounds.round).is_err());
        assert!(check(CopyPhase::Bulk, bounds.round).is_err());
    }
}
