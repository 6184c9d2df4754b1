//! shard.no_loss: the old owner keeps a shard's data until the new owner has committed it, and the data arrives
//! unchanged.
//!
//! Source: MIT 6.824 lab 4B, challenge 1 (deletion) and the handoff that it requires. Data is lost if it is deleted
//! before it arrives, if the source hands over later data or omits the sessions, or if a shard is deleted after it has
//! moved back.

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::Source;
use eraft_messages::shardkv as pb;
use eraft_messages::shardkv::command::Operation;

use super::Invariant;
use super::shards::{DataKey, Step, is_deleting, is_here, is_leaving};
use crate::diagnosis::Statement;
use crate::statement;

/// A shard's content in words.
fn words(content: Option<pb::Content>) -> String {
    let pb::Content { hash, keys, bytes } = content.unwrap_or_default();
    format!("{keys} keys of {bytes} bytes (hash {hash:016x})")
}

/// The previous owner of a shard in words.
fn origin(source: Option<Source>) -> Statement {
    source.map_or_else(
        || "no previous owner".into(),
        |Source { group, epoch }| statement!("{group}, its owner in config {epoch}", group, epoch),
    )
}

/// The invariant.
#[derive(Default)]
pub struct NoLoss {
    judged: u64,
}

impl Invariant for NoLoss {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn applied(&mut self, step: &Step<'_>) -> Result<(), Statement> {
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
}

impl NoLoss {
    /// Checks a tenure that begins empty: the shard must have no earlier owner.
    fn begins(&mut self, step: &Step<'_>, shard: ShardId, now: &pb::Tenure) -> Result<(), Statement> {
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
        if source == found || (is_synthetic && is_finished && step.lost.contains(&[step.group.0], now.epoch))
        {
            return Ok(());
        }
        Err(statement!(
            "{group} takes over shard {shard} in config {config} from {actual}, but the config names {expected}",
            group = step.group,
            shard,
            config = ConfigNum(now.epoch),
            actual = origin(found),
            expected = origin(source)
        ))
    }

    /// Checks an arrival: the data must be the same as at the source, and the source must still have it.
    fn arrives(&mut self, step: &Step<'_>, shard: ShardId, now: &pb::Tenure) -> Result<(), Statement> {
        let is_intact = |source: &&pb::TenureId| !step.lost.contains(&[step.group.0, source.group], now.born);
        let Some(source) = now.source.as_ref().filter(is_intact) else { return Ok(()) };
        self.judged += 1;
        let what = statement!(
            "{group} completes its copy of shard {shard} in config {config}",
            group = step.group,
            shard,
            config = ConfigNum(now.epoch)
        );
        let from = GroupId(source.group);
        let Some(old) = step.tenure(shard, source) else {
            return Err(statement!(
                "{what}, but the previous owner {from} has already deleted its data of config {owned}",
                what,
                from,
                owned = ConfigNum(source.epoch)
            ));
        };
        if is_deleting(old) || !is_here(old) {
            return Err(statement!(
                "{what}, but the previous owner {from} does not have the whole shard",
                what,
                from
            ));
        }
        if is_leaving(old) {
            return Err(statement!(
                "{what}, but the previous owner {from} still accepts writes to it",
                what,
                from
            ));
        }
        if old.content != now.content {
            return Err(statement!(
                "{what} with {actual}, but the previous owner {from} has {expected}",
                what,
                from,
                actual = words(now.content),
                expected = words(old.content)
            ));
        }
        Ok(())
    }

    /// Checks the start of a deletion: the new owner must have committed that it has all data.
    fn is_let_go(&mut self, step: &Step<'_>, shard: ShardId, now: &pb::Tenure) -> Result<(), Statement> {
        self.judged += 1;
        let what = statement!(
            "{group} starts to delete shard {shard}, which it owned in config {config}",
            group = step.group,
            shard,
            config = ConfigNum(now.epoch)
        );
        let Some(pb::tenure::Next::Group(next)) = &now.next else {
            return Err(statement!("{what}, although no group has taken the shard over", what));
        };
        match step.tenure(shard, next) {
            _ if step.lost.contains(&[step.group.0, next.group], next.epoch) => Ok(()),
            Some(taken) if is_here(taken) || is_deleting(taken) => Ok(()),
            _ => Err(statement!(
                "{what}, before the new owner {owner} has received it",
                what,
                owner = GroupId(next.group)
            )),
        }
    }

    /// Checks a deletion: it may remove only the data that it names, and only after the new owner has it. An incomplete
    /// copy may be deleted too, while its source has all of the data.
    fn deletes(&mut self, step: &Step<'_>, delete: &pb::Delete) -> Result<(), Statement> {
        let shard = ShardId(delete.shard);
        let removed = step.batch.writes.iter().filter(|(_, value)| value.is_none());
        for key in removed.filter_map(|(key, _)| DataKey::of(key)) {
            self.judged += 1;
            let tenure = step.before.of(key.shard).iter().find(|tenure| tenure.born == key.born);
            let is_spare = |tenure: &pb::Tenure| {
                let source = tenure.source.and_then(|source| step.tenure(shard, &source));
                let is_lost =
                    tenure.source.is_some_and(|source| step.lost.contains(&[source.group], tenure.born));
                is_deleting(tenure) || (!is_here(tenure) && (is_lost || source.is_some_and(is_here)))
            };
            if key.shard != shard || key.born != delete.born || !tenure.is_some_and(is_spare) {
                return Err(statement!(
                    "{group} deletes data that is still needed: a record of shard {deleted}, which it received in config {received}. The command was to delete its copy of shard {shard} from config {requested}",
                    group = step.group,
                    deleted = key.shard,
                    received = ConfigNum(key.born),
                    shard,
                    requested = ConfigNum(delete.born)
                ));
            }
        }
        Ok(())
    }
}
