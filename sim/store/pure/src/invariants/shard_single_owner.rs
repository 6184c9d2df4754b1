//! shard.single_owner: at most one group serves a shard at any (shard, epoch), and no write is accepted by two.
//!
//! Source: MIT 6.824 lab 4B ("at most one replica group is serving requests for each shard at any one time"). A write
//! counts when its entry is applied for the first time; once the owner in a later tenure (ownership period) has all of
//! the data, no earlier owner may accept writes or be about to start accepting them.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::command::Operation;

use super::shards::{DataKey, Known, LostEpochs, Step, is_here, is_leaving, serving};

/// The invariant.
#[derive(Default)]
pub struct SingleOwner {
    /// For each shard, the latest tenure that has all of the data, so that it could serve.
    latest: BTreeMap<ShardId, (u64, GroupId)>,
    pub(super) lost: LostEpochs,
    pub(super) judged: u64,
}

impl SingleOwner {
    pub(super) fn step(&mut self, step: &Step<'_>) -> Result<(), String> {
        for (shard, _, after) in step.changed() {
            // A group serves the shard if it has all of the data and no later owner is named.
            if let Some(last) = after.last().filter(|last| is_here(last) && last.next.is_none())
                && !self.lost.contains(&[step.group.0], last.epoch)
            {
                self.has_all(step, shard, last.epoch)?;
                let group = step.group;
                // A group that replays its configs accepts no writes in the tenures that it had already ended.
                let is_replayed = |id: &GroupId, it: &pb::Tenure| matches!(it.next, Some(pb::tenure::Next::Group(next)) if self.lost.contains(&[id.0], next.epoch));
                let still = |id, known: &Known| {
                    known.of(shard).iter().any(|it| is_leaving(it) && !is_replayed(id, it))
                };
                if let Some((other, _)) =
                    step.all.iter().find(|(id, known)| **id != group && still(id, known))
                {
                    return Err(format!(
                        "g{group} serves shard {shard}, and so does g{other}, which it left"
                    ));
                }
            }
        }
        let Operation::Client(client) = step.operation else { return Ok(()) };
        let written = step.batch.writes.iter().filter_map(|(key, _)| DataKey::of(key)).find(DataKey::is_user);
        let Some(written) = written else { return Ok(()) };
        self.judged += 1;
        let (group, shard, index) = (step.group, ShardId(client.shard), step.index);
        let what = format!("g{group} accepts a write to shard {shard} at index {index}");
        let Some(tenure) = serving(step.before.of(shard)) else {
            return Err(format!("{what}, of which it has nothing"));
        };
        if written.shard != shard || written.born != tenure.born {
            return Err(format!(
                "{what}, and puts it where shard {} was born in config {}",
                written.shard, written.born
            ));
        }
        if !is_here(tenure) {
            return Err(format!("{what}, whose data is not there yet"));
        }
        if let Some(next) = tenure.next.as_ref().filter(|_| !is_leaving(tenure)) {
            return Err(format!("{what}, which was taken away: {}", words(next)));
        }
        self.has_all(step, shard, tenure.epoch)
    }

    fn has_all(&mut self, step: &Step<'_>, shard: ShardId, epoch: u64) -> Result<(), String> {
        let group = step.group;
        let given = step.kept.get(&ConfigNum(epoch)).and_then(|config| config.placement(shard));
        if !given.is_some_and(|given| given.owner == Some(group) && given.epoch.0 == epoch) {
            let owner =
                given.and_then(|given| Some(format!("g{} since epoch {}", given.owner?, given.epoch)));
            let owner = owner.unwrap_or_else(|| "nobody".to_owned());
            return Err(format!(
                "g{group} serves shard {shard} of epoch {epoch}, but in config {epoch} it belongs to {owner}"
            ));
        }
        let (latest, owner) = *self.latest.entry(shard).or_insert((epoch, group));
        if latest > epoch || (latest == epoch && owner != group) {
            return Err(format!(
                "g{group} serves shard {shard} of epoch {epoch}, and g{owner} has served it of epoch {latest}"
            ));
        }
        self.latest.insert(shard, (epoch, group));
        Ok(())
    }
}

fn words(next: &pb::tenure::Next) -> String {
    match next {
        pb::tenure::Next::Nobody(_) => "by nobody".to_owned(),
        pb::tenure::Next::Group(next) => format!("by g{} in epoch {}", next.group, next.epoch),
    }
}
