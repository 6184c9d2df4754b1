//! Follows the records that a shard keeps besides its keys: the histories of events, idempotency records and the queues of locks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use eraft_machine::session::RECORD_PREFIX;
use eraft_machine::txn::{LOG_VERSION_QUEUES, histories};
use eraft_proto::txn as pb;
use eraft_sim_pure::reference::STATE;

use super::Loss;
use super::transactions::{WAITERS, decoded};

/// The lowest bits of a cursor's checksum name one of this many histories.
const SLOTS: u64 = 32;

#[derive(Default)]
pub struct Records {
    /// The number of events so far, by shard and slot.
    events: BTreeMap<(u64, u64), u64>,
    /// The shards that have issued cursors of log version 7, which name no slot.
    with_old_cursors: BTreeSet<u64>,
    /// The idempotency key of each transaction's record, by the name of the record.
    idempotency_keys: BTreeMap<Bytes, Bytes>,
    lost: BTreeSet<Bytes>,
    /// The requests that have joined the queue of a lock, in that order.
    pub joins: Vec<(Duration, pb::Acquire)>,
}

impl Records {
    /// Records what `step` has `stored` in `shard`.
    pub(super) fn record(
        &mut self,
        now: Duration,
        shard: u64,
        step: &pb::Step,
        stored: &BTreeMap<&[u8], Option<&[u8]>>,
    ) {
        for (key, value) in stored.iter().filter(|(_, value)| value.is_some()) {
            if *key == STATE {
                self.count_events(shard, &decoded(*value));
            } else if key.starts_with(WAITERS) {
                self.joins.push((now, decoded(*value)));
            } else if let Some((name, idempotency)) =
                key.strip_prefix(RECORD_PREFIX).zip(step.idempotency.as_ref())
            {
                self.idempotency_keys.insert(Bytes::copy_from_slice(name), idempotency.key.clone());
            }
        }
    }

    fn count_events(&mut self, shard: u64, state: &pb::State) {
        for history in histories(state) {
            let count = self.events.entry((shard, history.slot.into())).or_default();
            *count = history.next_event.unwrap_or_default().number.max(*count);
            self.with_old_cursors.extend((state.log_version < LOG_VERSION_QUEUES).then_some(shard));
        }
    }

    pub(super) fn rewind(&mut self, loss: &Loss) {
        let names = loss.under(RECORD_PREFIX).filter(|(.., record)| record.is_none());
        self.lost.extend(names.filter_map(|(_, name, _)| self.idempotency_keys.get(&name).cloned()));
    }

    /// Whether a loss has removed the record of the transaction with this idempotency key.
    pub fn is_lost(&self, idempotency_key: &Bytes) -> bool {
        self.lost.contains(idempotency_key)
    }

    /// Returns the most events that one shard has added to the history of a `cursor` since it has issued that cursor.
    pub fn events_after(&self, cursor: &str) -> u64 {
        let behind = |(shard, part): (u64, &str)| {
            let (checksum, number) = part.split_at(8);
            let [checksum, number] =
                [checksum, number].map(|it| u64::from_str_radix(it, 16).expect("it is a cursor"));
            // The first cursor of the shared history names no slot either.
            let shared = (number == 0 || self.with_old_cursors.contains(&shard)).then_some(0);
            let counts = shared
                .into_iter()
                .chain([checksum % SLOTS])
                .filter_map(|slot| self.events.get(&(shard, slot)));
            counts.max().map_or(0, |count| count.saturating_sub(number))
        };
        (0..).zip(cursor.split('-').skip(1)).map(behind).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_after_counts_only_the_history_of_the_cursor() {
        let events = [((0, 0), 50), ((0, 1), 5), ((1, 1), 9), ((1, 2), 70)].into();
        let records = Records { events, ..Records::default() };
        assert_eq!(records.events_after("0000abcd-000000214-000000416"), 3);
        assert_eq!(records.events_after("0000abcd-000000204-000000419"), 46);
    }
}
