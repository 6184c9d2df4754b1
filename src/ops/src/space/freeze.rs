//! Finds the shard that a change would freeze behind a migration that waits.
//!
//! A shard passes through every owner in turn. Its old owner serves it meanwhile, but only while clients can find that group, which
//! ends with the third reassignment. The shard would then be unavailable for as long as the first move waits, for example for disk space.

use std::collections::BTreeSet;
use std::pin::pin;

use crate::Connection;
use crate::rpc::ANSWER_MAX;
use crate::status::{Node, gather_promptly};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::{Client, Which};
use eraft_machine::ctrler::{Change, Config, Placement, parse_change};
use eraft_proto::admin::notice::Cause;
use eraft_proto::ctrler as pb;

/// Returns why `change` must not be made, if it would freeze a shard whose migration waits.
///
/// Nodes that do not respond promptly are ignored, and an invalid change is left for the controllers to refuse.
pub async fn freezes_shard(
    connection: &Connection,
    ctrlers: &Client,
    change: &pb::change::Change,
) -> Option<String> {
    let query = async |which| {
        let answer = connection.surroundings.clock.within(ANSWER_MAX, pin!(ctrlers.query(which))).await;
        answer?.into_result().ok()?.config
    };
    let change = match change {
        pb::change::Change::Rollback(num) => Change::Rollback(query(Which::Num(ConfigNum(*num))).await?),
        other => parse_change(&pb::Change { change: Some(other.clone()) }).ok()?,
    };
    let before = query(Which::Latest).await?;
    let after = change.apply(&before).ok()?;
    let involved: BTreeSet<GroupId> =
        moved_again(&before, &after).filter_map(|(_, old, _)| old.owner).collect();
    if involved.is_empty() {
        return None;
    }
    frozen_shard(&before, &after, &gather_promptly(connection, &before, &involved).await)
}

/// The shards that have moved before and move again, each with its old and its new placement.
fn moved_again<'a>(
    before: &'a Config,
    after: &'a Config,
) -> impl Iterator<Item = (u64, &'a Placement, &'a Placement)> {
    let all = (0..).zip(before.shards.iter().zip(&after.shards)).map(|(shard, (old, new))| (shard, old, new));
    all.filter(|(_, old, new)| old.source.is_some() && new.owner.is_some() && new.owner != old.owner)
}

pub(super) fn frozen_shard(before: &Config, after: &Config, nodes: &[Node]) -> Option<String> {
    let holders = |shard: u64, state: &'static str| {
        nodes.iter().filter_map(Node::status).filter_map(move |status| {
            let held = status.shards.iter().find(|held| held.shard == shard && held.state == state)?;
            Some((status, held.epoch))
        })
    };
    moved_again(before, after).find_map(|(shard, old, new)| {
        let (server, epoch) = holders(shard, "Leaving").max_by_key(|(_, epoch)| *epoch)?;
        let server = GroupId(server.group);
        let stays_reachable = [old.owner, new.owner].contains(&Some(server))
            || old.source.is_some_and(|source| (source.group, source.epoch.0) == (server, epoch));
        let mut notices = holders(shard, "Pulling").flat_map(|(status, _)| &status.notices);
        let notice = notices.find(|notice| notice.cause() == Cause::Migration).filter(|_| !stays_reachable)?;
        let first_move = holders(shard, "Pulling").map(|(_, epoch)| epoch).min()?;
        Some(format!(
            "shard {shard} would become unavailable, because it has been reassigned twice and is still at group {server} ({}); let that \
             migration finish first, or undo it with `eraft rollback {}`",
            notice.text,
            first_move.saturating_sub(1)
        ))
    })
}
