//! The rule for how long a client waits for one node. It is pure; `group/overdue.rs` gathers its inputs.
//!
//! An attempt ends once its node has been silent for the attempt timeout, does not lead, or appears to have a successor. The
//! time that a commit takes is no part of this rule, so a slow period does not delay the next failover.

use std::time::Duration;

use eraft_env::timers::Moment;

/// The factor by which the allowed silence grows with each timeout at a node that has responded since.
const GROWTH: u32 = 8;

/// The factor for a large request in flight. A ping on another connection shares the link with it.
const UPLOAD_FACTOR: u32 = 3;

/// No handshake or round trip is expected to take more than this many attempt timeouts.
pub(crate) const ROUND_TRIP_FACTOR_MAX: u32 = 16;

/// A slow answer is remembered for this multiple of the time that it took.
const MEMORY_FACTOR: u32 = 8;

/// The longest extension of a deadline that no caller has chosen.
pub(crate) const EXTENSION_MAX: Duration = Duration::from_secs(60);

/// Returns the timeout for the next try, after `failures` tries were too short. The first one had `first`.
pub(crate) fn grown(first: Duration, failures: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(failures).min(ROUND_TRIP_FACTOR_MAX))
}

/// An observation during an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sign {
    /// Data has arrived from the node.
    Alive,
    /// The node has answered a ping behind the request, and has not denied that it leads.
    Leads,
    /// The node has answered a ping behind the request, and does not lead. It holds no request for long, so the reply is lost.
    Follows,
    /// Another member claims to lead.
    Rival,
}

/// The state of the stream that carries an attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Path {
    /// When the stream was opened, or has last received a frame.
    pub heard: Moment,
    /// The duration of the handshake or of the last ping, or of any faster request since.
    pub round_trip: Duration,
    /// Whether so many requests are in flight that the node reads no ping.
    pub is_full: bool,
}

/// The last answer of a node that took most of an attempt timeout, or longer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SlowAnswer {
    pub at: Moment,
    pub took: Duration,
}

/// The facts that are known when an attempt starts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Start {
    pub at: Moment,
    /// The attempt timeout.
    pub timeout: Duration,
    /// The end of the attempt if nothing is observed. It includes the wait of a long poll.
    pub expiry: Moment,
    /// The deadline of the request. Only signs of life take an attempt beyond it, if the request allows that at all.
    pub deadline: Moment,
    /// The earlier attempts of the request that have timed out at this node.
    pub timeouts: u32,
    /// Whether the stream has worked just before the attempt, or since the last timeout. A dead node completes no handshake.
    pub was_alive: bool,
    pub is_large: bool,
    pub slow_answer: SlowAnswer,
}

impl Start {
    /// The time of the first ping. It is late, so that ordinary requests cause none.
    pub fn first_ping(&self) -> Moment {
        Moment(self.expiry.0.saturating_sub(self.timeout / 3))
    }
}

/// Decides when one attempt ends, and when its request is sent again to the same node.
#[derive(Clone, Debug)]
pub(crate) struct Patience {
    start: Start,
    alive_at: Moment,
    /// When the request was last sent.
    sent_at: Moment,
    /// When the node has first answered a ping since then.
    delivered_at: Option<Moment>,
    /// The end of the attempt, whatever else is observed.
    dismissed_at: Option<Moment>,
}

impl Patience {
    pub fn new(start: Start) -> Self {
        let alive_at = Moment(start.expiry.0.saturating_sub(start.timeout));
        Self { start, alive_at, sent_at: start.at, delivered_at: None, dismissed_at: None }
    }

    pub fn observe(&mut self, sign: Sign, at: Moment) {
        let dismissed_at = match sign {
            Sign::Alive | Sign::Leads => {
                self.alive_at = self.alive_at.max(at);
                if sign == Sign::Leads && at >= self.sent_at {
                    self.delivered_at.get_or_insert(at);
                }
                return;
            }
            Sign::Follows => self.start.expiry,
            // The rival may be the deposed one. Each visit is longer, so the request does not alternate between the two for ever.
            Sign::Rival => {
                let Start { expiry, timeout, timeouts, .. } = self.start;
                expiry.after(grown(timeout, timeouts) - timeout)
            }
        };
        self.dismissed_at = Some(self.dismissed_at.map_or(dismissed_at, |earlier| earlier.min(dismissed_at)));
    }

    /// Whether a large request may still be in flight, so that only a ping on another connection can show that the node is alive.
    pub fn is_uploading(&self) -> bool {
        self.start.is_large && self.start.was_alive && self.delivered_at.is_none()
    }

    /// The time at which the attempt ends unless more is observed. It is never before the expiry that the attempt started with.
    pub fn expiry(&self, path: Path) -> Moment {
        let Start { timeout, timeouts, was_alive, .. } = self.start;
        // Buffers hide the progress of a large reply, and a ping cannot overtake it.
        let after_timeouts = if was_alive { GROWTH.saturating_pow(timeouts) } else { 1 };
        let for_upload = if self.is_uploading() { UPLOAD_FACTOR } else { 1 };
        let for_backlog = if path.is_full { GROWTH } else { 1 };
        let for_transfers = timeout.saturating_mul(after_timeouts.max(for_upload).max(for_backlog));
        let presumed = self.alive_at.after(for_transfers).min(self.start.deadline);
        self.unless_dismissed(presumed).max(self.confirmed_until(path))
    }

    /// The part of [`Self::expiry`] that signs of life justify, without the allowance for transfers that nobody can see.
    pub fn confirmed_until(&self, path: Path) -> Moment {
        let timeout = self.start.timeout;
        let round_trip = path.round_trip.min(timeout.saturating_mul(ROUND_TRIP_FACTOR_MAX));
        let for_ping = (timeout - timeout / 3).saturating_add(round_trip.saturating_mul(2));
        self.unless_dismissed(self.alive_at.after(timeout.max(for_ping)))
    }

    fn unless_dismissed(&self, until: Moment) -> Moment {
        self.dismissed_at.map_or(until, |dismissed_at| dismissed_at.min(until))
    }

    /// Whether `until` is considerably later than the end of an attempt at a silent node. A quick handshake alone does not cause that.
    pub fn is_extension(&self, until: Moment) -> bool {
        until.since(self.start.expiry) > self.start.timeout / 4
    }

    /// The time at which to send the request again, in case it or its reply was lost. The earlier copies stay in flight.
    ///
    /// The intervals double, and a node that is known to be slow gets twice the time of its last slow answer.
    pub fn repeat_at(&self) -> Option<Moment> {
        let delivered_at = self.delivered_at.filter(|_| self.dismissed_at.is_none())?;
        let Start { at, timeout, expiry, is_large, slow_answer, .. } = self.start;
        let is_remembered = at.since(slow_answer.at) <= slow_answer.took.saturating_mul(MEMORY_FACTOR);
        let expected = if is_remembered { slow_answer.took.saturating_mul(2) } else { Duration::ZERO };
        let from = if is_large { delivered_at } else { self.sent_at };
        Some(from.after(timeout.max(expected).max(from.since(at))).max(expiry))
    }

    pub fn repeated(&mut self, at: Moment) {
        self.sent_at = at;
        self.delivered_at = None;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT_MS: u64 = 1_000;

    fn at(ms: u64) -> Moment {
        Moment(Duration::from_millis(ms))
    }

    fn start() -> Start {
        Start {
            timeout: at(TIMEOUT_MS).0,
            expiry: at(TIMEOUT_MS),
            deadline: at(u64::MAX),
            ..Start::default()
        }
    }

    /// Lets a leader answer a ping every 250 ms until `until_ms`. Returns the times at which the request was repeated.
    fn lead(patience: &mut Patience, until_ms: u64) -> Vec<u64> {
        let mut repeats = Vec::new();
        for now in (750..until_ms).step_by(250) {
            assert!(patience.expiry(Path::default()) > at(now), "the attempt has ended before {now} ms");
            patience.observe(Sign::Leads, at(now));
            if patience.repeat_at().is_some_and(|due| due <= at(now)) {
                patience.repeated(at(now));
                repeats.push(now);
            }
        }
        repeats
    }

    #[test]
    fn patience_repeats_at_doubling_intervals_unless_the_node_is_known_to_be_slow() {
        assert_eq!(lead(&mut Patience::new(start()), 10_000), [1_000, 2_000, 4_000, 8_000]);
        let slow_answer = SlowAnswer { at: at(0), took: at(5_000).0 };
        assert_eq!(lead(&mut Patience::new(Start { slow_answer, ..start() }), 10_000), [0; 0]);

        let later = Start { at: at(50_000), expiry: at(51_000), slow_answer, ..start() };
        let mut patience = Patience::new(later);
        assert_eq!(patience.repeat_at(), None, "the request may still be in flight");
        patience.observe(Sign::Leads, at(50_700));
        assert_eq!(patience.repeat_at(), Some(at(51_000)));
    }

    #[test]
    fn patience_allows_for_the_round_trip_and_for_transfers() {
        let expiry = |start, path| Patience::new(start).expiry(path);
        let distant = |ms| Path { round_trip: at(ms).0, ..Path::default() };
        assert_eq!(expiry(start(), distant(100)), at(TIMEOUT_MS));
        assert!(expiry(start(), distant(3_000)) > start().first_ping().after(at(3_000).0));
        assert_eq!(expiry(start(), distant(u64::MAX)), expiry(start(), distant(16_000)));
        assert_eq!(expiry(start(), Path { is_full: true, ..Path::default() }), at(8_000));
        for (was_alive, after_timeout, large) in [(true, 8_000, 3_000), (false, TIMEOUT_MS, TIMEOUT_MS)] {
            let start = Start { was_alive, ..start() };
            assert_eq!(expiry(Start { timeouts: 1, ..start }, Path::default()), at(after_timeout));
            assert_eq!(expiry(Start { is_large: true, ..start }, Path::default()), at(large));
        }
    }

    /// Regression: a node waited a minute on a half-open connection to the controllers, which stalled its migrations.
    #[test]
    fn patience_passes_the_deadline_only_on_signs_of_life() {
        let mut patience =
            Patience::new(Start { timeouts: 2, was_alive: true, deadline: at(5_000), ..start() });
        let path = Path::default();
        assert_eq!((patience.expiry(path), patience.confirmed_until(path)), (at(5_000), at(TIMEOUT_MS)));
        patience.observe(Sign::Leads, at(4_900));
        assert_eq!(patience.expiry(path), at(5_900));
    }

    #[test]
    fn patience_heeds_a_rival_later_at_each_visit() {
        for (timeouts, expiry) in [(0, 1_000), (1, 2_000), (2, 4_000)] {
            let mut patience = Patience::new(Start { timeouts, was_alive: true, ..start() });
            patience.observe(Sign::Rival, at(700));
            patience.observe(Sign::Leads, at(900));
            assert_eq!((patience.expiry(Path::default()), patience.repeat_at()), (at(expiry), None));
        }
    }

    proptest! {
        #[test]
        fn patience_ends_one_timeout_after_the_last_sign_however_slow_the_node_was(
            slow_ms in 1_000..100_000_u64,
            took_ms in 0..100_000_u64,
        ) {
            let slow_answer = SlowAnswer { at: at(0), took: at(took_ms).0 };
            let mut patience = Patience::new(Start { slow_answer, ..start() });
            let repeats = lead(&mut patience, slow_ms);
            prop_assert!(repeats.len() as u32 <= (slow_ms / TIMEOUT_MS).ilog2() + 1);
            prop_assert!(patience.expiry(Path::default()) <= at(slow_ms + TIMEOUT_MS));
        }

        #[test]
        fn patience_ends_early_for_no_signs_and_is_not_revived_after_a_dismissal(
            signs in vec((prop::sample::select(vec![Sign::Alive, Sign::Leads, Sign::Follows, Sign::Rival]), 0..900_u64), 0..20),
            round_trip_ms in 0..5_000_u64,
            is_large: bool,
            is_full: bool,
        ) {
            let mut patience = Patience::new(Start { is_large, was_alive: true, ..start() });
            let path = Path { round_trip: at(round_trip_ms).0, is_full, ..Path::default() };
            let mut now = 0;
            let mut is_dismissed = false;
            for (sign, pause) in signs {
                now += pause;
                patience.observe(sign, at(now));
                is_dismissed |= matches!(sign, Sign::Follows | Sign::Rival);
                match is_dismissed {
                    true => prop_assert_eq!(patience.expiry(path), start().expiry),
                    false => prop_assert!(patience.expiry(path) >= at(now + TIMEOUT_MS)),
                }
            }
        }
    }
}
