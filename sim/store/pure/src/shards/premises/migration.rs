//! The state transitions that each command of a shard group must cause, and the conditions for them in other groups.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, Placement, Source};
use eraft_machine::shardkv::{Held, NotServed, ShardReply, ShardState, TenureId, data_of_key};
use eraft_proto::ctrler;
use eraft_proto::shardkv::{Chunk, command::Operation};
use prost::Message as _;

use super::{guards, live};
use crate::shards::clients::Wrong;
use crate::shards::group::{Group, is_served, is_whole};
use crate::shards::judge::{self, Seen};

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
    pub fn check(&self) -> Result<(), Wrong> {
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

    fn check_reply(&self) -> Result<(), Wrong> {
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
                require!(
                    if serves { matches!(reply, ShardReply::Kv(..)) } else { *reply == refusal },
                    "shard.single_owner",
                    "group {me} replies {reply:?} for shard {shard} at config {adopted}, and has {:?}",
                    self.before
                );
            }
            Operation::Adopt(adopt) => {
                let num = ConfigNum(ctrler::Config::decode(&adopt.config[..]).map_or(0, |config| config.num));
                require!(
                    num > adopted.next() || *reply == ShardReply::Adopted(num.max(adopted)),
                    "sim.liveness",
                    "group {me} is at config {adopted}, and replies {reply:?} to config {num}"
                );
            }
            Operation::Insert(_) if !self.cluster.has_journal_overflow => {
                self.live_chunk().map_or(Ok(()), |chunk| live::check_no_restart(chunk, reply))?
            }
            // The new owner forgets the source once it has this reply.
            Operation::Confirm(confirm) if *reply == ShardReply::Done => {
                let copy = self.seen.of(ShardId(confirm.shard)).find(|held| held.epoch.0 == confirm.epoch);
                require!(
                    copy.is_none_or(|copy| copy.state == ShardState::Deleting),
                    "shard.gc",
                    "group {me} confirms a handover, but keeps {copy:?}"
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks what became of the copy `old`. `new` is `None` if the group has forgotten it.
    fn check_transition(&self, old: &Held, new: Option<&Held>) -> Result<(), Wrong> {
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
        require!(
            allowed.contains(&state),
            oracle,
            "group {me}: {:?} turns {old:?} into {state:?}, expected one of {allowed:?}",
            self.operation
        );
        require!(
            is_written || new.map(|new| new.content).unwrap_or_default() == old.content,
            "shard.no_loss",
            "group {me}: {:?} changes the data of {old:?}",
            self.operation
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
            require!(
                copy.is_none_or(|copy| copy.state == Deleting),
                "shard.gc",
                "group {me} is done with the source of {old:?}, which still has {copy:?}"
            );
        }
        Ok(())
    }

    /// Except in a live copy, data comes only from a frozen copy. The last chunk always does, and a complete copy equals its source.
    fn check_pulled(&self, new: &Held) -> Result<(), Wrong> {
        let me = self.me();
        let Some((source, Some(frozen))) = self.source_of(new) else {
            return Err(("shard.no_loss", format!("group {me} receives {new:?}, whose source has no copy")));
        };
        if new.state == ShardState::Pulling && self.cluster.has_journal_overflow {
            return Ok(()); // The copy may restart, so it is compared only once it is complete.
        }
        if let Some(chunk) = self.live_chunk().filter(|_| new.state == ShardState::Pulling) {
            return live::check_copy(chunk, (&self.seen.group, new), (&source.group, frozen));
        }
        require!(
            frozen.state == ShardState::BePulling,
            if is_served(frozen.state) { "shard.single_owner" } else { "shard.no_loss" },
            "group {me} receives {new:?} from a copy that is not frozen: {frozen:?}"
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
            let shard = new.shard;
            let key = key.escape_ascii();
            let from = source.group.id;
            return Err((
                oracle,
                format!(
                    "group {me} has received shard {shard}, but its `{key}` differs from that of group {from}"
                ),
            ));
        }
        require!(
            ours.keys().filter(|key| is_user(key)).count() as u64 == new.user_keys,
            "shard.no_loss",
            "group {me} has received {new:?}, and miscounts its keys"
        );
        judge::stored(self.seen)
    }

    /// A copy is given up only after its successor has received all of it.
    fn check_handed_over(&self, old: &Held) -> Result<(), Wrong> {
        let successor = successor(self.configs(), old.shard, self.me(), old.epoch);
        let has_arrived = successor.is_some_and(|by| {
            let mut copies = self.cluster.group(by.group).into_iter().flat_map(|seen| seen.of(old.shard));
            copies.any(|held| held.born == by.epoch && held.state != ShardState::Pulling)
        });
        require!(
            has_arrived,
            "shard.no_loss",
            "group {} gives up {old:?} before its successor {successor:?} has it",
            self.me()
        );
        Ok(())
    }

    /// A config creates a copy for each shard that it brings to the group, and nothing else creates one.
    fn check_created(&self) -> Result<(), Wrong> {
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
        require!(
            created == expected,
            "shard.config_order",
            "group {me} creates {created:?} at config {num}, expected {expected:?}"
        );
        Ok(())
    }

    /// Checks what the group tells the controllers, and the addresses at which it looks for its sources.
    fn check_reports(&self) -> Result<(), Wrong> {
        let (me, seen) = (self.me(), self.seen);
        let expected = (seen.adopted, seen.held.iter().any(|held| held.state != ShardState::Deleting));
        let report = seen.group.standing();
        require!(
            report == expected,
            "shard.config_order",
            "group {me} reports {report:?}, and has {:?}",
            seen.held
        );
        let config = &self.configs()[seen.adopted.0 as usize];
        for (source, found) in &seen.group.tasks().addresses {
            let listed = config.groups.get(source).or(config.left.get(source));
            require!(
                listed.is_none_or(|listed| listed == found),
                "sim.liveness",
                "group {me} looks for group {source} at {found}, but config {} lists {listed:?}",
                config.num
            );
        }
        Ok(())
    }
}
