//! shard.single_owner: at most one group serves a shard at any (shard, epoch), and no write is accepted by two.
//!
//! Source: MIT 6.824 lab 4B ("at most one replica group is serving requests for each shard at any one time"). A write
//! counts when its entry is applied for the first time; once the owner in a later tenure (ownership period) has all of
//! the data, no earlier owner may accept writes or be about to start accepting them.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_messages::shardkv as pb;
use eraft_messages::shardkv::command::Operation;

use super::Invariant;
use super::shards::{DataKey, Known, Step, is_here, is_leaving, serving};
use crate::diagnosis::{Key, Statement};
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct SingleOwner {
    /// For each shard, the latest tenure that has all of the data, so that it could serve.
    latest: BTreeMap<ShardId, (u64, GroupId)>,
    judged: u64,
}

impl Invariant for SingleOwner {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn applied(&mut self, step: &Step<'_>) -> Result<(), Statement> {
        for (shard, _, after) in step.changed() {
            // A group serves the shard if it has all of the data and no later owner is named.
            if let Some(last) = after.last().filter(|last| is_here(last) && last.next.is_none())
                && !step.lost.contains(&[step.group.0], last.epoch)
            {
                self.has_all(step, shard, last.epoch)?;
                let group = step.group;
                // A group that replays its configs accepts no writes in the tenures that it had already ended.
                let is_replayed = |id: &GroupId, it: &pb::Tenure| matches!(it.next, Some(pb::tenure::Next::Group(next)) if step.lost.contains(&[id.0], next.epoch));
                let still = |id, known: &Known| {
                    known.of(shard).iter().any(|it| is_leaving(it) && !is_replayed(id, it))
                };
                if let Some((other, _)) =
                    step.all.iter().find(|(id, known)| **id != group && still(id, known))
                {
                    return Err(statement!(
                        "{group} starts to serve shard {shard} while the previous owner {other} still \
                         serves it in the Leaving state",
                        group,
                        shard,
                        other
                    ));
                }
            }
        }
        let Operation::Client(client) = step.operation else { return Ok(()) };
        let written = step.batch.writes.iter().filter_map(|(key, _)| DataKey::of(key)).find(DataKey::is_user);
        let Some(written) = written else { return Ok(()) };
        self.judged += 1;
        let (group, shard, index) = (step.group, ShardId(client.shard), step.index);
        let accepted = |flaw: Statement| {
            let key = Key(written.key.strip_prefix(b"k/").unwrap_or(written.key));
            Err(statement!(
                "{group} accepts a write to key {key} of shard {shard} in entry {index}, {flaw}",
                group,
                key,
                shard,
                index,
                flaw
            ))
        };
        let Some(tenure) = serving(step.before.of(shard)) else {
            return accepted("although it has no copy of that shard".into());
        };
        if written.shard != shard || written.born != tenure.born {
            return accepted(statement!(
                "but stores it in {actual} instead of {expected}",
                actual = copy(written.shard, written.born),
                expected = copy(shard, tenure.born)
            ));
        }
        if !is_here(tenure) {
            return accepted("although the shard's data has not arrived".into());
        }
        if let Some(next) = tenure.next.as_ref().filter(|_| !is_leaving(tenure)) {
            return accepted(statement!(
                "although it has frozen the shard {purpose}",
                purpose = frozen_for(next)
            ));
        }
        self.has_all(step, shard, tenure.epoch)
    }
}

impl SingleOwner {
    fn has_all(&mut self, step: &Step<'_>, shard: ShardId, epoch: u64) -> Result<(), Statement> {
        let group = step.group;
        let given = step.kept.get(&ConfigNum(epoch)).and_then(|config| config.placement(shard));
        if !given.is_some_and(|given| given.owner == Some(group) && given.epoch.0 == epoch) {
            let owner = given.and_then(|given| {
                Some(statement!("{owner} since config {since}", owner = given.owner?, since = given.epoch))
            });
            return Err(statement!(
                "{group} serves shard {shard} as its owner since config {epoch}, but in that config the \
                 shard belongs to {expected}",
                group,
                shard,
                epoch = ConfigNum(epoch),
                expected = owner.unwrap_or_else(|| "no group".into())
            ));
        }
        let (latest, owner) = *self.latest.entry(shard).or_insert((epoch, group));
        if latest > epoch || (latest == epoch && owner != group) {
            return Err(statement!(
                "{group} serves shard {shard} in its ownership period from config {epoch}, although {owner} \
                 has already served it in the period from config {latest}",
                group,
                shard,
                epoch = ConfigNum(epoch),
                owner,
                latest = ConfigNum(latest)
            ));
        }
        self.latest.insert(shard, (epoch, group));
        Ok(())
    }
}

fn copy(shard: ShardId, born: u64) -> Statement {
    statement!("the copy of shard {shard} from config {born}", shard, born = ConfigNum(born))
}

fn frozen_for(next: &pb::tenure::Next) -> Statement {
    match next {
        pb::tenure::Next::Nobody(_) => "until a config gives it an owner again".into(),
        pb::tenure::Next::Group(next) => statement!(
            "for {group}, its owner from config {epoch}",
            group = GroupId(next.group),
            epoch = ConfigNum(next.epoch)
        ),
    }
}
