//! Measures a run for a sweep. Measuring sets no timer and samples nothing, so it changes no run.
//!
//! The measured period begins when every group has had a leader and a client has had an acknowledgement, but not before
//! `phases.measure_from_ms`. It ends at `phases.safety_ms`, or with the last step of a script.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use eraft_base::types::{NodeId, Term};
use eraft_node::observe::Event;
use eraft_raft::Role;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::outcome::{Ending, MeasuredOperation, Measurements, Traffic};

use super::failovers::Failovers;
use super::monitor::{Monitor, Notice, Run};
use super::{NodeView, Watcher};

/// The start of an operation, and whether it is a get.
type Started = (Duration, bool);

type Probe = Box<dyn Fn() -> Traffic + Send>;

pub(super) struct Meter {
    probe: Probe,
    /// The earliest start and the latest end of the period.
    window: Range<Duration>,
    /// Whether clients still wait for their first acknowledgement. They may be backing off from the bootstrap.
    awaits_clients: bool,
    /// The operations that each client has started.
    started: BTreeMap<u64, u64>,
    /// The start of the period, and the counts at that time.
    start: Option<(Duration, Traffic)>,
    is_over: bool,
    /// The groups that have not had a leader yet.
    unled: BTreeSet<Place>,
    leaderless_since: Option<Duration>,
    /// The latest term of each group with a candidate, and with a leader.
    terms: BTreeMap<Place, (Term, Term)>,
    failovers: BTreeMap<Place, Failovers>,
    /// The operations in flight.
    pending: Vec<Started>,
    /// The time since which clients have waited without an acknowledgement.
    waiting_since: Option<Duration>,
    acknowledged_at: Duration,
    found: Measurements,
}

impl Meter {
    fn new(groups: BTreeSet<Place>, window: Range<Duration>, has_clients: bool, probe: Probe) -> Self {
        Self {
            probe,
            window,
            awaits_clients: has_clients,
            started: BTreeMap::new(),
            start: None,
            is_over: false,
            terms: groups.iter().map(|group| (*group, Default::default())).collect(),
            failovers: BTreeMap::new(),
            unled: groups,
            leaderless_since: None,
            pending: Vec::new(),
            waiting_since: None,
            acknowledged_at: Duration::ZERO,
            found: Measurements::default(),
        }
    }

    /// Begins or ends the period if that is due. Returns its start while it lasts. A node steps, or a client starts an operation, before
    /// it sends or writes anything, so the counts have hardly changed since then.
    fn period(&mut self, now: Duration) -> Option<Duration> {
        if now > self.window.end && !self.is_over {
            self.end(self.window.end);
        }
        let is_ready = !self.awaits_clients && self.unled.is_empty();
        if self.start.is_none() && is_ready && now >= self.window.start {
            self.start = Some((self.window.start.max(self.found.ready_at), (self.probe)()));
        }
        self.start.filter(|_| !self.is_over).map(|(start, _)| start)
    }

    /// The part of the time from `since` to `now` that lies in the period.
    fn elapsed(&mut self, since: Option<Duration>, now: Duration) -> Duration {
        self.period(now).zip(since).map_or(Duration::ZERO, |(start, since)| now - since.max(start))
    }

    fn stepped(&mut self, now: Duration, node: NodeId, event: &Event<'_>) {
        let Event::Stepped { input, raft, .. } = event else { return };
        let is_measured = u64::from(self.period(now).is_some());
        if let Some(failovers) = self.failovers.get_mut(&Place::of(node)).filter(|_| !self.is_over) {
            failovers.stepped(now, *input, raft);
        }
        let Some((contested, won)) = self.terms.get_mut(&Place::of(node)) else { return };
        let term = raft.hard().term;
        if matches!(raft.role(), Role::Candidate { .. } | Role::Leader(_)) && term > *contested {
            *contested = term;
            self.found.elections += is_measured;
        }
        if raft.is_leader() && term > *won {
            *won = term;
            self.found.leader_changes += is_measured;
            if self.unled.remove(&Place::of(node)) {
                self.found.ready_at = now;
            }
        }
    }

    /// Notes the nodes' roles after a change.
    fn see(&mut self, now: Duration, views: &BTreeMap<NodeId, NodeView>) {
        self.period(now);
        self.failovers.values_mut().for_each(|failovers| failovers.see(now, views));
        let is_led =
            |group: &Place| views.iter().any(|(node, view)| view.is_leader && Place::of(*node) == *group);
        if self.terms.keys().all(is_led) {
            let since = self.leaderless_since.take();
            let leaderless = self.elapsed(since, now);
            self.found.leaderless += leaderless;
        } else {
            self.leaderless_since.get_or_insert(now);
        }
    }

    fn operation_started(&mut self, client: u64, operation: Started, now: Duration) {
        self.period(now);
        let started = self.started.entry(client).or_default();
        *started += u64::from(!self.is_over);
        self.found.most_started = self.found.most_started.max(*started);
        self.pending.push(operation);
        // Overdue operations of an open-loop client start in any order.
        let since = operation.0.max(self.acknowledged_at);
        self.waiting_since = Some(self.waiting_since.map_or(since, |earlier| earlier.min(since)));
    }

    /// An operation counts at its end, so that neither edge of the period lowers the throughput, and a fault at its start hides no latency.
    fn operation_ended(&mut self, operation: Started, now: Duration, ending: Ending) {
        let (started, is_read) = operation;
        let is_measured = self.period(now).is_some() && started >= self.found.ready_at;
        if let Some(place) = self.pending.iter().position(|it| *it == operation) {
            self.pending.swap_remove(place);
        }
        let next_wait = (!self.pending.is_empty()).then_some(now);
        match ending {
            Ending::Acknowledged => {
                self.end_outage(now);
                self.waiting_since = next_wait;
                self.acknowledged_at = now;
                self.found.latencies.extend(is_measured.then(|| now - started));
                if std::mem::take(&mut self.awaits_clients) {
                    self.found.ready_at = now;
                }
            }
            // Nobody waits while the only busy client is down.
            Ending::Abandoned if next_wait.is_none() => {
                self.end_outage(now);
                self.waiting_since = None;
            }
            Ending::Abandoned | Ending::Failed => {}
        }
        if is_measured {
            self.found.operations.push(MeasuredOperation::new(started..now, is_read, Some(ending)));
        }
        self.found.failed += u64::from(is_measured && ending != Ending::Acknowledged);
    }

    fn end_outage(&mut self, now: Duration) {
        let outage = self.elapsed(self.waiting_since, now);
        self.found.longest_outage = self.found.longest_outage.max(outage);
    }

    /// Ends the period. An outage or an election that still lasts counts up to `now`.
    fn end(&mut self, now: Duration) {
        let Some((start, before)) = self.period(now).and(self.start) else {
            self.is_over = true;
            return;
        };
        let longest_finished = self.found.longest_outage;
        self.end_outage(now);
        self.found.latencies.sort_unstable();
        // Some operation is always in flight, so a wait counts as an open outage only if it is twice as long as a usual operation.
        let usual = self.found.latencies.get(self.found.latencies.len() / 2).copied().unwrap_or_default();
        let is_outage_open = self.found.longest_outage > longest_finished.max(2 * usual);
        let longest = self.found.latencies.last().copied().unwrap_or_default();
        let is_operation_open =
            self.pending.iter().any(|(started, _)| now.saturating_sub(*started) > 2 * longest);
        self.found.is_censored = is_outage_open || is_operation_open || self.leaderless_since.is_some();
        for group in self.failovers.values() {
            let unfinished = group.unfinished_since(now).map(|since| since..now);
            self.found.is_censored |= unfinished.is_some();
            self.found.failovers.extend(group.finished.iter().cloned().chain(unfinished));
        }
        let measured = self.found.ready_at..=now;
        for (started, is_read) in
            self.pending.iter().copied().filter(|(started, _)| measured.contains(started))
        {
            self.found.operations.push(MeasuredOperation::new(started..now, is_read, None));
        }
        self.found.start = start;
        let leaderless = self.elapsed(self.leaderless_since, now);
        let after = (self.probe)();
        self.found.leaderless += leaderless;
        self.found.duration = now - start;
        self.found.traffic = Traffic {
            messages: after.messages - before.messages,
            bytes: after.bytes - before.bytes,
            fsyncs: after.fsyncs - before.fsyncs,
        };
        self.is_over = true;
    }
}

impl Monitor for Meter {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        self.stepped(run.now, node, event);
        self.see(run.now, run.views);
        Ok(())
    }

    fn notice(&mut self, run: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Down(_) = notice {
            self.see(run.now, run.views);
        }
        Ok(())
    }
}

impl Watcher {
    /// Measures the run within `window`. `probe` returns the counts since its start, and must not call the watcher.
    pub fn measure(
        &self,
        window: Range<Duration>,
        has_clients: bool,
        probe: impl Fn() -> Traffic + Send + 'static,
    ) {
        let state = &mut *self.lock();
        state.monitors.prepend(Meter::new(state.places.clone(), window, has_clients, Box::new(probe)));
    }

    /// Also measures failovers. Call this after [`Self::measure`], with the longest election timeout and the heartbeat interval.
    pub fn measure_failovers(&self, election_timeout: Duration, heartbeat: Duration) {
        if let Some(meter) = self.lock().monitors.get_mut::<Meter>() {
            meter.failovers = meter
                .terms
                .keys()
                .map(|group| (*group, Failovers::new(election_timeout, heartbeat)))
                .collect();
        }
    }

    /// Notes that a fault starts now.
    pub fn measure_fault(&self) {
        let now = self.time.elapsed();
        if let Some(meter) = self.lock().monitors.get_mut::<Meter>() {
            meter.period(now);
            meter.failovers.values_mut().for_each(|failovers| failovers.fault_started(now));
        }
    }

    /// Runs an `operation` of `client`, and measures it as a write. `is_acknowledged` checks its result.
    pub async fn measured<T>(
        &self,
        client: u64,
        operation: impl Future<Output = T>,
        is_acknowledged: fn(&T) -> bool,
    ) -> T {
        self.measured_from(client, self.time.elapsed(), false, operation, is_acknowledged).await
    }

    /// Like [`Self::measured`], for an operation that was due at `started`, which is not in the future.
    pub async fn measured_from<T>(
        &self,
        client: u64,
        started: Duration,
        is_read: bool,
        operation: impl Future<Output = T>,
        is_acknowledged: fn(&T) -> bool,
    ) -> T {
        /// Counts an operation as failed if its client crashes.
        struct Pending<'a>(&'a Watcher, Started, Ending);
        impl Drop for Pending<'_> {
            fn drop(&mut self) {
                let now = self.0.time.elapsed();
                self.0.with(|meter: &mut Meter| meter.operation_ended(self.1, now, self.2));
            }
        }
        let mut pending = Pending(self, (started, is_read), Ending::Abandoned);
        let now = self.time.elapsed();
        self.with(|meter: &mut Meter| meter.operation_started(client, pending.1, now));
        let result = operation.await;
        pending.2 = if is_acknowledged(&result) { Ending::Acknowledged } else { Ending::Failed };
        result
    }

    /// Ends the measured period.
    pub fn end_measurements(&self) {
        self.with(|meter: &mut Meter| meter.end(self.time.elapsed()));
    }

    /// Returns `None` unless the run has had a measured period, and has reached its end.
    pub fn measurements(&self) -> Option<Measurements> {
        let state = self.lock();
        let meter = state.monitors.get::<Meter>()?;
        (!meter.found.duration.is_zero()).then(|| meter.found.clone())
    }
}

#[cfg(test)]
mod tests {
    use eraft_sim_pure::outcome::Ending::{Abandoned, Acknowledged, Failed};

    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Measures from 100 to 2,000 ms. One client runs the `finished` operations, and another starts one at `open`.
    fn measure(finished: &[(u64, u64, Ending)], open: Option<u64>) -> Measurements {
        let mut meter = Meter::new(BTreeSet::new(), at(100)..at(2_000), true, Box::new(Traffic::default));
        let mut open = open;
        for (start, end, ending) in finished {
            open.take_if(|open| *open <= *start)
                .inspect(|open| meter.operation_started(2, (at(*open), true), at(*open)));
            meter.operation_started(1, (at(*start), true), at(*start));
            meter.operation_ended((at(*start), true), at(*end), *ending);
        }
        open.inspect(|open| meter.operation_started(2, (at(*open), true), at(*open)));
        meter.end(at(4_000));
        meter.found
    }

    #[test]
    fn outage_spans_failed_operations_but_not_idle_time_or_a_crashed_client() {
        let operations = [
            (0, 10, Acknowledged),
            (200, 210, Abandoned),
            (900, 910, Acknowledged),
            (1_000, 1_200, Failed),
            (1_210, 1_300, Acknowledged),
        ];
        let Measurements { duration, latencies, failed, longest_outage, is_censored, .. } =
            measure(&operations, None);
        assert_eq!((duration, failed, longest_outage, is_censored), (at(1_900), 2, at(300), false));
        assert_eq!(latencies, [at(10), at(90)]);
    }

    #[test]
    fn outage_starts_with_the_earliest_overdue_operation() {
        let mut meter = Meter::new(BTreeSet::new(), at(100)..at(2_000), true, Box::new(Traffic::default));
        meter.operation_started(1, (at(0), true), at(0));
        meter.operation_ended((at(0), true), at(10), Acknowledged);
        for intended in [900, 200] {
            meter.operation_started(1, (at(intended), true), at(1_000));
        }
        meter.operation_ended((at(900), true), at(1_010), Acknowledged);
        assert_eq!(meter.found.longest_outage, at(810));
    }

    #[test]
    fn operation_counts_in_the_period_in_which_it_ends() {
        let operations = [(0, 10, Acknowledged), (90, 600, Acknowledged), (1_990, 2_010, Acknowledged)];
        assert_eq!(measure(&operations, None).latencies, [at(510)]);
    }

    #[test]
    fn period_begins_with_the_first_acknowledgement() {
        let found = measure(&[(0, 400, Acknowledged), (400, 410, Acknowledged)], None);
        assert_eq!((found.duration, found.longest_outage), (at(1_600), at(10)));
    }

    #[test]
    fn open_outage_after_a_finished_one_is_censored() {
        let operations = [
            (0, 10, Acknowledged),
            (100, 110, Acknowledged),
            (110, 120, Acknowledged),
            (120, 900, Acknowledged),
        ];
        let Measurements { longest_outage, is_censored, most_started, .. } =
            measure(&operations, Some(1_000));
        assert_eq!((longest_outage, is_censored, most_started), (at(1_000), true, 4));
    }

    #[test]
    fn operation_that_never_ends_is_censored_while_others_succeed() {
        let steady: Vec<_> = (0..200).map(|number| (10 * number, 10 * number + 10, Acknowledged)).collect();
        assert!(measure(&steady, Some(500)).is_censored && !measure(&steady, Some(1_990)).is_censored);
    }
}
