//! The rules of a live copy, checked against the stores of both groups.

use std::collections::BTreeMap;

use eraft_base::types::{GroupId, ShardId};
use eraft_machine::shardkv::{Held, ShardReply, ShardState, Task, decode_cursor};
use eraft_messages::shardkv::{self as pb, CopyPhase};

use super::breaks;
use super::migration::pairs;
use crate::reference::records;
use crate::shards::Broken;
use crate::shards::group::Group;
use crate::shards::words;
use crate::statement;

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
pub(super) fn check_no_restart(
    group: GroupId,
    shard: ShardId,
    chunk: &pb::Chunk,
    reply: &ShardReply,
) -> Result<(), Broken> {
    let next = chunk.live.as_ref().and_then(|live| live.next.as_ref());
    premise!(
        *reply != ShardReply::Done && next.is_none_or(|next| next.restarts == 0),
        "shard.no_loss",
        "a live migration restarts only after data loss or a journal overflow",
        "{group} restarts the live migration of shard {shard}, because {cause}",
        group,
        shard,
        cause = match reply {
            ShardReply::Done => "its copy does not match the source's checksum at the cutover",
            _ => "the source has asked for that",
        }
    );
    Ok(())
}

/// An inserted `chunk` has moved the cursor. Each key that the cursor of `copy` has passed equals that of the `original`, or is still to be sent again. A copy
/// that asks for the cutover has passed all keys.
pub(super) fn check_copy(
    chunk: &pb::Chunk,
    (group, copy): (&Group, &Held),
    (source, original): (&Group, &Held),
) -> Result<(), Broken> {
    let Some(cursor) = cursor_of(group, copy).filter(|_| copy.state == ShardState::Pulling) else {
        return Ok(());
    };
    premise!(
        chunk.live.as_ref().is_some_and(|live| live.next.as_ref() == Some(&cursor)),
        "shard.no_loss",
        "a chunk of a live migration is inserted only at the cursor for which it was read",
        "{group} inserts a chunk of shard {shard} out of order: its live migration is then at {actual}, but \
         the chunk ends at {expected}",
        group = group.id,
        shard = copy.shard,
        actual = words::cursor(&cursor),
        expected = chunk.live.as_ref().and_then(|live| live.next.as_ref()).map(words::cursor)
    );
    let changes = journal(source, original);
    let ours: BTreeMap<_, _> = pairs(group, copy).collect();
    let theirs: BTreeMap<_, _> = pairs(source, original).collect();
    let is_passed = |key: &[u8]| cursor.phase() != CopyPhase::Bulk || key <= &cursor.key[..];
    for key in ours.keys().chain(theirs.keys()).filter(|key| is_passed(key)) {
        let values = [ours.get(key).copied(), theirs.get(key).copied()];
        if values[0] == values[1] || changes.get(key).is_some_and(|number| *number > cursor.change) {
            continue;
        }
        let [actual, expected] = records::differences(key, values);
        let outdated = statement!(
            "{source} has changed {record} during the live migration of shard {shard}, but its journal will \
             not send the change: {group} has {actual} instead of {expected}",
            source = source.id,
            record = words::record(key),
            shard = copy.shard,
            group = group.id,
            actual,
            expected
        );
        let rule = "every record that changes after a live migration has copied it is sent again";
        return Err(breaks(rule)(("shard.no_loss", outdated)));
    }
    Ok(())
}
