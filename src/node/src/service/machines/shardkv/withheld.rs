//! Applies a node's [`HandoverGate`] to requests, backups and background work. An outdated state would make the node serve shards that
//! its group has handed over.

use crate::replica::Handle;
use eraft_base::types::ShardId;
use eraft_machine::shardkv::{HandoverGate, Wait};
use eraft_proto::kv::request::Operation;

const REPLAYING: &str = "this node was started with --data-lost, and serves keys only as the leader of a group that has reached the latest shard config";
const MAY_HAVE_HANDED_OVER: &str = "this node has restarted, and its group may have handed the shard over; retry, and run `eraft inspect` if this persists";

/// Returns why the node must refuse `operation`, which is for `shard`.
pub(crate) fn reason_to_refuse(
    handle: &Handle,
    operation: &Operation,
    shard: Option<ShardId>,
) -> Option<String> {
    let reason = match operation {
        // A group that lacks configs still hands over its shards, because it catches up that way.
        Operation::Pull(_) | Operation::Arrived(_) => handle
            .shard_wait()
            .filter(|wait| *wait == Wait::Confirmation)
            .map(|wait| handle.explain_wait(wait)),
        _ => reason_not_to_serve(
            handle,
            shard?,
            matches!(operation, Operation::Execute(_) | Operation::Step(_)),
        ),
    };
    // These nodes refuse every request later, and say why.
    reason.filter(|_| handle.is_initialized() && handle.fence_notice().is_none())
}

/// Returns why the node must not read `shard`, or change it if it `writes`.
pub(crate) fn reason_not_to_serve(handle: &Handle, shard: ShardId, writes: bool) -> Option<String> {
    if handle.is_replaying() {
        return Some(REPLAYING.to_owned());
    }
    if let Some(wait) = handle.shard_wait() {
        return Some(handle.explain_wait(wait));
    }
    let leads = handle.leadership().term();
    // A follower answers stale reads, but it may have become the leader by the time that it proposes a write.
    let needs_current_state = |gate: &HandoverGate| leads.is_some() || (writes && !gate.is_empty());
    let withholds = |gate: &HandoverGate| {
        gate.withholds(shard, handle.mutants())
            || (needs_current_state(gate) && gate.may_lack_handovers(leads))
    };
    (handle.follows_ctrlers() && handle.with_gate(withholds)).then(|| MAY_HAVE_HANDED_OVER.to_owned())
}

/// Returns why the node must not copy `shards` into a backup. An operator's consent allows every backup, because without the
/// controllers that is the only way to save shards that wait for them.
pub(crate) fn reason_not_to_copy(handle: &Handle, shards: &[u64]) -> Option<String> {
    if !handle.follows_ctrlers() || handle.with_gate(|gate| gate.confirmation.has_consent()) {
        return None;
    }
    if let Some(wait) = handle.shard_wait() {
        return Some(handle.explain_wait(wait));
    }
    let withheld = handle.with_gate(|gate| gate.withheld(handle.mutants()));
    let shard = withheld.into_iter().find(|shard| shards.contains(&shard.0))?;
    Some(format!(
        "this node has restarted, and its group may have handed shard {shard} over; make the controllers reachable, or allow \
         backups without them with `eraft member confirm --cluster {}`",
        handle.own_address()
    ))
}
