//! Applies crashes, stalls and slowness to a device, and heals it.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::random::Draw;
use eraft_storage::StorageError;

use super::device::{Device, State, Stored, Work, set_outcome};

/// How a node dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Death {
    /// The process alone ends: writes that it had handed to the operating system may still complete.
    Process,
    /// The machine loses power.
    Power,
    /// The machine loses power, and the write in progress is torn.
    Torn,
}

impl Device {
    /// Ends the incarnation: decides what becomes of the operations in flight, and closes every handle.
    ///
    /// Of the operations in flight on one store or file, the first few may survive, never a later one without the
    /// earlier ones. Different stores are independent.
    pub(super) fn die(&self, state: &mut State, death: Death) {
        let survives = match death {
            Death::Process => self.config.survives_process_death,
            Death::Power => self.config.survives_power_loss,
            Death::Torn => 0.0,
        };
        self.log_recent(state);
        let mut ended: Vec<String> = Vec::new();
        for (place, operation) in std::mem::take(&mut state.queue).into_iter().enumerate() {
            set_outcome(&operation.slot, Err(StorageError::Closed("the node has stopped".into())));
            if matches!(operation.work, Work::Open { .. }) {
                continue;
            }
            let mut draw = self.draws.draw("death", self.node.0, operation.number);
            let target = operation.work.target().to_owned();
            // The device works on one operation at a time, so of a queue only the first one can survive a power loss.
            let reached = death == Death::Process || place == 0;
            let poisoned = state.stores.get(&target).is_some_and(|stored| stored.poison.is_some());
            if reached && !poisoned && !ended.contains(&target) && draw.chance(survives) {
                state.counters.survived += 1;
                self.log_fate(&operation.work, "keeps a disk operation that was in flight");
                state.finish_without_notice(operation.work);
            } else {
                ended.push(target);
                self.log_fate(&operation.work, "loses a disk operation that was in flight");
                let chance = match death {
                    Death::Process => 0.0,
                    Death::Power => self.config.torn_by_power_loss,
                    Death::Torn => 1.0,
                };
                let torn = place == 0 && draw.chance(chance);
                *(if torn { &mut state.counters.torn } else { &mut state.counters.lost }) += 1;
            }
        }
        match death {
            Death::Process => state.counters.process_deaths += 1,
            Death::Power | Death::Torn => state.counters.power_losses += 1,
        }
        state.incarnation += 1;
        state.blocked_until = Duration::ZERO;
        for stored in state.stores.values_mut() {
            (stored.open, stored.poison) = (false, None);
        }
    }

    /// Serves nothing for `duration` from now on.
    pub(super) fn stall(&self, state: &mut State, duration: Duration) {
        let now = self.time.elapsed();
        let until = state.stalled_until.max(now + duration);
        if !state.queue.is_empty() {
            state.head_due += until - state.stalled_until.max(now);
            state.counters.stalled += 1;
        }
        state.stalled_until = until;
    }

    /// Makes each operation that begins after this take `factor` times as long. The operation in progress is only
    /// affected if that makes it faster.
    pub(super) fn slow(&self, state: &mut State, factor: u32) {
        let factor = factor.max(1);
        state.slowness = Some(factor).filter(|factor| *factor > 1);
        if factor < state.head_factor && !state.queue.is_empty() {
            let from = self.time.elapsed().max(state.stalled_until);
            let left = state.head_due.saturating_sub(from);
            state.head_due -= left - left * factor / state.head_factor;
            state.head_factor = factor;
            state.wake_waiters();
        }
    }

    /// Ends every fault; damage stays.
    pub(super) fn heal(&self, state: &mut State) {
        let now = self.time.elapsed();
        state.wrongs.clear();
        (state.cold_until, state.blocked_until) = Default::default();
        self.slow(state, 1);
        if state.stalled_until > now {
            let left = state.stalled_until - now;
            state.head_due = state.head_due.saturating_sub(left);
            state.stalled_until = now;
        }
        state.wake_waiters();
    }
}

impl Stored {
    /// Flips one bit of a value that is not in the last batch. Returns false if there is none.
    pub(super) fn rot(&mut self, draw: &mut Draw) -> bool {
        let older = |key: &&Bytes| !self.newest.iter().any(|newest| newest.as_slice() == &key[..]);
        let keys: Vec<Bytes> = self
            .content
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, _)| key)
            .filter(older)
            .cloned()
            .collect();
        let Some(key) = draw.pick(&keys).cloned() else { return false };
        let bit = draw.below(self.content[&key].len() as u64 * 8);
        Arc::make_mut(&mut self.rot).insert(key, bit);
        true
    }

    /// Flips the first bit of the value of `key`, so that no checksum shows it. Returns false if the value is missing or empty.
    pub(super) fn turn_bit(&mut self, key: &[u8]) -> bool {
        let value = self.content.get(key).filter(|value| !value.is_empty()).map(|value| turned(value, 0));
        let Some(value) = value else { return false };
        Arc::make_mut(&mut self.content).insert(Bytes::copy_from_slice(key), value.into());
        true
    }
}

/// `value` with one bit flipped.
pub(super) fn turned(value: &[u8], bit: u64) -> Vec<u8> {
    let mut turned = value.to_vec();
    if let Some(byte) = turned.get_mut((bit / 8) as usize) {
        *byte ^= 1 << (bit % 8);
    }
    turned
}

impl State {
    /// Wakes the tasks that wait for operations, because the operations complete at another time than before.
    fn wake_waiters(&self) {
        for operation in &self.queue {
            let slot = operation.slot.lock();
            slot.waker.iter().for_each(Waker::wake_by_ref);
        }
    }

    fn finish_without_notice(&mut self, work: Work) {
        match work {
            Work::Write { store, batch } => self.stores.entry(store).or_default().apply(batch),
            Work::Replace { file, content } => {
                self.files.insert(file, content);
            }
            Work::Remove { store } => {
                self.stores.remove(&store);
            }
            Work::Open { .. } => {}
        }
    }
}
