//! Per-client rate limiting, so that one client cannot starve the others.
#![cfg_attr(madsim, allow(dead_code, reason = "only the command line of real nodes asks for it"))]

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::Mutex;

use eraft_env::timers::Moment;

/// The burst size: a client may send this period's worth of requests without delay.
const BURST: Duration = Duration::from_secs(1);
/// Once this many clients are known, those with their full allowance left are forgotten.
const CLIENTS_MIN: usize = 4096;

/// Limits the request rate of each client of a node.
pub struct RateLimiter {
    /// The time that one request uses up.
    each: Duration,
    used: Mutex<Used>,
}

struct Used {
    /// The time up to which each client has used up its requests.
    until: BTreeMap<String, Moment>,
    /// Once there are so many clients, all are looked through for those to forget. That is twice as many as were left the last
    /// time, so the work for each new client is the same however many there are.
    clients_max: usize,
}

impl RateLimiter {
    pub fn new(per_second_max: NonZeroU32) -> Self {
        let used = Used { until: BTreeMap::new(), clients_max: CLIENTS_MIN };
        Self { each: Duration::from_secs(1) / per_second_max.get(), used: Mutex::new(used) }
    }

    /// Whether `client` may make another request at the time `now`.
    pub(crate) fn allows(&self, client: &str, now: Moment) -> bool {
        let mut used = self.used.lock();
        if let Some(until) = used.until.get_mut(client) {
            let is_allowed = until.since(now) < BURST;
            if is_allowed {
                *until = (*until).max(now).after(self.each);
            }
            return is_allowed;
        }
        if used.until.len() >= used.clients_max {
            used.until.retain(|_, until| *until > now);
            used.clients_max = CLIENTS_MIN.max(2 * used.until.len());
        }
        used.until.insert(client.to_owned(), now.after(self.each));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_its_requests_each_second_and_takes_none_of_others() {
        let rate_limiter = RateLimiter::new(NonZeroU32::new(10).unwrap());
        let at = |ms| Moment(Duration::from_millis(ms));
        let count = |client, now| (0..100).filter(|_| rate_limiter.allows(client, now)).count();
        assert_eq!((count("anna", at(0)), count("otto", at(0))), (10, 10));
        assert_eq!((count("anna", at(500)), count("anna", at(1500)), count("anna", at(9000))), (5, 10, 10));
    }

    /// Regression: with more than 4,096 active clients, the rate limiter scanned all of them on every
    /// request.
    #[test]
    fn many_clients_are_looked_through_only_once_they_have_doubled() {
        let rate_limiter = RateLimiter::new(NonZeroU32::new(1).unwrap());
        let begun = |first: usize, count: usize, seconds| {
            let now = Moment(Duration::from_secs(seconds));
            assert!((first..first + count).all(|client| rate_limiter.allows(&client.to_string(), now)));
            rate_limiter.used.lock().until.len()
        };
        assert_eq!(begun(0, CLIENTS_MIN + 1, 0), CLIENTS_MIN + 1, "all have used up something");
        assert_eq!(begun(0, 1, 10), CLIENTS_MIN + 1, "the others are idle, and stay for now");
        assert_eq!(begun(CLIENTS_MIN + 1, CLIENTS_MIN, 10), CLIENTS_MIN + 1, "the idle ones are forgotten");
    }
}
