//! The state transitions that each command of a shard group must cause, and the conditions for them in other groups.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, Placement, Source};
use eraft_machine::shardkv::{Held, NotServed, ShardReply, ShardState, TenureId, data_of_key};
use eraft_messages::ctrler;
use eraft_messages::shardkv::{Chunk, command::Operation};
use prost::Message as _;

use super::{breaks, guards, live};
use crate::diagnosis::Statement;
use crate::diagnosis::words::count;
use crate::reference::records;
use crate::shards::Broken;
use crate::shards::group::{Group, is_served, is_whole};
use crate::shards::judge::{self, Seen};
use crate::shards::words;
use crate::statement;

const SOURCE_KEPT: &str = "a group keeps its copy of a shard until the next owner has all of it";
const METADATA: &str = "a group's shard metadata matches the data in its store";

/// The tenure that follows the one in which `group` has owned `shard` since `epoch`.
pub(super) fn successor(
    configs: &[Config],
    shard: ShardId,
    group: GroupId,
    epoch: ConfigNum,
) -> Option<TenureId> {
    configs.iter().find_map(|config| {
        let placement = config.placement(shard)?;
        let owner = placement.owner.filter(|owner| *owner != group)?;
        (placement.source == Some(Source { group, epoch }))
            .then_some(TenureId { group: owner, epoch: placement.epoch })
    })
}

/// The pairs of one copy of a shard.
pub(super) fn pairs<'a>(group: &'a Group, copy: &'a Held) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    group.map.iter().filter_map(|(key, value)| {
        let (shard, born, key) = data_of_key(key)?;
        (shard == copy.shard && born == copy.born).then_some((key, &value[..]))
    })
}

/// The state of a whole cluster, as far as the rules depend on it.
#[derive(Clone, Copy)]
pub(in crate::shards) struct ClusterView<'a> {
    pub groups: &'a [Seen],
    /// All configs by number.
    pub configs: &'a [Config],
    /// One key of each shard.
    pub keys: &'a [Vec<u8>],
    /// Whether deleted keys have made a journal overflow, which restarts its copy.
    pub has_journal_overflow: bool,
}

impl<'a> ClusterView<'a> {
    pub fn group(self, id: GroupId) -> Option<&'a Seen> {
        self.groups.iter().find(|seen| seen.group.id == id)
    }
}

/// One applied entry.
pub(in crate::shards) struct Applied<'a> {
    /// The cluster after the entry.
    pub cluster: ClusterView<'a>,
    pub seen: &'a Seen,
    pub operation: &'a Operation,
    pub reply: &'a ShardReply,
    /// Whether the entry has written anything.
    pub wrote: bool,
    /// The group's adopted config before the entry.
    pub adopted: ConfigNum,
    /// The group's copies before the entry.
    pub before: &'a [Held],
}

impl Applied<'_> {
    pub fn check(&self) -> Result<(), Broken> {
        self.check_rules().map_err(|broken| words::with_copies(broken, self.cluster.groups))
    }

    fn check_rules(&self) -> Result<(), Broken> {
        self.check_reply()?;
        if matches!(self.operation, Operation::Client(_)) && !self.wrote {
            return Ok(());
        }
        let mut has_changed = self.before.len() != self.seen.held.len();
        for old in self.before {
            let new = self.seen.of(old.shard).find(|new| new.born == old.born);
            self.check_transition(old, new)?;
            has_changed |= new.map(|new| new.state) != Some(old.state);
        }
        self.check_created()?;
        if has_changed {
            self.check_reports()?;
            guards::check(self.cluster, self.seen, self.before)?;
        }
        Ok(())
    }

    fn me(&self) -> GroupId {
        self.seen.group.id
    }

    fn configs(&self) -> &[Config] {
        self.cluster.configs
    }

    /// The placement of `shard` in config `num`.
    fn placement(&self, num: ConfigNum, shard: ShardId) -> Placement {
        self.configs()[num.0 as usize].placement(shard).copied().unwrap_or_default()
    }

    /// The group that `copy` is pulled from, and that group's copy if it still has one.
    fn source_of(&self, copy: &Held) -> Option<(&Seen, Option<&Held>)> {
        let source = self.placement(copy.born, copy.shard).source?;
        let seen = self.cluster.group(source.group)?;
        Some((seen, seen.of(copy.shard).find(|held| held.epoch == source.epoch)))
    }

    /// The chunk of this entry, if it is part of a live copy.
    fn live_chunk(&self) -> Option<&Chunk> {
        let Operation::Insert(insert) = self.operation else { return None };
        insert.chunk.as_ref().filter(|chunk| chunk.live.is_some())
    }

    /// Whether clients that use config `num` find `copy` here after it has been given to another group. They ask the
    /// owner, the previous owner, and the source of the previous owner.
    fn is_reachable(&self, num: ConfigNum, copy: &Held) -> bool {
        let Placement { owner, source, .. } = self.placement(num, copy.shard);
        let next =
            successor(self.configs(), copy.shard, self.me(), copy.epoch).filter(|next| next.epoch <= num);
        next.zip(owner).is_some_and(|(next, owner)| {
            owner == self.me()
                || source.is_some_and(|source| source.group == self.me() || next == source.into())
        })
    }

    fn check_reply(&self) -> Result<(), Broken> {
        let me = self.me();
        let reply = self.reply;
        let adopted = self.adopted;
        match self.operation {
            Operation::Client(client) => {
                let shard = ShardId(client.shard);
                let serves = self.before.iter().any(|held| held.shard == shard && is_served(held.state));
                let is_owner = self.placement(adopted, shard).owner == Some(me);
                let why = if is_owner { NotServed::NotArrived } else { NotServed::Elsewhere };
                // A group that has yet to receive a reassigned shard must not claim to have handed it over.
                let last = self.before.iter().rfind(|held| held.shard == shard);
                let next = last
                    .filter(|last| last.state == ShardState::Pulling)
                    .and_then(|last| successor(self.configs(), shard, me, last.epoch));
                let config = next.map_or(adopted, |next| adopted.min(ConfigNum(next.epoch.0 - 1)));
                let refusal = ShardReply::NotServed { why, config };
                premise!(
                    if serves { matches!(reply, ShardReply::Kv(..)) } else { *reply == refusal },
                    "shard.single_owner",
                    "a group executes client commands exactly for the shards that are Serving, GCing or Leaving",
                    "{me} has {copies} and is at config {adopted}, but answers a client's write with {actual} instead of \
                     {expected}",
                    me,
                    actual = words::reply(reply),
                    expected =
                        if serves { "the result of executing it".into() } else { words::reply(&refusal) },
                    adopted,
                    copies = held_of(self.before, shard)
                );
            }
            Operation::Adopt(adopt) => {
                let num = ConfigNum(ctrler::Config::decode(&adopt.config[..]).map_or(0, |config| config.num));
                premise!(
                    num > adopted.next() || *reply == ShardReply::Adopted(num.max(adopted)),
                    "sim.liveness",
                    "a group adopts the next config immediately, even while shards are migrating",
                    "{me} is at config {adopted} and answers a proposal of config {num} with {actual}, but \
                     must then be at config {expected}",
                    me,
                    adopted,
                    num,
                    actual = words::reply(reply),
                    expected = num.max(adopted)
                );
            }
            Operation::Insert(insert) if !self.cluster.has_journal_overflow => self
                .live_chunk()
                .map_or(Ok(()), |chunk| live::check_no_restart(me, ShardId(insert.shard), chunk, reply))?,
            // The new owner forgets the source once it has this reply.
            Operation::Confirm(confirm) if *reply == ShardReply::Done => {
                let copy = self.seen.of(ShardId(confirm.shard)).find(|held| held.epoch.0 == confirm.epoch);
                premise!(
                    copy.is_none_or(|copy| copy.state == ShardState::Deleting),
                    "shard.gc",
                    "a group that acknowledges a handover starts to delete its copy",
                    "{me} acknowledges a handover, but keeps {actual} instead of deleting it",
                    me,
                    actual = words::copies(copy)
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks what became of the copy `old`. `new` is `None` if the group has forgotten it.
    fn check_transition(&self, old: &Held, new: Option<&Held>) -> Result<(), Broken> {
        use ShardState::{BePulling, Deleting, GCing, Leaving, Pulling, Serving};
        let (me, shard) = (self.me(), old.shard);
        let names = |number: u64, born: u64| number == shard.0 && born == old.born.0;
        let names_epoch = |number: u64, epoch: u64| number == shard.0 && epoch == old.epoch.0;
        // The states that may follow, where `None` is a forgotten copy, and whether the data may change.
        let same = [Some(old.state)];
        let (allowed, is_written): (&[Option<ShardState>], bool) = match (self.operation, old.state) {
            (Operation::Client(client), state) => (&same, client.shard == shard.0 && is_served(state)),
            (Operation::Adopt(adopt), state) if self.wrote => {
                let placement = self.placement(self.seen.adopted, shard);
                let is_owner = placement.owner == Some(me);
                let source = placement.source.filter(|source| source.group == me);
                let allowed: &[_] = match state {
                    Serving | GCing if is_owner => &same,
                    Serving | GCing if adopt.until_pulled && placement.owner.is_some() => &[Some(Leaving)],
                    Serving | GCing => &[Some(BePulling)],
                    Leaving if adopt.live && self.is_reachable(self.seen.adopted, old) => &same,
                    // Without live migration, clients look for a shard only at its owner and at the group before that.
                    Leaving if !is_owner && source.is_none() => &[Some(BePulling)],
                    // The shard returns after a time without any owner.
                    BePulling if is_owner && source.is_some_and(|source| source.epoch == old.epoch) => {
                        &[Some(Serving), Some(GCing)]
                    }
                    _ => &same,
                };
                (allowed, false)
            }
            (Operation::Freeze(freeze), Leaving) if names_epoch(freeze.shard, freeze.epoch) => {
                (&[Some(BePulling)], false)
            }
            (Operation::Insert(insert), Pulling)
                if names(insert.shard, insert.born) && *self.reply == ShardReply::Inserted(true) =>
            {
                let is_last = insert.chunk.as_ref().is_some_and(|chunk| chunk.whole.is_some());
                let placement = self.placement(self.adopted, shard);
                let is_owner = (placement.owner, placement.epoch) == (Some(me), old.epoch);
                let allowed: &[_] = match (is_last, is_owner) {
                    (false, _) => &same,
                    (true, true) => &[Some(GCing)],
                    (true, false) if self.live_chunk().is_some() && self.is_reachable(self.adopted, old) => {
                        &[Some(Leaving)]
                    }
                    (true, false) => &[Some(BePulling)],
                };
                (allowed, true)
            }
            (Operation::Confirm(confirm), BePulling) if names_epoch(confirm.shard, confirm.epoch) => {
                (&[Some(Deleting), None], false)
            }
            (Operation::Told(told), GCing) if names(told.shard, told.born) => (&[Some(Serving)], false),
            (Operation::Told(told), Deleting) if names(told.shard, told.born) => {
                (&[Some(Deleting), None], false)
            }
            (Operation::Delete(delete), Deleting) if names(delete.shard, delete.born) => {
                (&[Some(Deleting), None], true)
            }
            (Operation::Delete(delete), Pulling) if names(delete.shard, delete.born) => {
                (&same, self.cluster.has_journal_overflow)
            }
            _ => (&same, false),
        };
        let state = new.map(|new| new.state);
        let oracle = if state.is_some_and(is_served) { "shard.single_owner" } else { "shard.no_loss" };
        premise!(
            allowed.contains(&state),
            oracle,
            "each command of a migration causes only its own change of a shard's state",
            "{me} applies {entry}, after which its {old} is {actual} instead of {expected}",
            me,
            entry = words::entry(self.operation),
            old = words::copy_in_state(old),
            actual = state_name(state),
            expected = allowed.iter().copied().map(state_name).collect::<Vec<_>>().join(" or ")
        );
        premise!(
            is_written || new.map(|new| new.content).unwrap_or_default() == old.content,
            "shard.no_loss",
            "only client commands, chunks and deletion steps for a copy change its data",
            "{me} applies {entry}, after which its {old} has {actual}; it must still have {expected}",
            me,
            entry = words::entry(self.operation),
            old = words::copy_in_state(old),
            actual = words::content(new.map(|new| new.content).unwrap_or_default()),
            expected = words::content(old.content)
        );
        match (old.state, new) {
            (Pulling, Some(new))
                if new.content != old.content
                    || new.state != Pulling
                    || (is_written && self.live_chunk().is_some()) =>
            {
                self.check_pulled(new)
            }
            (BePulling, _) if !state.is_some_and(is_whole) => self.check_handed_over(old),
            _ => Ok(()),
        }?;
        if state.is_none() || (old.state, state) == (GCing, Some(Serving)) {
            // The group will not contact the source again.
            let copy = self.source_of(old).and_then(|(_, copy)| copy);
            premise!(
                copy.is_none_or(|copy| copy.state == Deleting),
                "shard.gc",
                "a new owner contacts the previous owner until that group deletes its copy",
                "{me} finishes the migration of its {new}, although the previous owner {source} still has \
                 {actual}, which no group will tell it to delete",
                me,
                new = words::copy(old),
                source = self.source_of(old).map(|(seen, _)| seen.group.id),
                actual = words::copies(copy)
            );
        }
        Ok(())
    }

    /// Except in a live copy, data comes only from a frozen copy. The last chunk always does, and a complete copy equals its source.
    fn check_pulled(&self, new: &Held) -> Result<(), Broken> {
        let me = self.me();
        let Some((source, Some(frozen))) = self.source_of(new) else {
            let sourceless = statement!(
                "{me} inserts data into its {copy}, although the previous owner has no copy from which it could come",
                me,
                copy = words::copy(new)
            );
            return Err(breaks(SOURCE_KEPT)(("shard.no_loss", sourceless)));
        };
        if new.state == ShardState::Pulling && self.cluster.has_journal_overflow {
            return Ok(()); // The copy may restart, so it is compared only once it is complete.
        }
        if let Some(chunk) = self.live_chunk().filter(|_| new.state == ShardState::Pulling) {
            return live::check_copy(chunk, (&self.seen.group, new), (&source.group, frozen));
        }
        premise!(
            frozen.state == ShardState::BePulling,
            if is_served(frozen.state) { "shard.single_owner" } else { "shard.no_loss" },
            "except during a live migration, data is copied only from a frozen shard",
            "{me} inserts data of shard {shard} while the copy at its source {source} is {actual} instead of {expected}",
            me,
            shard = new.shard,
            source = source.group.id,
            actual = frozen.state.name(),
            expected = ShardState::BePulling.name()
        );
        if new.state == ShardState::Pulling {
            return Ok(());
        }
        let ours: BTreeMap<_, _> = pairs(&self.seen.group, new).collect();
        let theirs: BTreeMap<_, _> = pairs(&source.group, frozen).collect();
        let is_user = |key: &[u8]| key.starts_with(b"k/");
        // The users' keys sort before the sessions, so a lost write is reported as such.
        let differing =
            ours.keys().chain(theirs.keys()).filter(|key| ours.get(*key) != theirs.get(*key)).min();
        if let Some(key) = differing {
            let oracle = if is_user(key) { "shard.no_loss" } else { "kv.exactly_once" };
            let [actual, expected] =
                records::differences(key, [&ours, &theirs].map(|pairs| pairs.get(key).copied()));
            let incomplete = statement!(
                "{me} has received all of shard {shard}, but has {actual} for {record}, where its source \
                 {source} has {expected}",
                me,
                shard = new.shard,
                actual,
                record = words::record(key),
                source = source.group.id,
                expected
            );
            let rule = "a migrated shard has the same keys, values and sessions as its source";
            return Err(breaks(rule)((oracle, incomplete)));
        }
        let user_keys = ours.keys().filter(|key| is_user(key)).count();
        premise!(
            user_keys as u64 == new.user_keys,
            "shard.no_loss",
            METADATA,
            "{me} counts {actual} in its {copy}, but has received {expected}",
            me,
            actual = count(new.user_keys as usize, "key"),
            copy = words::copy(new),
            expected = count(user_keys, "key")
        );
        judge::check_stored(self.seen).map_err(breaks(METADATA))
    }

    /// A copy is given up only after its successor has received all of it.
    fn check_handed_over(&self, old: &Held) -> Result<(), Broken> {
        let successor = successor(self.configs(), old.shard, self.me(), old.epoch);
        let has_arrived = successor.is_some_and(|by| {
            let mut copies = self.cluster.group(by.group).into_iter().flat_map(|seen| seen.of(old.shard));
            copies.any(|held| held.born == by.epoch && held.state != ShardState::Pulling)
        });
        premise!(
            has_arrived,
            "shard.no_loss",
            SOURCE_KEPT,
            "{me} gives up its {copy} before the next owner, {next}, has received all of it",
            me = self.me(),
            copy = words::copy(old),
            next = words::list(successor.map(words::owner), "which no config names")
        );
        Ok(())
    }

    /// A config creates a copy for each shard that it brings to the group, and nothing else creates one.
    fn check_created(&self) -> Result<(), Broken> {
        let (me, num) = (self.me(), self.seen.adopted);
        let is_new =
            |new: &&Held| !self.before.iter().any(|old| (old.shard, old.born) == (new.shard, new.born));
        let created: Vec<_> =
            self.seen.held.iter().filter(is_new).map(|new| (new.shard, new.born, new.state)).collect();
        let arriving = self.configs()[num.0 as usize].placements().filter(|(_, placement)| {
            num != self.adopted
                && (placement.owner, placement.epoch) == (Some(me), num)
                && placement.source.is_none_or(|source| source.group != me)
        });
        let state =
            |placement: &Placement| placement.source.map_or(ShardState::Serving, |_| ShardState::Pulling);
        let expected: Vec<_> = arriving.map(|(shard, placement)| (shard, num, state(placement))).collect();
        premise!(
            created == expected,
            "shard.config_order",
            "a config creates a copy for each shard that it brings to a group, and nothing else creates one",
            "{me} creates {actual} at config {num}, but must create {expected}",
            me,
            actual = new_copies(&created),
            num,
            expected = new_copies(&expected)
        );
        Ok(())
    }

    /// Checks what the group tells the controllers, and the addresses at which it looks for its sources.
    fn check_reports(&self) -> Result<(), Broken> {
        let (me, seen) = (self.me(), self.seen);
        let expected = (seen.adopted, seen.held.iter().any(|held| held.state != ShardState::Deleting));
        let report = seen.group.standing();
        premise!(
            report == expected,
            "shard.config_order",
            "a group reports its adopted config, and whether it holds shard data",
            "{me} would report {actual} to the controller instead of {expected}",
            me,
            actual = standing(report),
            expected = standing(expected)
        );
        let config = &self.configs()[seen.adopted.0 as usize];
        for (source, found) in &seen.group.tasks().addresses {
            let listed = config.groups.get(source).or(config.left.get(source));
            premise!(
                listed.is_none_or(|listed| listed == found),
                "sim.liveness",
                "a group contacts a shard's source at the addresses in its adopted config",
                "{me} looks for {source} at {actual}, but config {num} lists it at {expected}",
                me,
                source,
                actual = found.to_string(),
                num = config.num,
                expected = listed.map(ToString::to_string)
            );
        }
        Ok(())
    }
}

/// `None` is a copy that the group has forgotten.
fn state_name(state: Option<ShardState>) -> &'static str {
    state.map_or("gone", ShardState::name)
}

fn held_of(all: &[Held], shard: ShardId) -> Statement {
    let copies: Vec<&Held> = all.iter().filter(|held| held.shard == shard).collect();
    if copies.is_empty() { statement!("no copy of shard {shard}", shard) } else { words::copies(copies) }
}

fn new_copies(copies: &[(ShardId, ConfigNum, ShardState)]) -> Statement {
    let copies = copies.iter().map(|(shard, born, state)| {
        statement!("a {state} copy of shard {shard} from config {born}", state = state.name(), shard, born)
    });
    words::list(copies, "no copy")
}

fn standing((config, holds): (ConfigNum, bool)) -> Statement {
    statement!("config {config} {data} shard data", config, data = if holds { "with" } else { "without" })
}
