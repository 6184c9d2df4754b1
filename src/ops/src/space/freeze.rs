//! Finds the shard that a change would freeze behind a migration that waits.
//!
//! A shard passes through every owner in turn. Its old owner serves it meanwhile, but only while clients can find that group, which
//! ends with the third reassignment. The shard would then be unavailable for as long as the first move waits, for example for disk space.

use crate::status::Node;
use eraft_base::types::GroupId;
use eraft_machine::ctrler::{Config, Placement};
use eraft_proto::admin::notice::Cause;

/// The shards that have moved before and move again, each with its old and its new placement.
fn moved_again<'a>(
    before: &'a Config,
    after: &'a Config,
) -> impl Iterator<Item = (u64, &'a Placement, &'a Placement)> {
    let all = (0..).zip(before.shards.iter().zip(&after.shards)).map(|(shard, (old, new))| (shard, old, new));
    all.filter(|(_, old, new)| old.source.is_some() && new.owner.is_some() && new.owner != old.owner)
}

/// Returns why the change from `before` to `after` must not be made, if it would freeze a shard whose migration waits.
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
