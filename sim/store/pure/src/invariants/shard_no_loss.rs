//! shard.no_loss: the old owner keeps a shard's data until the new owner has committed it, and the data arrives
//! unchanged.
//!
//! Source: MIT 6.824 lab 4B, challenge 1 (deletion) and the handoff that it requires. Data is lost if it is deleted
//! before it arrives, if the source hands over later data or omits the sessions, or if a shard is deleted after it has
//! moved back.

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::Source;
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::command::Operation;

use super::shards::{DataKey, LostEpochs, Step, is_deleting, is_here, is_leaving};

/// A shard's content in words.
fn words(content: Option<pb::Content>) -> String {
    let pb::Content { hash, keys, bytes } = content.unwrap_or_default();
    format!("{keys} keys of {bytes} bytes (hash {hash:016x})")
}

/// The previous owner of a shard in words.
fn origin(source: Option<Source>) -> String {
    source.map_or_else(|| "nobody".to_owned(), |from| format!("g{} in epoch {}", from.group, from.epoch))
}

/// The invariant.
#[derive(Default)]
pub struct NoLoss {
    pub(super) lost: LostEpochs,
    pub(super) judged: u64,
}

impl NoLoss {
    pub(super) fn step(&mut self, step: &Step<'_>) -> Result<(), String> {
        for (shard, before, after) in step.changed() {
            for now in after {
                let then = before.iter().find(|then| then.born == now.born);
                match then {
                    None => self.begins(step, shard, now)?,
                    Some(then) if !is_here(then) && is_here(now) => self.arrives(step, shard, now)?,
                    Some(then) if !is_deleting(then) && is_deleting(now) => {
                        self.is_let_go(step, shard, now)?
                    }
                    Some(_) => {}
                }
            }
        }
        match step.operation {
            Operation::Delete(delete) => self.deletes(step, delete),
            _ => Ok(()),
        }
    }

    /// Checks a tenure that begins empty: the shard must have no earlier owner.
    fn begins(&mut self, step: &Step<'_>, shard: ShardId, now: &pb::Tenure) -> Result<(), String> {
        let given = step.kept.get(&ConfigNum(now.epoch)).and_then(|config| config.placement(shard));
        let source = given.and_then(|given| given.source);
        let found = now
            .source
            .as_ref()
            .map(|source| Source { group: GroupId(source.group), epoch: ConfigNum(source.epoch) });
        self.judged += 1;
        // A group that has lost its disks replays finished handovers from synthetic configs. Their sources have nothing left to give.
        let is_synthetic = matches!(step.operation, Operation::Adopt(adopt) if now.epoch < adopt.oldest);
        let at_source = source
            .and_then(|from| step.tenure(shard, &pb::TenureId { group: from.group.0, epoch: from.epoch.0 }));
        let is_finished = at_source.is_none_or(is_deleting);
        if source == found || (is_synthetic && is_finished && self.lost.contains(&[step.group.0], now.epoch))
        {
            return Ok(());
        }
        Err(format!(
            "g{} begins to have shard {shard} in epoch {} from {}, and its config says from {}",
            step.group,
            now.epoch,
            origin(found),
            origin(source)
        ))
    }

    /// Checks an arrival: the data must be the same as at the source, and the source must still have it.
    fn arrives(&mut self, step: &Step<'_>, shard: ShardId, now: &pb::Tenure) -> Result<(), String> {
        let is_intact = |source: &&pb::TenureId| !self.lost.contains(&[step.group.0, source.group], now.born);
        let Some(source) = now.source.as_ref().filter(is_intact) else { return Ok(()) };
        self.judged += 1;
        let what = format!("shard {shard} arrives at g{} in epoch {}", step.group, now.epoch);
        let Some(old) = step.tenure(shard, source) else {
            return Err(format!(
                "{what}, and g{} has nothing of epoch {} any more",
                source.group, source.epoch
            ));
        };
        if is_deleting(old) || !is_here(old) {
            return Err(format!("{what}, and g{} does not have all of it", source.group));
        }
        if is_leaving(old) {
            return Err(format!("{what}, and g{} still takes writes to it", source.group));
        }
        if old.content != now.content {
            return Err(format!(
                "{what} with {}, and g{} has {}",
                words(now.content),
                source.group,
                words(old.content)
            ));
        }
        Ok(())
    }

    /// Checks the start of a deletion: the new owner must have committed that it has all data.
    fn is_let_go(&mut self, step: &Step<'_>, shard: ShardId, now: &pb::Tenure) -> Result<(), String> {
        self.judged += 1;
        let what = format!("g{} begins to delete shard {shard} of epoch {}", step.group, now.epoch);
        let Some(pb::tenure::Next::Group(next)) = &now.next else {
            return Err(format!("{what}, which no group has taken over"));
        };
        match step.tenure(shard, next) {
            _ if self.lost.contains(&[step.group.0, next.group], next.epoch) => Ok(()),
            Some(taken) if is_here(taken) || is_deleting(taken) => Ok(()),
            _ => Err(format!("{what}, which g{} does not have yet", next.group)),
        }
    }

    /// Checks a deletion: it may remove only the data that it names, and only after the new owner has it. An incomplete
    /// copy may be deleted too, while its source has all of the data.
    fn deletes(&mut self, step: &Step<'_>, delete: &pb::Delete) -> Result<(), String> {
        let shard = ShardId(delete.shard);
        let removed = step.batch.writes.iter().filter(|(_, value)| value.is_none());
        for key in removed.filter_map(|(key, _)| DataKey::of(key)) {
            self.judged += 1;
            let tenure = step.before.of(key.shard).iter().find(|tenure| tenure.born == key.born);
            let is_spare = |tenure: &pb::Tenure| {
                let source = tenure.source.and_then(|source| step.tenure(shard, &source));
                let is_lost =
                    tenure.source.is_some_and(|source| self.lost.contains(&[source.group], tenure.born));
                is_deleting(tenure) || (!is_here(tenure) && (is_lost || source.is_some_and(is_here)))
            };
            if key.shard != shard || key.born != delete.born || !tenure.is_some_and(is_spare) {
                return Err(format!(
                    "g{} deletes a key of shard {} born in config {}, told to delete shard {shard} born in config {}",
                    step.group, key.shard, key.born, delete.born
                ));
            }
        }
        Ok(())
    }
}
