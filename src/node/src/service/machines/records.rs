//! Bounds the size of a group's idempotency records. As with the quota, the leader decides before it proposes a write.
//!
//! Every replica sums the records that it has stored in each interval of `expiry.rs`, and forgets a sum when its records expire.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use bytesize::ByteSize;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::observe::{Event, Observer};
use crate::replica::{Full, Handle};
use crate::service::pipeline::erased::AnyServed;
use eraft_base::types::NodeId;
use eraft_machine::session::RECORD_PREFIX;
use eraft_machine::shardkv::data_of_key;
use eraft_machine::view::{KeyRange, PageLimit};

/// The bound while disk space is low, and the lowest one that a quota sets.
const BOUND_MIN: u64 = 16 << 20;
/// The bound without a quota.
const BOUND_MAX: u64 = 4 << 30;

/// The size of a record's key and of its entry in the expiry queue.
const OVERHEAD: usize = 96;

#[derive(Default)]
pub(crate) struct RecordBytes {
    /// The size of the records from each interval, latest first.
    intervals: Mutex<VecDeque<u64>>,
    /// Whether the records from before the start have yet to be added.
    is_counting: AtomicBool,
    counted: Notify,
}

impl RecordBytes {
    /// Returns sums that are incomplete until [`Self::count_stored`] has returned.
    pub fn uncounted() -> Self {
        Self { is_counting: true.into(), ..Self::default() }
    }

    pub fn is_counting(&self) -> bool {
        self.is_counting.load(Ordering::SeqCst)
    }

    /// Waits until the sums are complete.
    pub async fn counted(&self) {
        let counted = self.counted.notified();
        if self.is_counting() {
            counted.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<u64>> {
        self.intervals.lock()
    }

    fn add(&self, record: &[u8]) {
        let mut intervals = self.lock();
        let sum = intervals.pop_front().unwrap_or_default();
        intervals.push_front(sum + (record.len() + OVERHEAD) as u64);
    }

    /// Starts an interval, and forgets all but the `kept` ones before it.
    pub fn advance(&self, kept: usize) {
        let mut intervals = self.lock();
        intervals.truncate(kept);
        intervals.push_front(0);
    }

    /// Adds the records that the replica had when it started. They expire as if they were new.
    pub async fn count_stored(&self, handle: &Handle, machine: AnyServed) {
        self.add_stored(handle, machine).await;
        self.is_counting.store(false, Ordering::SeqCst);
        self.counted.notify_waiters();
    }

    async fn add_stored(&self, handle: &Handle, machine: AnyServed) -> Option<()> {
        // The records are under the prefix of each shard's session table.
        for table in handle.inspect(move |view| machine.own_prefixes_in(view)).await? {
            let Some(data) = table.strip_suffix(&RECORD_PREFIX[..1]) else { continue };
            let mut range = KeyRange::prefix(&[data, RECORD_PREFIX].concat());
            loop {
                let (rest, limit) = (range.clone(), PageLimit { pairs_max: 1 << 10, bytes_max: 1 << 20 });
                let page = handle.inspect(move |view| view.page(&rest, limit)).await?;
                let Some((last, _)) = page.last() else { break };
                range = range.after(last);
                page.iter().for_each(|(_, record)| self.add(record));
            }
        }
        Some(())
    }

    /// Returns the reason why the group accepts no further record. `quota` is 0 if there is none.
    pub fn full(&self, quota: u64, is_disk: bool) -> Option<Full> {
        let bound = match quota {
            _ if is_disk => BOUND_MIN,
            0 => BOUND_MAX,
            _ => quota.clamp(BOUND_MIN, BOUND_MAX),
        };
        (self.lock().iter().sum::<u64>() >= bound).then(|| {
            let fix = "they expire within eleven minutes, and writes without an idempotency key need none";
            Full {
                why: format!(
                    "the group's idempotency records have reached their limit of {}; {fix}",
                    ByteSize(bound)
                ),
                is_disk,
            }
        })
    }
}

impl Observer for RecordBytes {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        let Event::Applied { batch, .. } = event else { return };
        for (key, value) in &batch.writes {
            if let Some(record) = value
                && data_of_key(key).map_or(&key[..], |(.., key)| key).starts_with(RECORD_PREFIX)
            {
                self.add(record);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_bytes_are_bounded_by_the_quota_and_the_disk_until_they_expire() {
        let records = RecordBytes::default();
        records.add(&vec![0; 20 << 20]);
        let cases = [(1, false), (20 << 20, false), (21 << 20, false), (0, false), (0, true)];
        for expected in [[true, true, false, false, true], [false; 5]] {
            records.advance(1);
            assert_eq!(cases.map(|(quota, is_disk)| records.full(quota, is_disk).is_some()), expected);
        }
    }
}
