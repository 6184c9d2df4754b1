//! Describes the copies of shards, the commands of a migration, and the parties of a violation.

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::StateDigest;
use eraft_machine::shardkv::{Held, NotServed, ShardReply, TenureId};
use eraft_messages::ctrler;
use eraft_messages::kv::ClientId;
use eraft_messages::shardkv::{self as pb, CopyPhase, command::Operation};
use prost::Message as _;

use super::Broken;
use super::clients::{Request, Wants};
use super::judge::Seen;
use super::story::CONTROLLERS;
pub(super) use crate::diagnosis::configs;
use crate::diagnosis::words::count;
pub(super) use crate::diagnosis::words::{list, owner};
use crate::diagnosis::{Client, Diagnosis, Mention, Statement};
use crate::reference::records;
use crate::statement;

/// The number of copies of a shard that the evidence of a violation lists.
const SHOWN_COPIES_MAX: usize = 8;

/// A state machine that a scheduler runs without Raft. It counts as a node, so a violation is drawn on its lane.
pub(crate) struct Party<T>(pub T);

/// The controller group of the sharding scheduler.
pub(crate) const CONTROLLER: Party<&str> = Party(CONTROLLERS);

impl<T: AsRef<str>> Mention for Party<T> {
    fn mention(&self, diagnosis: &mut Diagnosis) -> String {
        let name = self.0.as_ref().to_owned();
        if !diagnosis.nodes.contains(&name) {
            diagnosis.nodes.push(name.clone());
        }
        name
    }
}

/// Keeps a violation on the lane of the group that it names first, although it also names a client.
pub(super) fn blame_group((oracle, statement): Broken) -> Broken {
    let diagnosis = statement.diagnosis();
    match diagnosis.groups.first().filter(|_| !diagnosis.clients.is_empty()) {
        Some(&group) => (oracle, statement.about(Party(format!("g{group}")))),
        None => (oracle, statement),
    }
}

/// Adds the copies that `groups` have of the violation's shard to its evidence.
pub(super) fn with_copies((oracle, statement): Broken, groups: &[Seen]) -> Broken {
    let Some(shard) = statement.diagnosis().shards.first().copied().map(ShardId) else {
        return (oracle, statement);
    };
    let copies = groups.iter().flat_map(|seen| seen.of(shard).map(move |held| (seen, held)));
    let sentences = copies.take(SHOWN_COPIES_MAX).map(|(seen, held)| {
        format!(
            "g{} is now at config {}, and its {} has {}",
            seen.group.id,
            seen.adopted,
            copy_in_state(held),
            count(held.content.keys as usize, "record")
        )
    });
    (oracle, statement.evidence(sentences))
}

/// The violation of a `group` that fails to apply an entry.
pub(super) fn unreadable(group: GroupId, error: &str) -> Broken {
    ("shard.no_loss", statement!("{group} cannot read its state store: {error}", group))
}

/// `copy of shard 0 from config 1`.
pub(super) fn copy(held: &Held) -> Statement {
    let Held { shard, born, epoch, .. } = *held;
    if epoch == born {
        statement!("copy of shard {shard} from config {born}", shard, born)
    } else {
        statement!(
            "copy of shard {shard} from config {born} (owned again from config {epoch})",
            shard,
            born,
            epoch
        )
    }
}

/// `Serving copy of shard 0 from config 1`.
pub(super) fn copy_in_state(held: &Held) -> Statement {
    statement!("{state} {copy}", state = held.state.name(), copy = copy(held))
}

/// `a Serving copy of shard 0 from config 1`, or `no copy`.
pub(super) fn copies<'a>(copies: impl IntoIterator<Item = &'a Held>) -> Statement {
    list(copies.into_iter().map(|held| statement!("a {copy}", copy = copy_in_state(held))), "no copy")
}

/// `3 records (44 bytes, hash 1f2e3d4c)`.
pub(super) fn content(content: StateDigest) -> String {
    let records = count(content.keys as usize, "record");
    format!("{records} ({} bytes, hash {:08x})", content.bytes, content.hash >> 32)
}

/// A record of a shard. The scheduler's clients have their numbers as session IDs; those of a cluster have random IDs.
pub(super) fn record(key: &[u8]) -> Statement {
    records::name(key, &|id: ClientId| (id.high == 0).then(|| format!("c{}", id.low)))
}

/// `c1's append 2 on shard 0`.
pub(super) fn request(request: &Request) -> Statement {
    let what = match request.wants {
        Wants::Open => "request to open a session".to_owned(),
        Wants::Append { sequence, .. } => format!("append {sequence}"),
        Wants::Read => "read".to_owned(),
    };
    let client = Client(format!("c{}", request.client));
    statement!("{client}'s {what} on shard {shard}", client, shard = request.shard)
}

/// The command in a group's log entry, as the object of "applies".
pub(super) fn entry(operation: &Operation) -> Statement {
    let requester = |by: Option<pb::TenureId>| {
        let by = by.unwrap_or_default();
        owner(TenureId { group: GroupId(by.group), epoch: ConfigNum(by.epoch) })
    };
    let copy = |shard, config| {
        statement!(
            "copy of shard {shard} from config {config}",
            shard = ShardId(shard),
            config = ConfigNum(config)
        )
    };
    match operation {
        Operation::Adopt(adopt) => {
            let num = ctrler::Config::decode(adopt.config.clone()).map_or(0, |config| config.num);
            let mode = if adopt.until_pulled { " (serve shards until they are pulled)" } else { "" };
            statement!("config {num}{mode}", num = ConfigNum(num))
        }
        Operation::VersionFloor(floor) => format!("the version floor {floor}").into(),
        Operation::Client(client) => {
            statement!("a client command for shard {shard}", shard = ShardId(client.shard))
        }
        Operation::Freeze(freeze) => statement!(
            "a request of {by} to freeze the {copy}",
            by = requester(freeze.by),
            copy = copy(freeze.shard, freeze.epoch)
        ),
        Operation::Track(track) => statement!(
            "a request of {by} for the changes to the {copy}",
            by = requester(track.by),
            copy = copy(track.shard, track.epoch)
        ),
        Operation::Insert(insert) => {
            let chunk = insert.chunk.as_ref();
            let which = if chunk.is_some_and(|chunk| chunk.whole.is_some()) { "the last" } else { "a" };
            let records = count(chunk.map_or(0, |chunk| chunk.pairs.len()), "record");
            statement!("{which} chunk ({records}) of its {copy}", copy = copy(insert.shard, insert.born))
        }
        Operation::Confirm(confirm) => statement!(
            "a confirmation that {by} has received the {copy}",
            by = requester(confirm.by),
            copy = copy(confirm.shard, confirm.epoch)
        ),
        Operation::Told(told) => statement!(
            "the previous owner's acknowledgment of the handover of the {copy}",
            copy = copy(told.shard, told.born)
        ),
        Operation::Delete(delete) => {
            statement!("a step of deleting its {copy}", copy = copy(delete.shard, delete.born))
        }
    }
}

/// A group's reply to a log entry.
pub(super) fn reply(reply: &ShardReply) -> Statement {
    match reply {
        ShardReply::Kv(_, position) => format!("the result of executing it at position {position}").into(),
        ShardReply::NotServed { why: NotServed::Elsewhere, config } => {
            statement!("a redirect to the shard's owner in config {config}", config)
        }
        ShardReply::NotServed { why: NotServed::NotArrived, config } => {
            statement!("a notice that the shard has not arrived as of config {config}", config)
        }
        ShardReply::Adopted(config) => statement!("a notice that it is at config {config}", config),
        ShardReply::Inserted(true) => "a notice that it has inserted the chunk".into(),
        ShardReply::Inserted(false) => "a notice that it has ignored the chunk".into(),
        ShardReply::Done => "an acknowledgment".into(),
        ShardReply::Refused(why) => format!("the rejection {why:?}").into(),
    }
}

/// The progress of a live migration.
pub(super) fn cursor(cursor: &pb::CopyCursor) -> Statement {
    let phase = match cursor.phase() {
        CopyPhase::Bulk if cursor.key.is_empty() => "the start of the bulk copy".into(),
        CopyPhase::Bulk => statement!("the bulk copy up to {record}", record = record(&cursor.key)),
        CopyPhase::Changes => "the copy of later changes".into(),
        CopyPhase::Cutover => "the cutover".into(),
        CopyPhase::Clear => "the deletion of an invalid copy".into(),
    };
    let restarts = count(cursor.restarts as usize, "restart");
    let overflows = count(cursor.overflows as usize, "journal overflow");
    statement!("{phase} (journal entry {change}, {restarts}, {overflows})", phase, change = cursor.change)
}

/// Asserts that `statement` names a party, and that none of its texts has `Debug` output.
#[cfg(test)]
pub(crate) fn assert_readable(statement: &Statement) {
    let diagnosis = statement.diagnosis();
    assert!(!diagnosis.nodes.is_empty() || !diagnosis.groups.is_empty(), "no party: {statement}");
    let details = diagnosis.generated_inputs.iter().chain(&diagnosis.evidence).map(String::as_str);
    for text in details.chain([statement.text()]) {
        assert!(
            !["{", "[", "Some(", "None", "Id(", "Num(", " b\""].iter().any(|mark| text.contains(mark)),
            "{text}"
        );
    }
}
