//! Checks when keys and leases end.
//!
//! lease.not_early counts true time from the sending of a call, and allows for the clock faults of the run. lease.expires counts
//! the time that leaders have measured between their ticks, so an outage postpones its bound but does not restart it.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::types::ShardId;
use eraft_sim_oracles::observer::transactions::{
    Applied, CLOCK_STEP_MS_MAX, Cause, Change, elements, writer_of,
};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::Action;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::{At, Key, Statement};
use eraft_sim_pure::oracles::{LEASE_EXPIRES, LEASE_NOT_EARLY};
use eraft_sim_pure::statement;

use super::{Caller, Failure, Lease, Outcome, Record, words};

/// Clock readings are whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);
/// The most by which a tick may come after a deadline and still leave its key or lease.
const LATE_MS_MAX: u64 = 100;

impl Caller {
    /// Returns the most that clock faults can have added to a lease clock between two true times.
    pub(super) fn clock_gain(&self, from: Duration, to: Duration) -> Duration {
        let (mut speed, mut jumps_ms) = (1.0, 0);
        for hit in self.world.hits.lock().iter() {
            let Some(fault) = self.world.plan.faults.iter().find(|fault| fault.id == hit.fault) else {
                continue;
            };
            let lasts = |ms: u64| {
                Duration::from_millis(hit.at_ms) <= to
                    && from <= Duration::from_millis(hit.at_ms.saturating_add(ms)) + ROUNDING
            };
            match fault.action {
                Action::ClockJump { jump_ms } if lasts(0) => {
                    jumps_ms += jump_ms.min(CLOCK_STEP_MS_MAX) * hit.parties.len() as u64
                }
                Action::ClockSkew { speed: factor } if lasts(fault.duration_ms.unwrap_or(u64::MAX)) => {
                    speed *= factor.max(1.0)
                }
                _ => {}
            }
        }
        to.saturating_sub(from).mul_f64(speed - 1.0) + Duration::from_millis(jumps_ms)
    }

    /// Whether a time to live that was requested at `sent` can have passed at `now`.
    fn may_have_passed(&self, ttl: Duration, sent: Duration, now: Duration) -> bool {
        sent + ttl <= now + self.clock_gain(sent, now) + ROUNDING
    }

    fn may_have_ended(&self, lease: &Lease, now: Duration) -> bool {
        lease.revoking.is_some_and(|revoking| revoking <= now)
            || self.may_have_passed(lease.ttl, lease.renewed, now)
    }

    /// Checks the holder of a lock that has relied on its `lease` until now. An outage may happen to keep the lease alive, but a
    /// holder cannot know that. The holder was willing to keep the lock for `intended`.
    pub(super) fn check_holder(&self, call: usize, lease: u64, intended: Duration) -> Result<(), Failure> {
        let life = self.world.watcher.applied(|applied| applied.leases.get(&lease).copied());
        let relied = life.map(|life| (life.ttl_ms, self.now() - life.renewed));
        if let Some((ttl_ms, used)) = relied {
            Allowance { used, allowed: Duration::from_millis(ttl_ms), reachable: intended }
                .record(LEASE_NOT_EARLY);
        }
        match relied {
            Some((ttl_ms, since)) if since > Duration::from_millis(ttl_ms) + ROUNDING => {
                let message = statement!(
                    "the holder of the lock that {call} took has relied on it for {actual} after the last \
                     renewal, but its lease lasts only {expected}",
                    call = self.call_name(call),
                    actual = wording::ms(since),
                    expected = format!("{ttl_ms} ms")
                );
                Err((LEASE_NOT_EARLY, message))
            }
            _ => Ok(()),
        }
    }

    /// Records the allowance of a key or lease that got its time to live at `start`. If it never expired, it would have lived until now.
    fn record_lifetime(&self, start: Duration, lived_ms: u64, ttl_ms: u64) {
        let [used, allowed] = [lived_ms, ttl_ms + LATE_MS_MAX].map(Duration::from_millis);
        Allowance { used, allowed, reachable: self.now().saturating_sub(start) }.record(LEASE_EXPIRES);
    }

    pub(super) fn check_leases(&self, record: &Record, applied: &Applied) -> Result<(), Failure> {
        let ended = |id: u64| applied.leases.get(&id).and_then(|life| life.ended);
        for (id, lease) in record.leases.iter().filter(|(id, _)| !applied.is_lease_lost(**id)) {
            let ms = lease.renewed.as_millis();
            let in_shard = |message: Statement| {
                applied
                    .leases
                    .get(id)
                    .map(|life| ShardId(life.shard))
                    .into_iter()
                    .fold(message, Statement::about)
            };
            if let Some(at) = ended(*id).into_iter().chain(lease.missed).min() {
                if !self.may_have_ended(lease, at) {
                    let message = statement!(
                        "lease {id:016x} was granted or renewed for {expected} by a request sent at {ms} \
                         ms, but ended after only {actual}, at {at}",
                        expected = wording::ms(lease.ttl),
                        actual = wording::ms(at.saturating_sub(lease.renewed)),
                        at = At(at)
                    );
                    return Err((LEASE_NOT_EARLY, in_shard(message)));
                }
                if at < lease.renewed {
                    let message = statement!(
                        "lease {id:016x} was renewed by a request sent at {ms} ms, although it had ended \
                         at {at}",
                        at = wording::ms(at)
                    );
                    return Err((LEASE_EXPIRES, in_shard(message)));
                }
            }
        }
        for (id, life) in applied.leases.iter().filter(|(id, _)| !applied.is_lease_lost(**id)) {
            let lived_ms = applied.measured_ms(life.shard, life.renewed, life.ended.unwrap_or(Duration::MAX));
            self.record_lifetime(life.renewed, lived_ms, life.ttl_ms);
            if lived_ms > life.ttl_ms + LATE_MS_MAX {
                let message = statement!(
                    "lease {id:016x} of shard {shard} has lasted {actual} without a renewal, as measured \
                     by the shard's leaders, but its time to live is {expected}",
                    shard = ShardId(life.shard),
                    actual = format!("{lived_ms} ms"),
                    expected = format!("{} ms", life.ttl_ms)
                );
                return Err((LEASE_EXPIRES, message));
            }
        }
        for (number, call) in record.calls.iter().enumerate() {
            let leases = |succeeded| call.branch(succeeded).iter().map(|operation| operation.lease);
            let ended_before = |id: u64, time: Duration| ended(id).is_some_and(|ended| ended <= time);
            let may_have_ended = |id, time| {
                applied.is_lease_lost(id)
                    || record.leases.get(&id).is_some_and(|lease| self.may_have_ended(lease, time))
            };
            match &call.end {
                Some((at, Outcome::LeaseNotFound))
                    if !leases(true).chain(leases(false)).any(|id| may_have_ended(id, *at)) =>
                {
                    return Err((
                        LEASE_NOT_EARLY,
                        statement!(
                            "{call} failed because its lease was not found, although that lease cannot \
                             have ended yet",
                            call = words::call(number, call)
                        ),
                    ));
                }
                Some((_, Outcome::Executed { succeeded, .. }))
                    if leases(*succeeded)
                        .any(|id| ended_before(id, call.begun) && !applied.is_lease_lost(id)) =>
                {
                    return Err((
                        LEASE_EXPIRES,
                        statement!(
                            "{call} attached a key to a lease that had ended before the call began",
                            call = words::call(number, call)
                        ),
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn check_expiring_keys(&self, record: &Record, applied: &Applied) -> Result<(), Failure> {
        for (key, changes) in &applied.keys {
            // The time at which the key got its latest time to live, and the put that gave it.
            let mut put = (Duration::ZERO, None);
            let operation_of = |(call, place): (usize, usize)| {
                let call = record.calls.get(call)?;
                Some((call.begun, call.branch(true).iter().chain(call.branch(false)).nth(place)?))
            };
            // The earlier put of each one that has kept a deadline.
            let mut kept = BTreeMap::new();
            for (number, change) in changes.iter().enumerate() {
                let mut writer =
                    change.written.value.as_ref().and_then(|value| writer_of(elements(value).first()?));
                if writer
                    .and_then(operation_of)
                    .is_some_and(|(_, it)| it.action() == eraft_proto::txn::Action::PutKeepTtl)
                {
                    writer = *kept.entry(writer).or_insert(put.1);
                }
                if writer != put.1 || applied.restored_by(key, number).is_some() {
                    put = (change.at, writer);
                }
                // A lost lease may end at any time. `finish.rs` limits the time for which its keys stay.
                let until = changes.get(number + 1).map_or(Duration::MAX, |next| next.at);
                if applied.was_lease_lost(change.written.lease, until) {
                    continue;
                }
                let request = writer.and_then(operation_of).map(|(begun, it)| (begun, it.ttl_ms));
                let checked =
                    self.check_state(record, applied, (change, changes.get(number + 1)), put.0, request);
                checked.map_err(|(oracle, what)| {
                    (
                        oracle,
                        statement!(
                            "{key} with {state} {what}",
                            key = Key(key),
                            state = words::state(&change.written),
                            what
                        ),
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Checks the end of one state of a key. `request` is the start of its put and the requested time to live, and `put` is the time
    /// at which that put was applied.
    fn check_state(
        &self,
        record: &Record,
        applied: &Applied,
        (change, next): (&Change, Option<&Change>),
        put: Duration,
        request: Option<(Duration, u64)>,
    ) -> Result<(), Failure> {
        let (until, lease) = (next.map_or(Duration::MAX, |next| next.at), change.written.lease);
        let (life, request) = (applied.leases.get(&lease), request.filter(|(_, ttl_ms)| *ttl_ms != 0));
        let is_due = request.is_some_and(|(sent, ms)| {
            next.is_some() && self.may_have_passed(Duration::from_millis(ms), sent, until)
        }) || life.and_then(|life| life.ended).is_some_and(|ended| ended <= until);
        if next.is_some_and(|next| next.cause == Cause::Expiry) && !is_due {
            let why = match request {
                Some((sent, ms)) => {
                    format!("its put was sent at {} with a time to live of {ms} ms", wording::ms(sent))
                }
                None if lease == 0 => {
                    "its latest write gave it neither a time to live nor a lease".to_owned()
                }
                None => "its lease had not ended".to_owned(),
            };
            return Err((
                LEASE_NOT_EARLY,
                statement!("was deleted as expired at {at}, although {why}", at = At(until)),
            ));
        }
        let lived_ms = applied.measured_ms(change.shard, put, until);
        if let Some((_, ttl_ms)) = request {
            self.record_lifetime(put, lived_ms, ttl_ms);
        }
        if let Some((_, ttl_ms)) = request.filter(|(_, ttl_ms)| lived_ms > ttl_ms + LATE_MS_MAX) {
            let message = statement!(
                "has lasted {actual}, as measured by its shard's leaders, but its time to live is {expected}",
                actual = format!("{lived_ms} ms"),
                expected = format!("{ttl_ms} ms")
            );
            return Err((LEASE_EXPIRES, message));
        }
        let revoked = record.leases.get(&lease).and_then(|lease| lease.revoked);
        match revoked.into_iter().chain(life.and_then(|life| life.removed)).min() {
            Some(cleaned) if cleaned < until && !applied.is_lease_detached(lease) => Err((
                LEASE_EXPIRES,
                statement!(
                    "still existed after its lease had been revoked or cleaned up at {at}",
                    at = wording::ms(cleaned)
                ),
            )),
            _ => Ok(()),
        }
    }
}
