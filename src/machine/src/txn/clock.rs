//! A shard's lease clock, which never runs faster than its leaders' monotonic clocks.
//!
//! Only the time between two readings of one leadership counts. The clock waits for a tick before it counts any, because another
//! step may have been stamped while the shard's previous owner was still counting.

use super::edit::{Edit, LOG_VERSION_QUEUES};
use eraft_base::mutants::mutate;
use eraft_messages::txn as pb;

/// The bounds of the time between two ticks. A failover forgets the time since the last one.
pub(super) const TICK_MS: u64 = 500;
const IDLE_TICK_MS: u64 = 300_000;

/// Within these bounds, a shard ticks after this fraction of the time until its next deadline.
const TICKS_PER_DEADLINE: u64 = 50;

/// A later deadline does not affect the time of the next tick.
pub(super) const LOOKAHEAD_MS: u64 = TICKS_PER_DEADLINE * IDLE_TICK_MS;

/// The most by which one step advances the clock while a deadline is near. It limits the effect of a monotonic clock that jumps.
const ADVANCE_MS_MAX: u64 = 2_000;

/// Returns the time between two ticks while the next deadline is `left_ms` away.
pub(super) fn tick_interval_ms(left_ms: u64) -> u64 {
    (left_ms / TICKS_PER_DEADLINE).clamp(TICK_MS, IDLE_TICK_MS)
}

fn advance_ms_max(state: &pb::State) -> u64 {
    let idle_ms = state.due_ms.saturating_sub(state.clock_ms + TICK_MS);
    ADVANCE_MS_MAX + if state.log_version >= LOG_VERSION_QUEUES { idle_ms } else { 0 }
}

/// Returns the reading to which a step with `stamp` would advance the clock, or `None` if the clock waits for a first tick.
pub fn clock_at(state: &pb::State, stamp: pb::Stamp, data_epoch: u64) -> Option<u64> {
    let anchor =
        state.anchor.filter(|it| it.is_running && (it.term, it.data_epoch) == (stamp.term, data_epoch))?;
    Some(state.clock_ms + stamp.monotonic_ms.saturating_sub(anchor.monotonic_ms).min(advance_ms_max(state)))
}

/// Returns the time after which a leader that would now take `stamp` has to propose a tick.
pub fn ms_until_tick(state: &pb::State, stamp: pb::Stamp, data_epoch: u64) -> u64 {
    clock_at(state, stamp, data_epoch).map_or(0, |now_ms| (state.due_ms + 1).saturating_sub(now_ms))
}

/// Whether a leader that would now take `stamp` has to propose a tick.
pub fn needs_tick(state: &pb::State, stamp: pb::Stamp, data_epoch: u64) -> bool {
    ms_until_tick(state, stamp, data_epoch) == 0
}

impl Edit<'_> {
    /// Advances the clock to a stamp of the entry's own term.
    pub(super) fn advance_clock(&mut self, pb::Stamp { term, monotonic_ms, .. }: pb::Stamp, is_tick: bool) {
        let most_ms = advance_ms_max(&self.state);
        let (data_epoch, clock_ms) = (self.context.data_epoch, &mut self.state.clock_ms);
        let first = pb::Anchor { term, data_epoch, monotonic_ms, is_running: false };
        let anchor = self.state.anchor.get_or_insert(first);
        if (anchor.term, anchor.data_epoch) != (term, data_epoch) {
            mutate!(self.context.mutants, (),
                LeaseDeposedLeaderClock => *clock_ms += monotonic_ms.abs_diff(anchor.monotonic_ms).max(ADVANCE_MS_MAX),
                LeaseRenewedByFailover => *clock_ms = 0);
            *anchor = first;
        }
        if anchor.is_running {
            *clock_ms += monotonic_ms.saturating_sub(anchor.monotonic_ms).min(most_ms);
        }
        anchor.monotonic_ms = anchor.monotonic_ms.max(monotonic_ms);
        anchor.is_running |= is_tick;
    }
}
