//! A bandwidth limit, in bytes per second, shared by all shards that are being pulled.
//!
//! The limit is enforced after the fact: the next pull is delayed by the time that the previous chunk would take at the
//! configured rate.

use std::time::Duration;

use eraft_env::timers::Moment;

/// A bandwidth limiter; see the module documentation.
#[derive(Debug)]
pub(super) struct Rate {
    bytes_per_second_max: u64,
    /// The time from which the next chunk may be pulled.
    free: Moment,
}

impl Rate {
    pub(super) fn new(bytes_per_second_max: u64) -> Self {
        Self { bytes_per_second_max: bytes_per_second_max.max(1), free: Moment::default() }
    }

    /// Returns the time from which the next chunk may be pulled.
    pub(super) fn free(&self) -> Moment {
        self.free
    }

    /// Notes that `bytes` were pulled.
    pub(super) fn pulled(&mut self, bytes: usize, now: Moment) {
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_second_max);
        let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
        self.free = self.free.max(now).after(Duration::from_nanos(nanos));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_is_paid_for_and_idle_time_is_not_saved_up() {
        let at = |ms| Moment(Duration::from_millis(ms));
        let mut rate = Rate::new(1000);
        assert_eq!(rate.free(), at(0));
        rate.pulled(500, at(100));
        assert_eq!(rate.free(), at(600));
        rate.pulled(100, at(200));
        assert_eq!(rate.free(), at(700), "two at the same time share the rate");
        rate.pulled(1, at(5000));
        assert_eq!(rate.free(), at(5001));
    }
}
