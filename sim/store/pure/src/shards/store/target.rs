//! The state machine under test: a plain key-value store, or a cluster of two groups and one shard.

use std::fmt::Display;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, Index, Position, ShardId, Term};
use eraft_machine::StateMachine as _;
use eraft_machine::ctrler::{Change, Config};
use eraft_machine::kv::{KvAnswer, KvMachine, KvQuery, KvReply};
use eraft_machine::shardkv::{
    Answered, LIVE_START, Pulled, Question, ShardAnswer, ShardQuery, ShardReply, ShardState, adopt,
    data_of_key,
};
use eraft_machine::view::PageLimit;
use eraft_messages::kv::{self as kvpb, RefusedReason};
use eraft_messages::shardkv::{self as pb, command::Operation};
use prost::Message as _;

use super::workload::{Setup, client_name};
use crate::diagnosis::Statement;
use crate::diagnosis::words::count;
use crate::oracles::shards::is_journal;
use crate::reference::words::page_limit;
use crate::reference::{first_page, records};
use crate::shards::Broken;
use crate::shards::group::{Group, Map, write};
use crate::shards::words::{self, CONTROLLER};
use crate::statement;

const SHARD: ShardId = ShardId(0);
/// More steps than any migration of this workload needs.
const MIGRATION_STEPS_MAX: usize = 5000;

pub(super) enum Target {
    Plain { machine: KvMachine, map: Map, index: u64 },
    Sharded(Box<Sharded>),
}

pub(super) struct Sharded {
    /// The group that serves the shard.
    owner: Group,
    other: Group,
    config: Config,
    /// The shard's position at the owner's latest entry.
    position: u64,
    /// Whether the other group is copying the shard while the owner serves it.
    is_copying: bool,
}

fn unreadable(error: impl Display) -> Broken {
    ("shard.no_loss", format!("the store cannot read its state: {error}").into())
}

impl Target {
    pub fn new(setup: &Setup, mutants: Mutants) -> Result<Self, Broken> {
        if !setup.is_sharded {
            let machine = KvMachine::new(setup.limits, mutants).map_err(unreadable)?;
            return Ok(Self::Plain { machine, map: Map::new(), index: 0 });
        }
        let [owner, other] = [1, 2].map(|id| Group::with_limits(GroupId(id), setup.limits, mutants));
        let mut sharded = Sharded { owner, other, config: Config::empty(1), position: 0, is_copying: false };
        for id in [1, 2] {
            let addresses = format!("group{id}:1").parse().expect("a valid address");
            sharded.reconfigure(&Change::Join([(GroupId(id), addresses)].into()), false)?;
        }
        sharded.position = sharded.owner.index;
        Ok(Self::Sharded(Box::new(sharded)))
    }

    /// Applies `command` this many entries after the previous one. Returns its reply and position.
    pub fn apply(&mut self, entries: u64, command: &kvpb::Command) -> Result<(KvReply, u64), Broken> {
        let command = command.encode_to_vec();
        match self {
            Self::Plain { machine, map, index } => {
                *index += entries;
                let at = Position { index: Index(*index), term: Term(1) };
                let (batch, reply) = machine.apply(&*map, at, &command).map_err(unreadable)?;
                write(map, batch);
                Ok((reply, *index))
            }
            Self::Sharded(sharded) => {
                sharded.owner.index += entries - 1;
                sharded.position += entries;
                let client = Operation::Client(pb::Client { shard: SHARD.0, command: command.into() });
                match sharded.owner.apply(client).map_err(unreadable)?.0 {
                    ShardReply::Kv(reply, position) if position == sharded.position => Ok((reply, position)),
                    ShardReply::Refused(detail) => Ok((
                        KvReply::Refused { reason: RefusedReason::RefusedMalformed, detail },
                        sharded.position,
                    )),
                    other => {
                        let misplaced = statement!(
                            "{owner} answers a client command at position {expected} of shard {shard} with {actual}",
                            owner = sharded.owner.id,
                            expected = sharded.position,
                            shard = SHARD,
                            actual = words::reply(&other)
                        );
                        Err(("shard.position", misplaced))
                    }
                }
            }
        }
    }

    pub fn read(&self, query: &KvQuery) -> Result<KvAnswer, Broken> {
        match self {
            Self::Plain { machine, map, .. } => machine.read(map, query).map_err(unreadable),
            Self::Sharded(sharded) => sharded.read(query).map(|(answer, _)| answer),
        }
    }

    pub fn migrate(&mut self, until_pulled: bool, limit: PageLimit) -> Result<(), Broken> {
        match self {
            Self::Plain { .. } => Ok(()),
            Self::Sharded(sharded) => sharded.migrate(until_pulled, limit),
        }
    }

    /// Starts a live migration, or takes its next step.
    pub fn copy(&mut self, limit: PageLimit) -> Result<(), Broken> {
        match self {
            Self::Plain { .. } => Ok(()),
            Self::Sharded(sharded) => sharded.copy(limit),
        }
    }

    /// The pairs of the key-value store.
    pub fn pairs(&self) -> Map {
        match self {
            Self::Plain { map, .. } => map.clone(),
            Self::Sharded(sharded) => {
                data(&sharded.owner).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
            }
        }
    }
}

fn data(group: &Group) -> impl Iterator<Item = (&[u8], &[u8])> {
    group.map.iter().filter_map(|(key, value)| Some((data_of_key(key)?.2, &value[..])))
}

impl Sharded {
    fn reconfigure(&mut self, change: &Change, until_pulled: bool) -> Result<(), Broken> {
        self.config = change.apply(&self.config).map_err(|refusal| {
            (
                "ctrler.refused",
                statement!("the {controller} rejects a valid command: {refusal}", controller = CONTROLLER),
            )
        })?;
        for group in [&mut self.owner, &mut self.other] {
            let command = pb::Adopt { until_pulled, ..adopt(&self.config, ConfigNum(0)) };
            group.apply(Operation::Adopt(command)).map_err(unreadable)?;
        }
        Ok(())
    }

    /// Returns the owner's answer, and the position that it reports to the reader.
    fn read(&self, query: &KvQuery) -> Result<(KvAnswer, u64), Broken> {
        match self.owner.read(&ShardQuery::Kv { shard: SHARD, query: query.clone() }) {
            ShardAnswer::Kv(answer, offset) => Ok((answer, self.owner.index.wrapping_add_signed(offset))),
            _ => {
                let rejected = statement!(
                    "{owner} rejects a read of shard {shard}, of which it has {copies}",
                    owner = self.owner.id,
                    shard = SHARD,
                    copies = words::copies(&self.owner.held())
                );
                Err(("sim.liveness", rejected))
            }
        }
    }

    fn copy(&mut self, limit: PageLimit) -> Result<(), Broken> {
        if !std::mem::replace(&mut self.is_copying, true) {
            self.reconfigure(&Change::Move { shard: SHARD, group: self.other.id }, true)?;
            advance(&mut self.other, &mut self.owner, limit, true)?; // starts the journal
        }
        advance(&mut self.other, &mut self.owner, limit, true)?;
        match self.read(&KvQuery::Status) {
            Ok((_, position)) => {
                self.position = position;
                Ok(())
            }
            Err(_) => self.migrate(true, limit), // the shard is frozen
        }
    }

    /// Moves the shard to the other group, and checks that nothing is left behind.
    fn migrate(&mut self, until_pulled: bool, limit: PageLimit) -> Result<(), Broken> {
        // The last step of a live migration may have frozen the shard with one entry.
        let is_live = std::mem::take(&mut self.is_copying);
        let entries_before = self.owner.index + self.other.index - u64::from(is_live);
        if !is_live {
            self.reconfigure(&Change::Move { shard: SHARD, group: self.other.id }, until_pulled)?;
        }
        let expected: Map = data(&self.owner).map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        std::mem::swap(&mut self.owner, &mut self.other);
        for _ in 0..MIGRATION_STEPS_MAX {
            if !advance(&mut self.owner, &mut self.other, limit, is_live)?
                && !advance(&mut self.other, &mut self.owner, limit, is_live)?
            {
                break;
            }
        }
        if !data(&self.owner).eq(expected.iter().map(|(key, value)| (&key[..], &value[..]))) {
            return Err(("shard.no_loss", self.difference(&expected)));
        }
        let journal = self.other.map.keys().filter(|key| is_journal(key)).count();
        let left = data(&self.other).count() + journal;
        let old_copies = self.other.held();
        require!(
            left == 0 && old_copies.is_empty(),
            "shard.gc",
            "{source} still stores {actual} of shard {shard} after its migration to {owner}, and its shard \
             metadata lists {copies}",
            source = self.other.id,
            actual = count(left, "record"),
            shard = SHARD,
            owner = self.owner.id,
            copies = words::copies(&old_copies)
        );
        let user_keys = data(&self.owner).filter(|(key, _)| key.starts_with(b"k/")).count() as u64;
        let held = self.owner.held();
        require!(
            matches!(held[..], [held] if held.state == ShardState::Serving && held.user_keys == user_keys),
            "shard.no_loss",
            "{owner} reports {copies} with {actual} after a migration, instead of one Serving copy with {expected}",
            owner = self.owner.id,
            copies = words::copies(&held),
            actual = count(held.iter().map(|held| held.user_keys as usize).sum(), "key"),
            expected = count(user_keys as usize, "key")
        );
        // Sessions are evicted by position, so the position must neither go back nor jump ahead.
        let (_, position) = self.read(&KvQuery::Status)?;
        let entries = self.owner.index + self.other.index - entries_before;
        require!(
            (self.position + 1..=self.position + entries).contains(&position),
            "shard.position",
            "{owner} continues shard {shard} at position {actual} after a migration of {entries} log \
             entries, instead of {expected}",
            owner = self.owner.id,
            shard = SHARD,
            actual = position,
            expected = format!("a position from {} to {}", self.position + 1, self.position + entries)
        );
        self.position = position;
        Ok(())
    }

    /// Describes the first record in which the new owner's data differs from the `sent` data of the previous owner.
    fn difference(&self, sent: &Map) -> Statement {
        let received: Map = data(&self.owner).map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        let differing =
            received.keys().chain(sent.keys()).filter(|key| received.get(*key) != sent.get(*key)).min();
        let Some(key) = differing else {
            return statement!(
                "{owner} stores two copies of shard {shard} after a migration",
                owner = self.owner.id,
                shard = SHARD
            );
        };
        let [actual, expected] =
            records::differences(key, [&received, sent].map(|map| map.get(key).map(Vec::as_slice)));
        statement!(
            "{owner} has {actual} for {record} after the migration of shard {shard}, but its source {source} had {expected}",
            owner = self.owner.id,
            actual,
            record = records::name(key, &client_name),
            shard = SHARD,
            source = self.other.id,
            expected
        )
    }
}

/// Runs the next migration task of `group`. Returns whether that changed anything.
fn advance(group: &mut Group, source: &mut Group, limit: PageLimit, is_live: bool) -> Result<bool, Broken> {
    let Some((shard, task)) = group.tasks().todo.pop() else { return Ok(false) };
    let answer = match task.question(shard) {
        None => None,
        Some((_, Question::Confirm(confirm))) => {
            let (reply, _) = source.apply(Operation::Confirm(confirm)).map_err(unreadable)?;
            (reply == ShardReply::Done).then_some(Answered::Confirmed)
        }
        Some((_, Question::Pull { shard, epoch, by, after })) => {
            let after = if is_live && after.is_empty() { LIVE_START.to_vec() } else { after };
            let pull = ShardQuery::Pull { shard, epoch, by, after, limit };
            let answer = source.read(&pull);
            if let Some(freeze) = answer.needs(&pull) {
                return Ok(source.apply(freeze).map_err(unreadable)?.1);
            }
            let ShardAnswer::Pulled(Pulled::Chunk(chunk)) = answer else { return Ok(false) };
            let (page, has_space) =
                first_page(chunk.pairs.iter().map(|pair| (pair.key.to_vec(), pair.value.to_vec())), limit);
            let fits = page.len() == chunk.pairs.len() && (!has_space || chunk.whole.is_some());
            // A chunk of a live copy also ends with its phase or its round.
            require!(
                fits || (is_live && chunk.pairs.len() <= limit.pairs_max),
                "shard.chunk",
                "{source} sends {group} a chunk of shard {shard} with {actual}, but must fill it with {expected}",
                source = source.id,
                group = group.id,
                shard,
                actual = format!(
                    "{} of {} bytes",
                    count(chunk.pairs.len(), "pair"),
                    chunk.pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum::<usize>()
                ),
                expected = page_limit(limit)
            );
            Some(Answered::Chunk(chunk))
        }
    };
    let Some(command) = task.command(shard, answer) else { return Ok(false) };
    let is_chunk = matches!(command, Operation::Insert(_));
    match group.apply(command).map_err(unreadable)? {
        (ShardReply::Done, _) if is_chunk => {
            let mismatch = statement!(
                "{group} restarts the live migration of shard {shard}, because its copy does not match the checksum of its \
                 source {source} at the cutover",
                group = group.id,
                shard,
                source = source.id
            );
            Err(("shard.no_loss", mismatch))
        }
        (_, wrote) => Ok(wrote),
    }
}
