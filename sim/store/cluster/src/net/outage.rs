//! The effects of a partition or a power loss on one stream, after Linux's TCP.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_env::link::{Channel, Party};
use eraft_env::random::Draw;
use eraft_sim_plan::partition::Partition;

use super::event::{Outcome, name};
use super::state::NetLedger;
use super::wire::{Break, BreakKind, Wire};

/// Linux's shortest retransmission timeout, `TCP_RTO_MIN`.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);

/// The time from `now` to the next retransmission of data that was first sent at `since`. Each timeout is twice the last.
pub(super) fn until_retransmission(since: Duration, now: Duration) -> Duration {
    let mut next = RETRANSMISSION_MIN;
    while since + next < now {
        next = 2 * next + RETRANSMISSION_MIN;
    }
    since + next - now
}

/// A partition, which drops messages if `backoff_max` is zero, and otherwise keeps them.
pub(super) struct Cut {
    pub(super) partition: Partition,
    pub(super) backoff_max: Duration,
}

/// Whether one end of `wire` has lost power, and the other has not noticed yet.
pub(super) fn is_orphaned(wire: &Wire) -> bool {
    wire.broken.as_ref().is_some_and(|broken| broken.kind == BreakKind::UnlessRebooted)
}

/// The shortest [`Cut::backoff_max`] of the `partitions` between two parties, if there are any.
pub(super) fn backoff_max(partitions: &BTreeMap<String, Cut>, from: Party, to: Party) -> Option<Duration> {
    partitions.values().filter(|cut| cut.partition.cuts(from, to)).map(|cut| cut.backoff_max).min()
}

/// Ends the cut of `wire`. A backlog follows with the next retransmission.
pub(super) fn heal_wire(wire: &mut Wire, now: Duration) {
    wire.cut = false;
    if !wire.is_broken() && !wire.sender.told && !wire.receiver.told {
        wire.broken = None;
    }
    if let (Some(backoff_max), Some(oldest)) = (wire.held.take(), wire.flying.front()) {
        wire.postpone(now + until_retransmission(oldest.sent_at, now).min(backoff_max));
    }
}

/// Drops the messages of `wire` that were still in its sender's buffers: those behind a cut or a slow link, and a random number of
/// the latest others. The end of the stream is lost with them.
pub(super) fn drop_unsent(wire: &mut Wire, ledger: &mut NetLedger, now: Duration, draw: &mut Draw) {
    let arrived = wire.flying.partition_point(|message| message.due <= now && wire.held.is_none());
    let departed =
        wire.flying.range(arrived..).take_while(|it| it.departs <= now && wire.held.is_none()).count();
    for message in wire.flying.split_off(arrived + draw.below(departed as u64 + 1) as usize) {
        wire.bytes -= message.bytes.len();
        wire.ended = None;
        ledger.record(now, wire.route, message.name(), &message.bytes, Outcome::Broken);
    }
}

/// Cuts the way of `wire`: messages in flight are lost, unless the stream is a snapshot or the cut has a backlog.
pub(super) fn cut_wire(
    wire: &mut Wire,
    ledger: &mut NetLedger,
    backoff_max: Duration,
    now: Duration,
    silence_ends: Duration,
) {
    wire.cut = true;
    let is_held = wire.route.channel == Channel::Snapshot || !backoff_max.is_zero();
    wire.held = is_held.then_some(backoff_max);
    let mut kind = is_held.then_some(BreakKind::UnlessHealed);
    ledger.counters.held += u64::from(is_held);
    if !is_held {
        for message in wire.drop_after(now) {
            if message.first && !message.copy {
                kind = Some(BreakKind::Silent);
            }
            ledger.record(now, wire.route, message.name(), &message.bytes, Outcome::Cut);
        }
    }
    if let (Some(kind), None) = (kind, &wire.broken) {
        let reason = format!("{} -> {}: no answer", name(wire.route.from), name(wire.route.to));
        wire.broken = Some(Break { at: silence_ends, reason, kind });
    }
}
