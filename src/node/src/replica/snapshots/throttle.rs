//! Throttles snapshot transfers in favor of client traffic.
//!
//! An unthrottled snapshot competes with clients for CPU, disk and network. The cost depends on the hardware and the
//! load, so it is measured. The stream sends in full-speed bursts with a pause after each, while the leader counts
//! requests. The second half of a pause gives the baseline request rate, and any shortfall during the rest of the cycle
//! is attributed to the burst. Pauses are sized so that clients lose only one request in [`LOSS_PARTS`]. A snapshot
//! that costs clients nothing is barely delayed, and one without clients is not delayed at all.
//!
//! A snapshot is useless if it arrives too late: the log must still continue from the snapshot's index, and the log's
//! size is bounded. The pauses therefore never let the log consume a larger fraction of its capacity than the fraction
//! of the snapshot already sent. A snapshot that would arrive in time at full speed also does so when throttled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use eraft_base::limits::Limit;
use eraft_env::timers::Moment;

/// The maximum number of bytes in flight between the two replicas: in queues, HTTP/2 windows and the chunks at both
/// ends. While these buffers fill, the send rate is not meaningful.
const UNDER_WAY_BYTES_MAX: u64 = 4 << 20;

/// The bytes of a stretch. A shorter one would cost too little to be measured.
const STRETCH_BYTES: u64 = 2 * UNDER_WAY_BYTES_MAX;

/// Clients lose one part in this many of their requests to a snapshot.
const LOSS_PARTS: f64 = 20.0;

/// What a stretch costs is the mean of about so many, because requests come unevenly.
const STRETCHES_WEIGHED: f64 = 8.0;

/// Half of a pause takes at least this long, and as long as the stretch. Meanwhile the receiver comes to rest.
const REST_MIN: Duration = Duration::from_millis(100);

/// A pause takes no longer than this for each request since the one before. So an idle group holds up nothing.
const PAUSE_PER_REQUEST: Duration = Duration::from_millis(20);

/// A stretch and its pause take no longer, unless the stretch alone does. So a snapshot gets 5 MiB/s, whatever that costs. It
/// is below `peer_silence_ms`, after which a receiver that knows of a later leader gives the stream up.
const ROUND_MAX: Duration = Duration::from_millis(1_600);

/// The load figures that a driver publishes for its snapshot streams.
#[derive(Debug, Default)]
pub(in crate::replica) struct Load {
    requests: AtomicU64,
    log_room_bytes: AtomicU64,
}

impl Load {
    /// Publishes the number of requests that the driver has accepted so far, and the number of bytes by which the log
    /// may grow before compaction discards entries that a snapshot's receiver needs.
    pub fn tell(&self, requests: u64, log_room_bytes: u64) {
        self.requests.store(requests, Ordering::Relaxed);
        self.log_room_bytes.store(log_room_bytes, Ordering::Relaxed);
    }

    fn log_room_bytes(&self) -> u64 {
        self.log_room_bytes.load(Ordering::Relaxed)
    }

    fn read(&self, at: Moment) -> Reading {
        let requests = self.requests.load(Ordering::Relaxed);
        Reading { at, requests, log_room_bytes: self.log_room_bytes() }
    }
}

/// What the driver had told at a moment.
#[derive(Clone, Copy)]
struct Reading {
    at: Moment,
    requests: u64,
    log_room_bytes: u64,
}

/// A pause, from which on a stretch is measured. If there was none, the three are the same.
#[derive(Clone, Copy)]
struct Pause {
    begin: Reading,
    middle: Reading,
    end: Reading,
}

/// The throttle of one stream.
pub(super) struct Throttle {
    load: Arc<Load>,
    /// The log's room when the stream began, in bytes, and the pairs that were left to send.
    first: (u64, u64),
    /// The bytes sent in the current burst.
    sent_bytes: u64,
    /// The last pause; `None` before the first stretch.
    pause: Option<Pause>,
    /// What a stretch costs: the seconds in which clients would have sent the requests that did not come.
    lost_seconds: f64,
    /// The stretches in that mean.
    weighed: f64,
}

impl Throttle {
    /// The throttle of a stream that has `pairs_left` to send.
    pub fn new(load: Arc<Load>, pairs_left: u64) -> Self {
        let first = (load.log_room_bytes(), pairs_left);
        Self { load, first, sent_bytes: 0, pause: None, lost_seconds: 0.0, weighed: 0.0 }
    }

    /// Notes that a chunk of `bytes` was sent and `pairs_left` follow. Returns how long the stream is to pause.
    pub fn sent(&mut self, bytes: u64, pairs_left: u64, now: impl Fn() -> Moment) -> Duration {
        self.sent_bytes += bytes;
        // The first stretch begins once the buffers are full. A small state is there before, and the clock is not even read
        // for it.
        let stretch_bytes =
            Limit::SnapshotStretch.of(if self.pause.is_some() { STRETCH_BYTES } else { UNDER_WAY_BYTES_MAX });
        if self.sent_bytes < stretch_bytes || pairs_left == 0 {
            return Duration::ZERO;
        }
        self.sent_bytes = 0;
        let now = self.load.read(now());
        let next = Pause { begin: now, middle: now, end: now };
        let Some(last) = self.pause.replace(next) else { return Duration::ZERO };
        self.weigh(&last, &now);
        let took = now.at.since(last.end.at);
        // Less than nothing is lost if more requests came by chance.
        let round = Duration::try_from_secs_f64(self.lost_seconds * LOSS_PARTS).unwrap_or_default();
        let requests = u32::try_from(now.requests - last.begin.requests).unwrap_or(u32::MAX);
        round
            .saturating_sub(took)
            .max(2 * took.max(REST_MIN))
            .min(PAUSE_PER_REQUEST.saturating_mul(requests))
            .min(ROUND_MAX.saturating_sub(took))
            .min(self.in_time(pairs_left, &last.begin, &now))
    }

    /// Notes that half of a pause is over.
    pub fn rested(&mut self, now: Moment) {
        let now = self.load.read(now);
        if let Some(pause) = &mut self.pause {
            (pause.middle, pause.end) = (pause.end, now);
        }
    }

    /// Finds out what the stretch has cost that came after the pause `last` and ends `now`.
    fn weigh(&mut self, last: &Pause, now: &Reading) {
        let alone = last.end.requests - last.middle.requests;
        if alone == 0 {
            return; // there are no clients, or there was no pause
        }
        let requests = now.requests - last.begin.requests;
        let seconds_alone = last.end.at.since(last.middle.at).as_secs_f64() * requests as f64 / alone as f64;
        let lost_seconds = now.at.since(last.begin.at).as_secs_f64() - seconds_alone;
        self.weighed = STRETCHES_WEIGHED.min(self.weighed + 1.0);
        self.lost_seconds += (lost_seconds - self.lost_seconds) / self.weighed;
    }

    /// Returns the longest pause after which the free fraction of the log is still the fraction of the snapshot that
    /// `pairs_left` represents, assuming that the log keeps growing as it did from `before` to `now`.
    fn in_time(&self, pairs_left: u64, before: &Reading, now: &Reading) -> Duration {
        let (first_room, first_pairs) = self.first;
        let needed = u128::from(first_room) * u128::from(pairs_left) / u128::from(first_pairs.max(1));
        let spare = u128::from(now.log_room_bytes).saturating_sub(needed);
        let grown = before.log_room_bytes.saturating_sub(now.log_room_bytes);
        let nanos = now.at.since(before.at).as_nanos() * spare / u128::from(grown.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const CHUNK_BYTES: u64 = 512 << 10;
    /// Some more than 124 stretches and what comes before them.
    const CHUNKS: u64 = 2_001;
    const CHUNK_TIME: Duration = Duration::from_millis(10);
    const LOG_ROOM_BYTES: u64 = 64 << 20;

    /// A driver and its clients. Each request adds `entry_bytes` to the log.
    #[derive(Default)]
    struct Driver {
        load: Arc<Load>,
        now: Cell<Moment>,
        /// Millionths of requests.
        asked: Cell<u64>,
        entry_bytes: u64,
    }

    impl Driver {
        fn requests(&self) -> u64 {
            self.asked.get() / 1_000_000
        }

        fn log_bytes(&self) -> u64 {
            self.requests() * self.entry_bytes
        }

        fn pass(&self, time: Duration, requests_per_second: u64) {
            self.now.set(self.now.get().after(time));
            self.asked.set(self.asked.get() + time.as_micros() as u64 * requests_per_second);
            self.load.tell(self.requests(), LOG_ROOM_BYTES.saturating_sub(self.log_bytes()));
        }

        /// Sends a state of [`CHUNKS`] chunks, each with one pair. Clients send so many requests a second when they are
        /// `alone`, and so many `beside` a stretch. Returns how long the stream paused.
        fn send(&self, alone: u64, beside: u64) -> Duration {
            self.pass(Duration::ZERO, alone);
            let (mut throttle, mut paused) = (Throttle::new(self.load.clone(), CHUNKS), Duration::ZERO);
            for left in (0..CHUNKS).rev() {
                self.pass(CHUNK_TIME, beside);
                let pause = throttle.sent(CHUNK_BYTES, left, || self.now.get());
                if !pause.is_zero() {
                    for _ in 0..2 {
                        self.pass(pause / 2, alone);
                        throttle.rested(self.now.get());
                    }
                    paused += pause;
                }
            }
            paused
        }
    }

    #[test]
    fn clients_lose_one_request_in_twenty_whatever_a_snapshot_costs_them() {
        for beside in [1_500, 2_000, 2_400] {
            let driver = Driver::default();
            driver.send(3_000, beside);
            let served = driver.requests() as f64 / (3_000.0 * driver.now.get().0.as_secs_f64());
            assert!((0.94..0.96).contains(&served), "{served} with {beside} beside a stretch");
        }
    }

    #[test]
    fn a_snapshot_that_costs_clients_nothing_takes_a_third_of_the_time_and_all_without_clients() {
        let worked = CHUNK_TIME * CHUNKS as u32;
        let paused = Driver::default().send(3_000, 3_000);
        assert!(paused > worked * 19 / 10 && paused <= worked * 2, "{paused:?}");
        assert_eq!(Driver::default().send(0, 0), Duration::ZERO);
    }

    #[test]
    fn a_snapshot_gets_five_mebibytes_a_second_whatever_it_costs() {
        let driver = Driver::default();
        driver.send(3_000, 300);
        let bytes_per_second = CHUNKS * CHUNK_BYTES / driver.now.get().0.as_secs();
        assert!((5 << 20..6 << 20).contains(&bytes_per_second), "{bytes_per_second}");
    }

    #[test]
    fn there_is_no_pause_for_which_the_log_would_have_to_be_cut() {
        // At full speed the log grows by 60 MB during the transfer, and its capacity is 67 MB.
        let driver = Driver { entry_bytes: 1_000, ..Driver::default() };
        let paused = driver.send(3_000, 3_000);
        let grown_bytes = driver.log_bytes();
        assert!(
            paused > Duration::from_secs(1) && grown_bytes <= LOG_ROOM_BYTES,
            "{paused:?}, {grown_bytes}"
        );
        let driver = Driver { entry_bytes: 2_000, ..Driver::default() };
        assert_eq!(driver.send(3_000, 3_000), Duration::ZERO, "it is too late at full speed, too");
    }

    #[test]
    fn a_small_state_goes_at_once_and_no_clock_is_read() {
        let load = Arc::<Load>::default();
        load.tell(0, LOG_ROOM_BYTES);
        let mut throttle = Throttle::new(load.clone(), 8);
        for left in (1..8).rev() {
            load.tell(1_000 * left, LOG_ROOM_BYTES);
            assert_eq!(throttle.sent(CHUNK_BYTES, left, || unreachable!("it is small")), Duration::ZERO);
        }
    }
}
