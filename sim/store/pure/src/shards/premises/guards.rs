//! Commands and queries that a shard group must reject in its current state. Correct workers and clients never send
//! them, so a missing check would otherwise go unnoticed.

use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::kv::KvQuery;
use eraft_machine::shardkv::{
    Held, Pulled, ShardAnswer, ShardQuery, ShardReply, ShardState, TenureId, adopt, data_of_key,
};
use eraft_machine::view::PageLimit;
use eraft_messages::shardkv::{self as pb, command::Operation};

use super::migration::{ClusterView, pairs, successor};
use super::{READABLE, breaks};
use crate::diagnosis::words::count;
use crate::diagnosis::{Key, Statement};
use crate::shards::Broken;
use crate::shards::clients::{Request, Wants};
use crate::shards::group::{Group, is_served};
use crate::shards::judge::Seen;
use crate::shards::words;
use crate::statement;

const SUCCESSOR_ONLY: &str = "only the next owner can freeze, pull and confirm a shard";
const IN_ORDER: &str = "a shard is frozen before it is handed over, and handed over before it is deleted";
const ADOPTED_ONLY: &str = "a group hands over no shard for a config that it has not adopted";
const NO_SKIP: &str = "a group that holds shard data adopts every config in order";
const OWN_KEYS: &str = "a key is read and written only in its own shard";
const FROZEN_IS_SENT: &str = "a group sends a frozen shard to its next owner";
const INTACT: &str = "a new owner accepts a shard only if the data is complete and matches its checksum";

/// The number of missing records that a message names.
const SHOWN_RECORDS_MAX: usize = 3;

/// Checks each copy of `seen` whose state differs from that in `before`.
pub(super) fn check(cluster: ClusterView<'_>, seen: &Seen, before: &[Held]) -> Result<(), Broken> {
    let name = |held: &Held| (held.shard, held.born, held.state);
    for copy in seen.held.iter().filter(|copy| !before.iter().any(|old| name(old) == name(copy))) {
        let next = successor(cluster.configs, copy.shard, seen.group.id, copy.epoch);
        let next = next.filter(|next| next.epoch <= seen.adopted);
        handover(seen, copy, next)?;
        skipped_configs(cluster, seen, copy)?;
        if is_served(copy.state) {
            foreign_key(cluster, seen, copy)?;
        }
        if let Some(next) = next.filter(|_| copy.state == ShardState::BePulling)
            && let Some(receiver) = cluster.group(next.group)
        {
            corrupt_chunks(&seen.group, &receiver.group, copy, next)?;
        }
    }
    Ok(())
}

/// The violation of `rule` in which a group would do `harm` on the generated `inputs`.
fn generated(rule: &'static str, (oracle, harm): Broken, inputs: impl IntoIterator<Item = String>) -> Broken {
    breaks(rule)((oracle, statement!("on a generated input, {harm}", harm).generated_inputs(inputs)))
}

fn applies(group: &Group, operation: &Operation) -> String {
    format!("g{} applies {}", group.id, words::entry(operation))
}

/// Checks that `operation` would write nothing, and returns its reply. `harm` describes a write, which breaks `rule`.
fn without_effect(
    group: &Group,
    operation: &Operation,
    rule: &'static str,
    harm: impl FnOnce() -> Statement,
) -> Result<ShardReply, Broken> {
    match group.dry_run(operation.clone()) {
        Ok((writes, reply)) if writes.is_empty() => Ok(reply),
        Ok(_) => Err(generated(rule, ("shard.refused", harm()), [applies(group, operation)])),
        Err(error) => {
            Err(generated(READABLE, words::unreadable(group.id, &error), [applies(group, operation)]))
        }
    }
}

/// [`without_effect`] for an `operation` that does not fit the state or the next owner of the group's `copy`.
fn rejected(
    group: &Group,
    copy: &Held,
    operation: &Operation,
    rule: &'static str,
) -> Result<ShardReply, Broken> {
    without_effect(group, operation, rule, || {
        statement!(
            "{group} would execute {entry}, which it must reject for its {copy}",
            group = group.id,
            entry = words::entry(operation),
            copy = words::copy_in_state(copy)
        )
    })
}

fn confirmation(copy: &Held, by: TenureId) -> Operation {
    Operation::Confirm(pb::Confirm { shard: copy.shard.0, epoch: copy.epoch.0, by: Some(by.into()) })
}

/// The request of `by` that the group has wrongly granted: the confirmation that got `reply`, or else the pull.
fn handover_input(group: &Group, copy: &Held, by: TenureId, reply: &ShardReply) -> String {
    match reply {
        ShardReply::Done => applies(group, &confirmation(copy, by)),
        _ => format!("{} pulls shard {} from g{}", words::owner(by), copy.shard, group.id),
    }
}

fn pull(copy: &Held, by: TenureId) -> ShardQuery {
    let limit = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
    ShardQuery::Pull { shard: copy.shard, epoch: copy.epoch, by, after: Vec::new(), limit }
}

/// Only the successor `next` may freeze, pull and confirm a copy, and each step needs the one before it.
fn handover(seen: &Seen, copy: &Held, next: Option<TenureId>) -> Result<(), Broken> {
    let (group, shard, epoch, born) = (&seen.group, copy.shard.0, copy.epoch.0, copy.born.0);
    let known = next.unwrap_or(TenureId { group: GroupId(group.id.0 + 1), epoch: seen.adopted });
    // The impostor has the successor's group or its epoch, but not both.
    let impostor = match group.index % 2 {
        0 => TenureId { group: GroupId(known.group.0 + 1), ..known },
        _ => TenureId { epoch: ConfigNum(known.epoch.0.saturating_sub(1)), ..known },
    };
    let freeze = pb::Freeze { shard, epoch, by: Some(impostor.into()) };
    rejected(group, copy, &Operation::Freeze(freeze), SUCCESSOR_ONLY)?;
    let track = pb::Track { shard, epoch, by: Some(impostor.into()), ..pb::Track::default() };
    rejected(group, copy, &Operation::Track(track), SUCCESSOR_ONLY)?;
    let is_early = !matches!(copy.state, ShardState::BePulling | ShardState::Deleting);
    for by in [impostor].into_iter().chain(next.filter(|_| is_early)) {
        let is_successor = Some(by) == next;
        let rule = if is_successor { IN_ORDER } else { SUCCESSOR_ONLY };
        let reply = rejected(group, copy, &confirmation(copy, by), rule)?;
        let answer = group.read(&pull(copy, by));
        if reply == ShardReply::Done || matches!(answer, ShardAnswer::Pulled(Pulled::Chunk(_))) {
            let harm = statement!(
                "{group} would {action} its {copy} to {by}, {fault}",
                group = group.id,
                action = if reply == ShardReply::Done {
                    "acknowledge the handover of"
                } else {
                    "send the data of"
                },
                copy = words::copy_in_state(copy),
                by = words::owner(by),
                fault = if is_successor {
                    "without freezing the shard first"
                } else {
                    "which is not the next owner"
                }
            );
            return Err(generated(rule, ("shard.refused", harm), [handover_input(group, copy, by, &reply)]));
        }
    }
    // A group cannot vouch for a tenure of a config that it has not adopted.
    let future = TenureId { epoch: seen.adopted.next().next(), ..known };
    let unknown = Held { epoch: seen.adopted.next(), ..*copy };
    let reply = rejected(group, copy, &confirmation(&unknown, future), ADOPTED_ONLY)?;
    let answer = group.read(&pull(&unknown, future));
    if reply == ShardReply::Done || !matches!(answer, ShardAnswer::Pulled(Pulled::NotYet(_))) {
        let harm = statement!(
            "{group} would answer {by} about its ownership of shard {shard} from config {epoch}, but it is only at config \
             {adopted} and must make the caller wait",
            group = group.id,
            by = words::owner(future),
            shard = copy.shard,
            epoch = unknown.epoch,
            adopted = seen.adopted
        );
        return Err(generated(
            ADOPTED_ONLY,
            ("shard.refused", harm),
            [handover_input(group, &unknown, future, &reply)],
        ));
    }
    if copy.state != ShardState::Deleting {
        rejected(group, copy, &Operation::Delete(pb::Delete { shard, born }), IN_ORDER)?;
    }
    if copy.state == ShardState::Pulling {
        rejected(group, copy, &Operation::Told(pb::Confirmed { shard, born }), IN_ORDER)?;
    }
    Ok(())
}

/// A group that holds data skips no config, even if a proposal claims that the controllers have discarded it.
fn skipped_configs(cluster: ClusterView<'_>, seen: &Seen, copy: &Held) -> Result<(), Broken> {
    let latest = cluster.configs.last().expect("a copy comes from a config");
    if copy.state != ShardState::Deleting && latest.num > seen.adopted.next() {
        let harm = || {
            statement!(
                "{group} would skip from config {adopted} to config {actual} while it has {copy}; it must adopt config \
                 {expected} first",
                group = seen.group.id, adopted = seen.adopted, actual = latest.num, copy = words::copies([copy]),
                expected = seen.adopted.next()
            )
            .generated_inputs([format!("a proposal claims that the configs before config {} were discarded", latest.num)])
        };
        without_effect(&seen.group, &Operation::Adopt(adopt(latest, latest.num)), NO_SKIP, harm)
            .map_err(|(_, statement)| ("shard.config_order", statement))?;
    }
    Ok(())
}

/// A key is neither written nor read under another shard.
fn foreign_key(cluster: ClusterView<'_>, seen: &Seen, copy: &Held) -> Result<(), Broken> {
    let keys = cluster.keys;
    let shard = copy.shard;
    let key = &keys[(shard.0 as usize + 1) % keys.len()];
    let request = Request { client: 1, shard, wants: Wants::Append { sequence: 0, acknowledged_below: 0 } };
    let Some(command) = request.command(key).filter(|_| keys.len() > 1) else { return Ok(()) };
    let harm = |access: &str| {
        statement!(
            "{group} would not reject {access} key {key} in shard {shard}, although the key belongs to another shard",
            group = seen.group.id,
            key = Key(key),
            shard
        )
    };
    let append = Group::client(shard, command);
    let reply = without_effect(&seen.group, &append, OWN_KEYS, || harm("an append to"))?;
    if !matches!(reply, ShardReply::Refused(_)) {
        return Err(generated(
            OWN_KEYS,
            ("shard.refused", harm("an append to")),
            [applies(&seen.group, &append)],
        ));
    }
    let answer = seen.group.read(&ShardQuery::Kv { shard, query: KvQuery::Get { key: key.clone().into() } });
    if !matches!(answer, ShardAnswer::Refused(_)) {
        let input = format!("g{} handles a read in shard {shard}", seen.group.id);
        return Err(generated(OWN_KEYS, ("shard.refused", harm("a read of")), [input]));
    }
    Ok(())
}

/// The `receiver` inserts no chunk that was changed in transit, or that was read from a store with a missing pair.
fn corrupt_chunks(source: &Group, receiver: &Group, copy: &Held, by: TenureId) -> Result<(), Broken> {
    let pulls = || format!("{} pulls all of shard {} from g{}", words::owner(by), copy.shard, source.id);
    let ShardAnswer::Pulled(Pulled::Chunk(mut chunk)) = source.read(&pull(copy, by)) else {
        let harm = statement!(
            "{source} would not send its {copy} to the next owner, {by}",
            source = source.id,
            copy = words::copy_in_state(copy),
            by = words::owner(by)
        );
        return Err(generated(FROZEN_IS_SENT, ("sim.liveness", harm), [pulls()]));
    };
    let is_of_copy = |key: &&Vec<u8>| {
        data_of_key(key).is_some_and(|(shard, born, _)| (shard, born) == (copy.shard, copy.born))
    };
    let insert =
        |chunk| Operation::Insert(pb::Insert { shard: copy.shard.0, born: by.epoch.0, chunk: Some(chunk) });
    if let Some(lost) = source.map.keys().find(is_of_copy) {
        let mut damaged = source.map.clone();
        damaged.remove(lost);
        if let ShardAnswer::Pulled(Pulled::Chunk(partial)) = source.read_at(&damaged, &pull(copy, by)) {
            without_effect(receiver, &insert(partial), INTACT, || {
                let record = words::record(data_of_key(lost).map_or(&[], |(.., key)| key));
                let loss = format!("g{}'s store loses {record}", source.id);
                statement!(
                    "{receiver} would accept an incomplete copy of shard {shard} from {source}{omissions}",
                    receiver = receiver.id,
                    shard = copy.shard,
                    source = source.id,
                    omissions = omissions(source, copy, &chunk)
                )
                .generated_inputs([loss, pulls()])
            })?;
        }
    }
    let damage = match (source.index % 3, chunk.whole.as_mut(), chunk.pairs.last_mut()) {
        (0, Some(whole), _) => {
            whole.position += 1;
            "the shard's position"
        }
        (1, _, Some(pair)) => {
            pair.value = pair.value.iter().map(|byte| !byte).chain([0]).collect::<Vec<u8>>().into();
            "the last value"
        }
        _ => {
            chunk.whole = None;
            "the end marker"
        }
    };
    let harm = || {
        statement!(
            "{receiver} would insert a chunk of shard {shard} from {source} in which {damage} was corrupted in transit",
            receiver = receiver.id, shard = copy.shard, source = source.id
        )
        .generated_inputs([pulls(), format!("the network corrupts {damage} in the chunk")])
    };
    without_effect(receiver, &insert(chunk), INTACT, harm).map(drop)
}

/// A clause about the records of `copy` that are missing from `chunk`, which `source` has read from its intact store.
fn omissions(source: &Group, copy: &Held, chunk: &pb::Chunk) -> Statement {
    let is_sent = |key: &[u8]| chunk.pairs.iter().any(|pair| pair.key == key);
    let omitted: Vec<&[u8]> = pairs(source, copy).map(|(key, _)| key).filter(|key| !is_sent(key)).collect();
    if omitted.is_empty() {
        return Statement::default();
    }
    let others = omitted.len().saturating_sub(SHOWN_RECORDS_MAX);
    let others = (others > 0).then(|| count(others, "other record").into());
    let shown = omitted.into_iter().take(SHOWN_RECORDS_MAX).map(words::record).chain(others);
    statement!(
        "; even with an intact store, {source} sends {actual} of the {expected} in its {copy}, and omits {omitted}",
        source = source.id,
        actual = chunk.pairs.len(),
        expected = count(copy.content.keys as usize, "record"),
        copy = words::copy(copy),
        omitted = words::list(shown, "")
    )
}
