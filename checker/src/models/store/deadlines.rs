//! The earliest times at which leases and values may expire, in nanoseconds since the start of the history.

use std::collections::BTreeMap;

use super::call::{Calls, Item, Reply, Request, Step, UNNAMED_LEASE};
use super::doubt::Doubt;
use super::repeats::Merged;
use crate::history::Position;

/// The deadline of a permanent value.
pub(super) const NEVER: u64 = u64::MAX;

/// The completion of a call whose outcome is unknown. It is after every deadline but [`NEVER`].
pub(super) const UNBOUNDED: u64 = u64::MAX - 1;

/// The part of each millisecond of a time to live that is trusted. As in the clients, a tenth is a margin for clock drift.
const TRUSTED_NS_PER_MS: u64 = 900_000;

/// The remaining time that a read reports can be too long by one step of the shard's lease clock.
const REMAINING_ERROR_MS: u64 = 3_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Deadline {
    pub(super) at: u64,
    /// Why an expiry before `at` would not prove a violation.
    pub(super) doubt: Option<Doubt>,
}

impl Deadline {
    pub(super) const NEVER: Deadline = Deadline { at: NEVER, doubt: None };
    pub(super) const ANY_TIME: Deadline = Deadline { at: 0, doubt: None };

    fn unknown(doubt: Doubt) -> Deadline {
        Deadline { at: NEVER, doubt: Some(doubt) }
    }
}

/// The clock of a recording.
pub(super) struct Clock {
    /// Set if the events are ordered by their times. Otherwise their lines order them.
    error: Option<u64>,
    /// The time of the first event, or `None` if an event has no time.
    pub(super) origin: Option<u64>,
    /// For each event, the highest time up to it.
    highest: Vec<u64>,
    /// The events whose time is lower than that of the one before, with both times.
    steps_back: Vec<(usize, u64, u64)>,
}

impl Clock {
    pub(super) fn new(calls: &Calls, error: Option<u64>) -> Clock {
        let positions = calls.operations.iter().flat_map(|call| [Some(call.invoked), call.returned()]);
        let mut times: Vec<_> = positions.flatten().map(|at| (at.event, at.time_ns.get())).collect();
        times.sort_unstable();
        let origin = times.iter().map(|(_, time)| *time).min().flatten();
        let failed = calls.failed.iter().filter_map(|call| call.invoked.time_ns.get());
        let origin = origin.map(|origin| failed.fold(origin, u64::min));
        let mut clock = Clock { error, origin, highest: Vec::new(), steps_back: Vec::new() };
        let mut previous = 0;
        for (event, time) in times {
            let time = clock.relative(time);
            let highest = clock.highest.last().map_or(time, |highest| time.max(*highest));
            clock.highest.resize(event + 1, highest);
            if time < previous && error.is_none() {
                clock.steps_back.push((event, previous, time));
            }
            previous = time;
        }
        clock
    }

    fn relative(&self, time_ns: Option<u64>) -> u64 {
        time_ns.zip(self.origin).map_or(0, |(time, origin)| time.saturating_sub(origin))
    }

    pub(super) fn has_error(&self) -> bool {
        self.error.is_some_and(|error| error > 0)
    }

    /// The time of an invocation.
    pub(super) fn earliest(&self, invoked: Position) -> u64 {
        self.relative(invoked.time_ns.get())
    }

    /// The latest time that any clock can have shown at a completion.
    pub(super) fn latest(&self, returned: Position) -> u64 {
        self.highest[returned.event].saturating_add(self.error.unwrap_or(0)).min(UNBOUNDED)
    }

    /// A call precedes another if its [`Clock::end`] is below the other's start.
    pub(super) fn start(&self, invoked: Position) -> u64 {
        if self.error.is_some() { self.earliest(invoked) } else { invoked.event as u64 }
    }

    pub(super) fn end(&self, returned: Option<Position>) -> u64 {
        returned.map_or(UNBOUNDED, |at| if self.error.is_some() { self.latest(at) } else { at.event as u64 })
    }

    /// The deadline that a call promises if it is invoked at `invoked` with this time to live.
    fn after(&self, invoked: Position, ttl_ms: u64) -> Deadline {
        if self.origin.is_none() {
            return Deadline::unknown(Doubt::NoTimes);
        }
        let trusted = ttl_ms.saturating_mul(TRUSTED_NS_PER_MS);
        let at = self.earliest(invoked).saturating_add(trusted).min(UNBOUNDED);
        let later = &self.steps_back[self.steps_back.partition_point(|step| step.0 <= invoked.event)..];
        let lost: u64 = later
            .iter()
            .filter(|(.., to)| *to < at)
            .fold(0, |sum, (_, from, to)| sum.saturating_add(from - to));
        // Half of the margin for drift covers small steps.
        Deadline { at, doubt: (lost > trusted / 18).then_some(Doubt::ClockSetBack) }
    }
}

/// The deadlines that the store has promised.
pub(super) struct Deadlines<'a> {
    pub(super) clock: Clock,
    /// The latest promise for each lease. A successful renewal also proves that the lease had not ended earlier.
    promised: BTreeMap<&'a str, Deadline>,
    /// The earliest time at which a revocation of each lease can have taken effect: after the first one was invoked, and after the
    /// invocation of each call that has found the lease alive.
    revoked: BTreeMap<&'a str, u64>,
}

impl<'a> Deadlines<'a> {
    pub(super) fn new<'m>(
        calls: &'a Calls,
        merged: impl Iterator<Item = &'m Merged<'m>>,
        clock: Clock,
    ) -> Deadlines<'a> {
        let mut deadlines = Deadlines { clock, promised: BTreeMap::new(), revoked: BTreeMap::new() };
        for call in &calls.operations {
            if let Some(Reply::Lasts { lease, ttl_ms }) = call.ret() {
                let deadline = deadlines.clock.after(call.invoked, *ttl_ms);
                let promised = deadlines.promised.entry(lease).or_insert(deadline);
                if deadline.at > promised.at {
                    *promised = deadline;
                }
            } else if let Request::Revoke { lease } = &*call.op {
                let time = deadlines.clock.earliest(call.invoked);
                deadlines.revoked.entry(lease).and_modify(|first| *first = time.min(*first)).or_insert(time);
            }
        }
        for it in merged {
            for lease in it.live_leases() {
                if let Some(revoked) = deadlines.revoked.get_mut(lease) {
                    *revoked = deadlines.clock.earliest(it.call.invoked).max(*revoked);
                }
            }
        }
        deadlines
    }

    /// The deadline of a lease that the history has granted or renewed.
    pub(super) fn of_recorded_lease(&self, lease: &str) -> Option<Deadline> {
        self.promised.contains_key(lease).then(|| self.of_lease(lease))
    }

    pub(super) fn of_lease(&self, lease: &str) -> Deadline {
        let doubt = if lease == UNNAMED_LEASE { Doubt::OldRecording } else { Doubt::UnrecordedLease };
        let promised = self.promised.get(lease).copied().unwrap_or(Deadline::unknown(doubt));
        let revoked = self.revoked.get(lease).copied().unwrap_or(NEVER);
        Deadline { at: promised.at.min(revoked), ..promised }
    }

    /// The deadline of the value of a put, or `None` if the key keeps its deadline.
    pub(super) fn of_put(&self, put: &Step, invoked: Position) -> Option<Deadline> {
        Some(match (&put.lease, &put.ttl_ms) {
            _ if put.keep_ttl => return None,
            (Some(lease), _) => self.of_lease(lease),
            (None, Some(ttl_ms)) => self.clock.after(invoked, ttl_ms.as_u64().unwrap_or(0)),
            (None, None) => Deadline::NEVER,
        })
    }

    /// The deadline of a value from before the recording. The history promises nothing about a lease that it only finds.
    pub(super) fn of_initial(&self, item: &Item, invoked: Position) -> Deadline {
        match (&item.lease, item.ttl_ms) {
            (Some(lease), _) => self.of_recorded_lease(lease).unwrap_or(Deadline::ANY_TIME),
            (None, Some(ttl_ms)) if ttl_ms <= REMAINING_ERROR_MS => Deadline::ANY_TIME,
            (None, Some(ttl_ms)) => self.clock.after(invoked, ttl_ms - REMAINING_ERROR_MS),
            (None, None) => Deadline::NEVER,
        }
    }
}
