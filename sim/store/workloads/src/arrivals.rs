//! The arrival times of an open-loop client, which starts its operations whether or not earlier ones have ended.

use std::time::Duration;

use parking_lot::Mutex;

use eraft_env::random::Draws;

/// A Poisson process. It outlives the client's process, so the operations that were due during a crash start late.
pub(crate) struct Arrivals {
    per_second: f64,
    draws: Draws,
    client: u64,
    /// The number of arrivals so far, and the time of the last one.
    last: Mutex<Option<(u64, Duration)>>,
}

impl Arrivals {
    pub fn new(per_second: f64, draws: Draws, client: u64) -> Self {
        Self { per_second, draws, client, last: Mutex::default() }
    }

    pub fn have_begun(&self) -> bool {
        self.last.lock().is_some()
    }

    /// Returns the time of the next arrival. The first call starts the process at `start`.
    pub fn next(&self, start: Duration) -> Duration {
        let mut last = self.last.lock();
        let (count, at) = last.get_or_insert((0, start));
        let bits = self.draws.draw("arrival", self.client, *count).bits() >> 11;
        // In (0, 1], so the logarithm is finite.
        let uniform = (bits + 1) as f64 / (1u64 << 53) as f64;
        // Whole microseconds hide the last bits of the logarithm, which may differ between platforms.
        let gap_us = (-uniform.ln() / self.per_second * 1e6).round();
        *count += 1;
        *at += Duration::from_micros(gap_us as u64);
        *at
    }
}
