//! Commands and queries that a shard group must reject in its current state. Correct workers and clients never send
//! them, so a missing check would otherwise go unnoticed.

use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::kv::KvQuery;
use eraft_machine::shardkv::{
    Held, Pulled, ShardAnswer, ShardQuery, ShardReply, ShardState, TenureId, adopt, data_of_key,
};
use eraft_machine::view::PageLimit;
use eraft_proto::shardkv::{self as pb, command::Operation};

use super::migration::{ClusterView, successor};
use crate::shards::clients::{Request, Wants, Wrong};
use crate::shards::group::{Group, is_served};
use crate::shards::judge::Seen;

/// Checks each copy of `seen` whose state differs from that in `before`.
pub(super) fn check(cluster: ClusterView<'_>, seen: &Seen, before: &[Held]) -> Result<(), Wrong> {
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

/// Checks that `operation` would write nothing, and returns its reply.
fn without_effect(group: &Group, copy: &Held, operation: Operation) -> Result<ShardReply, Wrong> {
    let (writes, reply) = group.dry_run(operation.clone()).map_err(|error| ("shard.no_loss", error))?;
    require!(
        writes.is_empty(),
        "shard.refused",
        "group {} has {copy:?}, and would execute {operation:?}",
        group.id
    );
    Ok(reply)
}

fn pull(copy: &Held, by: TenureId) -> ShardQuery {
    let limit = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
    ShardQuery::Pull { shard: copy.shard, epoch: copy.epoch, by, after: Vec::new(), limit }
}

/// Only the successor `next` may freeze, pull and confirm a copy, and each step needs the one before it.
fn handover(seen: &Seen, copy: &Held, next: Option<TenureId>) -> Result<(), Wrong> {
    let (group, shard, epoch, born) = (&seen.group, copy.shard.0, copy.epoch.0, copy.born.0);
    let known = next.unwrap_or(TenureId { group: GroupId(group.id.0 + 1), epoch: seen.adopted });
    // The impostor has the successor's group or its epoch, but not both.
    let impostor = match group.index % 2 {
        0 => TenureId { group: GroupId(known.group.0 + 1), ..known },
        _ => TenureId { epoch: ConfigNum(known.epoch.0.saturating_sub(1)), ..known },
    };
    without_effect(group, copy, Operation::Freeze(pb::Freeze { shard, epoch, by: Some(impostor.into()) }))?;
    let track = pb::Track { shard, epoch, by: Some(impostor.into()), ..pb::Track::default() };
    without_effect(group, copy, Operation::Track(track))?;
    let is_early = !matches!(copy.state, ShardState::BePulling | ShardState::Deleting);
    for by in [impostor].into_iter().chain(next.filter(|_| is_early)) {
        let confirm = Operation::Confirm(pb::Confirm { shard, epoch, by: Some(by.into()) });
        let reply = without_effect(group, copy, confirm)?;
        let answer = group.read(&pull(copy, by));
        require!(
            reply != ShardReply::Done && !matches!(answer, ShardAnswer::Pulled(Pulled::Chunk(_))),
            "shard.refused",
            "group {} has {copy:?}, and would hand it over to {by:?}: {reply:?}, {answer:?}",
            group.id
        );
    }
    // A group cannot vouch for a tenure of a config that it has not adopted.
    let future = TenureId { epoch: seen.adopted.next().next(), ..known };
    let unknown = Held { epoch: seen.adopted.next(), ..*copy };
    let confirm = pb::Confirm { shard, epoch: unknown.epoch.0, by: Some(future.into()) };
    let (reply, answer) =
        (without_effect(group, copy, Operation::Confirm(confirm))?, group.read(&pull(&unknown, future)));
    require!(
        reply != ShardReply::Done && matches!(answer, ShardAnswer::Pulled(Pulled::NotYet(_))),
        "shard.refused",
        "group {} is at config {}, and would answer {future:?} with {reply:?} and {answer:?}",
        group.id,
        seen.adopted
    );
    if copy.state != ShardState::Deleting {
        without_effect(group, copy, Operation::Delete(pb::Delete { shard, born }))?;
    }
    if copy.state == ShardState::Pulling {
        without_effect(group, copy, Operation::Told(pb::Confirmed { shard, born }))?;
    }
    Ok(())
}

/// A group that holds data skips no config, even if a proposal claims that the controllers have discarded it.
fn skipped_configs(cluster: ClusterView<'_>, seen: &Seen, copy: &Held) -> Result<(), Wrong> {
    let latest = cluster.configs.last().expect("a copy comes from a config");
    if copy.state != ShardState::Deleting && latest.num > seen.adopted.next() {
        without_effect(&seen.group, copy, Operation::Adopt(adopt(latest, latest.num)))
            .map_err(|(_, message)| ("shard.config_order", message))?;
    }
    Ok(())
}

/// A key is neither written nor read under another shard.
fn foreign_key(cluster: ClusterView<'_>, seen: &Seen, copy: &Held) -> Result<(), Wrong> {
    let keys = cluster.keys;
    let shard = copy.shard;
    let key = &keys[(shard.0 as usize + 1) % keys.len()];
    let request = Request { client: 1, shard, wants: Wants::Append { sequence: 0, acknowledged_below: 0 } };
    let Some(command) = request.command(key).filter(|_| keys.len() > 1) else { return Ok(()) };
    let reply = without_effect(&seen.group, copy, Group::client(shard, command))?;
    let answer = seen.group.read(&ShardQuery::Kv { shard, query: KvQuery::Get { key: key.clone().into() } });
    require!(
        matches!((&reply, &answer), (ShardReply::Refused(_), ShardAnswer::Refused(_))),
        "shard.refused",
        "group {} would accept a key of another shard under shard {shard}: {reply:?}, {answer:?}",
        seen.group.id
    );
    Ok(())
}

/// The `receiver` inserts no chunk that was changed in transit, or that was read from a store with a missing pair.
fn corrupt_chunks(source: &Group, receiver: &Group, copy: &Held, by: TenureId) -> Result<(), Wrong> {
    let ShardAnswer::Pulled(Pulled::Chunk(mut chunk)) = source.read(&pull(copy, by)) else {
        return Err(("sim.liveness", format!("group {} does not send {copy:?} to {by:?}", source.id)));
    };
    let is_of_copy = |key: &&Vec<u8>| {
        data_of_key(key).is_some_and(|(shard, born, _)| (shard, born) == (copy.shard, copy.born))
    };
    let insert =
        |chunk| Operation::Insert(pb::Insert { shard: copy.shard.0, born: by.epoch.0, chunk: Some(chunk) });
    if let Some(lost) = source.map.keys().find(is_of_copy) {
        let mut damaged = source.map.clone();
        damaged.remove(lost);
        if let ShardAnswer::Pulled(Pulled::Chunk(chunk)) = source.read_at(&damaged, &pull(copy, by)) {
            without_effect(receiver, copy, insert(chunk))?;
        }
    }
    match (source.index % 3, chunk.whole.as_mut(), chunk.pairs.last_mut()) {
        (0, Some(whole), _) => whole.position += 1,
        (1, _, Some(pair)) => {
            pair.value = pair.value.iter().map(|byte| !byte).chain([0]).collect::<Vec<u8>>().into()
        }
        _ => chunk.whole = None,
    }
    without_effect(receiver, copy, insert(chunk)).map(drop)
}
