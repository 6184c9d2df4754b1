//! What one group of a migration says or records about the other group is true.

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::shardkv::BEHIND_ALL;
use eraft_proto::kv::done;
use eraft_proto::shardkv::{self as pb, command::Operation, pulled::What};
use eraft_raft::{Entry, Payload};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::shards::{is_deleting, is_here, is_leaving};
use eraft_sim_pure::statement;
use prost::Message as _;

use super::reads::wrong_type;
use super::{Groups, Ruling, broken};

/// One side of the migration of a shard.
struct Side<'a> {
    group: GroupId,
    shard: ShardId,
    epoch: ConfigNum,
    /// Whether the group has adopted the config that gave it the shard.
    has_begun: bool,
    /// `None` before that, and again once the group has deleted its copy.
    tenure: Option<&'a pb::Tenure>,
}

impl<'a> Side<'a> {
    fn of(groups: &'a Groups, shard: u64, id: Option<pb::TenureId>) -> Self {
        let id = id.unwrap_or_default();
        let group = GroupId(id.group);
        let shard = ShardId(shard);
        let known = groups.get(&group);
        let tenures = known.map(|known| known.of(shard)).unwrap_or_default();
        Self {
            group,
            shard,
            epoch: ConfigNum(id.epoch),
            has_begun: known.is_some_and(|known| known.adopted.0 >= id.epoch),
            tenure: tenures.iter().find(|tenure| [tenure.epoch, tenure.born].contains(&id.epoch)),
        }
    }

    /// Checks that this side is in the state that the other one's `action` presumes.
    fn require(&self, holds: bool, rule: &'static str, action: &str, lack: &str) -> Ruling {
        if holds {
            return Ok(());
        }
        let what = statement!(
            "{action} shard {shard}, but {group}, its owner from config {epoch}, {lack}",
            shard = self.shard,
            group = self.group,
            epoch = self.epoch
        );
        broken(rule, what)
    }

    fn check_begun(&self, action: &str) -> Ruling {
        self.require(self.has_begun, "a handover before its config", action, "has not adopted that config")
    }

    fn check_complete(&self, action: &str) -> Ruling {
        let is_complete = self.has_begun && self.tenure.is_none_or(|it| is_here(it) || is_deleting(it));
        self.require(is_complete, "an incomplete copy was confirmed", action, "has not received all of it")
    }

    fn check_frozen(&self, action: &str) -> Ruling {
        let is_served = self.tenure.is_some_and(|it| is_leaving(it) || (is_here(it) && it.next.is_none()));
        self.require(!is_served, "a served shard counted as frozen", action, "still accepts writes to it")
    }

    fn check_released(&self, action: &str) -> Ruling {
        let is_released = self.has_begun && self.tenure.is_none_or(is_deleting);
        self.require(is_released, "a kept shard counted as released", action, "has not released its copy")
    }
}

pub(super) fn check_entry(place: Place, entry: &Entry, groups: &Groups) -> Ruling {
    let (Place::Group(group), Payload::Command(bytes)) = (place, &entry.payload) else { return Ok(()) };
    let Some(operation) = pb::Command::decode(bytes.clone()).ok().and_then(|it| it.operation) else {
        return Ok(());
    };
    match operation {
        Operation::Freeze(freeze) => {
            Side::of(groups, freeze.shard, freeze.by).check_begun("is told to freeze")
        }
        Operation::Track(track) => {
            Side::of(groups, track.shard, track.by).check_begun("is told to keep a journal of")
        }
        Operation::Confirm(confirm) => {
            Side::of(groups, confirm.shard, confirm.by).check_complete("is told to release")
        }
        Operation::Told(told) => {
            let own = Side::of(groups, told.shard, Some(pb::TenureId { group: group.0, epoch: told.born }));
            let Some(source) = own.tenure.and_then(|tenure| tenure.source) else { return Ok(()) };
            Side::of(groups, told.shard, Some(source)).check_released("records the end of the handover of")
        }
        // shard.config_order and shard.no_loss compare these entries with the controllers and with the other group.
        Operation::Adopt(_) | Operation::Insert(_) | Operation::Delete(_) => Ok(()),
        // The rules for writes and transactions check the first, and any floor is safe.
        Operation::Client(_) | Operation::VersionFloor(_) => Ok(()),
    }
}

/// Checks the new owner's request, which the old owner cannot verify.
pub(super) fn check_confirmation(confirm: &pb::ConfirmRequest, groups: &Groups) -> Ruling {
    Side::of(groups, confirm.shard, confirm.by).check_complete("is told to release")
}

/// Checks the old owner's reply to that request.
pub(super) fn check_confirmed(confirm: &pb::ConfirmRequest, groups: &Groups) -> Ruling {
    Side::of(groups, confirm.shard, confirm.source).check_released("confirms the handover of")
}

pub(super) fn check_pulled(pull: &pb::Pull, result: &done::Result, groups: &Groups) -> Ruling {
    let done::Result::Pulled(pb::Pulled { what: Some(what), .. }) = result else { return wrong_type() };
    let source = Side::of(groups, pull.shard, pull.source);
    match what {
        What::Chunk(chunk) if chunk.live.as_ref().is_some_and(|live| !live.is_frozen) => Ok(()),
        // A live copy asks for the size of a shard that is still served.
        What::Chunk(_) if pull.live.is_some() && pull.after == BEHIND_ALL => Ok(()),
        What::Chunk(_) => source.check_frozen("sends final data of"),
        What::Gone(_) => source.check_released("answers that it no longer has"),
        What::NotYet(_) => Ok(()),
    }
}
