//! Expires idempotency records after ten minutes of real time, with or without client traffic.
//!
//! Every replica notes the end of each queue of records at a fixed interval. Whatever was in a queue enough intervals ago is old
//! enough, and the leader proposes to delete it. No clock is compared with another, and a jump of the monotonic clock shortens
//! only one interval. A replica that has restarted, or has just received a shard, starts to count from zero.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::records::RecordBytes;
use crate::replica::{Decision, Handle};
use crate::service::pipeline::erased::AnyServed;
use eraft_base::limits::Limit;
use eraft_base::types::{ConfigNum, ShardId};
use eraft_env::timers::{Clock, PAUSE_MIN};
use eraft_machine::session::{EXPIRED_PER_COMMAND, ExpiryQueue, IDEMPOTENCY_KEPT_MS};
use eraft_proto::kv as pb;
use eraft_proto::kv::command;

const INTERVAL: Duration = Duration::from_secs(15);

/// The age of a record in intervals when it expires. The spare ones are for a clock jump, and for a last retry that is delayed
/// by a pause that is too short to be detected.
const INTERVALS_KEPT: usize = (IDEMPOTENCY_KEPT_MS / INTERVAL.as_millis() as u64
    + 1
    + PAUSE_MIN.as_secs().div_ceil(INTERVAL.as_secs())) as usize;

/// The number of entries for which a new record is safe from a jump of the log's time. No group commits as many in ten minutes.
pub(super) const KEPT_ENTRIES: u64 = 1_000_000_000;

/// The ends of each queue in the latest intervals, oldest first.
#[derive(Default)]
struct History(BTreeMap<Option<(ShardId, ConfigNum)>, VecDeque<u64>>);

impl History {
    /// Records the `queues` at the end of an interval. Returns the numbers that have expired in each shard.
    fn advance(&mut self, queues: Vec<ExpiryQueue>) -> Vec<(Option<ShardId>, Range<u64>)> {
        let (mut before, mut expired) = (std::mem::take(&mut self.0), Vec::new());
        for ExpiryQueue { shard, numbers } in queues {
            let mut ends = before.remove(&shard).unwrap_or_default();
            ends.push_back(numbers.end);
            if ends.len() > INTERVALS_KEPT {
                expired
                    .extend(ends.pop_front().map(|end| (shard.map(|(shard, _)| shard), numbers.start..end)));
            }
            self.0.insert(shard, ends);
        }
        expired
    }
}

/// Runs until the replica stops.
pub(crate) async fn run(machine: AnyServed, handle: Handle, records: Arc<RecordBytes>, clock: Clock) {
    records.count_stored(&handle, machine.clone()).await;
    let mut history = History::default();
    loop {
        clock.sleep(INTERVAL).await;
        records.advance(INTERVALS_KEPT);
        let (reader, until) = (machine.clone(), clock.now().after(INTERVAL));
        let Some(queues) = handle.inspect(move |view| reader.expiry_queues(view)).await else { continue };
        for (shard, numbers) in history.advance(queues) {
            let operation = Some(command::Operation::Expire(pb::Expire { below: numbers.end }));
            let entry = machine.entry(pb::Command { time_ms: 0, limits: machine.limits(), operation }, shard);
            for _ in numbers.step_by(Limit::ExpiredRecords.of(EXPIRED_PER_COMMAND) as usize) {
                if handle.leadership().term().is_none()
                    || !matches!(handle.propose_timed(entry.clone(), until).await.0, Decision::Done(..))
                {
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(epoch: u64, numbers: Range<u64>) -> Vec<ExpiryQueue> {
        vec![ExpiryQueue { shard: Some((ShardId(3), ConfigNum(epoch))), numbers }]
    }

    #[test]
    fn history_expires_only_what_was_queued_more_than_ten_minutes_ago() {
        let mut history = History::default();
        let first =
            (1..).find_map(|end| history.advance(queue(1, 0..end)).pop().map(|expired| (end, expired)));
        assert_eq!(first, Some((44, (Some(ShardId(3)), 0..1))), "43 intervals of 15 s after the first");
        assert_eq!(history.advance(queue(1, 1..44)), [(Some(ShardId(3)), 1..2)]);
        assert_eq!(history.advance(queue(2, 2..44)), [], "the shard has left and returned");
    }
}
