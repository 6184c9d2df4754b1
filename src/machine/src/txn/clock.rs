//! A shard's lease clock, which never runs faster than its leaders' monotonic clocks.
//!
//! Only the time between two readings of one leadership counts. The clock waits for a tick before it counts any, because another
//! step may have been stamped while the shard's previous owner was still counting.

use super::edit::Edit;
use eraft_base::mutants::mutate;
use eraft_proto::txn as pb;

/// The most by which one step advances the clock. It limits the effect of a monotonic clock that jumps.
const ADVANCE_MS_MAX: u64 = 2_000;

/// Whether a leader that would now take `stamp` has to propose a tick.
pub fn needs_tick(state: &pb::State, stamp: pb::Stamp, data_epoch: u64) -> bool {
    let anchor = state.anchor.unwrap_or_default();
    let is_running = anchor.is_running && (anchor.term, anchor.data_epoch) == (stamp.term, data_epoch);
    !is_running || state.clock_ms + stamp.monotonic_ms.saturating_sub(anchor.monotonic_ms) > state.due_ms
}

impl Edit<'_> {
    /// Advances the clock to a stamp of the entry's own term.
    pub(super) fn advance_clock(&mut self, pb::Stamp { term, monotonic_ms }: pb::Stamp, is_tick: bool) {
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
            *clock_ms += monotonic_ms.saturating_sub(anchor.monotonic_ms).min(ADVANCE_MS_MAX);
        }
        anchor.monotonic_ms = anchor.monotonic_ms.max(monotonic_ms);
        anchor.is_running |= is_tick;
    }
}
