//! The rules of a live copy, checked against the stores of both groups.

use std::collections::BTreeMap;

use eraft_machine::shardkv::{Held, ShardReply, ShardState, Task, decode_cursor};
use eraft_proto::shardkv::{self as pb, CopyPhase};

use super::migration::pairs;
use crate::shards::clients::Wrong;
use crate::shards::group::Group;

/// The changed keys in the journal of `copy`, each with the number of its entry.
fn journal<'a>(group: &'a Group, copy: &Held) -> BTreeMap<&'a [u8], u64> {
    let prefix =
        [&b"x/"[..], &(copy.shard.0 as u16).to_be_bytes(), &copy.born.0.to_be_bytes(), b"c"].concat();
    let entry = |(at, key): (&'a Vec<u8>, &'a Vec<u8>)| {
        Some((&key[..], u64::from_be_bytes(at.strip_prefix(&prefix[..])?.try_into().ok()?)))
    };
    group.map.iter().filter_map(entry).collect()
}

/// The cursor of `copy`, if it is being copied live.
fn cursor_of(group: &Group, copy: &Held) -> Option<pb::CopyCursor> {
    group.tasks().todo.into_iter().find_map(|(shard, task)| match task {
        Task::Pull { by, after, .. } if (shard, by.epoch) == (copy.shard, copy.born) => decode_cursor(&after),
        _ => None,
    })
}

/// A copy has no reason to restart unless a group has lost data or a journal has overflowed.
pub(super) fn check_no_restart(chunk: &pb::Chunk, reply: &ShardReply) -> Result<(), Wrong> {
    let next = chunk.live.as_ref().and_then(|live| live.next.as_ref());
    require!(
        *reply != ShardReply::Done && next.is_none_or(|next| next.restarts == 0),
        "shard.no_loss",
        "a live copy restarts at {next:?}, with the reply {reply:?}"
    );
    Ok(())
}

/// An inserted `chunk` has moved the cursor. Each key that the cursor of `copy` has passed equals that of the `original`, or is still to be sent again. A copy
/// that asks for the cutover has passed all keys.
pub(super) fn check_copy(
    chunk: &pb::Chunk,
    (group, copy): (&Group, &Held),
    (source, original): (&Group, &Held),
) -> Result<(), Wrong> {
    let Some(cursor) = cursor_of(group, copy).filter(|_| copy.state == ShardState::Pulling) else {
        return Ok(());
    };
    require!(
        chunk.live.as_ref().is_some_and(|live| live.next.as_ref() == Some(&cursor)),
        "shard.no_loss",
        "group {} has inserted a chunk of shard {} that does not lead to {cursor:?}",
        group.id,
        copy.shard
    );
    let changes = journal(source, original);
    let ours: BTreeMap<_, _> = pairs(group, copy).collect();
    let theirs: BTreeMap<_, _> = pairs(source, original).collect();
    let is_passed = |key: &[u8]| cursor.phase() != CopyPhase::Bulk || key <= &cursor.key[..];
    for key in ours.keys().chain(theirs.keys()).filter(|key| is_passed(key)) {
        require!(
            ours.get(key) == theirs.get(key)
                || changes.get(key).is_some_and(|number| *number > cursor.change),
            "shard.no_loss",
            "group {} has an outdated `{}` of shard {}, which group {} will not send again",
            group.id,
            key.escape_ascii(),
            copy.shard,
            source.id
        );
    }
    Ok(())
}
